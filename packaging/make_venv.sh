#!/usr/bin/env bash
# Creates or updates the virtual environment: pinned packages first, then an editable install of the project.
# Requires Python 3.11 or later, and does not install system packages.
set -euo pipefail
cd "$(dirname "$0")/.."
venv=${1:-.venv}

say() { printf 'setup: %s\n' "$*"; }

find_python() {
    local candidate
    for candidate in "${NEUROCACHE_PYTHON:-}" python3.11 python3.12 python3.13 python3; do
        [[ -n $candidate ]] || continue
        if "$candidate" - 2>/dev/null <<'PY'
import os, sys, sysconfig
import ensurepip, venv
header = os.path.join(sysconfig.get_paths()["include"], "Python.h")
sys.exit(not (sys.version_info >= (3, 11) and os.path.exists(header)))
PY
        then
            command -v "$candidate"
            return
        fi
    done
    cat >&2 <<'TEXT'
setup: cannot find Python 3.11 or later with its development headers and venv module
On Debian, run `apt-get install python3 python3-dev python3-venv`; or set `NEUROCACHE_PYTHON` to an interpreter
TEXT
    return 1
}

if [[ ${1:-} == --find ]]; then
    find_python
    exit
fi

say "this takes about 1 minute on an idle 2-core host, and several minutes on a busy one"
if ! "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
    python=$(find_python)
    say "creating a virtual environment in $venv with $python"
    "$python" -m venv --without-pip "$venv"
    # Equivalent to `ensurepip`, but avoids compiling all of pip twice.
    "$venv/bin/python" - <<'PY'
import ensurepip, pathlib, sysconfig, zipfile
folders = sysconfig.get_config_var("WHEEL_PKG_DIR"), f"{ensurepip.__path__[0]}/_bundled"
wheel = next(file for each in folders if each for file in pathlib.Path(each).glob("pip-*.whl"))
zipfile.ZipFile(wheel).extractall(sysconfig.get_path("purelib"))
PY
fi
# Skip bytecode compilation: Python compiles on first import, and only 1/10 of the files are used.
pip=("$venv/bin/python" -m pip install --quiet --no-compile --constraint constraints.txt)
mapfile -t needed < <("$venv/bin/python" -c 'import tomllib
print(*tomllib.load(open("pyproject.toml", "rb"))["project"]["dependencies"], sep="\n")')

say "installing packages and building native code in parallel"
set -m # Give each job its own process group, so that it can be stopped however this script exits.
jobs=()
trap 'for job in "${jobs[@]}"; do kill -- "-$job" 2>/dev/null || true; done' EXIT
# The engine takes longest and uses one CPU, so start it first. Only the link step waits for it.
{ "${pip[@]}" ziglang && { "$venv/bin/python" build/zig_archive.py archive >/dev/null & }; } </dev/null &
jobs+=($!)
{ "$venv/bin/python" build/protocol_libraries.py >/dev/null && "${pip[@]}" "${needed[@]}"; } </dev/null &
jobs+=($!)
set +m
"${pip[@]}" setuptools Cython
"$venv/bin/python" build/extensions.py
for job in "${jobs[@]}"; do wait "$job"; done
say "compiling"
PYTHONWARNINGS=ignore "${pip[@]}" --no-deps --no-build-isolation --editable .
say "done in $((SECONDS / 60)) min $((SECONDS % 60)) s: $venv/bin/neurocache"
