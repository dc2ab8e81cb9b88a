# What the benchmarks have in common, on top of cluster.bash. `bench` is the folder of the benchmarks.
# shellcheck disable=SC2034,SC2154 # The benchmarks use its variables, and processes.bash sets `pids`.

bench=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# s3.bash has sourced it already, in namespaces of its own.
# shellcheck source=../tests/scripts/cluster.bash
declare -F daemon_up >/dev/null || . "$bench/../tests/scripts/cluster.bash"

ctl() { torusctl "$@" >>"$folder/torusctl.log"; }

cluster_up() { # DAEMONS SIZE COPIES: at least three daemons
  local n
  for ((n = 1; n <= $1; n++)); do daemon_up "$n" "$2"; done
  form "$3" >>"$folder/torusctl.log"
}

# Creates the volume `disk` and serves it with the process `torusblk`. Sets `listen` and `uri`.
serve_disk() { # MEBIBYTES
  # bench/compare may run the first release, which knows the command only by this name.
  ctl volume create-block disk "${1}MiB"
  listen=127.0.0.1:$(free_port)
  uri=nbd://$listen/disk
  start_client
}

# shellcheck disable=SC2120 # bench/compare passes options.
start_client() { # [OPTION...]
  start torusblk torusblk nbdserve disk --listen "$listen" "$@"
  wait_for 60 answers "$listen"
}

serve_with_qemu() { # HOST:PORT IMAGE [NAME]: without a name, the process is qemu-nbd and the export disk
  start "${3:-qemu-nbd}" qemu-nbd -f raw -t -x "${3:-disk}" -b "${1%:*}" -p "${1#*:}" --cache=writeback "$2"
}

fill_disk() { # MEBIBYTES
  fio --name=fill --ioengine=nbd --uri="$uri" --size="${1}m" --rw=write --bs=1m --iodepth=8 --end_fsync=1 >/dev/null
}

evict() { # FILE...: drops them from the page cache
  local file
  sync "$@"
  for file; do dd if="$file" iflag=nocache count=0 status=none; done
}

evict_stores() { evict "$folder"/torus*/block/data-current.blk; }

ext4_image() { # FOLDER IMAGE
  mkfs.ext4 -q -N "$(($(find "$1" -xdev | wc -l) + 1000))" -d "$1" "$2" "$(($(du -smx "$1" | cut -f 1) * 6 / 5 + 256))M" >/dev/null
}

# fio prints its messages before the JSON.
only_json() { sed -n '/^{/,$p'; }
fio_json() { fio --output-format=json "$@" | only_json; }

need_numbers() { # USAGE VALUE...
  local value
  for value in "${@:2}"; do
    [[ $value =~ ^[1-9][0-9]*$ ]] || fail "'$value' is not a number from 1: $1"
  done
}

file_system() { df --output=fstype "$folder" | tail -n 1; }
need_disk() { [ "$(file_system)" != tmpfs ] || fail "$folder is in memory: set TMPDIR to a folder on a disk"; }

# Prints the name of the file that keeps the rows, and creates its folder.
results_file() { # PREFIX
  local file=${BENCH_RESULTS:-${bench%/*}/bench-results/$1$(date -u +%Y-%m-%dT%H%M%SZ).tsv}
  mkdir -p "$(dirname "$file")" && echo "$file"
}

# Prints one line that describes the measurement and the machine.
describe() { # MEASUREMENT
  local revision
  revision=$(git -C "$bench" describe --always --dirty 2>/dev/null) || revision=unknown
  printf '# %s, revision %s; %s; %s cores (%s), %s GiB of memory, Linux %s, %s\n' "$(date -u +%F)" "$revision" "$1" \
    "$(nproc)" "$(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | head -n 1)" \
    "$(awk '/^MemTotal/ { printf "%.0f", $2 / 2^20 }' /proc/meminfo)" "$(uname -r)" "$(file_system)"
}

medians() { awk -f "$bench/median.awk" -f "$bench/medians.awk" "$1"; } # ROWS

cpu_ms() { # user and system CPU time of all these processes so far
  local hz pid total=0
  hz=$(getconf CLK_TCK)
  for pid in "${pids[@]}"; do
    # User and system time are fields 12 and 13 after the process name, which may contain spaces.
    total=$((total + $(sed 's/.*) //' "/proc/$pid/stat" | awk '{ print $12 + $13 }')))
  done
  echo $((total * 1000 / hz))
}

# The host of a virtual machine may allocate a page only on its first use, which takes about 20 us. The first system to
# use free memory, for buffers or the page cache, would pay this for all others. dd touches its whole buffer.
warm_memory() {
  local gib most=${BENCH_WARM_GIB:-12}
  [[ $most =~ ^[0-9]+$ ]] || fail "BENCH_WARM_GIB is a number, not $most"
  # Leaves 4 GiB for running processes.
  gib=$(awk '/^MemFree/ { print int($2 / 2^20) - 4 }' /proc/meminfo)
  [ "$gib" -le "$most" ] || gib=$most
  [ "$gib" -gt 0 ] || return 0
  echo "touching $gib GiB of free memory once, which may take a minute (BENCH_WARM_GIB=0 disables this)"
  dd if=/dev/zero of=/dev/null bs="${gib}G" count=1 iflag=fullblock status=none ||
    fail "cannot touch $gib GiB of memory: is there a limit? BENCH_WARM_GIB=0 disables this"
}
