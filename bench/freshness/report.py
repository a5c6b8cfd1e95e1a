"""What the budget of outdated answers and its adviser are worth, as a page.

Owns the tables, what was asked of them, their intervals and the words around them. Never measures.
"""

from __future__ import annotations

from statistics import fmean
from typing import TYPE_CHECKING, Any, Final

from neuro.policy.trial import find_bounds

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from bench.freshness.visitors import Treatment

MISSED: Final = "**missed**"
HITS_MIN: Final = {"epa": 75, "nasa": 80, "blog": 70}
HITS_AIM: Final = 80
OUTDATED_MAX: Final = 0.1
EXTRA_MAX: Final = 10
LOSS_MAX: Final = 1.5
WAYS: Final = {
    "off": "nothing",
    "ahead": "fetching ahead (the default)",
    "budget": "the budget alone",
    "both": "both",
    "practice": "**both, and PPO practises** (the default with a budget)",
    "ppo": "both, steered by PPO",
}

_INTRODUCTION = """# Freshness: who waits, with a budget of outdated answers

Made by `python -m bench.freshness --traces DIR --write`, in a simulated cache around the product's
own predictor, price, budget and policy. It has room for everything. The traces are public logs that
are not part of this repository; PPO has learned from made-up sites only.

Each client has one of three browsers, four of five have cookies of analytics, and one of 25 has
signed in. The model treats each kind as a real node did in this run. Kinds that it learned from:
{learned} of {kinds}. Copies that it kept of a compressed page: {copies}.

## Lifetimes of five minutes, `outdated_max = "1/1000"`

In 100 requests of the last third of each log. *Outdated*: given beyond its lifetime after it had
changed. In the logs of 1995 a change is another size; the blog is made up, with edits and a deploy.
*Extra*: requests to the origin beyond those without any of this.

| log | with | did not wait | extra | outdated | outdated, whole log |
|---|---|---:|---:|---:|---:|"""

_SCENARIOS = """## Drawn scenarios

{count} stretches of six logs, of 6,000 requests each, with drawn lifetimes, prices, budgets (none,
1/1000, 1/100), rates of change, deploys, and pages that differ at every view. *steady*: one site.
*changing*: another every quarter. *slow*: its origin is busy in the second third. The cost is what
visitors wait, the price of origin work, and for an outdated answer as many waits as the rule risks
it for: 25 at 1/1000. Differences are paired, in per cent of the cost with nothing on, with 95 %
intervals.

| cost saved | {kinds} | all | the worst |
|---|{columns}---|---|"""


def render(figures: dict[str, Any], treatments: Collection[Treatment]) -> str:
    """The whole page."""
    learned, copies = sum(each.is_learned for each in treatments), {t.copy for t in treatments}
    lines = [_INTRODUCTION.format(learned=learned, kinds=len(treatments), copies=len(copies))]
    lines += _tell_sites(figures["sites"])
    if figures["scenarios"]:
        lines += ["", *_tell_scenarios(figures["scenarios"])]
    lines += ["", "## What was asked of it", "", "| | must | is | |", "|---|---|---|---|"]
    for name, bar, value, is_met in _judge(figures):
        lines.append(f"| {name} | {bar} | {value} | {'met' if is_met else MISSED} |")
    hits = {  # what practice gains is luck
        site["name"]: min(site["ways"][way]["hits"] for way in ("both", "practice"))
        for site in figures["sites"]
    }
    short = ", ".join(name for name, share in hits.items() if share < HITS_AIM) or "none"
    return "\n".join([*lines, "", f"The aim is {HITS_AIM} on each. Short of it: {short}.\n"])


def _tell_sites(sites: list[dict[str, Any]]) -> Iterator[str]:
    for site in sites:
        for way, row in site["ways"].items():
            name = f"{site['name']}, {site['requests']:,} requests" if way == "off" else ""
            yield (
                f"| {name} | {WAYS[way]} | {row['hits']:.1f} | {row['extra']:.1f} "
                f"| {row['outdated']:.3f} | {row['outdated_ever']:.3f} |"
            )
    told = "; ".join(f"{s['name']} {s['advised']:.0f} and {s['gained']:.0f}" for s in sites)
    yield ""
    yield "What `ctl policy status` promises before the switch, and what the switch brings, in 100"
    yield f"requests of the whole log: {told}."


def _tell_scenarios(rows: list[dict[str, Any]]) -> Iterator[str]:
    kinds = list(dict.fromkeys(row["kind"] for row in rows))
    yield _SCENARIOS.format(count=len(rows), kinds=" | ".join(kinds), columns="---|" * len(kinds))
    with_budget = [row for row in rows if row["one_in"]]
    pairs = [
        ("fetching ahead, against nothing", "ahead", "off", rows),
        ("both, against nothing", "both", "off", rows),
        ("both, against fetching ahead, where a budget is set", "both", "ahead", with_budget),
        ("PPO's practice, against none, where a budget is set", "practice", "both", with_budget),
        ("PPO, against the rule", "ppo", "both", rows),
    ]
    for name, ours, theirs, chosen in pairs:
        if chosen and ours in chosen[0]["cost"]:
            groups = [*([row for row in chosen if row["kind"] == kind] for kind in kinds), chosen]
            cells = [_show_interval(_find_saved(group, ours, theirs)) for group in groups]
            worst = min(_find_saved(chosen, ours, theirs))
            yield f"| {name} | {' | '.join(cells)} | {worst:+.1f} |"
    if "ppo" in rows[0]["cost"]:
        is_better = find_bounds(_find_saved(rows, "ppo", "both"))[0] > 0
        yield ""
        yield f"PPO is {'' if is_better else '**not** '}better than the rule beyond chance here."
        yield "A node begins with the rule, and tries an adviser only where that differs."


def _judge(figures: dict[str, Any]) -> Iterator[tuple[str, str, str, bool]]:
    for site in figures["sites"]:
        name, row = site["name"], site["ways"]["practice"]
        hits, extra, least = row["hits"], row["extra"], HITS_MIN[name]
        outdated = max(row["outdated"], row["outdated_ever"])
        yield f"{name}: did not wait", f">= {least}", f"{hits:.1f}", hits >= least
        yield f"{name}: outdated", f"<= {OUTDATED_MAX}", f"{outdated:.3f}", outdated <= OUTDATED_MAX
        yield f"{name}: extra", f"<= {EXTRA_MAX}", f"{extra:.1f}", extra <= EXTRA_MAX
    if not (rows := figures["scenarios"]):
        return
    spent = max(row["spent"] for row in rows)
    yield "the most of a budget that was spent", "<= 1", f"{spent:.2f}", spent <= 1
    for way, name in (("ahead", "no budget"), ("off", "nothing")):
        worst = {
            "hits": min(row["hits"]["practice"] - row["hits"][way] for row in rows),
            "cost": min(_find_saved(rows, "practice", way)),
        }
        for what, value in worst.items():
            bar = f">= -{LOSS_MAX}"
            yield (
                f"the worst scenario against {name}: {what}",
                bar,
                f"{value:+.1f}",
                value >= -LOSS_MAX,
            )


def _find_saved(rows: list[dict[str, Any]], ours: str, theirs: str) -> list[float]:
    return [100 * (row["cost"][theirs] - row["cost"][ours]) / row["cost"]["off"] for row in rows]


def _show_interval(values: list[float]) -> str:
    lower, upper = find_bounds(values)
    return f"{fmean(values):+.2f} [{lower:+.2f}, {upper:+.2f}]" if values else "-"
