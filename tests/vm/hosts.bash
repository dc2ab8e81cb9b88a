# Hosts of virtual machines, for a script that runs under `enter` and has sourced cluster.bash. They share the network and
# `folder`. Each has its own name, /run and journals.

chmod 755 "${folder:?comes from processes.bash}"
groupadd --system torus-vm

setting() { sed -n "s/^$2=//p" "/repository/packaging/$1"; } # UNIT KEY
on() { nsenter --target "$(<"$folder/$1.host")" --mount --uts --wd="$PWD" "${@:2}"; } # HOST COMMAND...

# In place of systemd: keeps the socket, and starts the command of torus-vm.service again when it ends.
host_up() { # HOST FREEZE-HOOK
  local socket
  socket=$(setting torus-vm.socket ListenStream)
  cat >"$folder/$1.service" <<END
$(export -p)
while sleep 0.1; do
  (echo \$BASHPID >/run/torus-vm.pid && LISTEN_PID=\$BASHPID TORUS_FREEZE_HOOK=$2 exec $(setting torus-vm.service ExecStart))
done
END
  start "$1" unshare --mount --uts sh -ec "hostname $1; mount -t tmpfs run /run; mount -t tmpfs shm /dev/shm
    exec systemd-socket-activate --listen $socket bash $folder/$1.service"
  echo $! >"$folder/$1.host"
  wait_for 30 on "$1" test -S "$socket"
  on "$1" chgrp "$(setting torus-vm.socket SocketGroup)" "$socket"
  on "$1" chmod "$(setting torus-vm.socket SocketMode)" "$socket"
}

is_gone() { ! kill -0 "$1"; }
end_server() { # HOST SIGNAL
  local pid
  pid=$(on "$1" cat /run/torus-vm.pid)
  kill "-$2" "$pid"
  wait_for 70 is_gone "$pid"
}
