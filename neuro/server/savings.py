"""Counters of the misses that a node has avoided and of their cost, for the analytics."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, cast

from neuro.learning.status.prediction import PREFETCH_KINDS, Outcomes, Prediction

if TYPE_CHECKING:
    from neuro.server.edge_service import EdgeService
    from neuro.telemetry.schemas.stats import Savings


class SavingsCounter:
    """Totals since startup. They never fall, even if a reload removes an origin or a budget."""

    def __init__(self, edge: EdgeService) -> None:
        self._edge = edge
        self._previous = Counter[str]()
        self._totals = Counter[str]()

    def read(self) -> Counter[str]:
        """Return the totals by the keys of `Savings`, without those that are zero."""
        current = Counter(cast("dict[str, int]", self._collect()))
        self._totals += current - self._previous
        self._previous = current
        return self._totals.copy()

    def _collect(self) -> Savings:
        edge, pipeline = self._edge, self._edge.prediction
        stale = edge.stale_budget.describe()
        state: Prediction = {"enabled": False} if pipeline is None else pipeline.describe()
        refreshes = [state["refresh"]] if "refresh" in state else []
        prefetches: list[Outcomes] = [state[kind] for kind in PREFETCH_KINDS if kind in state]
        origins = edge.upstream_stats().values()
        return {
            "origin_requests": sum(each["requests"] for each in origins),
            "origin_bytes": sum(each["bytes_received"] for each in origins),
            "origin_responses": sum(sum(each["first_byte"]) for each in origins),
            "origin_wait_ms": sum(each["first_byte_sum_us"] for each in origins) // 1_000,
            "background_bytes": sum(each["fetched_bytes"] for each in prefetches + refreshes),
            "background_used_bytes": sum(each["used_bytes"] for each in prefetches + refreshes),
            # In steps of 100 ms, so that an idle node has nothing to store.
            "learning_cpu_ms": 100 * int(10 * state["cpu"]["spent_s"]) if "cpu" in state else 0,
            "prefetches": sum(each["fetched"] + each["failed"] for each in prefetches),
            "prefetch_avoided": sum(each["saved"] for each in prefetches),
            "refreshes": sum(each["fetched"] + each["failed"] for each in refreshes),
            "refresh_avoided": sum(each["saved"] for each in refreshes),
            "hits_lost": 0 if pipeline is None else pipeline.scheduler.hits_lost,
            "stale_avoided": stale["active"]["served_stale"],
            "stale_outdated": stale["active"]["outdated"],
            "stale_projected": stale["projected"]["served_stale"],
        }
