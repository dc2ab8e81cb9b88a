# shellcheck shell=bash
# Starts and ends processes for the script that sources this. None of them outlives the script. `folder` is a temporary
# folder for the script. The script fails if a log there reports a panic.

PATH=$PATH:/usr/sbin:/sbin
folder=$(mktemp -d "${TMPDIR:-/tmp}/torus.XXXXXX")
declare -A pids
trap 'finish $?' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

fail() { echo "FAILED: $*" >&2; exit 1; }

finish() { # STATUS: ends all processes; after a failure prints the end of every log first
  local name log panics
  if [ "$1" != 0 ]; then
    for log in "$folder"/*.log; do
      [ ! -s "$log" ] || { echo "---- ${log##*/}"; tail -n 30 "$log"; } >&2
    done
  fi
  for name in "${!pids[@]}"; do kill -9 "${pids[$name]}" 2>/dev/null || true; done
  wait 2>/dev/null || true
  panics=$(grep -aHs -A 1 panicked "$folder"/*.log || true)
  rm -rf "$folder"
  [ -z "$panics" ] || fail "a program has panicked: $panics"
}

# Repeats COMMAND until it succeeds, at most for SECONDS.
wait_for() { # SECONDS COMMAND...
  local end=$((SECONDS + $1)) pause_ms=16
  shift
  until "$@" >/dev/null 2>&1; do
    [ "$SECONDS" -lt "$end" ] || fail "timed out waiting for: $*"
    # Looking takes the cores from what it waits for.
    sleep "${pause_ms}e-3"
    [ "$pause_ms" -ge 256 ] || pause_ms=$((pause_ms * 2))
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
