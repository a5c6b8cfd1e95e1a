#!/usr/bin/env bash
# Builds the version before this commit and prints the path of its program; prints nothing before the first.
# Owns which that is: the highest tag vX.Y.Z among the ancestors. Never: the upgrade, that is `make soak-upgrade`.
set -euo pipefail

if [[ $(git rev-parse --is-shallow-repository) != false ]]; then
    printf 'upgrade: %s\n' "the history of this folder is not whole, so earlier versions cannot be found" \
        "Run \`git fetch --unshallow --tags\` in a clone" >&2
    exit 1
fi
tag=$(git tag --list 'v[0-9]*' --merged HEAD --no-contains HEAD --sort=-version:refname | sed -n '/^v[0-9.]*$/p' | sed -n 1p)
[[ -n $tag ]] || exit 0

folder=$PWD/build/out/before/$(git rev-parse --short "$tag^{commit}")
if [[ ! -e $folder/is-built ]]; then
    echo "upgrade: building $tag, which takes some minutes" >&2
    mkdir -p "$folder"
    git archive "$tag" | tar --extract --directory="$folder"
    make --no-print-directory --directory="$folder" native >&2
    touch "$folder/is-built"
fi
echo "upgrade: from $tag" >&2
echo "$folder/.venv/bin/neurocache"
