# Makes the disk behave like an ordinary one, and counts what it does. For scripts that have sourced setup.bash.
# shellcheck disable=SC2154 # processes.bash sets `folder`.

# A program with this library in LD_PRELOAD has slow and counted syncs.
slow_syncs=${CARGO_TARGET_DIR:-$HOME/.cache/torus-target}/release/libtorus_slow_syncs.so
[ -e "$slow_syncs" ] || fail "$slow_syncs is missing: make slow-syncs"
export BENCH_SYNCS=$folder/syncs
truncate -s 16 "$BENCH_SYNCS"

delay_syncs() { # MILLISECONDS: at most 255
  printf '%b' "\\x$(printf %02x "$1")" | dd of="$BENCH_SYNCS" conv=notrunc status=none
}

syncs() { od -An -j 8 -t u8 "$BENCH_SYNCS"; }

# The KiB that this machine has read from its disks, and those that it has written.
disk_kib() { awk '/^pgpg(in|out) / { print $2 }' /proc/vmstat; }
