"""`neurocache ctl top`: what a node is asked for most, how fast it answers, and why it misses.

Owns the figures of a window and the screen. It watches the access log as `ctl log` does: it costs
the node what one follower costs, and a hit nothing. Every count is bounded: heavy hitters by
Space-Saving, durations by a reservoir. With `--all` it prints what the whole group has counted.
"""

from __future__ import annotations

import json
import random
import shutil
import sys
import time
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

from neuro.cli import exit_codes
from neuro.cli.ctl.asking import add_looking_options, look_at_node
from neuro.cli.ctl.log import add_filter_options, monotonic_deadline_s, read_lines
from neuro.cli.ctl.words import duration_ms, whole_number
from neuro.cli.messages import unescaped
from neuro.cli.rows import escape, print_rows
from neuro.cli.words import refuse_words
from neuro.telemetry.ranking import HeavyHitters
from neuro.units import format_size_rounded

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterator

    from neuro.cli.ctl.words import Verbs

DURATIONS_MAX: Final = 10_000
"""Durations kept for the percentiles: enough for p99 to within a few of a hundred."""
_PERCENTILES: Final = (50, 90, 99)
_CLEAR: Final = "\033[H\033[J"
_MS_PER_S: Final = 1_000
_LISTS: Final = ("urls", "hosts", "statuses", "misses")
_HITS: Final = ("HIT", "STALE", "PREFETCHED")
_LOOKUPS: Final = (*_HITS, "MISS", "REVALIDATED", "COLLAPSED")
"""As in the node's own hit ratio: neuro.server.reports.status."""


class Window:
    """The figures of one stretch of time."""

    def __init__(self) -> None:
        self.lists = {name: HeavyHitters() for name in _LISTS}
        self.requests = 0
        self.hits = 0
        self.lookups = 0
        self.body_bytes = 0
        self._durations_s: list[float] = []

    def add(self, line: dict[str, Any]) -> None:
        """Counts a line of the log."""
        word = line["cache"]
        self.requests += 1
        self.hits += word in _HITS
        self.lookups += word in _LOOKUPS
        self.body_bytes += line["bytes"]
        self.lists["urls"].add(f"{line['host']}{line['target']}")
        self.lists["hosts"].add(line["host"])
        self.lists["statuses"].add(str(line["status"]))
        if word not in _HITS:
            self.lists["misses"].add(f"{word} {line['reason']}")
        self._keep(line["duration_s"])

    def describe(self, elapsed_s: float, count: int) -> dict[str, Any]:
        """For JSON; `elapsed_s` is the length of the window."""
        ordered = sorted(self._durations_s)
        return {
            "seconds": round(elapsed_s, 3),
            "requests": self.requests,
            "requests_per_s": round(self.requests / elapsed_s, 1),
            "hit_ratio": round(self.hits / self.lookups, 4) if self.lookups else None,
            "bytes_per_s": round(self.body_bytes / elapsed_s),
            "duration_ms": {
                f"p{percent}": round(ordered[len(ordered) * percent // 100] * _MS_PER_S, 3)
                for percent in _PERCENTILES
                if ordered
            },
            **{
                name: [hitter._asdict() for hitter in hitters.top(count)]
                for name, hitters in self.lists.items()
            },
        }

    def _keep(self, duration_s: float) -> None:
        """Each of all durations is kept with the same chance."""
        if len(self._durations_s) < DURATIONS_MAX:
            self._durations_s.append(duration_s)
            return
        at = random.randrange(self.requests)
        if at < DURATIONS_MAX:
            self._durations_s[at] = duration_s


def add_verbs(verbs: Verbs) -> None:
    """Adds the verb to the command line."""
    verb = verbs.add(
        "top",
        run_top,
        "what a node is asked for most, how fast it answers, why it misses",
        is_local=True,
        epilog="Made of what `ctl log` shows; with `--access-log-sample` the rates are those of\n"
        "the sample. Without `--once` until Ctrl-C.",
    )
    add_filter_options(verb)
    verb.add_argument("-1", "--once", action="store_true", help="one window, then end")
    verb.add_argument(
        "--interval", type=duration_ms, default="2s", metavar="DURATION", help="default: 2s"
    )
    verb.add_argument(
        "--count",
        type=whole_number,
        metavar="N",
        help="rows of a list (default: what fits the terminal, else 10)",
    )
    verb.add_argument("--all", action="store_true", help="instead: sums of all sites and nodes")
    spans = ("hour", "day", "month", "year")
    verb.add_argument("--span", choices=spans, help="with `--all`: of the last; default: hour")
    add_looking_options(verb)


def run_top(options: argparse.Namespace) -> int:
    """Shows one window after another."""
    if options.all:
        return _run_all(options)
    if options.span:
        refuse_words("`--span` is of sums", "neurocache ctl top --all --span day")
    while True:
        started_s, window = time.monotonic(), Window()
        for line in read_lines(options, deadline_s=monotonic_deadline_s(options.interval)):
            window.add(line)
        size = shutil.get_terminal_size()
        is_screen = options.output == "table"
        fitting = max(1, (size.lines - 2 - len(_LISTS)) // len(_LISTS)) if is_screen else 10
        document = window.describe(time.monotonic() - started_s, options.count or fitting)
        if options.output in ("json", "jsonl"):
            indent = 2 if options.output == "json" else None
            print(json.dumps(document, indent=indent), flush=True)
        else:
            if options.output == "table" and not options.once:
                unescaped(sys.stdout).write(_CLEAR)
            width = size.columns if is_screen else None
            print("\n".join(line[:width] for line in show(document)), flush=True)
        if options.once:
            return exit_codes.OK


def _run_all(options: argparse.Namespace) -> int:
    if options.host or options.status or options.cache_status or options.path:
        refuse_words("sums are kept by site alone", "neurocache ctl top --all --site NAME")
    query = urlencode({"span": options.span or "hour", "site": options.site})
    found = look_at_node(options, f"/api/v1/analytics?{query}")
    is_known = options.site in ("", *(site["name"] for site in found["sites"]))
    if not is_known and not found["total"]["requests"]:
        text = f"no site is called `{options.site}`, or it had no request"
        refuse_words(text, "neurocache ctl top --all")
    if options.output in ("json", "jsonl"):
        print(json.dumps(found, indent=2 if options.output == "json" else None))
        return exit_codes.OK
    sites = [] if options.site else found["sites"][: options.count]
    named = [(options.site or "all", found["total"])]
    named += [(f"site {site['name'] or '(other)'}", site) for site in sites]
    named += [(f"node {node['node']}", node) for node in found["nodes"]]
    rows = [
        {
            "of": name,
            "requests": row["requests"],
            "hit%": f"{100 * row['hits'] / row['lookups']:.1f}" if row["lookups"] else "-",
            "sent": format_size_rounded(row["bytes"])
            if options.output == "table"
            else row["bytes"],
            **{kind: row[f"status_{kind}"] for kind in ("2xx", "3xx", "4xx", "5xx")},
            "mean_ms": "-" if row["mean_s"] is None else f"{row['mean_s'] * _MS_PER_S:.1f}",
        }
        for name, row in named
    ]
    print_rows(options.output, tuple(rows[0]), rows)
    return exit_codes.OK


def show(document: dict[str, Any]) -> Iterator[str]:
    """The document for people."""
    ratio = document["hit_ratio"]
    shown = "-" if ratio is None else f"{100 * ratio:.1f}%"
    times = " ".join(f"{name} {value:.1f}ms" for name, value in document["duration_ms"].items())
    yield (
        f"{document['requests_per_s']} requests/s  hits {shown}  "
        f"{document['bytes_per_s']} bytes/s  {times}"
    )
    for name in _LISTS:
        if document[name]:
            yield name
        for hitter in document[name]:
            text = escape(hitter["key"].encode("utf-8", "surrogateescape"))
            doubt = f" (to {hitter['error']} less)" if hitter["error"] else ""
            yield f"  {hitter['times']:>8}  {text}{doubt}"
