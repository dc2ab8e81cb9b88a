# The jobs of bench/compare in which space, the link or memory is scarce, and pgbench. They need root.
# shellcheck disable=SC2154,SC2034 # bench/compare has the variables.

random_writes=(--rw=randwrite --bs=4k --iodepth=32 --norandommap --end_fsync=1)

# The size of a store in which the volume takes so much of the space outside the reserve, which is 64 MiB or a twentieth.
store_for() { # PERCENT
  local space=$((mebibytes * 100 / $1))
  echo "$((space + 64 > space * 20 / 19 ? space + 64 : space * 20 / 19))MiB"
}

torus_down() {
  local name
  for name in torusblk torusd1 torusd2 torusd3; do stop $name; done
  rm -rf "$folder"/torus?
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
slow_link() { # ROUND SYSTEM
  local n command network=10.48.0 limit=(root tbf rate 1gbit burst 256kb latency 20ms)
  local target=(--ioengine=nbd "--uri=nbd+unix:///disk?socket=$folder/socket")
  local -x TORUS_CLUSTER=$network.1:${ports[1]}
  ip link add switch up type bridge
  ip address add $network.100/24 dev switch
  for n in 1 2 3 4; do
    ip netns add host$n
    ip link add port$n up master switch type veth peer name eth0 netns host$n
    ip -n host$n -batch - <<<$'link set lo up\nlink set eth0 up\n'"address add $network.$n/24 dev eth0"
    tc qdisc add dev port$n "${limit[@]}"
    tc -n host$n qdisc add dev eth0 "${limit[@]}"
  done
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
  wait_for 60 test -S "$folder/socket"
  job "$1" "$2" write-1m-qd8@link whole --rw=write --bs=1m --iodepth=8 --end_fsync=1
  when_full "$1" "$2" full-link
  torus_down
  rm -f "$folder/socket"
  for n in 1 2 3 4; do ip link delete port$n && ip netns delete host$n; done
  ip link delete switch
}

# The KiB that have crossed the link of that client, in both directions.
link_kib() { awk '$1 == "port4:" { sum = $2 + $10 } END { printf "%.0f\n", sum / 1024 }' /proc/net/dev; }

# Runs pgbench on ext4 on the export, and adds a row whose requests are transactions. It has no CPU time of the client.
database() { # ROUND SYSTEM URI
  local mount=$folder/mount said
  local -x PGDATA=$mount/data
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
