# shellcheck shell=bash
# shellcheck disable=SC2154 # processes.bash sets `folder`.
# Runs the PostgreSQL in PGDATA for the script that sources this, after processes.bash. It may set `database_options`.

PATH=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1):$PATH
export PGHOST=/tmp PGUSER=postgres
# Its user may have no right to the current folder.
cd / || exit

quietly() { "$@" >>"$folder/commands.log" 2>&1; }
as_postgres() { quietly setpriv --reuid postgres --regid postgres --clear-groups "$@"; }
start_database() { as_postgres pg_ctl start -t 300 -o "-k $PGHOST -h '' ${database_options:-}"; }

# pg_ctl waits only until the PID file is gone (wait_for_postmaster_stop in pg_ctl.c). The server keeps its file system busy until it exits.
stop_database() {
  local pid
  read -r pid <"$PGDATA/postmaster.pid"
  as_postgres pg_ctl stop -m immediate
  wait_for 60 test ! -e "/proc/$pid"
}
