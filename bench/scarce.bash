# The jobs of bench/compare in which space, the link or the disks are scarce, and those that are not fio's.
# shellcheck disable=SC2154,SC2034 # bench/compare has the variables.

random_writes=(--rw=randwrite --bs=4k --iodepth=32 --norandommap --end_fsync=1)

# The size of a store in which the volume takes so much of the space outside the reserve, which is 64 MiB or a twentieth.
store_for() { # PERCENT
  local space=$((mebibytes * 100 / $1))
  echo "$((space + 64 > space * 20 / 19 ? space + 64 : space * 20 / 19))MiB"
}

torus_down() {
  local name
  stop torusblk
  for name in "${!pids[@]}"; do [[ $name != torusd* ]] || stop "$name"; done
  rm -rf "$folder"/torus[0-9]*
}

fill() { job "$1" "$2" fill unmeasured --rw=write --bs=1m --iodepth=8 --end_fsync=1; } # ROUND SYSTEM

# Overwrites so much that garbage collection is in a steady state, and then measures random writes.
when_full() { # ROUND SYSTEM CONDITION
  job "$1" "$2" age unmeasured "${random_writes[@]}" "--io_size=$((mebibytes / 2))m"
  job "$1" "$2" "write-4k-qd32@$3" long "${random_writes[@]}"
}

full_cluster() { # ROUND SYSTEM
  cluster_up 3 "$(store_for 80)" 3
  serve_disk "$mebibytes"
  local target=(--ioengine=nbd "--uri=$uri")
  fill "$1" "$2"
  when_full "$1" "$2" full
  torus_down
}

# Each daemon has a host of its own, and the client has the fourth. Each is behind a link of 1 Gbit/s.
slow_link() { # ROUND SYSTEM torus|ceph
  local n network=10.48.0 limit=(root tbf rate 1gbit burst 256kb latency 20ms)
  local target=(--ioengine=nbd "--uri=nbd+unix:///disk?socket=$folder/socket")
  ip link add switch up type bridge
  ip address add $network.100/24 dev switch
  for n in 1 2 3 4; do
    ip netns add host$n
    ip link add port$n up master switch type veth peer name eth0 netns host$n
    ip -n host$n -batch - <<<$'link set lo up\nlink set eth0 up\n'"address add $network.$n/24 dev eth0"
    tc qdisc add dev port$n "${limit[@]}"
    tc -n host$n qdisc add dev eth0 "${limit[@]}"
  done
  "$3_on_hosts"
  wait_for 60 test -S "$folder/socket"
  job "$1" "$2" write-1m-qd8@link whole --rw=write --bs=1m --iodepth=8 --end_fsync=1
  when_full "$1" "$2" full-link
  [ "$3" = torus ] || stop qemu-nbd
  "$3_down"
  rm -f "$folder/socket"
  for n in 1 2 3 4; do ip link delete port$n && ip netns delete host$n; done
  ip link delete switch
}

torus_on_hosts() {
  local n command
  local -x TORUS_CLUSTER=$network.1:${ports[1]}
  for n in 1 2 3; do
    daemon $n "$(store_for 70)"
    start torusd$n ip netns exec host$n "${command[@]}"
    wait_for 60 answers "$(address $n)"
  done
  # Only the host of the first daemon may create the cluster without a token.
  quietly ip netns exec host1 torusctl init --replication 3
  wait_for 20 joined
  wait_for 20 torusctl peer add "$(address 1)" "$(address 2)" "$(address 3)"
  ctl volume create-block disk "${mebibytes}MiB"
  start torusblk ip netns exec host4 torusblk nbdserve disk --unix "$folder/socket"
}

# It has its usual free space, as it collects no garbage.
ceph_on_hosts() {
  ceph_up disk "$mebibytes"
  start qemu-nbd ip netns exec host4 qemu-nbd -f raw -t -x disk -k "$folder/socket" --cache=writeback "$(ceph_image disk)"
}

# A stream to so many disks of 20 MiB/s: with the usual write buffer, and with that of a kernel disk.
slow_disks() { # ROUND SYSTEM DISKS
  local n stream=(--rw=write --bs=1m --iodepth=8 --end_fsync=1) all=()
  for ((n = 4; n <= $3; n++)); do ports[n]=$(free_port); done
  BENCH_DISK_RATE=20 cluster_up "$3" "$((12 * mebibytes / $3))MiB" 3
  for ((n = 4; n <= $3; n++)); do all+=("$(address "$n")"); done
  [ "$3" = 3 ] || wait_for 20 torusctl peer add "${all[@]}"
  ctl wait --healthy --timeout 2m
  serve_disk "$mebibytes"
  local target=(--ioengine=nbd "--uri=$uri")
  job "$1" "$2" "write-1m-qd8@$3-disks" long "${stream[@]}"
  restart_client --write-buffer 2MiB
  job "$1" "$2" "write-1m-qd8@$3-disks-2MiB" long "${stream[@]}"
  torus_down
}

# Exports the volume from the disks, and adds a row whose requests are MiB. It has no latencies.
exported() { # ROUND SYSTEM NAME
  local TIMEFORMAT='[%R, %U, %S]' times
  stop torusblk
  evict_stores
  counts >"$folder/counts"
  times=$({ time torusctl volume export disk - >/dev/null 2>>"$folder/commands.log"; } 2>&1)
  counts >>"$folder/counts"
  jq --argjson size "$mebibytes" '. as [$real, $user, $system] | { jobs: [{ error: 0, job_runtime: ($real * 1000),
    usr_cpu: ($user / $real * 100), sys_cpu: ($system / $real * 100), write: { total_ios: 0 },
    read: { total_ios: $size, iops: ($size / $real), bw: ($size / $real * 1024), lat_ns: { mean: 0, max: 0 } } }] }' \
    <<<"$times" >"$folder/fio.json"
  add_row "$@"
  start_client
}

# The KiB that have crossed the link of that client, in both directions.
link_kib() { awk '$1 == "port4:" { sum = $2 + $10 } END { printf "%.0f\n", sum / 1024 }' /proc/net/dev; }

# Runs pgbench on ext4 on the export, and adds a row whose requests are transactions. It has no CPU time of the client.
database() { # ROUND SYSTEM URI
  local mount=$folder/mount said
  # The syncs of the database are requests, not those of a disk.
  local -x PGDATA=$mount/data LD_PRELOAD=
  chmod o+x "$folder"
  mkdir -p "$mount" "$folder/fuse"
  start nbdfuse nbdfuse "$folder/fuse/disk" "$3"
  wait_for 60 test -e "$folder/fuse/disk"
  mkfs.ext4 -qF -E nodiscard "$folder/fuse/disk"
  mount -o loop "$folder/fuse/disk" "$mount"
  install -d -o postgres "$PGDATA"
  as_postgres initdb --no-locale --no-sync --wal-segsize 1
  database_options="-c max_wal_size=$((mebibytes / 8))MB" start_database
  quietly pgbench -i -s $((mebibytes / 64))
  sync -f "$mount"
  counts >"$folder/counts"
  said=$(pgbench -c 8 -T "$seconds" -l --log-prefix "$folder/transactions" 2>>"$folder/commands.log")
  counts >>"$folder/counts"
  stop_database
  umount "$mount" "$folder/fuse"
  ended nbdfuse
  # The same figures as fio's, in nanoseconds.
  cut -d ' ' -f 3 "$folder"/transactions.* | jq -s --argjson rate "$(awk '/^tps/ { print $3 }' <<<"$said")" '
    sort as $all | def at(p): $all[length * p / 100 | floor] * 1000;
    { jobs: [{ error: 0, usr_cpu: 0, sys_cpu: 0, job_runtime: 0, read: { total_ios: 0 }, write: {
      total_ios: length, iops: $rate, bw: 0, lat_ns: { mean: (add / length * 1000), max: ($all[-1] * 1000),
        percentile: { "50.000000": at(50), "99.000000": at(99), "99.900000": at(99.9) } } } }] }' >"$folder/fio.json"
  rm "$folder"/transactions.*
  add_row "$1" "$2" pgbench
}
