#!/usr/bin/env bash
# Usage: version_before.sh COMMIT
# Builds an earlier version for `make soak NAME=upgrade` and prints the path of its program.
# Fails if the commit is missing or cannot be built. A successful build is reused.
set -euo pipefail

wanted=${1:?usage: version_before.sh COMMIT}
if ! commit=$(git rev-parse --verify --quiet "$wanted^{commit}"); then
    echo "soak: commit $wanted is not in this repository" >&2
    echo "Run \`git fetch --unshallow\`, or set UPGRADE_FROM=COMMIT or OLD=PROGRAM" >&2
    exit 1
fi

directory=$PWD/build/out/before/$commit
if [[ ! -e $directory/is-built ]]; then
    echo "soak: building $commit; this takes several minutes" >&2
    mkdir -p "$directory"
    git archive "$commit" | tar --extract --directory="$directory"
    if ! make --no-print-directory --directory="$directory" native >&2; then
        echo "soak: cannot build $commit in $directory; see the output above" >&2
        exit 1
    fi
    touch "$directory/is-built"
fi
echo "soak: upgrading from $commit" >&2
echo "$directory/.venv/bin/neurocache"
