# What the parts of bench/aged have in common.
# shellcheck disable=SC2034,SC2154 # The parts use its variables, and setup.bash sets others.

shopt -s inherit_errexit
# shellcheck source=../setup.bash
. "$(dirname "${BASH_SOURCE[0]}")/../setup.bash"
listen=127.0.0.1:$(free_port)
# Only `make bench-aged` builds the programs of bench/aging, and another version may lack them.
tools=${CARGO_TARGET_DIR:-$HOME/.cache/torus-target}/release

row() { awk -v name="$1" "BEGIN { value = $2; printf value < 100 ? \"%s\t%.2f\n\" : \"%s\t%.0f\n\", name, value }"; } # NAME FORMULA

one_daemon_up() { # SIZE [OPTION-OF-INIT...]
  daemon_up 1 "$1"
  export TORUS_CLUSTER
  TORUS_CLUSTER=$(address 1)
  ctl init --replication 1 "${@:2}"
}

serve() { # VOLUME [OPTION...]: with next to no cache
  start torusblk torusblk nbdserve "$@" --cache 1MiB --listen "$listen"
  wait_for 60 answers "$listen"
  uri=nbd://$listen/$1
}

# Prints the result of one job with data that cannot be compressed.
job() { # FIO-OPTION...
  fio_json --name=job --ioengine=nbd --uri="$uri" --refill_buffers --randrepeat=0 "$@" 2>>"$folder/fio.log" |
    jq -e '.jobs[0] | select(.error == 0)'
}

rate() { job "$@" | jq '(.read.bw + .write.bw) / 1024'; } # FIO-OPTION...: in MiB/s
middle() { for _ in 1 2 3; do "$@"; done | sort -g | sed -n 2p; } # COMMAND...: the median of three runs

seconds() { # COMMAND...
  local began=$EPOCHREALTIME
  "$@" >/dev/null
  awk "BEGIN { print $EPOCHREALTIME - $began }"
}

# Waits until the processes have used less than a tenth of a core for SECONDS, but at most five minutes.
rest() { # SECONDS
  local before end=$((SECONDS + 300))
  while before=$(cpu_ms) && sleep "$1" && (($(cpu_ms) - before >= $1 * 100 && SECONDS < end)); do :; done
}

peak_kib() { awk '/^VmHWM/ { print $2 }' "/proc/${pids[$1]}/status"; } # PROCESS
stored() { torusctl --json peer list | jq '[.peers[].used] | add'; }

# Overwrites a tenth of the pages at random, four in five of them within the same fifth. Prints how many differ afterwards.
one_day() { # MEBIBYTES
  job --size="$1m" --io_size="$(($1 * 1024 / 10))k" --rw=randwrite --bs=4k --iodepth=16 --norandommap --end_fsync=1 \
    --random_distribution=zoned:80/20:20/80 --write_iolog="$folder/offsets" >/dev/null
  awk '/ write / && !seen[$(NF - 1)]++ { pages++ } END { print pages }' "$folder/offsets"
  rm "$folder/offsets"
}
