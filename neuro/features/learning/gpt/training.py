"""Trains the GPT-2 that predicts next pages, and runs it on test examples, with PyTorch."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np
import torch
from torch.nn import functional

from neuro.features.learning.gpt.examples import OTHER, select_likeliest
from neuro.features.learning.gpt.network import NextPageGpt2

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.features.learning.gpt.examples import Examples, Selection

BATCH: Final = 256
_WEIGHT_DECAY: Final = 0.05
_GRADIENT_NORM_MAX: Final = 1.0
_WARM_UP_SHARE: Final = 0.1


def load_network(weights: bytes) -> NextPageGpt2:
    """Create the next-page network in PyTorch, with the weights from a model file."""
    network = NextPageGpt2()
    vector = torch.frombuffer(bytearray(weights), dtype=torch.float32)
    torch.nn.utils.vector_to_parameters(vector, network.parameters())
    return network


def dump_weights(network: NextPageGpt2) -> bytes:
    """Serialize the weights of the next-page network as float32 values, for a model file."""
    return torch.nn.utils.parameters_to_vector(network.parameters()).detach().numpy().tobytes()


def fit(
    network: torch.nn.Module,
    examples: Examples,
    *,
    steps: int,
    learning_rate: float,
    seed: int = 0,
    on_progress: Callable[[float, float], None] = lambda *_: None,
) -> None:
    """Train the network in place to predict the page that follows each page view, by minimizing the
    cross-entropy.

    Args:
        on_progress: Receives the completed fraction of the steps, and the loss in nats.
    """
    optimizer = torch.optim.AdamW(
        network.parameters(), learning_rate, weight_decay=_WEIGHT_DECAY, fused=True
    )
    random = np.random.default_rng(seed)
    for step in range(steps):
        done = (step + 1) / steps
        optimizer.param_groups[0]["lr"] = learning_rate * min(done / _WARM_UP_SHARE, 1.01 - done)
        chosen = random.integers(len(examples.labels), size=BATCH)
        logits = _compute_logits(network, examples, chosen)
        loss = functional.cross_entropy(logits, torch.from_numpy(examples.labels[chosen]))
        optimizer.zero_grad()
        torch.autograd.backward(loss)
        torch.nn.utils.clip_grad_norm_(network.parameters(), _GRADIENT_NORM_MAX, foreach=True)
        optimizer.step()
        on_progress(done, float(loss.detach()))


@torch.no_grad()
def predict(network: torch.nn.Module, examples: Examples) -> Selection:
    """Run the network on test page views, and return its likeliest next pages for each, with
    whether the visitor opened them.
    """
    count = len(examples.labels)
    batches = np.array_split(np.arange(count), count // BATCH + 1)
    logits = torch.cat([_compute_logits(network, examples, rows) for rows in batches])
    probabilities = logits.softmax(-1)[:, :OTHER]
    return select_likeliest(probabilities.numpy(), examples.labels)


def _compute_logits(network: torch.nn.Module, examples: Examples, rows: np.ndarray) -> torch.Tensor:
    tokens = torch.from_numpy(examples.tokens[rows]).float()
    features = torch.from_numpy(examples.features[rows]).float()
    logits: torch.Tensor = network(tokens, features)
    return logits
