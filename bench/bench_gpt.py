"""Benchmarks of GPT-2 on ONNX Runtime, as a node runs it, against the same network in torch.

Both use one thread and the shipped weights, and include the packing of the inputs.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

import pytest
from pytest_benchmark.fixture import BenchmarkFixture

from neuro import native
from neuro.features.learning.gpt.examples import replay
from neuro.features.learning.gpt.generated_sites import generate_site
from neuro.features.learning.gpt.inference import BATCH_MAX, OnnxModel
from neuro.features.learning.gpt.model_file import read_pretrained


def load_torch_model() -> Callable[[list[native.NextPages]], None]:
    """Return the equivalent of `OnnxModel.predict`."""
    torch = pytest.importorskip("torch", reason="the extra `train` is not installed")
    from neuro.features.learning.gpt.training import load_network  # noqa: PLC0415

    torch.set_num_threads(1)
    network = load_network(read_pretrained().weights).eval()

    def predict(batch: list[native.NextPages]) -> None:
        sizes = native.TOKEN_SIZE, native.FEATURE_COUNT
        inputs = [
            torch.frombuffer(bytearray(data), dtype=torch.float32).view(len(batch), -1, size)
            for data, size in zip(native.pack_inputs(batch), sizes, strict=True)
        ]
        with torch.inference_mode():
            native.set_probabilities(batch, network(*inputs).softmax(-1)[:, :-1].numpy().tobytes())

    return predict


@pytest.mark.parametrize("runtime", ["onnxruntime", "torch"])
@pytest.mark.parametrize("size", [1, BATCH_MAX])
def test_predict(benchmark: BenchmarkFixture, runtime: str, size: int) -> None:
    benchmark.group = f"GPT-2: a batch of {size}"
    site = generate_site(0)
    described = (pages for _, pages in replay(site.views, site.links) if pages and pages.has_inputs)
    batch = list(islice(described, size))
    predict = load_torch_model() if runtime == "torch" else OnnxModel(read_pretrained()).predict
    benchmark(predict, batch)
    assert sum(pages.is_from_model for pages in batch) == size
