"""Aggregation of origin statistics over all pools and sites that share an origin URL."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.telemetry.stat_declarations import add_stats

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.edge.origins.origin_set import OriginSet
    from neuro.edge.origins.pool import OriginPool
    from neuro.telemetry.schemas.counters import OriginStats, PoolStats

STATES: Final = ("up", "half-open", "open", "down")
"""Origin states from best to worst. If sites disagree, the worst is reported."""


def collect_origin_stats(
    pools: Iterable[OriginPool], sites: Iterable[OriginSet]
) -> dict[str, OriginStats]:
    """Return each origin's summed counters, health `state` and `weight`, by origin URL."""
    sums: dict[str, PoolStats] = {}
    for pool in pools:
        stats = pool.read_stats()
        known = sums.get(pool.settings.url)
        sums[pool.settings.url] = stats if known is None else add_stats(known, stats)
    by_url: dict[str, OriginStats] = {
        url: {**stats, "state": "up", "weight": 0} for url, stats in sums.items()
    }
    for site in sites:
        for url, state, weight in site.states():
            if (row := by_url.get(url)) is None:
                continue
            row["state"] = max(state, row["state"], key=STATES.index)
            row["weight"] = max(weight, row["weight"])
    return by_url
