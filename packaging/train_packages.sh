#!/usr/bin/env bash
# Installs torch and onnxruntime for the GPT-2 and PPO tests.
# NEUROCACHE_SKIP_TORCH=1 skips them. With NEUROCACHE_REQUIRE_ALL=1, ending without them is an error.
set -euo pipefail
cd "$(dirname "$0")/.."
python=.venv/bin/python

if "$python" -c 'from importlib.metadata import version as v; v("torch"), v("onnxruntime")' 2>/dev/null; then
    exit
fi

install_torch() {
    # Compiling bytecode for thousands of files would take longer than the tests that load a few hundred.
    "$python" -m pip install --quiet --no-compile --constraint constraints.txt \
        --requirement packaging/train.txt "$@"
}

if [[ ${NEUROCACHE_SKIP_TORCH:-} != 1 ]]; then
    echo 'test: installing torch for the GPT-2 and PPO tests'
    # Only PyTorch's own package index has the CPU build. The build on PyPI depends on CUDA.
    install_torch 'torch==2.13.0+cpu' 2>/dev/null && exit
    echo "test: pip's configured sources have no CPU build of torch, trying PyTorch's CPU index"
    # Use only the index's page for torch, so that all other packages keep their configured source.
    install_torch --retries 1 --timeout 30 --find-links https://download.pytorch.org/whl/cpu/torch/ \
        'torch==2.13.0+cpu' 2>/dev/null && exit
    echo 'test: pip found no CPU build of torch (200 MB), so it is installing the default build (about 3 GB).'
    echo 'test: docs/guides/prefetch/training-models.md shows how to get the CPU build; NEUROCACHE_SKIP_TORCH=1 skips these tests.'
    install_torch 'torch==2.13.0' && exit
fi
echo 'test: torch is not installed, so the GPT-2 and PPO training tests are skipped' >&2
[[ ${NEUROCACHE_REQUIRE_ALL:-} != 1 ]]
