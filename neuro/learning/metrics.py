"""Prometheus metrics for prefetching, access patterns, work budgets and policy tuning.

The `kind` label gives the reason for a prefetch: `refresh` (a popular object was about to expire),
`next` (predicted next request), `subresources`, `sequences` (next segment or page), or `purged`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator

    from prometheus_client.metrics_core import Metric

    from neuro.engine.work_budget import WorkBudget
    from neuro.telemetry.schemas.prediction import (
        Accuracy,
        Hints,
        LearningCpu,
        Parsing,
        PatternStats,
        Prediction,
    )
    from neuro.telemetry.schemas.tuning import LearnedDecision, Policy

_RESULTS: Final = ("confirmed", "late", "failed", "used", "wasted", "saved")


class PrefetchCollector(Collector):
    """Prometheus collector for a node's access pattern and prefetch metrics.

    Args:
        pattern_stats: Returns the access pattern statistics, or None without the KV store.
        prediction_stats: Returns the prefetch statistics, or None if prefetching is disabled.
    """

    def __init__(
        self,
        pattern_stats: Callable[[], PatternStats | None],
        prediction_stats: Callable[[], Prediction | None],
    ) -> None:
        self._pattern_stats = pattern_stats
        self._prediction_stats = prediction_stats

    def describe(self) -> Iterable[Metric]:
        """Return no metrics, so that registering the collector does not read the statistics."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield the current value of each metric."""
        if (patterns := self._pattern_stats()) is not None:
            yield from pattern_metrics(patterns)
        if (prediction := self._prediction_stats()) is not None:
            yield from prediction_metrics(prediction)


class WorkBudgetCollector(Collector):
    """Prometheus collector for the sampling of access records. `budgets` may grow later."""

    def __init__(self, budgets: Collection[WorkBudget]) -> None:
        self._budgets = budgets

    def collect(self) -> Iterator[Metric]:
        """Yield the current value of each metric."""
        shares = GaugeMetricFamily(
            "neurocache_sampling_ratio",
            "Share of its input that the work budget lets each statistics task process",
            labels=["kind"],
        )
        events = CounterMetricFamily(
            "neurocache_sampled_events",
            "Requests that were charged to each work budget",
            labels=["kind"],
        )
        for budget in tuple(self._budgets):
            shares.add_metric([budget.consumer], budget.share)
            events.add_metric([budget.consumer], budget.event_count)
        yield from (shares, events)


def prediction_metrics(stats: Prediction) -> Iterator[Metric]:
    """Yield the prefetch metrics for the `stats` that `scheduler` reports."""
    yield GaugeMetricFamily(
        "neurocache_prediction_threshold",
        "Minimum expected benefit of a prefetch; rises as the prefetch budgets run out",
        value=stats["threshold"],
    )
    budgets = GaugeMetricFamily(
        "neurocache_prediction_budget_ratio",
        "Remaining share of each prefetch budget, 0 to 1",
        labels=["kind"],
    )
    for name, fill in stats["budgets"].items():
        budgets.add_metric([name], fill)
    yield budgets
    fetched = CounterMetricFamily(
        "neurocache_prediction_fetches",
        "Prefetch requests by kind: `refresh` (refresh-ahead), `next` (predicted next "
        "request), `subresources`, `sequences` or `purged` (popular pages after a purge)",
        labels=["kind"],
    )
    results = CounterMetricFamily(
        "neurocache_prediction_results",
        "Prefetch results: `confirmed` (the origin returned 304), `late`, `failed`, "
        "`used`, `wasted`, and `saved` (misses avoided)",
        labels=["kind", "result"],
    )
    transferred = CounterMetricFamily(
        "neurocache_prediction_bytes",
        "Prefetched body bytes: `fetched`, and of these `used` and `wasted`",
        labels=["kind", "result"],
    )
    for kind in ("refresh", "next", "subresources", "sequences", "purged"):
        if kind not in stats:
            continue
        outcomes = stats[kind]
        fetched.add_metric([kind], outcomes["fetched"])
        for result in _RESULTS:
            results.add_metric([kind, result], outcomes[result])
        for key in ("fetched_bytes", "used_bytes", "wasted_bytes"):
            transferred.add_metric([kind, key.removesuffix("_bytes")], outcomes[key])
    yield from (fetched, results, transferred)
    rejected = CounterMetricFamily(
        "neurocache_prediction_rejected",
        "Prefetches dropped from the queue: `twice` (duplicate), `full`, `client` "
        "(per-client limit), `paused` (origin backoff) or `late`",
        labels=["reason"],
    )
    for reason, count in stats["queue"]["rejected"].items():
        rejected.add_metric([reason], count)
    yield rejected
    if "hints" in stats:
        yield from _browser_metrics(stats["hints"])
    if "cpu" in stats:
        yield from _cpu_metrics(stats["cpu"])
    if "parsing" in stats:
        yield _parsing_metric(stats["parsing"])
    if "next" in stats:
        yield from _model_metrics(stats["next"])


def _parsing_metric(parsing: Parsing) -> Metric:
    documents = CounterMetricFamily(
        "neurocache_parser_documents",
        "Pages and manifests for the parser worker: `parsed`, `dropped` or `failed`",
        labels=["result"],
    )
    for result, count in parsing["results"].items():
        documents.add_metric([result], count)
    return documents


def _cpu_metrics(cpu: LearningCpu) -> Iterator[Metric]:
    yield CounterMetricFamily(
        "neurocache_learning_cpu_seconds", "CPU time that learning has used", value=cpu["spent_s"]
    )
    for name, text, value in (
        ("cpu_budget_cores", "CPU time per second that learning may use", cpu["cores"]),
        ("cpu_scarce", "1 while that budget makes the hand rule replace GPT-2", cpu["is_scarce"]),
        (
            "sampled_ratio",
            "Share of the clients that the budget lets learning process",
            cpu["sampled"],
        ),
    ):
        yield GaugeMetricFamily(f"neurocache_learning_{name}", text, value=value)


def _model_metrics(accuracy: Accuracy) -> Iterator[Metric]:
    clicks = accuracy["clicks"]
    yield CounterMetricFamily(
        "neurocache_prediction_clicks", "Page views that followed a prediction", value=clicks
    )
    predicted = CounterMetricFamily(
        "neurocache_prediction_correct_clicks",
        "Clicks on one of the 4 likeliest pages, of the prediction in effect (`chosen`) and of the "
        "hand rule (`baseline`)",
        labels=["kind"],
    )
    predicted.add_metric(["chosen"], round(accuracy["recall"] * clicks))
    predicted.add_metric(["baseline"], round(accuracy["rule_recall"] * clicks))
    yield predicted


def _browser_metrics(hints: Hints) -> Iterator[Metric]:
    for name, text, value in (
        ("early_hints", "103 Early Hints responses that the node has generated", hints["early"]),
        ("browser_prefetches", "Pages sent to browsers before a click", hints["prefetched"]),
        ("browser_prefetches_declined", "Browser prefetches without a hit", hints["declined"]),
        ("browser_prefetches_used", "Clicks on a page that the browser had", hints["used"]),
        ("browser_prefetch_bytes", "Body bytes of browser prefetches", hints["prefetched_bytes"]),
        ("browser_prefetch_used_bytes", "Prefetched bytes then displayed", hints["used_bytes"]),
    ):
        yield CounterMetricFamily(f"neurocache_{name}", text, value=value)


# Access pattern metrics. Labels are fixed strings, never URLs or clients.


def pattern_metrics(stats: PatternStats) -> Iterator[Metric]:
    """Yield the access pattern metrics for the `stats` of the cache sharing service."""
    yield GaugeMetricFamily(
        "neurocache_patterns_bytes",
        "Size of all nodes' access patterns in the KV store",
        value=stats["bytes"],
    )
    yield CounterMetricFamily(
        "neurocache_patterns_lost",
        "Sessions that could not be published because there was no quorum or too many were pending",
        value=stats["lost"],
    )
    sampling = stats["sampling"]
    if sampling is None:
        return
    yield GaugeMetricFamily(
        "neurocache_patterns_sampled_ratio",
        "Share of clients sampled for access patterns, 0 to 1",
        value=sampling["sampled"],
    )
    yield CounterMetricFamily(
        "neurocache_patterns_published",
        "Sessions published to the other nodes",
        value=sampling["published"],
    )
    excluded = CounterMetricFamily(
        "neurocache_patterns_excluded",
        "Page views and sessions excluded from the published access patterns, by reason",
        labels=["reason"],
    )
    for reason, count in sampling["excluded"].items():
        excluded.add_metric([reason], count)
    yield excluded


# Policy tuning metrics.


class PolicyCollector(Collector):
    """Prometheus collector for tuning knobs, stale responses and the PPO agent."""

    def __init__(self, get_state: Callable[[], Policy]) -> None:
        self._get_state = get_state

    def describe(self) -> Iterable[Metric]:
        """Return no metrics, so that registering the collector does not query the node."""
        return ()

    def collect(self) -> Iterator[Metric]:
        """Yield the policy tuning metrics from the node's current state."""
        state = self._get_state()
        knobs = GaugeMetricFamily(
            "neurocache_policy_knob",
            "Current value of each knob, in the unit shown by `neurocache ctl predict status`; "
            "`+Inf` means off. `by` names who set it",
            labels=["knob", "by"],
        )
        for knob in state["knobs"]:
            value = float("inf") if knob["value"] is None else knob["value"]
            knobs.add_metric([knob["name"], knob["set_by"]], value)
        yield knobs
        yield GaugeMetricFamily(
            "neurocache_policy_slowdown_ratio",
            "Origin latency divided by its baseline latency; at least 1",
            value=state["cost"]["slowdown"],
        )
        stale = CounterMetricFamily(
            "neurocache_stale_budget_responses",
            "Responses served stale under a staleness budget (`served`), and of these "
            "the ones that revalidation found unchanged (`confirmed`) or changed "
            "(`outdated`)",
            labels=["result"],
        )
        totals = state["stale"]["active"]
        stale.add_metric(["served"], totals["served_stale"])
        for result in ("confirmed", "outdated"):
            stale.add_metric([result], totals[result])
        yield stale
        yield from learning_metrics(state["learning"]["decisions"])


def learning_metrics(decisions: Iterable[LearnedDecision]) -> Iterator[Metric]:
    """Yield the metrics that compare each decision's learned policy with its baseline policy."""
    active = GaugeMetricFamily(
        "neurocache_policy_learned_active",
        "1 if the learned policy makes the decision (`refresh` or `duration`), 0 if the baseline "
        "policy does",
        labels=["decision"],
    )
    reward = GaugeMetricFamily(
        "neurocache_policy_reward",
        "Misses avoided minus their cost since the node started, for the `learned` and the "
        "`baseline` policy on the same outcomes, and for the one in effect (`chosen`). For "
        "`duration`, it is a projection without a staleness budget",
        labels=["decision", "policy"],
    )
    outcomes = CounterMetricFamily(
        "neurocache_policy_outcomes",
        "Outcomes on which the policies were scored",
        labels=["decision"],
    )
    updates = CounterMetricFamily(
        "neurocache_policy_updates",
        "PPO updates, including those before a restart",
        labels=["decision"],
    )
    for each in decisions:
        active.add_metric([each["name"]], each["policy"] == "learned")
        outcomes.add_metric([each["name"]], each["samples"])
        updates.add_metric([each["name"]], each["updates"])
        for policy in ("baseline", "learned", "chosen"):
            reward.add_metric([each["name"], policy], each[policy]["reward"])
    yield from (active, reward, outcomes, updates)
