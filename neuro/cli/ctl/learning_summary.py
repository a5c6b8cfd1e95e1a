"""The output of `neurocache ctl predict status` without `--verbose`.

It has the same statistics as the dashboard's Learning page. Its length does not depend on the
number of sites, origins or nodes, so that it fits a terminal of 25 lines.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from neuro.util.units import format_count, format_size_rounded

if TYPE_CHECKING:
    from neuro.features.learning.status.policy import DecisionSavings, Policy
    from neuro.features.learning.status.prediction import Next, Prediction
    from neuro.telemetry.schemas.stats import Analytics


def summarize(analytics: Analytics, prediction: Prediction, policy: Policy) -> Iterator[str]:
    """Format the gains, then the models' results and any problems, as lines of text."""
    yield from _describe_gains(analytics)
    yield ""
    if not prediction["enabled"]:
        yield "prediction is disabled: enable it with `prediction.enabled`"
        return
    if "next" in prediction:
        yield from _describe_accuracy(prediction["next"])
        yield ""
    if "learning" in policy:
        yield from _describe_decisions(policy["learning"]["savings"])
    yield from _list_problems(prediction)


def _describe_gains(analytics: Analytics) -> Iterator[str]:
    savings = analytics["savings"]
    missing = ", ".join(str(gap["node"]) for gap in analytics["gaps"])
    scope = f"without node {missing}" if missing else "on all nodes"
    early_avoided = savings["prefetch_avoided"] + savings["refresh_avoided"]
    early_requests = savings["prefetches"] + savings["refreshes"]
    unused_bytes = max(0, savings["browser_bytes"] - savings["browser_used_bytes"])
    yield f"what visitors gained in the last hour, {scope}"
    yield f"  clicks already in the browser: {savings['browser_clicks']:,}"
    yield (
        f"    pages sent before a click: {savings['browser_prefetches']:,}, "
        f"not displayed: {format_size_rounded(unused_bytes)}"
    )
    yield f"  waiting time saved beyond ordinary hits: {savings['saved_ms'] / 1_000:,.2f} s"
    yield f"  misses avoided: {savings['avoided']:,}"
    yield f"    by prediction: {early_avoided:,}; its origin requests: {early_requests:,}"


def _describe_accuracy(accuracy: Next) -> Iterator[str]:
    model = accuracy["model"]
    yield "which page will a visitor open next? (this node, since it started)"
    yield f"  GPT-2 model: {model['name'] or 'none, so a hand-written rule predicts'}"
    if model["error"]:
        yield f"  error: {model['error']}"
    if not accuracy["clicks"]:
        yield "  no visitor has followed a link between cached pages yet"
        return
    yield (
        f"  clicks on a predicted page: {accuracy['recall']:.1%}, "
        f"with {accuracy['pages_per_view']:.2f} pages per view"
    )
    yield (
        f"  with the hand-written rule alone: {accuracy['rule_recall']:.1%}, "
        f"with {accuracy['rule_pages_per_view']:.2f} pages per view"
    )
    if accuracy["predictor"] == "model":
        decider = "GPT-2 decides"
    elif model["name"]:
        decider = "the rule decides, because GPT-2 was worse"
    else:
        decider = "the rule decides"
    yield (
        f"  clicks: {accuracy['clicks']:,}, predicted by GPT-2: {accuracy['model_share']:.1%}; "
        f"{decider}"
    )


def _describe_decisions(rows: list[DecisionSavings]) -> Iterator[str]:
    yield "time that learned policies (PPO) saved over fixed rules (this node, estimated)"
    for row in rows:
        result = f"{row['saved_s']:+,.1f} s in {format_count(row['decisions'], 'decision')}"
        decider = "PPO decides" if row["is_active"] else "the fixed rule decides"
        note = f" ({row['note']})" if row["note"] else ""
        yield f"  {row['title'].lower()}: {result}; {decider}{note}"


def _list_problems(prediction: Prediction) -> Iterator[str]:
    if "cpu" in prediction and (sites := prediction["cpu"]["sites"]):
        yield f"warning: sites with simpler predictions, to save CPU time: {len(sites):,}"
    if paused := [each for each in prediction["queue"]["origins"] if each["paused_for_s"]]:
        yield f"warning: origins for which prefetching is paused: {len(paused):,}"
    tasks = prediction.get("training", [])
    if failed := [task["title"] for task in tasks if task["state"] == "failed"]:
        yield f"warning: training has failed: {', '.join(failed)}"
