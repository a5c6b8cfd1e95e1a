"""`make models`: pretrains GPT-2 on generated sites, and writes the shipped graph and weights.

The result is the same on every run with the same versions of torch and the same kind of CPU.
"""

from __future__ import annotations

import io
import sys
import warnings
from random import Random
from typing import Final

import numpy as np
import onnx
import torch

from neuro import native
from neuro.features.learning.gpt.examples import Examples, make_examples
from neuro.features.learning.gpt.generated_sites import generate_site
from neuro.features.learning.gpt.model_file import (
    GRAPH_FILE,
    PRETRAINED_FILE,
    WEIGHTS_LOCATION,
    Model,
    encode_model,
)
from neuro.features.learning.gpt.network import NextPageGpt2
from neuro.features.learning.gpt.training import dump_weights, fit

SITE_COUNT: Final = 240
EXAMPLES_PER_SITE: Final = 1_500
STEPS: Final = 6_000
LEARNING_RATE: Final = 0.004


class _Probabilities(torch.nn.Module):
    """The next-page network followed by a softmax, as it is exported to ONNX for nodes to run. It
    returns the probability of each possible next page.
    """

    def __init__(self, network: NextPageGpt2) -> None:
        super().__init__()
        self.network = network

    def forward(self, tokens: torch.Tensor, features: torch.Tensor) -> torch.Tensor:
        return self.network(tokens, features).softmax(-1)[:, :-1]


def sample_site(seed: int) -> Examples:
    """Generate a random website from `seed`, and return a sample of its page views as training
    examples.
    """
    views, links = generate_site(seed)
    wanted = set(Random(seed).sample(range(len(views)), min(len(views), EXAMPLES_PER_SITE)))
    return make_examples(views, links, wanted.__contains__)


def export_graph(network: NextPageGpt2) -> bytes:
    """Export the next-page network as an ONNX graph without its weights.

    The graph refers to them by their offsets in the result of `dump_weights`, so all trained models
    can share it.
    """
    inputs = {
        "tokens": torch.zeros(2, native.HISTORY_MAX, native.TOKEN_SIZE),
        "features": torch.zeros(2, native.CANDIDATES_MAX, native.FEATURE_COUNT),
    }
    with io.BytesIO() as file, warnings.catch_warnings(action="ignore"):
        torch.onnx.export(
            _Probabilities(network).eval(),
            tuple(inputs.values()),
            file,
            input_names=list(inputs),
            output_names=["probabilities"],
            dynamic_axes={name: {0: "batch"} for name in (*inputs, "probabilities")},
            do_constant_folding=False,
            opset_version=20,
            dynamo=False,
        )
        model = onnx.load_from_string(file.getvalue())
    initializers = {each.name: each for each in model.graph.initializer}
    offset = 0
    for name, parameter in network.named_parameters(prefix="network"):
        tensor = initializers.pop(name)
        onnx.external_data_helper.set_external_data(
            tensor, WEIGHTS_LOCATION, offset, parameter.nbytes
        )
        tensor.ClearField("raw_data")
        offset += parameter.nbytes
    for node in model.graph.node:
        node.ClearField("doc_string")
    return bytes(model.SerializeToString())


def main() -> None:
    """Pretrain the next-page model on generated websites, and overwrite the graph and the weights
    that ship with the program.
    """
    torch.set_num_threads(1)
    torch.manual_seed(0)
    columns = zip(*map(sample_site, range(SITE_COUNT)), strict=True)
    examples = Examples(*map(np.concatenate, columns))
    network = NextPageGpt2()
    fit(network, examples, steps=STEPS, learning_rate=LEARNING_RATE)
    report = {"sites": SITE_COUNT, "page_views": len(examples.labels), "steps": STEPS}
    PRETRAINED_FILE.write_bytes(encode_model(Model(dump_weights(network), report)))
    GRAPH_FILE.write_bytes(export_graph(network))
    sys.stdout.write(f"models: wrote {PRETRAINED_FILE.name} and {GRAPH_FILE.name}\n")


if __name__ == "__main__":
    main()
