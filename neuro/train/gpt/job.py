"""The child process that trains a model: `python -m neuro.train.gpt.job --models DIR LOG...`.

Owns the order of the work. The last line that it tells has `name` and `report`, or `error`.
"""

from __future__ import annotations

import argparse
import math
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np
import torch
from torch.nn import functional

from neuro.train.adam import Adam
from neuro.train.gpt.network import Gpt2, GptConfig
from neuro.train.job import Teller, TooLittle, run_job
from neuro.train.logs import read_logs

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.train.gpt.sequences import History

VISITS_MIN: Final = 100
URLS_MIN: Final = 20
"""With less, whatever a model learns is luck."""
EPOCHS: Final = 8
TOKENS_MAX: Final = 6_000_000
"""Read in all passes together: some 15 minutes of a core. Long logs are gone through less often."""
_BATCH: Final = 32
_LEARNING_RATE: Final = 3e-3
_WEIGHT_DECAY: Final = 0.05
_GRADIENT_NORM_MAX: Final = 1.0
_WARM_SHARE: Final = 0.05
_IGNORED: Final = -100
"""The target of places behind the end of a visit, as cross_entropy knows it."""


def main(words: list[str] | None = None) -> int:
    """Reads, trains, competes and stores; the exit code."""
    parser = argparse.ArgumentParser(prog="neuro.train.gpt.job", description=__doc__)
    parser.add_argument("--models", type=Path, required=True)
    parser.add_argument("--epochs", type=int, default=0)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("logs", nargs="+", type=Path)
    options = parser.parse_args(words)
    return run_job(lambda: run(options), ("torch", "onnxruntime"))


def run(options: argparse.Namespace) -> dict[str, Any]:
    """The whole work; the name of the stored model and what is known of it."""
    teller = Teller()
    history, told = read_history(options.logs, teller)

    import torch  # noqa: PLC0415 (takes seconds: only when there is something to learn)

    from neuro.predict.model_card import ModelCard  # noqa: PLC0415
    from neuro.predict.model_folder import ModelFolder  # noqa: PLC0415
    from neuro.predict.onnx_expert import SPECIAL_COUNT, OnnxExpert  # noqa: PLC0415
    from neuro.train.gpt import contest, sequences  # noqa: PLC0415
    from neuro.train.gpt.job import EPOCHS, fit  # noqa: PLC0415
    from neuro.train.gpt.network import GptConfig  # noqa: PLC0415
    from neuro.train.gpt.onnx_file import write_model  # noqa: PLC0415

    torch.set_num_threads(1)
    since_s = sequences.split_by_time(history)
    tokens = sequences.choose_vocabulary(history, since_s)
    url_count = int((tokens >= SPECIAL_COUNT).sum())
    if url_count < URLS_MIN:
        raise TooLittle(f"only {url_count} URLs were asked for by several visitors: too few")
    visits = sequences.make_sequences(history, tokens, since_s)
    config = GptConfig(vocab_size=url_count + SPECIAL_COUNT)
    network = fit(
        visits,
        config,
        seed=options.seed,
        epochs=options.epochs or EPOCHS,
        on_progress=lambda share, loss: teller.step("learn", share, f"loss {loss:.2f}"),
    )
    names = [""] * url_count
    for url, token in enumerate(tokens.tolist()):
        if token >= SPECIAL_COUNT:
            names[token - SPECIAL_COUNT] = history.urls[url]
    card = ModelCard(tuple(names), config.n_positions, {})
    expert = OnnxExpert(write_model(network, card))
    verdict = contest.compete(
        history, tokens, expert, since_s, lambda share: teller.step("compete", share)
    )
    report = {
        "made": datetime.now(UTC).isoformat(timespec="seconds"),
        "logs": told,
        "visits": len(history.visits),
        "requests": history.request_count,
        "judged": verdict.requests,
        "scores": {
            "node": verdict.node._asdict(),
            "model": verdict.model._asdict(),
            "both": verdict.both._asdict(),
        },
        "hits": verdict.hits._asdict(),
        "is_won": verdict.is_won,
    }
    name = ModelFolder(options.models).add(write_model(network, card._replace(report=report)))
    return {"name": name, "report": report}


def read_history(files: list[Path], teller: Teller) -> tuple[History, dict[str, Any]]:
    """The visits of all logs, and how many lines there were."""
    from neuro.train.gpt.sequences import HistoryReader  # noqa: PLC0415 (numpy may be missing)

    collected = HistoryReader()
    told = read_logs(files, collected.take, teller)
    history = collected.finish()
    if len(history.visits) < VISITS_MIN:
        raise TooLittle(
            f"{told['lines']} lines, {told['bad_lines']} of them no requests, hold "
            f"{len(history.visits)} visits to learn from; {VISITS_MIN} are needed"
        )
    return history, {**told, "left_out": dict(collected.left_out)}


# -- Learning: the network reads visits and is corrected after each request.


def fit(
    visits: Sequence[np.ndarray],
    config: GptConfig,
    *,
    seed: int = 0,
    epochs: int = EPOCHS,
    on_progress: Callable[[float, float], None] = lambda *_: None,
) -> Gpt2:
    """A network that has learned from visits, each int64 [requests], with the start token in front.

    Args:
        on_progress: gets the share that is done, and the loss in nats a request.
    """
    torch.manual_seed(seed)
    network = Gpt2(config)
    windows = torch.from_numpy(cut_windows(visits, config.n_positions))
    token_count = int((windows != _IGNORED).sum())
    passes = min(float(epochs), TOKENS_MAX / max(token_count, 1))
    step_count = max(1, math.ceil(passes * len(windows) / _BATCH))
    optimiser = Adam(
        network.parameters(),
        betas=(0.9, 0.98),
        weight_decay=_WEIGHT_DECAY,
        gradient_norm_max=_GRADIENT_NORM_MAX,
    )
    order = torch.empty(0, dtype=torch.int64)
    average = math.log(config.vocab_size)
    for step in range(step_count):
        if len(order) < _BATCH:
            order = torch.cat([order, torch.randperm(len(windows))])
        chosen, order = order[:_BATCH], order[_BATCH:]
        loss = compute_loss(network, windows[chosen])
        optimiser.minimise(loss, _LEARNING_RATE * _schedule(step / step_count))
        average += 0.05 * (float(loss.detach()) - average)
        on_progress((step + 1) / step_count, average)
    return network.eval()


def compute_loss(network: Gpt2, windows: torch.Tensor) -> torch.Tensor:
    """Mean surprise at each next request, in nats; windows: int64 [batch, context + 1]."""
    length = int((windows != _IGNORED).sum(-1).max())  # no work for padding that all have
    inputs, targets = windows[:, : length - 1], windows[:, 1:length]
    logits = network(inputs.clamp(min=0))  # padding reads as a token, and is not judged
    return functional.cross_entropy(logits.flatten(0, 1), targets.flatten(), ignore_index=_IGNORED)


def cut_windows(visits: Sequence[np.ndarray], context: int) -> np.ndarray:
    """Pieces of visits, int64 [windows, context + 1], padded behind.

    Long visits give several that overlap by half: no request has to be guessed from nothing.
    """
    pieces = []
    for visit in visits:
        for begin in range(0, max(1, len(visit) - context // 2 - 1), max(1, context // 2)):
            piece = visit[begin : begin + context + 1]
            if len(piece) > 1:
                pieces.append(piece)
    windows = np.full((len(pieces), context + 1), _IGNORED, np.int64)
    for at, piece in enumerate(pieces):
        windows[at, : len(piece)] = piece
    return windows


def _schedule(done: float) -> float:
    """A short rise, then half a cosine down to nothing."""
    if done < _WARM_SHARE:
        return (done + 1e-3) / _WARM_SHARE
    return 0.5 * (1 + math.cos(math.pi * (done - _WARM_SHARE) / (1 - _WARM_SHARE)))


if __name__ == "__main__":
    sys.exit(main())
