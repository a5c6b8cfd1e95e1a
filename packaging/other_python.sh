#!/usr/bin/env bash
# Cheap checks for the Python that this machine's virtual environment is not made of: Debian 12 brings
# 3.11, Debian 13 brings 3.13. Owns those checks; a build and the tests beside it would take half an hour.
set -euo pipefail
cd "$(dirname "$0")/.."
python=.venv/bin/python

ours=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
for other in 3.11 3.13; do
    [[ $other == "$ours" ]] && continue
    # Wheels of every exact version exist for it; nothing is installed.
    "$python" -m pip install -qq --dry-run --ignore-installed --target build/out/none \
        --only-binary=:all: --python-version "$other" --requirement constraints.txt
    echo "packages: constraints.txt resolves for Python $other"
    program="python$other"
    # Where pyenv keeps several, its `python3.13` only runs when it is chosen.
    PYENV_VERSION=$(pyenv versions --bare 2>/dev/null | grep "^$other\." | tail -1) || true
    export PYENV_VERSION
    if ! "$program" -c '' 2>/dev/null; then
        echo "$program: not installed, skipping its checks"
        continue
    fi
    "$program" -c 'import ast, pathlib, sys
for file in (*pathlib.Path("neuro").rglob("*.py"), *pathlib.Path("build").glob("*.py")):
    compile(file.read_bytes(), str(file), "exec")'
    # The help needs only pure-Python packages, so the other version can borrow ours.
    PYTHONPATH=$("$python" -c 'import sysconfig; print(sysconfig.get_path("purelib"))') \
        "$program" -B -W error -m neuro.cli.main ctl help members add >/dev/null
    echo "$program: the sources compile, and ctl prints its help"
done
