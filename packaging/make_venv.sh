#!/usr/bin/env bash
# Creates a virtual environment with pip, unless it exists. With --find, prints the interpreter instead.
# Requires Python 3.11 or later, and does not install system packages.
set -euo pipefail
cd "$(dirname "$0")/.."
venv=${1:-.venv}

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

if ! "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
    python=$(find_python)
    echo "setup: creating a virtual environment in $venv with $python"
    "$python" -m venv --without-pip "$venv"
    # Equivalent to `ensurepip`, but avoids compiling all of pip twice.
    "$venv/bin/python" - <<'PY'
import ensurepip, pathlib, sysconfig, zipfile
folders = sysconfig.get_config_var("WHEEL_PKG_DIR"), f"{ensurepip.__path__[0]}/_bundled"
wheel = next(file for each in folders if each for file in pathlib.Path(each).glob("pip-*.whl"))
zipfile.ZipFile(wheel).extractall(sysconfig.get_path("purelib"))
PY
fi
