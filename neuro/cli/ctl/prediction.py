"""`neurocache ctl predict`: prefetch statistics, and the predicted successors of a URL."""

from collections.abc import Iterator
from math import ceil
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from neuro.cli import admin_endpoints
from neuro.cli.ctl import policy_report
from neuro.cli.ctl.explain import uses_cluster_config
from neuro.cli.ctl.options import Node, Output
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App
from neuro.engine.cpu_budget import Level
from neuro.util.units import format_size_rounded

if TYPE_CHECKING:
    from neuro.features.learning.status.prediction import (
        Next,
        Outcomes,
        Prediction,
        Successor,
        Training,
    )
    from neuro.telemetry.schemas.node_stats import LearningCpu

_COLUMNS: Final = ("share", "state", "url")
_Kind = Literal["refresh", "next", "subresources", "sequences", "purged"]
_KINDS: Final[tuple[tuple[_Kind, str], ...]] = (
    ("refresh", "refresh-ahead (revalidated before expiry)"),
    ("next", "prefetch of predicted next pages"),
    ("subresources", "prefetch of subresources"),
    ("sequences", "prefetch of the next item in a sequence"),
    ("purged", "prefetch of popular pages after a purge"),
)
_Exclusion = Literal["cookie", "bot", "ineligible", "not_stored", "private_url", "too_many"]
_EXCLUSIONS: Final[tuple[tuple[_Exclusion, str], ...]] = (
    ("cookie", "had a session cookie; list other cookies in `site.key.ignored_cookies`"),
    ("bot", "came from bots or had no `User-Agent`"),
    (
        "ineligible",
        (
            "were browser prefetches, for speculation rules, not GET requests for a site, "
            "or had credentials or a signature"
        ),
    ),
    ("not_stored", "had no complete cached response; `neurocache ctl explain URL` shows why"),
    ("private_url", "had a URL that may contain a secret or matches `patterns.exclude`"),
    ("too_many", "were skipped to save CPU time"),
)

app = App()


@app.command("status", examples=["ctl predict status", "ctl predict status -o json"])
def show_status(*, node: Node, output: Output) -> None:
    """Show prefetch statistics, the learned policies and the staleness budget.

    Counts are since the node started. See docs/guides/prefetch/prediction.md and
    docs/guides/prefetch/tuning.md for how to read the output.
    """
    prediction, policy = node.get(admin_endpoints.PREDICTION), node.get(admin_endpoints.POLICY)
    if output in ("json", "jsonl"):
        print_json(output, {"prediction": prediction, "policy": policy})
        return
    policies = policy_report.describe(policy, has_cluster_config=uses_cluster_config(node))
    print(*describe(prediction), "", *policies, sep="\n")


@app.command("next", examples=["ctl predict next http://example.org/"])
def list_successors(
    *,
    url: Annotated[str, typer.Argument(metavar="URL", help="URL of a page: http://HOST/PATH.")],
    node: Node,
    output: Output,
) -> None:
    """List the pages that clients request after a URL."""
    response = node.post(admin_endpoints.PREDICTION_NEXT, {"url": url})
    if output in ("json", "jsonl"):
        print_json(output, response)
    else:
        print_rows(output, _COLUMNS, map(_make_row, response["successors"]))


def _make_row(successor: "Successor") -> dict[str, str]:
    state = successor["state"] + ("" if successor["may_fetch"] else ", too few clients to prefetch")
    return {"share": f"{successor['share']:.0%}", "state": state, "url": successor["url"]}


def describe(state: "Prediction") -> Iterator[str]:
    """Format the prediction status as lines of text."""
    if not state["enabled"]:
        yield "prediction is disabled: enable it with `prediction.enabled`"
        return
    for name, text in _KINDS:
        if name in state and state[name]["fetched"] + state[name]["failed"]:
            yield from _describe_outcomes(text, state[name])
    if hits_lost := state.get("hits_lost"):
        yield f"misses caused by fetching an object early: {hits_lost}"
    if "from_model" in state:
        yield from _describe_model(state["next"], state["from_model"])
    yield from _describe_training(state.get("training", []))
    if any((hints := state.get("hints", {})).values()):
        yield "browser hints"
        yield f"  page views that requested speculation rules: {hints['rules']}"
        yield f"  pages prefetched by browsers: {hints['prefetched']}, used: {hints['used']}"
    if counts := state.get("requests"):
        total = counts["learned"] + sum(counts[name] for name, _ in _EXCLUSIONS)
        yield f"access patterns learned from {counts['learned']} of {total} requests"
        yield from (f"  {counts[name]} {text}" for name, text in _EXCLUSIONS if counts[name])
    yield "budgets"
    yield f"  origin time for prefetches: {100 * state['budget']:.0f}% left, for the lowest site"
    if cpu := state.get("cpu"):
        yield f"  CPU time for learning: limit of {cpu['cores']:g} cores"
        yield from _describe_load(cpu)
    threshold = state["threshold"]
    yield f"  admission threshold: {threshold:g} (0.05 admits almost all, 10 almost none)"
    queue = state["queue"]
    yield "queue"
    yield f"  {queue['waiting']} waiting, {queue['running']} running"
    for origin in queue["origins"]:
        pause = f", paused for {origin['paused_for_s']} s" if origin["paused_for_s"] else ""
        yield f"  {origin['url']}: concurrency limit {origin['window']}{pause}"


def _describe_training(tasks: "list[Training]") -> Iterator[str]:
    if tasks:
        yield "automatic training"
    for task in tasks:
        detail = f" ({task['detail']})" if task["detail"] else ""
        yield f"  {task['title']}: {task['state'].replace('_', ' ')}{detail}"
        if wait_s := task["next_job_in_s"]:
            yield f"    next job in {ceil(wait_s / 60)} min at the earliest"


def _describe_load(cpu: "LearningCpu") -> Iterator[str]:
    if not cpu["sites"]:
        yield "    low load for all sites"
    for each in cpu["sites"]:
        if each["level"] == Level.OVERLOAD:
            share = f"{100 * cpu['sampled']:.3g}%"
            yield f"    overload for {each['site']}: learning from {share} of the clients"
        else:
            yield f"    high load for {each['site']}: predicting per page instead of per visitor"


def _describe_model(predicted: "Next", from_model: "Outcomes") -> Iterator[str]:
    model = predicted["model"]
    yield f"GPT-2 model: {model['name'] or 'none, so the hand rule predicts'}"
    if model["error"]:
        yield f"  error: {model['error']}"
    if predicted["clicks"]:
        yield f"  clicks from one cached page to another: {predicted['clicks']}"
        yield f"    with a prediction by GPT-2: {predicted['model_share']:.0%}"
        yield (
            f"    on one of the 4 predicted pages: {predicted['recall']:.0%} "
            f"(hand rule alone: {predicted['rule_recall']:.0%})"
        )
    if from_model["fetched"]:
        results = ", ".join(f"{name}: {from_model[name]}" for name in ("fetched", "used", "wasted"))
        yield f"  next pages that GPT-2 chose; {results}"


def _describe_outcomes(text: str, outcomes: "Outcomes") -> Iterator[str]:
    size = format_size_rounded
    yield text
    confirmed = f", {outcomes['confirmed']} of them not modified (304)"
    yield f"  fetched: {outcomes['fetched']} ({size(outcomes['fetched_bytes'])}){confirmed}"
    yield f"  used: {outcomes['used']} ({size(outcomes['used_bytes'])}), late: {outcomes['late']}"
    wasted = f"{outcomes['wasted']} ({size(outcomes['wasted_bytes'])})"
    yield f"  wasted: {wasted}, failed: {outcomes['failed']}"
    yield f"  misses avoided: {outcomes['saved']} ({outcomes['saved_s']:,.1f} s of waiting)"
