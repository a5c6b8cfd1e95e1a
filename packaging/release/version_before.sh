#!/usr/bin/env bash
# Builds the previous release for `make soak NAME=upgrade` and prints the path of its program.
# That is the highest tag vX.Y.Z among the ancestors of HEAD. If there is none, it prints nothing.
# Fails if the release cannot be built. A successful build is reused.
set -euo pipefail

shallow=$(git rev-parse --is-shallow-repository)
if [[ $shallow == true ]]; then
    echo "soak: cannot find the previous release in a shallow clone" >&2
    echo "Run \`git fetch --unshallow --tags\`, or set OLD=PROGRAM" >&2
    exit 1
fi
tag=$(git for-each-ref --count=1 --sort=-version:refname --merged HEAD --no-contains HEAD \
    --format='%(refname:short)' 'refs/tags/v[0-9]*')
if [[ -z $tag ]]; then
    echo "soak: there is no previous release, so this build is upgraded to itself" >&2
    exit 0
fi
commit=$(git rev-parse "$tag^{commit}")

directory=$PWD/build/out/before/$commit
if [[ ! -e $directory/is-built ]]; then
    echo "soak: building $tag; this takes several minutes" >&2
    mkdir -p "$directory"
    git archive "$commit" | tar --extract --directory="$directory"
    if ! make --no-print-directory --directory="$directory" native >&2; then
        echo "soak: cannot build $tag in $directory; see the output above" >&2
        exit 1
    fi
    touch "$directory/is-built"
fi
echo "soak: upgrading from $tag" >&2
echo "$directory/.venv/bin/neurocache"
