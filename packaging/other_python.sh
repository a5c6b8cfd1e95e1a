#!/usr/bin/env bash
# Quick checks against the supported Python version that the virtual environment does not use (Debian 12 has
# 3.11, Debian 13 has 3.13). A second full build and test run would take 30 minutes.
set -euo pipefail
cd "$(dirname "$0")/.."
python=.venv/bin/python

ours=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
for other in 3.11 3.13; do
    [[ $other == "$ours" ]] && continue
    program="python$other"
    # With pyenv, `python3.13` runs only if that version is selected.
    PYENV_VERSION=$(pyenv versions --bare 2>/dev/null | grep "^$other\." | tail -1) || true
    export PYENV_VERSION
    if ! "$program" -c '' 2>/dev/null; then
        echo "$program: not installed, skipping its checks"
        continue
    fi
    "$program" -c 'import ast, pathlib, sys
for file in (*pathlib.Path("neuro").rglob("*.py"), *pathlib.Path("build").glob("*.py")):
    compile(file.read_bytes(), str(file), "exec")'
    # The help needs only pure-Python packages, so the other version can use ours.
    PYTHONPATH=$("$python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))') \
        "$program" -B -W error -m neuro.cli.main ctl help members add >/dev/null
    echo "$program: the sources compile, and ctl prints its help"
done
