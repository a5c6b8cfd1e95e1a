"""The part of `neurocache ctl predict status --verbose` about policies and staleness budgets."""

from collections.abc import Iterator
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from neuro.util.units import format_count

if TYPE_CHECKING:
    from neuro.features.learning.status.policy import (
        Learning,
        LearningCurvePoint,
        Policy,
        Stale,
        StaleTally,
    )

_CURVE_COLUMNS: Final = 6


def describe(state: Policy, *, has_cluster_config: bool = False) -> Iterator[str]:
    """Format the policy status as lines of text."""
    yield f"goal: {state['goal']}"
    yield f"origin cost: {state['origin_cost']}"
    if "decisions" in state.get("learning", ()):
        yield from _describe_learning(state["learning"])
    if "stale" in state:
        command = "config push FILE" if has_cluster_config else "config reload"
        yield from _describe_stale(state["stale"], command)


def _describe_learning(learning: Learning) -> Iterator[str]:
    yield "policies that PPO trains; reward is misses avoided, minus their cost"
    if not learning["is_on"]:
        yield "  `policy.online_learning` is off, so they are neither trained nor used"
    for each in learning["decisions"]:
        outcomes = format_count(each["samples"], "outcome")
        counts = f"{outcomes}, {format_count(each['updates'], 'update')}"
        yield f"  {each['name']}: {each['policy']} policy in effect ({counts})"
        if not each["updates"]:
            continue
        for name in ("learned", "baseline") if each["samples"] else ():
            score = each[name]
            yield (
                f"    {name + ':':9} reward {score['reward']:,.0f} "
                f"({format_count(score['successes'], 'useful action')}, "
                f"{score['failures']:,} wasted)"
            )
        if each["curve"]:
            gains = " ".join(f"{gain:+.1f}" for gain in _compute_gains(each["curve"]))
            yield f"    learning curve (gain per 100 outcomes, oldest first): {gains}"
    yield "  The node uses the better policy for each decision; no action is needed."
    yield "  refresh: revalidate an object before a client requests it, or let it expire"
    yield "  duration: serve an expired object stale, or wait for the origin"
    yield "  For sites without a staleness budget, the rewards of `duration` are projections."


def _compute_gains(curve: list[LearningCurvePoint]) -> Iterator[float]:
    """Yield the learned policy's lead per 100 outcomes in consecutive parts of a learning curve."""
    leads = [(0, 0.0), *((each["samples"], each["learned"] - each["baseline"]) for each in curve)]
    ends = sorted({len(curve) * part // _CURVE_COLUMNS for part in range(_CURVE_COLUMNS + 1)})
    for (first, before), (last, after) in pairwise(leads[end] for end in ends):
        yield 100 * (after - before) / (last - first)


def _describe_stale(stale: Stale, command: str) -> Iterator[str]:
    """Describe the effect of each staleness budget, or its projected effect if it is disabled."""
    yield "staleness budget"
    for row in stale["budgets"]:
        name = f"site {row['site']}" + (f", stale[{row['rule']}]" if row["rule"] else "")
        counts = f"{row['served_stale']:,} of {format_count(row['requests'], 'cacheable request')}"
        budget = f"1/{row['one_in']}"
        if row["is_active"]:
            yield f"  {name}: {counts} served stale, {row['outdated']:,} outdated (budget {budget})"
            if row["page_views"]:
                share = row["outdated_page_views"] / row["page_views"]
                yield f"    outdated page views: {share:.2%}, limit {1 / row['one_in']:.2%}"
        elif percent := _compute_stale_percent(row):
            yield (
                f"  {name}: with a budget of {budget}, {counts} so far ({percent}%) would not "
                "have waited for the origin"
            )
    if any(_compute_stale_percent(row) for row in stale["budgets"] if not row["is_active"]):
        yield f"  to enable it, add this to the configuration and run `neurocache ctl {command}`:"
        yield "    [policy]"
        yield f'    outdated_max = "1/{stale["projected_one_in"]}"'
    elif not any(row["is_active"] for row in stale["budgets"]):
        requests = stale["projected"]["requests"]
        yield f"  disabled; almost none of the {requests:,} cacheable requests would have benefited"


def _compute_stale_percent(row: StaleTally) -> int:
    return min(100, round(100 * int(row["served_stale"]) / max(1, int(row["requests"]))))
