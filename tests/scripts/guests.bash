# shellcheck shell=bash
# Three new Debian hosts under User-Mode Linux, for the script that sources this: node1 to node3 at 10.0.0.1 to 10.0.0.3. They have
# systemd, an empty /dev/sdb, no DNS, and the user ann, who may use sudo.

scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$scripts/processes.bash"

# What the hosts run at boot. It takes commands from a folder of this machine, so it needs no network.
agent() {
  local n
  n=$(cat /run/lab/number)
  hostname "node$n"
  echo "127.0.1.1 node$n" >>/etc/hosts
  ln -sf ubdb /dev/sdb
  ip address add "10.0.0.$n/24" dev vec0
  ip link set vec0 up
  systemd-notify --ready
  while sleep 0.2; do
    [ -e /run/lab/command ] || continue
    mv /run/lab/command /run/command
    runuser --login ann --command 'bash -euo pipefail /run/command' </dev/null >/run/lab/output 2>&1
    echo $? >/run/lab/status.new
    mv /run/lab/status.new /run/lab/status
  done
}

prepare_root() { # FOLDER
  cp -r /usr/lib/uml/modules "$1/usr/lib/"
  echo '/dev/ubda / ext4 defaults 0 1' >"$1/etc/fstab"
  echo '127.0.0.1 localhost' >"$1/etc/hosts"
  rm -f "$1/etc/resolv.conf" "$1/etc/hostname"
  chroot "$1" useradd --create-home --shell /bin/bash ann
  echo 'ann ALL=(ALL) NOPASSWD: ALL' >"$1/etc/sudoers.d/ann"
  { declare -f agent && echo agent; } >"$1/etc/agent"
  cat >"$1/etc/systemd/system/agent.service" <<'END'
[Unit]
Before=network-online.target
[Service]
Type=notify
NotifyAccess=all
ExecStartPre=mkdir -p /run/lab
ExecStartPre=mount -t hostfs none /run/lab
ExecStart=bash /etc/agent
END
  chroot "$1" systemctl add-wants multi-user.target agent.service
}

create_hosts() { # PACKAGE: it is put into the home of ann
  local n
  mmdebstrap --variant=minbase --include=systemd-sysv,udev,kmod,sudo,adduser,iproute2,e2fsprogs,fdisk \
    bookworm "$folder/debian" >"$folder/install.log" 2>&1 || fail 'Debian cannot be installed'
  cp "$1" "$folder/debian/etc/skel/"
  prepare_root "$folder/debian"
  start network unshare --net sleep infinity
  wait_for 10 sh -c "[ \$(readlink /proc/${pids[network]}/ns/net) != $(readlink /proc/self/ns/net) ]"
  in_network=(nsenter --net --target "${pids[network]}")
  "${in_network[@]}" ip link add hosts up type bridge
  for n in 1 2 3; do
    mkdir "$folder/$n"
    echo $n >"$folder/$n/number"
    mkfs.ext4 -q -d "$folder/debian" "$folder/system$n" 3G >/dev/null
    truncate -s 2G "$folder/disk$n"
    "${in_network[@]}" ip tuntap add "tap$n" mode tap
    "${in_network[@]}" ip link set "tap$n" master hosts up
  done
  rm -rf "$folder/debian"
  trap 'status=$?; kill_hosts; finish $status' EXIT
}

boot() { # N...
  local n
  for n in "$@"; do
    start "node$n" "${in_network[@]}" "$scripts/../kernel/boot" "$folder/$n" 7200 mem=768M root=/dev/ubda rw \
      "ubd0=$folder/system$n" "ubd1=$folder/disk$n" "hostfs=$folder/$n" \
      "vec0:transport=tap,ifname=tap$n,gro=1,mac=02:00:00:00:00:0$n" con=null con0=null,fd:1 ssl=null console=tty0 panic=-1
  done
}

on() { # N COMMANDS: runs them as ann, and has their output and status
  local box=$folder/$1
  rm -f "$box/status"
  echo "$2" >"$box/command.new"
  mv "$box/command.new" "$box/command"
  wait_for 300 test -e "$box/status"
  cat "$box/output"
  return "$(cat "$box/status")"
}

shut_down() { # N...
  local n
  for n in "$@"; do on "$n" 'sudo systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff'; done
  for n in "$@"; do
    wait_for 420 grep -q 'reboot: System halted' "$folder/node$n.log"
    cut_power "$n"
  done
}

cut_power() { # N
  # A guest leads a process group, and leaves helpers behind in it.
  kill -9 -- "-$(cat "$folder/$1/guest")" 2>/dev/null || true
  wait "${pids[node$1]}" 2>/dev/null || true
  unset "pids[node$1]"
  : >"$folder/node$1.log"
}

kill_hosts() {
  local file
  for file in "$folder"/?/guest; do [ ! -s "$file" ] || kill -9 -- "-$(cat "$file")" 2>/dev/null || true; done
}
