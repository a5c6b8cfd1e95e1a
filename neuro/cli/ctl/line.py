"""`neurocache ctl line`: whether origins suffer, and what became of those who stood in line.

Owns its words and the text for people; every figure is the node's.
"""

from __future__ import annotations

import json
import time
from typing import TYPE_CHECKING, Any, Final

from neuro.cli import exit_codes
from neuro.cli.ctl.asking import add_looking_options, look_at_node

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterator

    from neuro.cli.ctl.words import Verbs

PATH: Final = "/api/v1/overload"
_DAY_S: Final = 86_400


def add_verbs(verbs: Verbs) -> None:
    """Adds the verb to the command line."""
    verb = verbs.add(
        "line",
        run_line,
        "whether origins have more to do than they can, and who waited or was sent away",
        is_local=True,
        epilog="Counts are of this node, since its start. docs/guides/traffic/overload-protection.md explains them.",
    )
    add_looking_options(verb)


def run_line(options: argparse.Namespace) -> int:
    """Tells it."""
    answer = look_at_node(options, PATH)
    if options.output in ("json", "jsonl"):
        print(json.dumps(answer, indent=2 if options.output == "json" else None))
        return exit_codes.OK
    for origin in answer["origins"]:
        print(f"origin {origin['url']}")
        for name, text in _describe(origin):
            print(f"  {name:<10} {text}")
    print(f"{answer['returning']:,} regulars are known")
    return exit_codes.OK


def _describe(origin: dict[str, Any]) -> Iterator[tuple[str, str]]:
    counts = origin["counts"]
    yield "state", _describe_state(origin)
    if origin["is_active"]:
        rate = f"{origin['responses_per_s']:.0f} answers a second"
        yield (
            "concurrency_limit",
            f"{origin['concurrency_limit']:,}, and {origin['waiting']:,} wait; {rate}",
        )
    if origin["mode"] == "dry-run":
        yield "watching", f"{counts['would_shed']:,} new visitors would have found no place"
    if counts["requests"]:
        yield (
            "requests",
            f"{counts['requests']:,} came, {counts['queued']:,} got a place after a wait",
        )
        yield "sent away", f"{counts['waiting_page']:,} with the page, {counts['shed']:,} without"
        yield "came back", f"{counts['retried']:,}"
    if counts["returning"]:
        calm = 100 * (counts["returning"] - counts["returning_delayed"]) // counts["returning"]
        yield "returning", f"{calm} % of {counts['returning']:,} requests noticed nothing"


def _describe_state(origin: dict[str, Any]) -> str:
    if origin["mode"] == "off":
        return "no line: `mode` of `[site.overload]` is `off`"
    if origin["baseline_latency_s"] is None:
        return "quiet; too few answers yet to know how fast it is"
    quiet, for_s = _show_time(origin["baseline_latency_s"]), origin["overloaded_for_s"]
    if for_s is None:
        return f"quiet: {quiet} an answer"
    form = "%H:%M" if for_s < _DAY_S else "%Y-%m-%d %H:%M"
    since = time.strftime(form, time.localtime(time.time() - for_s))
    return f"suffers since {since}: {_show_time(origin['latency_s'])} an answer, {quiet} when quiet"


def _show_time(seconds: float) -> str:
    return f"{seconds:.1f} s" if seconds >= 1 else f"{1_000 * seconds:.0f} ms"
