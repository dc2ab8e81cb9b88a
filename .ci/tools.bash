# shellcheck shell=bash
# Finds the tools of the checks in this folder. Debian does not package them, and compiling them would take too long.

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$HOME/.cache/torus-target}

# need PROGRAM PACKAGE=VERSION WHAT: puts PROGRAM on the PATH. With micromamba, it installs that version from conda-forge
# in the target folder. Otherwise it uses the installed program. If there is none, it says that WHAT was not checked and
# exits with status 77, which `.ci/run` reports again at its end.
need() {
  local prefix=$CARGO_TARGET_DIR/tools/${2/=/-}
  if [ ! -x "$prefix/bin/$1" ] && command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$2" >&2
  fi
  PATH=$prefix/bin:$PATH
  command -v "$1" >/dev/null && return
  echo "INCOMPLETE: $3 were not checked; install micromamba or $1" >&2
  exit 77
}
