# shellcheck shell=bash
# Finds the tools that Debian does not package and that would take too long to compile. Ends a check that cannot run here.

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$HOME/.cache/torus-target}

# Exits with status 77. The table of a tier then shows the reason, and does not count the target as passed.
cannot_run() { # REASON
  echo "INCOMPLETE: $1" >&2
  exit 77
}

# Whether PROGRAM is on the PATH. With micromamba, it first installs that version from conda-forge in the target folder,
# and ends the script if that fails.
have() { # PROGRAM PACKAGE=VERSION
  local prefix=$CARGO_TARGET_DIR/tools/${2/=/-}
  if [ ! -x "$prefix/bin/$1" ] && command -v micromamba >/dev/null; then
    micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "$2" >&2 || exit
  fi
  PATH=$prefix/bin:$PATH
  command -v "$1" >/dev/null
}

need() { # PROGRAM PACKAGE=VERSION WHAT-IT-CHECKS
  have "$1" "$2" || cannot_run "$3 were not checked; install micromamba or $1"
}

# Prints what differs from the last commit.
uncommitted() { git diff --binary HEAD && git ls-files -z --others --exclude-standard | xargs -0r cksum; }
