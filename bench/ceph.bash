# A Ceph cluster on loopback for the script that sources this (after processes.bash): a monitor, a manager and three
# OSDs with three copies. It is set up manually from the distribution's packages, because Ceph's own tools need
# containers or systemd. All its files are in $ceph, and its processes are in `pids`.

ceph=${folder:?comes from processes.bash}/ceph
# A script may change these before it starts the cluster: the number of OSDs, and the MiB that each has beside the image.
ceph_osds=3 ceph_spare=4096

# If `network` is set, the monitor is at its address 100, and OSD N in the namespace host(N+1) at the address of that number.
ceph_address() { if [ -n "${network:-}" ]; then echo "$network.$1"; else echo 127.0.0.1; fi; } # NUMBER

# Settings that make it fast on such a machine and keep all its files in $ceph.
ceph_conf() { # MONITOR OSD-BYTES
  cat <<END
[global]
fsid = $(cat /proc/sys/kernel/random/uuid)
mon_initial_members = a
mon_host = $1
ms_bind_ipv6 = false
ms_bind_msgr1 = false
auth_allow_insecure_global_id_reclaim = false
keyring = $ceph/admin.keyring
admin_socket =
pid_file =
crash_dir = $ceph
log_to_file = false
log_to_stderr = true
mon_cluster_log_to_file = false
# All OSDs are on one host, so copies may share it.
osd_pool_default_size = 3
osd_pool_default_min_size = 2
osd_crush_chooseleaf_type = 0
osd_pool_default_pg_autoscale_mode = off
mon_data_avail_crit = 1
# Ceph collects debug messages in memory even if nobody reads them, which costs CPU time. This disables them all.
$(ceph-conf -c /dev/null --show-config | sed -n 's,^\(debug_[a-z_]*\) = .*,\1 = 0/0,p')

[mon]
mon_data = $ceph/mon
keyring = $ceph/mon/keyring

[mgr]
public_addr = $(ceph_address 100)
mgr_data = $ceph/mgr
keyring = $ceph/mgr/keyring
mgr_initial_modules = iostat

[osd]
# Without it, 'ceph tell' gets no answer.
admin_socket = $ceph/osd\$id.socket
osd_data = $ceph/osd\$id
keyring = $ceph/osd\$id/keyring
bluestore_block_size = $2
# The settings that an OSD uses for SSDs. It would trust the kernel's flag for rotating disks, which is often wrong in
# virtual machines.
bluestore_debug_enforce_settings = ssd
osd_op_num_shards = 8
osd_op_num_threads_per_shard = 2
END
}

ceph_clean() { # whether all OSDs are up, and all placement groups have all their copies
  ceph --connect-timeout 10 status --format json | jq -e --argjson osds "$ceph_osds" '.osdmap.num_up_osds == $osds and .pgmap.num_pgs > 0 and
    ([.pgmap.pgs_by_state[] | select(.state_name | startswith("active+clean")) | .count] | add) == .pgmap.num_pgs'
}

ceph_await_clean() { # SECONDS
  local end=$((SECONDS + $1))
  until ceph_clean >/dev/null; do
    [ $SECONDS -lt $end ] || fail "Ceph is not clean after $1 s"
    sleep 0.2
  done
}

ceph_osd_up() { # N BYTES
  local uuid key data=$ceph/osd$1 host=$(($1 + 1)) address
  address=$(ceph_address $host)
  mkdir "$data"
  # Writes the file once, so that later writes need no allocation in the underlying file system.
  dd if=/dev/zero of="$data/block" bs=4M count="$2" iflag=count_bytes oflag=direct status=none
  uuid=$(cat /proc/sys/kernel/random/uuid)
  key=$(ceph-authtool --gen-print-key)
  ceph osd new "$uuid" -i - <<<"{\"cephx_secret\": \"$key\"}"
  ceph-authtool --create-keyring "$data/keyring" --name "osd.$1" --add-key "$key"
  ceph-osd -i "$1" --mkfs --osd-uuid "$uuid"
  start "ceph-osd$1" ${network:+ip netns exec host$host} ceph-osd -f -i "$1" --public-addr "$address" --cluster-addr "$address"
}

ceph_bootstrap() { # IMAGE MEBIBYTES
  local n port monitor osd_bytes
  port=$(free_port) monitor="[v2:$(ceph_address 100):$port]"
  # The volume, half as much again for the effects of random writes, and Ceph's own needs.
  osd_bytes=$((($2 * 3 / 2 + ceph_spare) << 20))
  mkdir "$ceph" "$ceph/mon" "$ceph/mgr"
  ceph_conf "$monitor" "$osd_bytes" >"$CEPH_CONF"
  ceph-authtool --create-keyring "$ceph/mon.keyring" --gen-key -n mon. --cap mon 'allow *'
  ceph-authtool --create-keyring "$ceph/admin.keyring" --gen-key -n client.admin \
    --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
  ceph-authtool "$ceph/mon.keyring" --import-keyring "$ceph/admin.keyring"
  monmaptool --create --addv a "$monitor" --fsid "$(ceph-conf --lookup fsid)" "$ceph/monmap"
  ceph-mon -i a --mkfs --monmap "$ceph/monmap" --keyring "$ceph/mon.keyring"
  start ceph-mon ceph-mon -f -i a
  wait_for 30 answers "$(ceph_address 100):$port"
  ceph auth get-or-create mgr.x mon 'allow profile mgr' osd 'allow *' mds 'allow *' -o "$ceph/mgr/keyring"
  start ceph-mgr ceph-mgr -f -i x
  for ((n = 0; n < ceph_osds; n++)); do ceph_osd_up $n "$osd_bytes"; done
  ceph osd pool create rbd 64 64 replicated
  ceph_await_clean 120
  rbd pool init rbd
  ceph_create "$@"
}

ceph_create() { # IMAGE MEBIBYTES
  # Without object-map and fast-diff, which are on by default. With them, qemu-nbd requests a diff before each read,
  # which halves the read rate.
  rbd create "rbd/$1" --size "${2}M" --image-feature layering,exclusive-lock,deep-flatten
}

# Starts the cluster with an image of this size.
ceph_up() { # IMAGE MEBIBYTES
  export CEPH_CONF=$ceph/ceph.conf
  ceph_bootstrap "$@" >>"$folder/ceph.log" 2>&1
}

ceph_image() { echo "rbd:rbd/$1:id=admin:conf=$CEPH_CONF"; } # IMAGE: its name for qemu

ceph_down() {
  local name
  # No clean shutdown is needed, as all its data is deleted.
  for name in "${!pids[@]}"; do [[ $name != ceph-* ]] || kill9 "$name"; done
  rm -rf "$ceph"
}
