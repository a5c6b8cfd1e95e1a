#!/usr/bin/env bash
# Builds a target of another commit's Makefile, and prints the path of that source tree.
# A successful build is reused.
#
#     packaging/release/build_commit.sh COMMIT TARGET
set -euo pipefail

target=$2
if ! commit=$(git rev-parse --quiet --verify "$1^{commit}"); then
    echo "build: cannot find the commit $1" >&2
    echo 'In a shallow clone, run `git fetch --unshallow`' >&2
    exit 1
fi

directory=$PWD/build/out/before/$commit
if [[ ! -e $directory/has-$target ]]; then
    echo "build: building $1; this takes several minutes" >&2
    mkdir -p "$directory"
    git archive "$commit" | tar --extract --directory="$directory"
    if ! make --no-print-directory --directory="$directory" "$target" >&2; then
        echo "build: cannot build $1 in $directory; see the output above" >&2
        exit 1
    fi
    touch "$directory/has-$target"
fi
echo "$directory"
