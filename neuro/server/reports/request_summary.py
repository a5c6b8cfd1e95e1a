"""Cluster-wide results of the request history, merged from all members."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import Counter
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final, Protocol, runtime_checkable

from neuro.cluster.coordination.member_calls import Procedure
from neuro.server.reports.recent_rates import CHART_INTERVAL_S
from neuro.server.request_history import QUERY_HISTORY, QUERY_TIMEOUT_S, HistoryReply
from neuro.telemetry import site_metrics
from neuro.telemetry.request_history_store import (
    MINUTE_S,
    RATE_COLUMNS,
    Selection,
    list_period_starts,
)
from neuro.telemetry.schemas import SCHEMA_VERSION
from neuro.telemetry.schemas.stats import NodeHistory, SavingsTotal
from neuro.telemetry.stat_declarations import copy_stats
from neuro.telemetry.top_k import is_reliable
from neuro.util.deadlines import scale_deadline
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

    from neuro.server.reports.services import NodeServices
    from neuro.telemetry.miss_causes import Suggestion
    from neuro.telemetry.request_history_store import Tables
    from neuro.telemetry.schemas.request_history import (
        Estimate,
        HistoryCount,
        HistoryGap,
        Latency,
        MissGroup,
        RequestSummary,
    )
    from neuro.telemetry.schemas.stats import Analytics, History, Traffic, TrafficSite
    from neuro.telemetry.site_metrics import Counts

TOTALS_TIMEOUT_S: Final = scale_deadline(4)
"""Shorter than the default timeout of `ctl`, so that it can name a stalled member."""
READ_RATES: Final[Procedure[int, NodeHistory]] = Procedure("read-rates", int, NodeHistory)
SITES_SHOWN_MAX: Final = 1_000
_ROWS_SHOWN: Final = 10
_REASONS_SHOWN: Final = 30


async def summarize_requests(
    services: NodeServices, selection: Selection, node: int
) -> RequestSummary:
    """Rank the selected requests of a member, or of all members if `node` is 0."""
    tables, gaps = _merge(await _query_history(services, selection, node))

    def rank(name: str) -> list[HistoryCount]:
        rows = _estimate(_add_up(tables, name), tables.get(name, ()))[:_ROWS_SHOWN]
        return [{"value": value, **estimate} for value, estimate in rows]

    # Sampling preserves the sum of all requests, but not each client's sum.
    totals = _estimate(
        _add_up(tables, "total"), tables.get("total", ()) if selection.client else ()
    )
    total: Estimate = totals[0][1] if totals else {"requests": 0}
    return {
        **total,
        "hours": rank("hours"),
        "clients": rank("clients"),
        "agents": rank("agents"),
        "urls": rank("urls"),
        "statuses": rank("statuses"),
        "misses": list(_describe_misses(tables, services.features[MissExplainer])),
        "gaps": gaps,
    }


async def summarize_latency(services: NodeServices, selection: Selection, node: int) -> Latency:
    """Compute nearest-rank percentiles for a member, or for all members if `node` is 0."""
    tables, gaps = _merge(await _query_history(services, selection, node))
    buckets = sorted(tables.get("durations", ()))
    ranks = list(accumulate(count for _, count in buckets))
    p50_s, p99_s = (
        buckets[bisect_left(ranks, percent * ranks[-1] / 100)][0] / 1e6 if ranks else None
        for percent in (50, 99)
    )
    return {"p50_s": p50_s, "p99_s": p99_s, "gaps": gaps}


async def summarize_traffic(services: NodeServices, span: str, site: str, node: int) -> Analytics:
    """Sum the exact counts of the members that respond.

    An empty `site` selects all sites, and `node` 0 selects all nodes. Per-site rows are restricted
    to the node, per-node rows to the site, and the total and the points to both.
    """
    now_s, titles = services.clock.wall_s(), services.edge.sites.titles
    starts = list_period_starts(span, now_s)
    # Another node's clock may be slightly ahead. Its next period counts as the current one.
    stored_span = "hour" if span == "5m" else span
    selection = Selection("totals", starts[0], now_s + MINUTE_S, site, span=stored_span)
    replies = await _query_history(services, selection, 0)

    def describe() -> Analytics:
        tables, _ = _merge({each: reply for each, reply in replies.items() if node in (0, each)})
        periods: dict[int, list[Counts]] = {start_s: [] for start_s in starts}
        for start_s, *counts in tables.get("periods", ()):
            periods[min(start_s, starts[-1])].append(counts)
        fetches, fetched = _add_up(tables, "origin_requests"), _add_up(tables, "origin_bytes")
        background = _add_up(tables, "background_requests")
        return {
            "schema_version": SCHEMA_VERSION,
            "span": span,
            "now": now_s,
            "total": _sum_traffic(row[1:] for row in tables.get("periods", ())),
            "savings": _sum_savings(tables),
            "sites": _describe_sites(tables, titles),
            "nodes": [
                {"node": each, **_sum_traffic(row[1:] for row in own["periods"])}
                for each, (own, _) in replies.items()
                if own
            ],
            "points": [
                {
                    "time": time_s,
                    "origin_requests": fetches[str(time_s)],
                    "background_requests": background[str(time_s)],
                    "origin_bytes": fetched[str(time_s)],
                    **_sum_traffic(rows),
                }
                for time_s, rows in periods.items()
            ],
            "gaps": _merge(replies)[1],
        }

    return await asyncio.to_thread(describe)


async def collect_history(services: NodeServices, since_s: int) -> History:
    """Return the points after a Unix time, from each member that responds."""
    nodes = services.list_nodes()
    replies = await services.calls.call_each(nodes, READ_RATES, since_s, TOTALS_TIMEOUT_S)
    return {
        "schema_version": SCHEMA_VERSION,
        "now": services.clock.wall_s(),
        "interval_s": CHART_INTERVAL_S,
        "columns": list(RATE_COLUMNS),
        "nodes": [reply for _, reply in sorted(replies.results.items())],
    }


async def read_own_history(services: NodeServices, since_s: int) -> NodeHistory:
    """Handle `READ_RATES`."""
    store = services.cluster.store
    return {
        "node": services.identity.id,
        "points": services.monitors.sampler.history.list_points(since_s),
        "terms": [] if store is None else store.describe()["terms"],
    }


def _sum_savings(tables: Tables) -> SavingsTotal:
    savings = dict.fromkeys(SavingsTotal.__annotations__, 0) | _add_up(tables, "savings")
    avoided = sum(count for name, count in savings.items() if name.endswith("_avoided"))
    saved_ms = sum(time_ms for name, time_ms in savings.items() if name.endswith("_saved_ms"))
    savings["requests"] = _add_up(tables, "sites").total()
    savings["avoided"] = avoided - savings["hits_lost"]
    savings["saved_ms"] = saved_ms - savings["lost_ms"]
    return copy_stats(SavingsTotal, savings)


def _describe_sites(tables: Tables, titles: Collection[str]) -> list[TrafficSite]:
    """Return the active sites, busiest first, and a last unnamed row for all remaining traffic."""
    requests = _add_up(tables, "sites")
    shown = sorted(titles, key=lambda title: -requests[title])[:SITES_SHOWN_MAX]
    rows: dict[str, list[Counts]] = {title: [] for title in shown}
    for name, *counts in tables.get("sites", ()):
        rows.setdefault(name if name in rows else "", []).append(counts)
    return [{"name": name, **_sum_traffic(counts)} for name, counts in rows.items()]


def _sum_traffic(rows: Iterable[Counts]) -> Traffic:
    counts = site_metrics.add_counts(rows)
    durations = list(counts[site_metrics.TIMES :])
    return {
        "requests": counts[site_metrics.REQUESTS],
        "bytes": counts[site_metrics.BYTES],
        "hits": counts[site_metrics.HITS],
        "lookups": counts[site_metrics.LOOKUPS],
        "status_2xx": counts[site_metrics.STATUS_2XX],
        "status_3xx": counts[site_metrics.STATUS_2XX + 1],
        "status_4xx": counts[site_metrics.STATUS_2XX + 2],
        "status_5xx": counts[site_metrics.STATUS_2XX + 3],
        "mean_s": counts[site_metrics.TIME_SUM_US] / sum(durations) / 1e6
        if any(durations)
        else None,
        "durations": durations,
    }


def _add_up(tables: Tables, name: str) -> Counter[str]:
    counts = Counter[str]()
    for value, count, *_ in tables.get(name, ()):
        counts[str(value)] += count
    return counts


def _estimate(counts: Counter[str], rows: Iterable[Sequence[Any]]) -> list[tuple[str, Estimate]]:
    """Rank sums of sample weights, and replace each unreliable one by its number of samples.

    Args:
        rows: Value, requests, samples and variance.
    """
    samples, variances = Counter[str](), Counter[str]()
    for value, _, sample_count, variance in rows:
        samples[str(value)] += sample_count
        variances[str(value)] += variance
    found: dict[str, Estimate] = {
        value: {"requests": count}
        if is_reliable(count, variances[value])
        else {"requests": samples[value], "is_minimum": True}
        for value, count in counts.items()
    }
    return sorted(found.items(), key=lambda item: -item[1]["requests"])


@runtime_checkable
class MissExplainer(Protocol):
    """The feature that explains the reason code of a miss, and suggests a setting."""

    def explain_miss(
        self, path: str, reason: str, causes: Sequence[str], status: int
    ) -> tuple[str, Suggestion]: ...


def _describe_misses(tables: Tables, explainer: MissExplainer) -> Iterator[MissGroup]:
    ranked = _estimate(_add_up(tables, "misses"), tables.get("reasons", ()))
    for why, estimate in ranked[:_REASONS_SHOWN]:
        _, url, status = max(row[2:] for row in tables["misses"] if row[0] == why)
        reason, *causes = why.split()
        path = split_key(url.removesuffix("?")).target or "/"
        explanation, suggestion = explainer.explain_miss(path, reason, causes, status)
        yield {
            "reason": reason,
            "causes": causes,
            **estimate,
            "url": url,
            "explanation": explanation,
            "fix": suggestion.text,
            "setting": suggestion.lines,
        }


async def _query_history(
    services: NodeServices, selection: Selection, node: int
) -> dict[int, HistoryReply]:
    timeout_s = TOTALS_TIMEOUT_S if selection.kind == "totals" else QUERY_TIMEOUT_S
    nodes = [node] if node else services.list_nodes()
    replies = await services.calls.call_each(nodes, QUERY_HISTORY, selection, timeout_s)
    failed = {each: HistoryReply({}, error) for each, error in replies.errors.items()}
    return dict(sorted((replies.results | failed).items()))


def _merge(replies: Mapping[int, HistoryReply]) -> tuple[Tables, list[HistoryGap]]:
    merged: Tables = {}
    gaps: list[HistoryGap] = []
    for each, (tables, error) in replies.items():
        for name, rows in tables.items():
            merged.setdefault(name, []).extend(rows)
        if error:
            gaps.append({"node": each, "error": error})
    return merged, gaps
