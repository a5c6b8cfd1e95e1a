"""Training loop of the GPT-2 model: next-request prediction with cross-entropy loss."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

import numpy as np
import torch
from torch.nn import functional

from neuro.learning.gpt.model import Gpt2, GptConfig

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

EPOCHS: Final = 8
TOKENS_MAX: Final = 6_000_000
"""Token limit over all epochs, about 15 minutes on one core. Long logs get fewer epochs."""
_BATCH: Final = 32
_LEARNING_RATE: Final = 3e-3
_WEIGHT_DECAY: Final = 0.05
_GRADIENT_NORM_MAX: Final = 1.0
_WARM_SHARE: Final = 0.05
_IGNORED: Final = -100
"""Target value for padding, which `cross_entropy` ignores."""


def fit(
    sequences: Sequence[np.ndarray],
    config: GptConfig,
    *,
    seed: int = 0,
    epochs: int = EPOCHS,
    on_progress: Callable[[float, float], None] = lambda *_: None,
) -> Gpt2:
    """Train a GPT-2 on token sequences, and return it in evaluation mode.

    Each sequence is int64 [time] and begins with the start token. `on_progress` receives the
    completed fraction and the loss in nats per request.
    """
    torch.manual_seed(seed)
    network = Gpt2(config)
    windows = torch.from_numpy(cut_windows(sequences, config.n_positions))
    token_count = int((windows != _IGNORED).sum())
    passes = min(float(epochs), TOKENS_MAX / max(token_count, 1))
    step_count = max(1, math.ceil(passes * len(windows) / _BATCH))
    optimiser = torch.optim.AdamW(
        network.parameters(), betas=(0.9, 0.98), weight_decay=_WEIGHT_DECAY
    )
    order = torch.empty(0, dtype=torch.int64)
    average = math.log(config.vocab_size)
    for step in range(step_count):
        if len(order) < _BATCH:
            order = torch.cat([order, torch.randperm(len(windows))])
        chosen, order = order[:_BATCH], order[_BATCH:]
        loss = compute_loss(network, windows[chosen])
        optimiser.param_groups[0]["lr"] = _LEARNING_RATE * _schedule(step / step_count)
        optimiser.zero_grad()
        torch.autograd.backward(loss)
        torch.nn.utils.clip_grad_norm_(network.parameters(), _GRADIENT_NORM_MAX)
        optimiser.step()
        average += 0.05 * (float(loss.detach()) - average)
        on_progress((step + 1) / step_count, average)
    return network.eval()


def compute_loss(network: Gpt2, windows: torch.Tensor) -> torch.Tensor:
    """Return the mean next-token cross-entropy in nats for int64 [batch, context + 1] windows."""
    length = int((windows != _IGNORED).sum(-1).max())  # Skip padding common to all rows.
    inputs, targets = windows[:, : length - 1], windows[:, 1:length]
    logits = network(inputs.clamp(min=0))  # Padding is read as token 0 and not scored.
    return functional.cross_entropy(logits.flatten(0, 1), targets.flatten(), ignore_index=_IGNORED)


def cut_windows(sequences: Sequence[np.ndarray], context: int) -> np.ndarray:
    """Cut token sequences into right-padded windows, int64 [windows, context + 1].

    Windows of a long sequence overlap by half, so that every request has some context.
    """
    pieces = []
    for sequence in sequences:
        for begin in range(0, max(1, len(sequence) - context // 2 - 1), max(1, context // 2)):
            piece = sequence[begin : begin + context + 1]
            if len(piece) > 1:
                pieces.append(piece)
    windows = np.full((len(pieces), context + 1), _IGNORED, np.int64)
    for at, piece in enumerate(pieces):
        windows[at, : len(piece)] = piece
    return windows


def _schedule(done: float) -> float:
    """Return the learning rate factor: linear warm-up, then cosine decay to 0."""
    if done < _WARM_SHARE:
        return (done + 1e-3) / _WARM_SHARE
    return 0.5 * (1 + math.cos(math.pi * (done - _WARM_SHARE) / (1 - _WARM_SHARE)))
