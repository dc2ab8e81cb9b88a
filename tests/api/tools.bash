# shellcheck shell=bash
# Installs the Python tools in the target folder, and generates a client from the description of the API.

tools=${CARGO_TARGET_DIR:?names the target folder; make sets it}/tools/api
[ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
export PATH=$tools/bin:$PATH PYTHONPATH=$tools/generated PYTHONDONTWRITEBYTECODE=1 RUFF_NO_CACHE=true
pip install --quiet --disable-pip-version-check --requirement "$(dirname "${BASH_SOURCE[0]}")/requirements.txt"

generate_client() { # DESCRIPTION
  mkdir -p "$PYTHONPATH"
  openapi-python-client generate --path "$1" --meta none --output-path "$PYTHONPATH/torus" --overwrite --fail-on-warning >&2
}
