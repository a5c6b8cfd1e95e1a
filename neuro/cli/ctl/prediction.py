"""`neurocache ctl predict`: prefetch statistics, and the predicted successors of a URL."""

from collections.abc import Iterator
from math import ceil
from typing import TYPE_CHECKING, Annotated, Final, Literal

import typer

from neuro.cli import admin_endpoints
from neuro.cli.ctl import learning_summary, policy_report
from neuro.cli.ctl.explain import uses_cluster_config
from neuro.cli.ctl.options import Node, Output
from neuro.cli.output_formats import print_json, print_rows
from neuro.cli.typer_extensions import App
from neuro.engine.cpu_budget import Level
from neuro.util.units import format_count, format_size_rounded

if TYPE_CHECKING:
    from neuro.features.learning.status.prediction import (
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


@app.command("status", examples=["ctl predict status", "ctl predict status --verbose"])
def show_status(
    *,
    is_verbose: Annotated[
        bool,
        typer.Option(
            "--verbose",
            "-v",
            help="Also show each kind of prefetch, the training, the budgets and the rewards.",
        ),
    ] = False,
    node: Node,
    output: Output,
) -> None:
    """Show what visitors have gained, and how the models compare with fixed rules.

    The gains cover all nodes in the last hour, as on the dashboard. The other counts cover one
    node since it started.
    """
    prediction = node.get(admin_endpoints.PREDICTION)
    policy = node.get(admin_endpoints.POLICY)
    analytics = node.get(admin_endpoints.ANALYTICS)
    if output in ("json", "jsonl"):
        gains = {"savings": analytics["savings"], "gaps": analytics["gaps"]}
        print_json(output, {**gains, "prediction": prediction, "policy": policy})
        return
    print(*learning_summary.summarize(analytics, prediction, policy), "", sep="\n")
    if not is_verbose:
        print("Pass --verbose for each kind of prefetch, the training and the budgets.")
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


def _make_row(successor: Successor) -> dict[str, str]:
    state = successor["state"] + ("" if successor["may_fetch"] else ", too few clients to prefetch")
    return {"share": f"{successor['share']:.0%}", "state": state, "url": successor["url"]}


def describe(state: Prediction) -> Iterator[str]:
    """Format the details that `learning_summary` omits as lines of text."""
    if not state["enabled"]:
        return
    for name, text in _KINDS:
        if name in state and state[name]["fetched"] + state[name]["failed"]:
            yield from _describe_outcomes(text, state[name])
    if hits_lost := state.get("hits_lost"):
        yield f"misses caused by fetching an object early: {hits_lost}"
    if "from_model" in state:
        yield from _describe_model(state["from_model"])
    yield from _describe_training(state.get("training", []))
    if any((hints := state.get("hints", {})).values()):
        yield "browser hints"
        yield f"  page views that requested speculation rules: {hints['rules']}"
        yield f"  pages prefetched by browsers: {hints['prefetched']}, used: {hints['used']}"
        yield f"  main images preloaded: {hints['images']}, used: {hints['used_images']}"
    if counts := state.get("requests"):
        total = counts["learned"] + sum(counts[name] for name, _ in _EXCLUSIONS)
        requests = format_count(total, "request")
        yield f"access patterns learned from {counts['learned']:,} of {requests}"
        yield from (f"  {counts[name]:,} {text}" for name, text in _EXCLUSIONS if counts[name])
    yield "budgets"
    yield f"  origin time for prefetches: {100 * state['budget']:.0f}% left, for the lowest site"
    if cpu := state.get("cpu"):
        cores = "1 core" if cpu["cores"] == 1 else f"{cpu['cores']:g} cores"
        yield f"  CPU time for learning: limit of {cores}"
        yield from _describe_load(cpu)
    threshold = state["threshold"]
    yield f"  admission threshold: {threshold:g} (0.05 admits almost all, 10 almost none)"
    queue = state["queue"]
    yield "queue"
    yield f"  {queue['waiting']} waiting, {queue['running']} running"
    for origin in queue["origins"]:
        pause = f", paused for {origin['paused_for_s']} s" if origin["paused_for_s"] else ""
        yield f"  {origin['url']}: concurrency limit {origin['window']}{pause}"


def _describe_training(tasks: list[Training]) -> Iterator[str]:
    if tasks:
        yield "automatic training"
    for task in tasks:
        detail = f" ({task['detail']})" if task["detail"] else ""
        yield f"  {task['title']}: {task['state'].replace('_', ' ')}{detail}"
        if wait_s := task["next_job_in_s"]:
            yield f"    next job in {ceil(wait_s / 60)} min at the earliest"


def _describe_load(cpu: LearningCpu) -> Iterator[str]:
    if cpu["is_saturated"]:
        yield "    the engine is saturated, so nothing is prefetched until it has time again"
    if not cpu["sites"]:
        yield "    low load for all sites"
    for each in cpu["sites"]:
        if each["level"] == Level.OVERLOAD:
            share = f"{100 * cpu['sampled']:.3g}%"
            yield f"    overload for {each['site']}: learning from {share} of the clients"
        else:
            yield f"    high load for {each['site']}: predicting per page instead of per visitor"


def _describe_model(from_model: Outcomes) -> Iterator[str]:
    if from_model["fetched"]:
        results = ", ".join(f"{name}: {from_model[name]}" for name in ("fetched", "used", "wasted"))
        yield f"next pages that GPT-2 chose; {results}"


def _describe_outcomes(text: str, outcomes: Outcomes) -> Iterator[str]:
    size = format_size_rounded
    yield text
    confirmed = f", {outcomes['confirmed']} of them not modified (304)"
    yield f"  fetched: {outcomes['fetched']} ({size(outcomes['fetched_bytes'])}){confirmed}"
    yield f"  used: {outcomes['used']} ({size(outcomes['used_bytes'])}), late: {outcomes['late']}"
    wasted = f"{outcomes['wasted']} ({size(outcomes['wasted_bytes'])})"
    yield f"  wasted: {wasted}, failed: {outcomes['failed']}"
    yield f"  misses avoided: {outcomes['saved']} ({outcomes['saved_s']:,.1f} s of waiting)"
