# shellcheck shell=bash
# What `make` and `make-coded` share. They run in `folder`, and write the archive that their first argument names.

archive=$(realpath "${1:?names the archive}")
export TORUS_BIN_DIR=${TORUS_BIN_DIR:-${CARGO_TARGET_DIR:-$HOME/.cache/torus-target}/release}
. "$(dirname "${BASH_SOURCE[0]}")/../scripts/cluster.bash"
[ ! -e "$archive" ] || fail "$archive exists; never replace an archive"
export TORUS_JOURNAL=$folder/journal
cd "$folder" || exit

up() { daemon_up "$1" 32MiB --config /dev/null --machine golden "${@:2}"; } # N OPTION...
lines() { head -c 512K <(yes "$1"); } # TEXT

# Writes the archive. It also gets the credentials of the admin, and in `made` the time. The test sets its clock to that time,
# so nothing in the archive ever expires.
pack() { # FILE...
  cp config/torus/*/admin.pem .
  date --utc '+%F %T' --date '1 minute' >made
  rm -rf ./*/metadata.generation-* ./*/metadata/log/LOG*
  tar --sort=name --owner=0 --group=0 --numeric-owner --mtime=2000-01-01 -c admin.pem made "$@" | gzip -9n >"$archive"
  ls -l "$archive"
}
