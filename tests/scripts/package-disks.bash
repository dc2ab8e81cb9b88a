# The boots of tests/scripts/package that give its host more disks. They run in the guest, where /dev/ubdb to /dev/ubdf are empty.
# shellcheck disable=SC2016,SC2034 # tests/scripts/package puts these texts and names into the scripts of the guest.

second=/var/disk2
# systemd, TOML and the shell each give some of these characters a meaning.
third='/var/a "b" '\''c'\'' 100%i $HOME \d'
disk_helpers=(new_disk refused disks_up checked_volume)

new_disk() { # DEVICE DIRECTORY
  local place=${2//\\/\\134}
  mkfs.ext4 -q -F "$1"
  mkdir -p "$2"
  printf '%s %s ext4 nofail,x-systemd.device-timeout=infinity 0 0\n' "$1" "${place// /\\040}" >>/etc/fstab
  systemctl daemon-reload
  mount "$2"
}

refused() { # TEXT COMMAND...
  ! "${@:2}" 2>/tmp/refusal || exit 1
  grep -F -- "$1" /tmp/refusal
}

disks_up() { [ "$(torusctl disk list --json | grep -c '"state": "up"')" = "$1" ]; } # COUNT

checked_volume() { # reads /srv from the peers
  wait_until mountpoint /srv
  umount /srv
  systemctl restart torusblk@disk
  mount /srv
  diff -r /usr/share/doc /srv/doc
}

add_disks() {
  booted
  systemctl disable --now torusblk@database torusblk@open
  torusctl volume delete database open --now
  echo 'log = "info,openraft=error,torus_nbd=warn"' >>/etc/torus/torusd.toml
  echo 'nbd-address = "127.0.0.1:10810"' >>/etc/torus/torusd.toml
  systemctl restart torusd
  # Like root on a host that has only joined, this one has no credentials.
  disk() { XDG_CONFIG_HOME=/nonexistent torusctl disk "$@"; }

  refused 'root file system' disk add $second
  new_disk /dev/ubdb $second
  refused 'use sudo' runuser -u nobody torusctl disk add $second
  touch $second/photos
  refused photos disk add $second
  rm $second/photos
  refused 'are free' disk add $second --size 100GiB
  test ! -e /etc/torus/disks/40001.toml -a ! -e $second/authority.pem
  ! systemctl is-enabled torusd@40001 || exit 1

  (umask 077 && disk add $second --json) | tee /tmp/added
  grep '"address": "127.0.0.1:40001"' /tmp/added
  grep '"to_do": \[\]' /tmp/added
  grep '^log = ' /etc/torus/disks/40001.toml
  ! grep nbd-address /etc/torus/disks/40001.toml || exit 1
  exec 3<>/dev/tcp/127.0.0.1/4081
  printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3
  grep -c '^torus_' <&3
  systemd-analyze verify --man=no torusd@40001.service 2>&1 | tee /tmp/problems
  [ ! -s /tmp/problems ]
  diff <(sed -n '/^Restart=/,$p' /usr/lib/systemd/system/torusd.service) \
    <(sed -n '/^Restart=/,$p' /usr/lib/systemd/system/torusd@.service)

  # As after an interruption, the repeated command finishes the job.
  torusctl peer drain 127.0.0.1:40001
  systemctl disable torusd@40001
  disk add $second/
  systemctl is-enabled torusd@40001
  refused 'another size' disk add $second --size 50%
  refused overlaps disk add $second/more
  torusctl ring set-replication 2
  torusctl wait --healthy --timeout 2m
  disk list
  disks_up 2
}

upgrade_disks() {
  booted
  wait_until disks_up 2
  checked_volume
  # At the last shutdown, the volume was closed before the daemon was stopped, and that before its disk was unmounted.
  journalctl --boot=-1 --output=cat _PID=1 >/tmp/last
  grep -oE '^(Stopped torusblk@disk|Stopping torusd@40001|Unmounted var-disk2)' /tmp/last | tail -n 3 | cut -d ' ' -f 1 |
    diff - <(printf '%s\n' Stopped Stopping Unmounted)

  before=$(systemctl show -P MainPID torusd@40001)
  echo 40000 >/proc/sys/net/ipv4/ip_local_reserved_ports
  dpkg --install /mnt/torus.deb
  [ "$(systemctl show -P MainPID torusd@40001)" != "$before" ]
  grep -x 40000-40063 /proc/sys/net/ipv4/ip_local_reserved_ports
  wait_until disks_up 2

  # With a third disk, the metadata keeps its majority when one fails.
  new_disk /dev/ubdc "$third"
  torusctl disk add "$third"
  torusctl wait --healthy --timeout 2m
  # The second disk is missing at the next boot, and even its daemon could write below the mount point.
  sed -i 's|^/dev/ubdb|#&|' /etc/fstab
  mkdir /run/below && mount --bind /var /run/below
  chown torus /run/below/disk2
  umount /run/below
}

replace_disks() {
  booted
  wait_until disks_up 2
  checked_volume
  dpkg --install /mnt/torus.deb
  [ -z "$(ls -A $second)" ]
  journalctl --boot --unit=torusd@40001 | grep -c 'is not a mountpoint'
  refused 'lacks its data' torusctl disk add $second
  refused 'root file system' torusctl disk replace $second --force

  # Its daemon starts when the disk is back. Then the disk fails for good.
  mount /dev/ubdb $second
  wait_until disks_up 3
  torusctl wait --healthy --timeout 2m
  systemctl stop torusd@40001
  umount $second
  new_disk /dev/ubdd $second
  refused 'add --force' torusctl disk replace $second
  torusctl disk replace $second --force --dry-run | grep 'would accept'
  ! systemctl is-active torusd@40001 || exit 1
  torusctl disk replace $second --force | tee /tmp/replaced
  grep 'is disk 4 (127.0.0.1:40001) of the cluster' /tmp/replaced
  torusctl wait --healthy --timeout 2m
  refused works torusctl disk replace $second --force

  # The first disk fails. Its daemon is restarted, and begins a cluster of its own in the empty directory.
  systemctl stop torusd
  checked_volume
  rm -r /var/lib/torus/*
  new_disk /dev/ubde /var/lib/torus
  sed -i 's/^size = .*/size = "64MiB"/' /etc/torus/torusd.toml
  systemctl start torusd
  torusctl disk replace /var/lib/torus --force | tee /tmp/replaced
  grep 'disk 5 (127.0.0.1:40000) of the cluster, run by torusd.service' /tmp/replaced
  torusctl wait --healthy --timeout 2m

  # A disk that works is replaced by the one that was taken out, once that is empty.
  mkdir /var/disk4
  mount /dev/ubdb /var/disk4
  refused 'removed disk' torusctl disk replace "$third" /var/disk4
  rm -r /var/disk4/*
  torusctl disk replace "$third" /var/disk4 | tee /tmp/replaced
  grep 'fstab does not list it' /tmp/replaced
  ! systemctl is-active torusd@40002 || exit 1
  test ! -e /etc/torus/disks/40002.toml
  torusctl wait --healthy --timeout 2m

  # The host does without its first disk, until another one is added: here with a token in place of the key.
  torusctl disk remove /var/lib/torus --dry-run | grep 'would accept'
  disks_up 3
  torusctl disk remove /var/lib/torus
  ! systemctl is-enabled torusd || exit 1
  disks_up 2
  checked_volume
  rm -r /var/lib/torus/*
  (umask 077 && torusctl token create >/run/token)
  torusctl disk add /var/lib/torus --token-file /run/token | grep 'run by torusd.service'
  torusctl disk remove 127.0.0.1:40003
  torusctl wait --healthy --timeout 2m
  checked_volume
  echo "==> disks at the end: $(torusctl disk list --json | jq -r '.disks[].data_dir' | xargs)"
}

# /dev/ubdf is blank, and /dev/ubdg has a partition.
add_devices() {
  booted
  wait_until disks_up 2
  mkfs.ext4 -q -L ledger /dev/ubdg1
  unused() { torusctl disk list --json | jq -r '[.unused_devices[] | select(.content == []).device] | join(" ")'; }
  [ "$(unused)" = /dev/ubdf ]
  refused 'not a block device' torusctl disk add /dev/ubdz
  refused 'in use as /' torusctl disk add /dev/ubda --wipe --yes
  refused 'partition /dev/ubdg1 of 1.0 GiB with a signature of ext4 named "ledger"; if' torusctl disk add /dev/ubdg
  refused 'nothing was changed' torusctl disk add /dev/ubdg --wipe
  echo 'LABEL=ledger /opt ext4 noauto 0 0' >>/etc/fstab
  refused 'remove that line first' torusctl disk add /dev/ubdg --wipe --yes
  sed -i /ledger/d /etc/fstab
  [ "$(blkid -p -o value -s LABEL /dev/ubdg1)" = ledger ]

  refused 'does not fit' torusctl disk add /dev/ubdg --wipe --yes --size 2GiB
  refused 'are free' torusctl disk add /dev/ubdf --size 100%
  [ "$(unused)" = /dev/ubdf ]

  (umask 077 && torusctl disk add /dev/ubdf --json) | tee /var/added
  grep '"to_do": \[\]' /var/added
  # As after an interruption. It must not be formatted again.
  torusctl disk add /dev/ubdf --wipe --yes --json | diff - /var/added
  [ -z "$(unused)" ]
  torusctl wait --healthy --timeout 2m
  disks_up 3
}

# The two devices have swapped their names.
renamed_devices() {
  booted
  wait_until disks_up 3
  [ "$(torusctl disk list --json | jq -r '.disks[] | select(.device == "/dev/ubdg").uuid')" = "$(jq -r .added.uuid /var/added)" ]
  torusctl disk replace /dev/ubdg /dev/ubdf --wipe --yes
  ! findmnt /dev/ubdg || exit 1
  [ "$(grep -c torus-disks /etc/fstab)" = 1 ]
  torusctl wait --healthy --timeout 2m
  checked_volume
}

# The host boots without the new disk.
missing_device() {
  booted
  wait_until disks_up 2
  checked_volume
  torusctl disk remove "$(echo /var/lib/torus-disks/*)" --force
  ! grep torus-disks /etc/fstab || exit 1
  torusctl wait --healthy --timeout 2m
}
