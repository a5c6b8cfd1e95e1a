"""Subprocess that trains a GPT-2 model: `python -m neuro.learning.gpt.job --models DIR LOG...`.

Its last output line contains `name` and `report`, or `error`. Import numpy and torch only inside
`run`: the single binary makes them importable in `run_job`.
"""

from __future__ import annotations

import argparse
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.learning.train.job_reporting import NotEnoughData, ProgressReporter, run_job
from neuro.learning.train.log_reader import read_logs

if TYPE_CHECKING:
    from neuro.learning.gpt.dataset import History

SESSIONS_MIN: Final = 100
REQUESTS_MIN: Final = 3_400
"""The held-out 30% then fill 4 windows of the evaluation, enough for a confidence interval."""
URLS_MIN: Final = 20
"""Minimum vocabulary size. With less data, any result is noise."""


def main(arguments: list[str] | None = None) -> int:
    """Run the GPT-2 training process with command-line arguments, and return the exit code."""
    parser = argparse.ArgumentParser(prog="neuro.learning.gpt.job", description=__doc__)
    parser.add_argument("--models", type=Path, required=True)
    parser.add_argument("--epochs", type=int, default=0)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("logs", nargs="+", type=Path)
    options = parser.parse_args(arguments)
    return run_job(lambda: run(options), ("torch", "onnxruntime"))


def run(options: argparse.Namespace) -> dict[str, Any]:
    """Train, evaluate and store a model, and return its `name` and training `report`."""
    progress = ProgressReporter()
    history, log_stats = read_history(options.logs, progress)

    import torch  # noqa: PLC0415 (takes seconds: only when there is something to learn)

    from neuro.learning.gpt import dataset, evaluation  # noqa: PLC0415
    from neuro.learning.gpt.model import GptConfig  # noqa: PLC0415
    from neuro.learning.gpt.onnx_export import write_model  # noqa: PLC0415
    from neuro.learning.gpt.training_loop import EPOCHS, fit  # noqa: PLC0415
    from neuro.learning.prefetch.predictors.model_card import ModelCard  # noqa: PLC0415
    from neuro.learning.prefetch.predictors.model_store import ModelStore  # noqa: PLC0415
    from neuro.learning.prefetch.predictors.onnx_inference import SPECIAL_COUNT, OnnxModel  # noqa: PLC0415

    torch.set_num_threads(1)
    since_s = dataset.split_by_time(history)
    tokens = dataset.choose_vocabulary(history, since_s)
    url_count = int((tokens >= SPECIAL_COUNT).sum())
    if url_count < URLS_MIN:
        raise NotEnoughData(
            f"not enough training data: {url_count} URLs were requested by several clients, and "
            f"at least {URLS_MIN} are required"
        )
    sequences = dataset.make_sequences(history, tokens, since_s)
    config = GptConfig(vocab_size=url_count + SPECIAL_COUNT)
    network = fit(
        sequences,
        config,
        seed=options.seed,
        epochs=options.epochs or EPOCHS,
        on_progress=lambda share, loss: progress.step("learn", share, f"loss {loss:.2f}"),
    )
    names = [""] * url_count
    for url, token in enumerate(tokens.tolist()):
        if token >= SPECIAL_COUNT:
            names[token - SPECIAL_COUNT] = history.urls[url]
    card = ModelCard(tuple(names), config.n_positions, {})
    onnx_model = OnnxModel(write_model(network, card))
    result = evaluation.evaluate(
        history, tokens, onnx_model, since_s, lambda share: progress.step("compete", share)
    )
    report = {
        "created": datetime.now(UTC).isoformat(timespec="seconds"),
        "logs": log_stats,
        "visits": len(history.sessions),
        "requests": history.request_count,
        "evaluated_requests": result.requests,
        "scores": {
            "node": result.node._asdict(),
            "model": result.model._asdict(),
            "both": result.both._asdict(),
        },
        "hits": result.hits._asdict(),
        "is_won": result.is_improvement,
    }
    name = ModelStore(options.models).add(write_model(network, card._replace(report=report)))
    return {"name": name, "report": report}


def read_history(files: list[Path], progress: ProgressReporter) -> tuple[History, dict[str, Any]]:
    """Read access logs, and return their sessions and the line and exclusion counts."""
    from neuro.learning.gpt.dataset import HistoryReader  # noqa: PLC0415 (numpy may be missing)

    collected = HistoryReader()
    log_stats = read_logs(files, collected.add_records, progress)
    history = collected.finish()
    if len(history.sessions) < SESSIONS_MIN:
        raise NotEnoughData(
            f"not enough training data: {len(history.sessions)} sessions in {log_stats['lines']} "
            "log "
            f"lines ({log_stats['bad_lines']} unparsable), and at least {SESSIONS_MIN} are required"
        )
    if history.request_count < REQUESTS_MIN:
        raise NotEnoughData(
            f"the log is too short to evaluate a model: it has {history.request_count:,} usable "
            f"requests, and at least {REQUESTS_MIN:,} are required"
        )
    return history, {**log_stats, "excluded": dict(collected.excluded)}


if __name__ == "__main__":
    sys.exit(main())
