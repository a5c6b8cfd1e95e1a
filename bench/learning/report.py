"""The comparison of advisers as a page.

Owns the tables, their intervals and the words around them. Never measures.
"""

from __future__ import annotations

from random import Random
from statistics import fmean
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Collection

    from bench.learning.visitors import Treatment

RESAMPLED = 2_000
COLUMNS = ("fixed", "rule", "linucb", "ppo", "worst advice")
ADVISERS = ("linucb", "ppo")

_INTRODUCTION = """# Learning: what advice to the rule is worth

Made by `python -m bench.learning.run --traces DIR --write`. The traces are public logs that are not
part of this repository. Both advisers were trained on made-up sites only (`python -m
neuro.train.policy`), so every log here is new to them.

Each scenario is ten thousand requests of a log (or as many as it has) with a lifetime of objects, a
price of origin work and an eviction goal drawn at random. Its cost is what visitors wait for
misses, plus the operator's price for each request to the origin; the tables show how much of the
cost of fetching nothing ahead is saved, in per cent. What is fetched is decided by the product's
own predictor, price, account and guard; the cache of this model has room for everything. Another
predictor makes the same seed draw other scenarios: do not compare two versions of this page line by
line.

- **fixed**: fetch what is asked for with at least some chance, one for renewals and one for what
  may come next. The best of 49 pairs, chosen for each scenario *after* it was seen, within the
  budgets that hold for the rule. Nobody can run that; it is the yardstick.
- **rule**: what ships. An adviser that ships with it needs 50 windows in the shadow before it is
  tried at all, and these scenarios have 40.
- **linucb**, **ppo**: the rule, advised by each from the second window on.
- **worst advice**: the worst that an adviser can do by the same extreme advice in every window.

*steady*: one site as it is. *changing*: another site, lifetime and price every quarter. *slow*: the
origin is slow in the second third, for others keep it busy; and always the slower, the more it is
asked.
"""


def render(rows: list[dict[str, Any]], treatments: Collection[Treatment]) -> str:
    """The whole page, from rows of `kind`, `trace` and `saved`."""
    columns = [name for name in COLUMNS if name in rows[0]["saved"]]
    lines = [
        _INTRODUCTION,
        _tell_visitors(treatments),
        f"| scenarios | count | {' | '.join(columns)} |",
    ]
    lines.append("|---|---|" + "---|" * len(columns))
    kinds = list(dict.fromkeys(row["kind"] for row in rows))
    for kind in kinds:
        chosen = [row for row in rows if row["kind"] == kind]
        lines.append(_line(f"**{kind}**", chosen, columns))
        traces = list(dict.fromkeys(row["trace"] for row in chosen))
        if len(traces) > 1:
            for trace in traces:
                part = [row for row in chosen if row["trace"] == trace]
                lines.append(_line(f"{kind}, {trace}", part, columns))
    lines += ["", *_judge(rows), "", *_compare(rows, kinds), "", *_bounds(rows)]
    return "\n".join(lines).rstrip() + "\n"


def _tell_visitors(treatments: Collection[Treatment]) -> str:
    learned = sum(each.is_learned for each in treatments)
    copies = len({each.copy for each in treatments})
    return f"""\
Each client has one of three browsers, and four of five have cookies of analytics. The model treats
each kind as a real node did in this run. Kinds that it learned from: {learned} of \
{len(treatments)}. Copies that it
kept of a compressed page: {copies}.
"""


def _line(name: str, rows: list[dict[str, Any]], columns: list[str]) -> str:
    means = [f"{fmean(row['saved'][column] for row in rows):.1f}" for column in columns]
    return f"| {name} | {len(rows)} | {' | '.join(means)} |"


def _judge(rows: list[dict[str, Any]]) -> list[str]:
    """What was asked of the rule, and what came of it."""

    def find_gap(chosen: list[dict[str, Any]]) -> float:
        return fmean(row["saved"]["rule"] - row["saved"]["fixed"] for row in chosen)

    steady = [row for row in rows if row["kind"] == "steady"]
    traces = {row["trace"] for row in steady}
    bars = [
        ("rule - fixed, all scenarios", -1.0, find_gap(rows)),
        (
            "rule - fixed, the worst steady log",
            -3.0,
            min(find_gap([row for row in steady if row["trace"] == trace]) for trace in traces),
        ),
        (
            "rule - fixed, changing",
            0.5,
            find_gap([row for row in rows if row["kind"] == "changing"]),
        ),
        ("rule, the worst scenario", -1.5, min(row["saved"]["rule"] for row in rows)),
    ]
    lines = ["## What was asked of it", "", "| | at least | is | |", "|---|---|---|---|"]
    for name, least, value in bars:
        verdict = "met" if value >= least else "**missed**"
        lines.append(f"| {name} | {least:+.1f} | {value:+.2f} | {verdict} |")
    return lines


def _compare(rows: list[dict[str, Any]], kinds: list[str]) -> list[str]:
    """Paired differences: the same scenario, one against the other."""
    pairs = [("rule", "fixed"), *((name, "rule") for name in ADVISERS if name in rows[0]["saved"])]
    lines = [
        "## Against each other",
        "",
        "Points of the cost: the mean of paired differences, with 95 % intervals (bootstrap over",
        "the scenarios).",
        "",
        f"| | {' | '.join(kinds)} |",
        "|---|" + "---|" * len(kinds),
    ]
    for ours, theirs in pairs:
        cells = []
        for kind in kinds:
            saved = [row["saved"] for row in rows if row["kind"] == kind]
            cells.append(show_interval([each[ours] - each[theirs] for each in saved]))
        lines.append(f"| {ours} - {theirs} | {' | '.join(cells)} |")
    return lines


def _bounds(rows: list[dict[str, Any]]) -> list[str]:
    """The worst of all scenarios, against fetching nothing ahead."""
    names = [name for name in ("rule", *ADVISERS, "worst advice") if name in rows[0]["saved"]]
    worst = [f"{name} {min(row['saved'][name] for row in rows):+.1f}" for name in names]
    free = fmean(row["saved"]["fixed, no budgets"] - row["saved"]["fixed"] for row in rows)
    return [
        "## The worst case",
        "",
        f"Saved in the worst scenario, in per cent: {', '.join(worst)}.",
        "",
        f"Thresholds that need not keep the budget would save {free:.1f} points more on average:",
        "that is what the budgets cost, and what an operator gains who raises them.",
    ]


def show_interval(values: list[float]) -> str:
    """Mean and 95 % interval, by resampling; the same for the same values."""
    random = Random(1)
    means = sorted(fmean(random.choices(values, k=len(values))) for _ in range(RESAMPLED))
    low, high = means[RESAMPLED // 40], means[-RESAMPLED // 40 - 1]
    return f"{fmean(values):+.2f} [{low:+.2f}, {high:+.2f}]"
