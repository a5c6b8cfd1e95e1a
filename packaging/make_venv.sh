#!/usr/bin/env bash
# Creates the Python environment of the build, unless it exists. It does not install system packages.
#
# With micromamba, it has the locked interpreter of runtime.lock, so the tests run on the Python that
# the program ships with. Otherwise, the host must have the version that .python-version names.
set -euo pipefail
cd "$(dirname "$0")/.."
venv=$(realpath -m "${1:-.venv}")
version=$(<.python-version)

install_locked_python() {
    local specifications
    mapfile -t specifications < <(
        sed -n "/^$(uname -m).python = \[/,/^]/s/^ *\"\(.*\)\",$/\1/p" packaging/runtime.lock
    )
    echo "setup: installing Python $version into $venv"
    downloads=$(mktemp -d)
    trap 'rm -rf "$downloads"' EXIT
    micromamba create --yes --quiet --root-prefix="$downloads" --prefix="$venv" --no-deps \
        --override-channels --channel=conda-forge "${specifications[@]}" >/dev/null
}

use_host_python() {
    local python=${NEUROCACHE_PYTHON:-python$version}
    if ! "$python" - "$version" 2>/dev/null <<'PY'; then
import os, sys, sysconfig
import ensurepip, venv
header = os.path.join(sysconfig.get_paths()["include"], "Python.h")
sys.exit(not (sysconfig.get_python_version() == sys.argv[1] and os.path.exists(header)))
PY
        cat >&2 <<TEXT
setup: cannot find micromamba, or Python $version with its development headers and venv module
Install micromamba, which then provides that Python; or set \`NEUROCACHE_PYTHON\` to an interpreter
TEXT
        return 1
    fi
    echo "setup: creating a virtual environment in $venv with $python"
    "$python" -m venv --without-pip "$venv"
}

if found=$("$venv/bin/python" --version 2>/dev/null) && [[ $found != "Python $version."* ]]; then
    echo "setup: $venv has $found, but the build needs Python $version" >&2
    echo 'Delete that directory, and run `make` again' >&2
    exit 1
fi

if ! "$venv/bin/python" -m pip --version >/dev/null 2>&1; then
    if [[ -z ${NEUROCACHE_PYTHON:-} ]] && command -v micromamba >/dev/null; then
        install_locked_python
    else
        use_host_python
    fi
fi

# micromamba may have installed pip. Unpacking another over it would leave files behind at its
# upgrade, and those hide the new version from other tools.
if ! "$venv/bin/python" -c 'import pip' 2>/dev/null; then
    # Equivalent to `ensurepip`, but avoids compiling all of pip twice.
    "$venv/bin/python" - <<'PY'
import ensurepip, pathlib, sysconfig, zipfile
folders = sysconfig.get_config_var("WHEEL_PKG_DIR"), f"{ensurepip.__path__[0]}/_bundled"
wheel = next(file for each in folders if each for file in pathlib.Path(each).glob("pip-*.whl"))
zipfile.ZipFile(wheel).extractall(sysconfig.get_path("purelib"))
PY
fi
