"""Subprocess that trains a GPT-2 model: `python -m neuro.train.gpt.job --models DIR LOG...`.

Its last output line contains `name` and `report`, or `error`. Import numpy and torch only inside
`run`: the single binary makes them importable in `run_job`.
"""

from __future__ import annotations

import argparse
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.train.job import Teller, TooLittle, run_job
from neuro.train.log_reader import read_logs

if TYPE_CHECKING:
    from neuro.train.gpt.dataset import History

VISITS_MIN: Final = 100
URLS_MIN: Final = 20
"""Minimum vocabulary size. With less data, any result is noise."""


def main(words: list[str] | None = None) -> int:
    """Run the GPT-2 training process with command-line arguments, and return the exit code."""
    parser = argparse.ArgumentParser(prog="neuro.train.gpt.job", description=__doc__)
    parser.add_argument("--models", type=Path, required=True)
    parser.add_argument("--epochs", type=int, default=0)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("logs", nargs="+", type=Path)
    options = parser.parse_args(words)
    return run_job(lambda: run(options), ("torch", "onnxruntime"))


def run(options: argparse.Namespace) -> dict[str, Any]:
    """Train, evaluate and store a model, and return its `name` and training `report`."""
    teller = Teller()
    history, told = read_history(options.logs, teller)

    import torch  # noqa: PLC0415 (takes seconds: only when there is something to learn)

    from neuro.prefetch.predictors.model_card import ModelCard  # noqa: PLC0415
    from neuro.prefetch.predictors.model_store import ModelFolder  # noqa: PLC0415
    from neuro.prefetch.predictors.onnx_inference import SPECIAL_COUNT, OnnxExpert  # noqa: PLC0415
    from neuro.train.gpt import dataset, evaluation  # noqa: PLC0415
    from neuro.train.gpt.fitting import EPOCHS, fit  # noqa: PLC0415
    from neuro.train.gpt.model import GptConfig  # noqa: PLC0415
    from neuro.train.gpt.onnx_export import write_model  # noqa: PLC0415

    torch.set_num_threads(1)
    since_s = dataset.split_by_time(history)
    tokens = dataset.choose_vocabulary(history, since_s)
    url_count = int((tokens >= SPECIAL_COUNT).sum())
    if url_count < URLS_MIN:
        raise TooLittle(
            f"not enough training data: {url_count} URLs were requested by several clients, and "
            f"at least {URLS_MIN} are required"
        )
    visits = dataset.make_sequences(history, tokens, since_s)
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
    verdict = evaluation.compete(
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
    """Read access logs, and return their sessions and the line and exclusion counts."""
    from neuro.train.gpt.dataset import HistoryReader  # noqa: PLC0415 (numpy may be missing)

    collected = HistoryReader()
    told = read_logs(files, collected.take, teller)
    history = collected.finish()
    if len(history.visits) < VISITS_MIN:
        raise TooLittle(
            f"not enough training data: {len(history.visits)} sessions in {told['lines']} log "
            f"lines ({told['bad_lines']} unparsable), and at least {VISITS_MIN} are required"
        )
    return history, {**told, "left_out": dict(collected.left_out)}


if __name__ == "__main__":
    sys.exit(main())
