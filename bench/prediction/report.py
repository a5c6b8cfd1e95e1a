"""The prediction benchmark as a page: tables from the figures of run.py.

Owns: the tables, the bars that the figures have to pass, and the page's words. Never: measures.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from bench.prediction.caches import WASTE_MAX

Row = dict[str, Any]

COLUMNS = {"refresh-ahead": "refresh", "markov": "markov", "ours": "ours"}
"""Method to its heading, in the order of the table."""

_INTRODUCTION = """# Prediction: what is foreseen, and what it is worth

Made by `python -m bench.prediction.run --traces DIR --write`; with `--short` for one cache size
and budget. The traces are public logs that are not part of this repository; `--log ACCESS_LOG`
measures your own. Everything learns online, from the first request on, and the last
30 % of the requests count. One run each: differences below a point mean nothing. The inputs
were chosen while looking at some of these logs, which flatters the figures a little.
"""
_NEXT = """## The next request of a client

Share of requests that an expert had put first, among the first five and among the first ten,
before they were made. Never-seen URLs are misses. *popular*, *markov* (one URL back), *ppm* (up to
three), *near* (skip-grams over the last eight) and *template* are counts; *rule* adds them up by
hand; *network* has learned on this very site; *mixture* is what the node goes by: whoever of the
last two ranked better lately.
"""
_COST = """CPU time of one core, in microseconds a request; none of it is on the request's path.
Where others used the machine meanwhile, a known loop took longer too, and the figures are divided
by that slowdown.
"""
_CACHE = """## The hit ratio of a cache whose objects expire

The product's own eviction, in its simulator. The budget in a heading is for extra requests to the
origin, for each request of a client; another one allows wasted bytes up to 15 % of what clients
asked for. Refresh-ahead and ours (both ways of fetching ahead) are steered by the controller that
runs in a node, nothing is read off a curve: in brackets what it came to. Markov, where it is shown,
has a fixed threshold and no controller: the best of three that happened to keep the budget, chosen
afterwards, which flatters it.

A node may spend at once what 2,048 requests have earned, so a short log can end a little above a
budget. A short table was measured with `--short`.

What the figures leave out: an origin that answers renewals with 304 pays less than is counted
here; one that takes longer than a second gets more late copies. The public logs are from 1995 to
2012.
"""


def render(results: list[Row]) -> str:
    """The whole page."""
    return "\n".join(_lines(results)).rstrip() + "\n"


def merge(known: list[Row], measured: list[Row]) -> list[Row]:
    """Each trace with the newest figures of both parts, which take hours together."""
    together = {result["name"]: result for result in known}
    for result in measured:
        together[result["name"]] = together.get(result["name"], {}) | result
    return list(together.values())


def _lines(results: list[Row]) -> Iterator[str]:
    yield _INTRODUCTION
    if any("next" in result for result in results):
        yield _NEXT
        yield from _next_table([result for result in results if "next" in result])
    if any("cache" in result for result in results):
        yield _CACHE
        for result in results:
            if "cache" in result:
                yield from _cache_table(result)


def _next_table(results: list[Row]) -> Iterator[str]:
    names = list(results[0]["next"]["experts"])
    yield f"| trace | tested | {' | '.join(names)} |"
    yield "|---|---|" + "---|" * len(names)
    for result in results:
        experts = result["next"]["experts"]
        cells = (
            "/".join(_share(experts[name][hit]) for hit in ("top1", "top5", "top10"))
            for name in names
        )
        yield f"| {result['name']} | {result['next']['tested']:,} | {' | '.join(cells)} |"
    yield ""
    yield _COST
    yield "| trace | count and foresee | learn | slowdown |"
    yield "|---|---|---|---|"
    for result in results:
        spent, slowdown = result["next"]["us_per_request"], result["next"]["slowdown"]
        yield f"| {result['name']} | {spent['foresee']} | {spent['learn']} | {slowdown:.1f} |"
    yield ""


def _cache_table(result: Row) -> Iterator[str]:
    rows = result["cache"]
    budgets = sorted({row["budget"] for row in rows if row["budget"]})
    compared = [name for name in COLUMNS if any(row["method"] == name for row in rows)]
    columns = [f"{COLUMNS[name]} {budget:.0%}" for name in compared for budget in budgets]
    yield f"### {result['name']}"
    yield ""
    yield f"| lifetime, cache | none | {' | '.join(columns)} |"
    yield "|---|---|" + "---|" * len(columns)
    for lifetime_s, share in dict.fromkeys((row["lifetime_s"], row["share"]) for row in rows):
        here = [row for row in rows if (row["lifetime_s"], row["share"]) == (lifetime_s, share)]
        none = next(row["hit_ratio"] for row in here if row["method"] == "none")
        cells = [
            _chosen(here, none, budget) if name == "markov" else _steered(here, name, budget)
            for name in compared
            for budget in budgets
        ]
        yield f"| {lifetime_s} s, {share:.0%} | {_share(none)} | {' | '.join(cells)} |"
    yield ""


def _steered(rows: list[Row], method: str, budget: float) -> str:
    row = next(row for row in rows if row["method"] == method and row["budget"] == budget)
    return f"{_share(row['hit_ratio'])} ({row['extra_requests']:.1%})"


def _chosen(rows: list[Row], none: float, budget: float) -> str:
    """The best threshold that kept both budgets; none at all is always within them."""
    kept = [
        row["hit_ratio"]
        for row in rows
        if row["method"] == "markov"
        and row["extra_requests"] <= budget
        and row["wasted_bytes"] <= WASTE_MAX
    ]
    return _share(max([none, *kept]))


def _share(value: float) -> str:
    return f"{value:.3f}".lstrip("0")
