# shellcheck shell=bash
# Runs the targets of the tier `tier` for the script that sources this. Each leaves a log and a result in `results`.

. .ci/tools.bash
exec </dev/null
# Only tiers.txt may shorten a target.
unset MAKEFLAGS SHORT SEED SUITES RUNS SCENARIO ROUNDS SHARE PERCENT CLONES
results=$CARGO_TARGET_DIR/tiers/${tier:?}
mkdir -p "$results"

targets=()
declare -A limits variables
while read -r its_tier limit target rest; do
  [ "$its_tier" = "$tier" ] || continue
  targets+=("$target")
  limits[$target]=$limit variables[$target]=$rest
done <.ci/tiers.txt

# `timeout` leads a process group of its own, which Ctrl-C does not reach. It passes signals on to that group.
running=
trap '[ -z "$running" ] || { kill "$running" && wait "$running"; } || true; exit 130' INT TERM HUP

# Prints what is tested: the commit, and a checksum of the changes that are not committed. Without git, it prints "unknown".
tested() {
  local commit changes
  commit=$(git rev-parse --short=8 HEAD 2>/dev/null) || { echo unknown && return; }
  changes=$(uncommitted)
  echo "$commit${changes:++$(sha256sum <<<"$changes" | head -c 4)}"
}

run_target() { # TARGET [--show]
  local log=$results/$1.log began=$SECONDS commit arguments status=0 result reason
  commit=$(tested)
  read -ra arguments <<<"${variables[$1]}"
  rm -f "$results/$1.result"
  echo "==> make $1" "${arguments[@]}" | tee "$log"
  # Bash makes a background process ignore these signals, and tests send them.
  env --default-signal=INT,QUIT timeout --kill-after 1m "${limits[$1]}m" make --no-print-directory "$1" "${arguments[@]}" >>"$log" 2>&1 &
  running=$!
  [ $# = 1 ] || tail --lines +2 --follow --sleep-interval 0.2 --pid $running "$log" &
  wait $running || status=$?
  # After a failure, what make has started gets time to clean up. Nothing is left for the next target.
  [ $status = 0 ] || timeout 1m sh -c "while kill -0 -$running; do sleep 0.2; done" 2>/dev/null || true
  kill -KILL -- -$running 2>/dev/null || true
  running=
  wait

  reason=$(sed -n 's/^INCOMPLETE: //p' "$log" | tail -n 1)
  # Make exits with 2 after any failure, and prints the status of the recipe.
  if [ -n "$reason" ] && { [ $status = 0 ] || grep -aq '^make.*: \*\*\* .* 77$' <(tail -n 1 "$log"); }; then
    result=incomplete
  else
    case $status in
      0) result=passed reason="${variables[$1]} ${OLD:+OLD=$OLD}" ;;
      124 | 137) result=TIMEOUT reason=$log ;;
      *) result=FAILED reason=$log ;;
    esac
  fi
  echo "$result $((SECONDS - began)) $commit $reason" >"$results/$1.result"
  row "$1"
}

# Sets `result`, `seconds`, `commit` and `remark` to those of the target's last run.
load() { # TARGET
  result='not run' seconds=0 commit=- remark=
  [ ! -e "$results/$1.result" ] || read -r result seconds commit remark <"$results/$1.result"
}

row() { # TARGET
  local result seconds commit remark
  load "$1"
  printf '%-27s %-10s %4d:%02d  %-13s %s\n' "$1" "$result" $((seconds / 60)) $((seconds % 60)) "$commit" "$remark"
}

table() {
  local target
  printf '\n%-27s %-10s %7s  %s\n' target result min:s commit
  for target in "${targets[@]}"; do row "$target"; done
}
