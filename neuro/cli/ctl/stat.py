"""`neurocache ctl stat`: a node's counters, and how fast they grow.

Owns the reading of the text exposition format as far as a node writes it, and the rates. Every
figure is one of `/metrics`; the node does nothing for this that a scrape would not.
"""

from __future__ import annotations

import fnmatch
import shutil
import sys
import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.cli import exit_codes
from neuro.cli.admin_client import fetch
from neuro.cli.ctl.asking import add_looking_options
from neuro.cli.ctl.words import duration_ms
from neuro.cli.messages import unescaped
from neuro.cli.rows import print_rows
from neuro.errors import AdminError

if TYPE_CHECKING:
    import argparse

    from neuro.cli.ctl.words import Verbs

PATH: Final = "/metrics"
_PREFIX: Final = "neurocache_"
_COLUMNS: Final = ("name", "value", "per_s")
_GROWING: Final = ("counter", "histogram", "summary")
_OK: Final = 200
_MS_PER_S: Final = 1_000
_CLEAR: Final = "\033[H\033[J"
_FIGURES_WIDTH: Final = 24
"""Room for value and rate beside a name."""
_MAIN: Final = (
    "http_requests_total",
    *(f'requests_total{{cache="{word}"}}' for word in ("hit", "miss", "stale", "revalidated")),
    *(f'requests_total{{cache="{word}"}}' for word in ("bypass", "error")),
    *(f'responses_total{{status_class="{digit}xx"}}' for digit in "45"),
    "sent_bytes_total",
    "requests_in_flight",
    "connections_open",
    'cache_objects{state="live"}',
    "cache_bytes",
    "evicted_bytes_total",
    "process_resident_memory_bytes",
    "origin_requests_total*",
)
"""What is looked at first, on one screen."""


class Sample(NamedTuple):
    """One figure; `grows` where a rate means something."""

    name: str
    value: float
    grows: bool


def add_verbs(verbs: Verbs) -> None:
    """Adds the verb to the command line."""
    verb = verbs.add(
        "stat",
        run_stat,
        "counters of a node, and how fast they grow",
        is_local=True,
        epilog="Without `--once` again and again until Ctrl-C. NAMES are patterns such as\n"
        "`http_requests*` or `responses*4xx*`, without the prefix of the metrics; without any the\n"
        "main ones are shown, with `--all` all.",
    )
    verb.add_argument("names", nargs="*", metavar="NAME", help="patterns with `*` and `?`")
    verb.add_argument("--all", action="store_true", help="every counter, not the main ones")
    verb.add_argument("-1", "--once", action="store_true", help="one interval, then end")
    verb.add_argument(
        "--interval", type=duration_ms, default="1s", metavar="DURATION", help="default: 1s"
    )
    add_looking_options(verb)


def run_stat(options: argparse.Namespace) -> int:
    """Prints figures with their rates."""
    names = ["*"] if options.all else options.names or list(_MAIN)
    is_screen = options.output == "table" and not (options.all or options.names)
    before, started_s = _read(options), time.monotonic()
    while True:
        time.sleep(options.interval / _MS_PER_S)
        after, now_s = _read(options), time.monotonic()
        rows = make_rows(before, after, now_s - started_s, names)
        if options.output == "table" and not options.once:
            unescaped(sys.stdout).write(_CLEAR)
        print_rows(options.output, _COLUMNS, fit(rows) if is_screen else rows)
        if options.once:
            return exit_codes.OK
        before, started_s = after, now_s


def fit(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """As much of the rows as the terminal has room for, below a line of titles."""
    size = shutil.get_terminal_size()
    width = max(_FIGURES_WIDTH, size.columns - _FIGURES_WIDTH)
    return [
        row if len(row["name"]) <= width else {**row, "name": row["name"][: width - 1] + "…"}
        for row in rows[: max(1, size.lines - 2)]
    ]


def _read(options: argparse.Namespace) -> dict[str, Sample]:
    status, body = fetch(options.admin, PATH, timeout_ms=options.timeout)
    if status != _OK:
        raise AdminError(f"`{options.admin}` gives no metrics (status {status})", url=PATH)
    return parse_metrics(body.decode("utf-8", "replace"))


def parse_metrics(text: str) -> dict[str, Sample]:
    """The samples of a scrape by name and labels; buckets of histograms are left out.

    Source: Prometheus text exposition format 0.0.4.
    """
    kinds: dict[str, str] = {}
    samples: dict[str, Sample] = {}
    for line in text.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split(" ", 3)
            kinds[name] = kind
            continue
        name, space, value = line.rpartition(" ")
        if not space or line.startswith("#") or "_bucket{" in name:
            continue
        family = name.partition("{")[0]
        stem = family.removesuffix("_count").removesuffix("_sum")
        grows = kinds.get(family, kinds.get(stem, "")) in _GROWING
        try:
            samples[name] = Sample(name.removeprefix(_PREFIX), float(value), grows)
        except ValueError:
            continue
    return samples


def make_rows(
    before: dict[str, Sample], after: dict[str, Sample], elapsed_s: float, names: list[str]
) -> list[dict[str, Any]]:
    """What is to be shown: the figures that are meant, with the growth of those that grow."""
    rows = []
    for key, sample in after.items():
        if names and not any(fnmatch.fnmatchcase(sample.name, name) for name in names):
            continue
        value = int(sample.value) if sample.value.is_integer() else sample.value
        row: dict[str, Any] = {"name": sample.name, "value": value}
        if sample.grows and key in before:
            grown = max(0.0, sample.value - before[key].value)
            row["per_s"] = round(grown / elapsed_s, 1)
        rows.append(row)
    return rows
