# shellcheck shell=bash
# Three daemons on loopback for the scripts that source this. `address N` is the address of daemon N, and TORUS_CLUSTER
# is set. A script with other addresses or several clusters defines its own `address` or `founder`.

. "$(dirname "${BASH_SOURCE[0]}")/processes.bash"
PATH=${TORUS_BIN_DIR:?names the folder of the binaries; make sets it}:$PATH
command -v torusd torusctl torusblk >/dev/null || fail "no binaries in $TORUS_BIN_DIR: make build"

for n in 1 2 3 4 5; do ports[n]=$(free_port) http_ports[n]=$(free_port); done
http() { echo "127.0.0.1:${http_ports[$1]}"; }
address() { echo "127.0.0.1:${ports[$1]}"; }
founder() { echo 1; } # N: the daemon whose cluster daemon N joins
TORUS_CLUSTER=$(address 1),$(address 2),$(address 3)
export TORUS_CLUSTER XDG_CONFIG_HOME="$folder/config"

# Sets `command` to the command line of daemon N.
daemon() { # N SIZE
  local founder
  founder=$(founder "$1")
  command=(torusd --data-dir "$folder/torus$1" --size "$2" --peer-address "$(address "$1")")
  [ "$1" = "$founder" ] || command+=(--join "$(address "$founder")" --token-file "$folder/torus$founder/join-token")
}

# Starts daemon N and waits until it answers.
daemon_up() { # N SIZE [OPTION...]
  local command
  daemon "$1" "$2"
  start "torusd$1" "${command[@]}" "${@:3}"
  wait_for 60 answers "$(address "$1")"
}

# Whether all three daemons are peers of the cluster.
joined() {
  local list n
  list=$(torusctl --json peer list) || return
  for n in 1 2 3; do [[ $list == *"$(address $n)"* ]] || return; done
}

# Creates a cluster from three running daemons.
form() { # REPLICATION
  torusctl init --replication "$1"
  wait_for 20 joined
  # `init` does not wait for a daemon that is slow to join.
  wait_for 20 torusctl peer add "$(address 1)" "$(address 2)" "$(address 3)"
}
