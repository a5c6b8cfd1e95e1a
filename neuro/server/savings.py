"""Counters of the misses that a node has avoided and of their cost, for the analytics."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from neuro.edge.feature import Features
    from neuro.edge.service import EdgeService


class SavingsCounter:
    """Totals since startup. They never fall, even if a reload removes an origin or a budget."""

    def __init__(self, edge: EdgeService, features: Features) -> None:
        self._edge, self._features = edge, features
        self._previous = Counter[str]()
        self._totals = Counter[str]()

    def read(self) -> Counter[str]:
        """Return the totals by the keys of `Savings`, without those that are zero."""
        current = Counter(self._count_origin_costs())
        for feature in self._features:
            current.update(feature.count_savings())
        self._totals += current - self._previous
        self._previous = current
        return self._totals.copy()

    def _count_origin_costs(self) -> dict[str, int]:
        totals = self._edge.upstreams.activity.read_totals()
        return {
            "origin_requests": totals["requests"],
            "background_requests": totals["background_requests"],
            "origin_bytes": totals["bytes_received"],
        }
