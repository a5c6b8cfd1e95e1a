#!/usr/bin/env bash
# Installs torch. With --cpu-only, as for the binary, only the CPU build of torch will do.
# Otherwise, as for the tests, NEUROCACHE_SKIP_TORCH=1 skips it, and ending without it is an error only with
# NEUROCACHE_REQUIRE_ALL=1.
set -euo pipefail
cd "$(dirname "$0")/.."
python=.venv/bin/python
cpu_only=${1:-}

if version=$("$python" -c 'from importlib.metadata import version as v; print(v("torch"))' 2>/dev/null); then
    [[ $cpu_only && $version != *+cpu ]] || exit 0
fi

install_torch() {
    # Compiling bytecode for thousands of files would take longer than the tests that load a few hundred.
    "$python" -m pip install --quiet --no-compile --constraint constraints.txt \
        --requirement packaging/train.txt "$@"
}

if [[ $cpu_only || ${NEUROCACHE_SKIP_TORCH:-} != 1 ]]; then
    echo 'setup: installing torch'
    # Only PyTorch's own package index has the CPU build. The build on PyPI depends on CUDA.
    install_torch 'torch==2.13.0+cpu' 2>/dev/null && exit
    echo "setup: pip's configured sources have no CPU build of torch, trying PyTorch's CPU index"
    # Use only the index's page for torch, so that all other packages keep their configured source.
    install_torch --retries 1 --timeout 30 --find-links https://download.pytorch.org/whl/cpu/torch/ \
        'torch==2.13.0+cpu' 2>/dev/null && exit
    if [[ $cpu_only ]]; then
        echo 'setup: cannot install torch 2.13.0+cpu. Allow access to download.pytorch.org, or run `make slim`.' >&2
        exit 1
    fi
    echo 'test: pip found no CPU build of torch (200 MB), so it is installing the default build (about 3 GB).'
    echo 'test: docs/guides/prefetch/training-models.md shows how to get the CPU build; NEUROCACHE_SKIP_TORCH=1 skips these tests.'
    install_torch 'torch==2.13.0' && exit
fi
echo 'test: torch is not installed, so the GPT-2 and PPO training tests are skipped' >&2
[[ ${NEUROCACHE_REQUIRE_ALL:-} != 1 ]]
