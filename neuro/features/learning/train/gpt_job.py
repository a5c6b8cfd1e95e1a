"""The subprocess that fine-tunes GPT-2 on access logs, to predict the page that a visitor opens
next. It runs as `neurocache train-job gpt --models DIR LOG...`.

The last line of its output has the new model's `name` and its test `report`, or else an `error`.
This module imports numpy and torch only inside functions, because the single binary cannot import
them until `run_job` has made them available.
"""

from __future__ import annotations

import argparse
import json
from collections import Counter, defaultdict
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.engine.cache.sensitive_urls import find_secret
from neuro.features.learning.gpt.model_file import (
    EXAMPLES_MAX,
    Model,
    ModelInvalid,
    decode_model,
    encode_model,
    read_pretrained,
)
from neuro.features.learning.gpt.model_store import ModelStore
from neuro.features.learning.sessions.access_log_parser import is_bot
from neuro.features.learning.sessions.object_reader import is_page
from neuro.features.learning.train.confidence_interval import find_bounds
from neuro.features.learning.train.job_reporting import NotEnoughData, ProgressReporter, run_job
from neuro.features.learning.train.log_reader import STATUSES, read_logs

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from neuro.features.learning.gpt.examples import Examples, View
    from neuro.features.learning.sessions.access_log_parser import AccessRecord

VIEWS_MAX: Final = 200_000
"""The number of the latest page views that a training job replays to rebuild the click counts, from
which the model's inputs are computed.
"""
EXAMPLES_MIN: Final = 1_000
HELD_OUT_SHARE: Final = 0.25
EPOCHS: Final = 8
LEARNING_RATE: Final = 0.001
GAIN_MIN: Final = 0.005
"""A fine-tuned next-page model replaces the current one only if its reward per click is higher by
at least this much. A correctly predicted click has a reward of about 1.
"""


def main(arguments: list[str] | None = None) -> int:
    """Run the GPT-2 training process with command-line arguments, and return the exit code."""
    parser = argparse.ArgumentParser(prog="neurocache train-job gpt", description=__doc__)
    parser.add_argument("--models", type=Path, required=True)
    parser.add_argument("--active", type=Path, help="model file that the new one must beat")
    parser.add_argument("--links", type=Path, help="JSON object with the links of each page")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("logs", nargs="+", type=Path)
    options = parser.parse_args(arguments)
    return run_job(lambda: run(options), ("torch",))


def run(options: argparse.Namespace) -> dict[str, Any]:
    """Fine-tune the next-page model on access logs, test it against the current one, and store it.

    Returns:
        The new model's `name` and its training `report`.

    Raises:
        NotEnoughData: Too few page views have a possible next page.
    """
    progress = ProgressReporter()
    views, log_stats = read_views(options.logs, progress)
    examples = make_latest_examples(views, _read_links(options.links))
    if len(examples.labels) < EXAMPLES_MIN:
        raise NotEnoughData(
            f"not enough training data: {len(examples.labels):,} usable page views in "
            f"{log_stats['lines']:,} log lines ({log_stats['bad_lines']} unparsable), and at least "
            f"{EXAMPLES_MIN:,} are required"
        )
    rival = _read_rival(options.active)
    training_examples, held_out_examples = split_examples(examples)
    weights = fine_tune(
        training_examples,
        options.seed,
        lambda share, loss: progress.step("training", share, f"loss {loss:.2f}"),
    )
    progress.step("evaluating", 1)
    report = {
        "created": datetime.now(UTC).isoformat(timespec="seconds"),
        "logs": log_stats,
        "page_views": len(views),
        **evaluate(held_out_examples, weights, rival.weights),
    }
    name = ModelStore(options.models).add(encode_model(Model(weights, report)))
    return {"name": name, "report": report}


def make_latest_examples(views: Sequence[View], links: Mapping[bytes, Sequence[bytes]]) -> Examples:
    """Turn the last `EXAMPLES_MAX` page views into training examples. Earlier views only contribute
    to the click counts, from which the model's inputs are computed.
    """
    from neuro.features.learning.gpt.examples import make_examples  # noqa: PLC0415

    return make_examples(views, links, lambda index: index >= len(views) - EXAMPLES_MAX)


def split_examples(examples: Examples) -> tuple[Examples, Examples]:
    """Split the page views that a training job has collected by time: the older 75% are the
    training set, and the newer 25% are the test set.
    """
    split = int(len(examples.labels) * (1 - HELD_OUT_SHARE))
    return examples.select(slice(split)), examples.select(slice(split, None))


def fine_tune(examples: Examples, seed: int, on_progress: Callable[[float, float], None]) -> bytes:
    """Train the next-page model on `examples`, starting from the pretrained weights, and return the
    new weights.
    """
    from neuro.features.learning.gpt import training  # noqa: PLC0415

    network = training.load_network(read_pretrained().weights)
    steps = max(1, EPOCHS * len(examples.labels) // training.BATCH)
    training.fit(
        network,
        examples,
        steps=steps,
        learning_rate=LEARNING_RATE,
        seed=seed,
        on_progress=on_progress,
    )
    return training.dump_weights(network)


def evaluate(examples: Examples, weights: bytes, rival_weights: bytes) -> dict[str, Any]:
    """Compare a new next-page model with the current one and with the hand-written formula.

    Each is scored on the test examples by whether visitors opened the pages that it would have had
    browsers prefetch. The result's `is_won` is true if the new model is significantly better than
    the current one, and not worse than the formula.
    """
    from neuro.features.learning.gpt import training  # noqa: PLC0415
    from neuro.features.learning.gpt.examples import select_likeliest  # noqa: PLC0415

    own = training.predict(training.load_network(weights), examples)
    rival = training.predict(training.load_network(rival_weights), examples)
    rule = select_likeliest(examples.rule, examples.labels)
    selections = {"model": own, "previous": rival, "rule": rule}
    clicks = max(1, int(examples.is_click.sum()))
    recall = {name: int(each.is_used.sum()) / clicks for name, each in selections.items()}
    pages = {name: float(each.is_sent.sum(1).mean()) for name, each in selections.items()}
    reward = {name: float(each.rewards.sum()) / clicks for name, each in selections.items()}
    gains = own.rewards - rival.rewards
    lower, upper = _find_gain_bounds(examples.clients.tolist(), gains.tolist(), clicks)
    results = {name: f"{recall[name]:.1%} at {pages[name]:.2f} pages per view" for name in recall}
    summary = (
        f"of {clicks:,} test clicks, the pages of the fine-tuned model had {results['model']}, "
        f"those of the previous model {results['previous']}, and those of the hand rule "
        f"{results['rule']} (95% CI of the gain in reward over the previous model: "
        f"{100 * lower:+.1f} to {100 * upper:+.1f} per 100 clicks)"
    )
    beats_rival = lower > 0 and reward["model"] - reward["previous"] >= GAIN_MIN
    return {
        "recall": recall,
        "pages_per_view": pages,
        "reward": reward,
        "summary": summary,
        "is_won": beats_rival and reward["model"] >= reward["rule"],
    }


def _find_gain_bounds(clients: list[int], gains: list[float], clicks: int) -> tuple[float, float]:
    """Return the 95% confidence interval of how much higher the new model's reward per click is
    than the previous model's, clamped to -1 to 1.

    The sample consists of clients, because the clicks of one client are not independent.

    Args:
        gains: For each example, the new model's reward minus that of the previous one.
    """
    client_gains = defaultdict[int, float](float)
    for client, gain in zip(clients, gains, strict=True):
        client_gains[client] += gain

    def to_gain_per_click(gain_per_client: float) -> float:
        gain_per_click = gain_per_client * len(client_gains) / clicks
        return max(-1, min(1, gain_per_click))

    lower, upper = find_bounds(list(client_gains.values()))
    return to_gain_per_click(lower), to_gain_per_click(upper)


def _read_links(file: Path | None) -> dict[bytes, list[bytes]]:
    if file is None:
        return {}
    links = json.loads(file.read_bytes())
    return {_to_key(page): list(map(_to_key, targets)) for page, targets in links.items()}


def _read_rival(active_file: Path | None) -> Model:
    """Return the model that a newly trained one must beat: the active one if its file is usable, or
    else the pretrained one.
    """
    pretrained = read_pretrained()
    if active_file is None:
        return pretrained
    try:
        return decode_model(active_file.read_bytes())
    except ModelInvalid, OSError:
        return pretrained


def read_views(files: list[Path], progress: ProgressReporter) -> tuple[list[View], dict[str, Any]]:
    """Read access logs, and return their latest page views in time order, with statistics on the
    lines that were read, unparsable or excluded.

    Clients are reduced to hashes that are meaningless outside this process.
    """
    from neuro.features.learning.gpt.examples import View  # noqa: PLC0415

    views: list[View] = []
    excluded = Counter[str]()
    keys: dict[bytes, bytes] = {}  # The views of a page share one copy of its key.

    def keep_latest() -> None:
        views.sort(key=lambda view: view.at_s)
        del views[:-VIEWS_MAX]
        keys.clear()

    def consume(records: list[AccessRecord]) -> None:
        for record in records:
            key = _to_key((record.host or "-") + record.url)
            if reason := _find_exclusion(record, key):
                excluded[reason] += 1
            else:
                client = hash(record.client) % 2**63 + 1
                shared_key = keys.setdefault(key, key)
                views.append(View(record.time_s, client, shared_key))
        if len(views) >= 2 * VIEWS_MAX:
            keep_latest()

    log_stats = read_logs(files, consume, progress)
    keep_latest()
    return views, {**log_stats, "excluded": dict(excluded)}


def _find_exclusion(record: AccessRecord, key: bytes) -> str:
    if record.method != "GET":
        return "method"
    if is_bot(record.agent):
        return "bot"
    if record.status not in STATUSES:
        return "status"
    if not is_page(key):
        return "subresource"
    if find_secret(key):
        return "private"
    return ""


def _to_key(url: str) -> bytes:
    """Return the key by which a training job identifies a page: its URL with the scheme `http`. The
    scheme is always the same, because access logs do not record it.
    """
    rest = url.removeprefix("https://").removeprefix("http://")
    return b"http://" + rest.encode("latin-1", "replace")
