"""Measures which share of a log's clicks the speculation rules would name.

Run `python -m bench.prediction.next_page --traces DIR [--log ACCESS_LOG]`. The counts start empty,
and are those of a node. The results do not depend on the load of the host.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32

import numpy as np

from bench.prediction import log_formats
from bench.prediction.page_views import LogLine, PageView, find_page_views, read_page_views
from bench.results import write_chart, write_section
from neuro.features.learning.actions.speculation_rules import PROBABILITY_MIN
from neuro.features.learning.actions.visitors import HISTORY_MAX
from neuro.features.learning.gpt.examples import View, hash_url, make_examples, replay
from neuro.features.learning.gpt.inference import BATCH_MAX, OnnxModel
from neuro.features.learning.gpt.model_file import read_pretrained
from neuro.features.learning.train import gpt_job
from neuro.native import NextPages

NEXT_MAX: Final = 4
"""The predicted pages that the engine names in one rule file."""
REQUESTS_MAX: Final = 20_000
LOGS: Final = ("nasa", "nasa-august", "epa", "semicomplete", "wordpress-2016", "worldcup98")
TRAINING_SHARE: Final = 0.7


class Ranking(NamedTuple):
    """The likeliest pages after each view."""

    probabilities: np.ndarray  # float [views, NEXT_MAX]; -1 where there is no page
    is_clicked: np.ndarray  # bool [views, NEXT_MAX]

    @property
    def is_listed(self) -> np.ndarray:
        """Whether the rules would list each page: bool [views, NEXT_MAX]."""
        is_listed: np.ndarray = self.probabilities >= PROBABILITY_MIN
        return is_listed

    def count_named(self, page_count: int) -> int:
        """Return the clicks that are named if the likeliest `page_count` pages are listed."""
        order = np.argsort(-self.probabilities, None, kind="stable")
        return int(self.is_clicked.flat[order[:page_count]].sum())


def load_views(name: str, folder: Path) -> list[PageView]:
    """Return the page views of a public log."""
    if name == "wordpress-2016":
        return read_page_views(folder / name / "access.log.gz")
    source = log_formats.SOURCES[name]
    # An anonymized log may have numbered its pages in the order of the clicks.
    rename = str if source.has_clock else _hide_number
    requests = islice(source.read(folder), REQUESTS_MAX)
    return find_page_views(LogLine(each.client, each.at_s, rename(each.url)) for each in requests)


def to_product_views(views: Sequence[PageView]) -> list[View]:
    """Return the views as a node sees them, which does not know where a visit begins."""
    return [
        View(each.at_s, crc32(each.client.encode()) + 1, b"http://site" + each.url.encode())
        for each in views
    ]


def rank_pages(
    views: Sequence[PageView],
    links: Mapping[bytes, Sequence[bytes]],
    history_max: int = HISTORY_MAX,
) -> tuple[Ranking, Ranking]:
    """Return the rankings of GPT-2 and of the hand rule, computed as for the speculation rules."""
    model, seen = OnnxModel(read_pretrained()), to_product_views(views)
    shape = len(views), NEXT_MAX
    rankings = [Ranking(np.full(shape, -1.0), np.zeros(shape, bool)) for _ in range(2)]
    clicked, histories = _find_clicks(views, seen), dict[int, list[int]]()
    batch: dict[int, NextPages] = {}
    for index, (navigation, _) in enumerate(replay(seen, links)):
        history = histories.setdefault(views[index].session, [])
        history.append(hash_url(seen[index].url))
        if (pages := navigation.predict_pages(history[-history_max:], True)) is not None:
            batch[index] = pages
        if len(batch) == BATCH_MAX or index + 1 == len(views):
            model.predict(list(batch.values()))
            for at, pages in batch.items():
                for by_rule, ranking in enumerate(rankings):
                    for place, (url, p) in enumerate(pages.rank(by_rule=bool(by_rule))[:NEXT_MAX]):
                        ranking.probabilities[at, place] = p
                        ranking.is_clicked[at, place] = url.key == clicked.get(at)
            batch.clear()
    return rankings[0], rankings[1]


def count_clicks(views: Sequence[PageView]) -> int:
    """Return the number of views that continue a session."""
    return len(views) - len({each.session for each in views})


def describe_log(name: str, views: Sequence[PageView]) -> str:
    """Return a log's row in the table of the pretrained model."""
    (model, rule), (alone, _) = rank_pages(views, {}), rank_pages(views, {}, 1)
    listed, clicks = int(model.is_listed.sum()), max(1, count_clicks(views))

    def percent(ranking: Ranking, page_count: int | None = None) -> str:
        if page_count is None:
            return f"{100 * (ranking.is_clicked & ranking.is_listed).sum() / clicks:.1f}"
        return f"{100 * ranking.count_named(page_count) / clicks:.1f}"

    cells = [f"{clicks:,}", percent(model), f"{listed / len(views):.2f}"]
    cells += [percent(rule, listed), percent(alone)]
    return f"| {name} | {' | '.join(cells)} |"


def describe_fine_tuning(name: str, views: Sequence[PageView]) -> str:
    """Return a log's row in the table of the fine-tuned model."""
    examples = make_examples(to_product_views(views), {})
    split = int(TRAINING_SHARE * len(examples.labels))
    weights = gpt_job.fine_tune(examples.select(slice(split)), 0, lambda *_: None)
    result = gpt_job.evaluate(
        examples.select(slice(split, None)), weights, read_pretrained().weights
    )
    cells = [f"{100 * result['recall'][each]:.1f}" for each in ("rule", "previous", "model")]
    return f"| {name} | {' | '.join(cells)} | {'yes' if result['is_won'] else 'no'} |"


def _find_clicks(views: Sequence[PageView], seen: Sequence[View]) -> dict[int, bytes]:
    """Return the page that followed each view in its session, by the index of the view."""
    clicked, latest = {}, dict[int, int]()
    for index, view in enumerate(views):
        if view.session in latest:
            clicked[latest[view.session]] = seen[index].url
        latest[view.session] = index
    return clicked


def _hide_number(url: str) -> str:
    return "/" + "".join(chr(97 + int(digit, 16)) for digit in f"{crc32(url.encode()):08x}")


def _load(options: argparse.Namespace) -> Iterator[tuple[str, list[PageView]]]:
    for name in LOGS if options.traces else ():
        yield name, load_views(name, options.traces)
    for log in options.log:
        yield log.name, read_page_views(log)


def _write_chart(head: str, lines: Sequence[str]) -> None:
    """Chart the columns of GPT-2 and of the hand rule."""
    titles, *rows = (line.strip("| ").split(" | ") for line in (head, *lines))
    panels = {
        row[0]: {title: float(row[titles.index(title)]) for title in ("GPT-2", "Hand rule")}
        for row in rows
    }
    write_chart("next-page", "Predicted clicks in % (higher is better)", panels)


def main(arguments: list[str] | None = None) -> None:
    """Run the benchmark from the command line."""
    parser = argparse.ArgumentParser(prog="bench.prediction.next_page", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--log", type=Path, action="append", default=[], help="a combined log")
    parser.add_argument("--fine-tune", action="store_true", help="measure fine-tuning instead")
    parser.add_argument("--write", action="store_true", help="update docs/benchmarks/next-page.md")
    options = parser.parse_args(arguments)
    section, describe, heading = (
        ("fine-tuned", describe_fine_tuning, "Hand rule | Pretrained | Fine-tuned | Activated")
        if options.fine_tune
        else (
            "pretrained",
            describe_log,
            "Clicks | GPT-2 | Pages per view | Hand rule | No history",
        )
    )
    lines = [f"| Log | {heading} |", "|---|" + "---:|" * len(heading.split("|"))]
    print(*lines, sep="\n")
    for name, views in _load(options):
        lines.append(describe(name, views))
        print(lines[-1], flush=True)
    if options.write:
        text = "\n".join([*lines, "", f"Measured on {time.strftime('%F')}."])
        write_section("next-page.md", section, text)
        if not options.fine_tune:
            _write_chart(lines[0], lines[2:])


if __name__ == "__main__":
    main()
