# Starts and ends processes for the script that sources this. None of them outlives the script. `folder` is a temporary
# folder for the script.

PATH=$PATH:/usr/sbin:/sbin
folder=$(mktemp -d "${TMPDIR:-/tmp}/torus.XXXXXX")
declare -A pids
trap 'finish $?' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

fail() { echo "FAILED: $*" >&2; exit 1; }

finish() { # STATUS: ends all processes; after a failure prints the end of every log first
  local name log
  if [ "$1" != 0 ]; then
    for log in "$folder"/*.log; do
      [ ! -s "$log" ] || { echo "---- ${log##*/}"; tail -n 30 "$log"; } >&2
    done
  fi
  for name in "${!pids[@]}"; do kill -9 "${pids[$name]}" 2>/dev/null || true; done
  wait || true
  rm -rf "$folder"
}

# Repeats COMMAND until it succeeds, at most for SECONDS.
wait_for() { # SECONDS COMMAND...
  local end=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$end" ] || fail "timed out waiting for: $*"
    sleep 0.05
  done
}

# Starts COMMAND in the background with its output in NAME.log and its PID in pids[NAME].
start() { # NAME COMMAND...
  local name=$1
  shift
  "$@" </dev/null >>"$folder/$name.log" 2>&1 &
  pids[$name]=$!
}

ended() { # NAME: waits for its end, which must be a success
  local status=0
  wait "${pids[$1]}" || status=$?
  unset "pids[$1]"
  [ "$status" = 0 ] || fail "$1 ended with status $status"
}

stop() { # NAME: sends SIGTERM, which must end it cleanly
  kill "${pids[$1]}"
  ended "$1"
}

kill9() { # NAME
  kill -9 "${pids[$1]}"
  wait "${pids[$1]}" 2>/dev/null || true
  unset "pids[$1]"
}

answers() { (: <"/dev/tcp/${1%:*}/${1#*:}") 2>/dev/null; } # HOST:PORT

# A free port below the range that the kernel uses for outgoing connections.
free_port() {
  local port
  while port=$((12000 + RANDOM % 20000)) && answers "127.0.0.1:$port"; do :; done
  echo "$port"
}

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
