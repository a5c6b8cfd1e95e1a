#!/usr/bin/env bash
# Builds the version from which the soak tests upgrade, and prints the path of its source tree.
# That is the previous release, unless COMMIT names another one.
#
#     [COMMIT=...] packaging/release/build_previous.sh TARGET
set -euo pipefail

previous_release=38068e7ab # 0.8.0

commit=${COMMIT:-$previous_release}
if git diff --quiet "$commit" -- neuro zig _core 2>/dev/null; then
    echo "soak: $commit has the same program as this tree, so an upgrade would test nothing" >&2
    echo 'Set COMMIT to an earlier one' >&2
    exit 1
fi
exec "$(dirname "$0")/build_commit.sh" "$commit" "$1"
