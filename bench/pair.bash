# Compares the volume `plain` with the volume `$other`, in `rounds` turns of `seconds` each. It is on top of setup.bash.
# shellcheck shell=bash disable=SC2154 # The benchmarks set these variables.

uri() { echo "nbd+unix:///$1?socket=$folder/$1.socket"; }
serve_created() { # VOLUME
  start "$1" torusblk nbdserve "$1" --unix "$folder/$1.socket" --cache 1MiB
  wait_for 60 nbdinfo "$(uri "$1")"
}
on_peers() { torusctl --json peer list | jq '[.peers[].used] | add / 1048576'; }
is_empty() { [ "$(on_peers)" = 0 ]; }
delete() {
  stop "$1"
  ctl volume delete "$1" --now
}
note() { printf '%s\t%s\t%s\n' "$@" >>"$folder/rows"; } # WHAT VOLUME VALUE

job() { # VOLUME FIO-OPTION...: prints the requests per second
  fio_json --name=it --ioengine=nbd --uri="$(uri "$1")" --size=256m --refill_buffers "${@:2}" | jq '.jobs[0] | .read.iops + .write.iops'
}
measure() { # WHAT FIO-OPTION...: the volumes take turns
  local round volume order=(plain "$other")
  for ((round = 0; round < rounds; round++)); do
    for volume in "${order[@]}"; do note "$1" "$volume" "$(job "$volume" --time_based --runtime="$seconds" "${@:2}")"; done
    order=("${order[1]}" "${order[0]}")
  done
}

ratios() {
  jq -Rrn --arg other "$other" 'def median: sort | .[length / 2 | floor];
    reduce (inputs | split("\t")) as [$what, $volume, $value] ({}; .[$what][$volume] += [$value | tonumber])
    | ["what", "plain", $other, "ratio"],
      (to_entries[] | (.value | map_values(median)) as $it
        | [.key, ($it.plain | round), ($it[$other] | round), (100 * $it[$other] / $it.plain | round / 100)])
    | @tsv' "$folder/rows"
}
