"""Aggregation of origin statistics over all pools and sites that share an origin URL."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.origins.origin_set import OriginSet
    from neuro.origins.pool import OriginPool

STATES: Final = ("up", "half-open", "open", "down")
"""Origin states from best to worst. If sites disagree, the worst is reported."""


def collect_origin_stats(
    pools: Iterable[OriginPool], sites: Iterable[OriginSet]
) -> dict[str, dict[str, Any]]:
    """Return each origin's summed counters, health `state` and `weight`, by origin URL."""
    by_url: dict[str, dict[str, Any]] = {}
    for pool in pools:
        stats = pool.read_stats()
        known = by_url.get(pool.settings.url)
        by_url[pool.settings.url] = stats if known is None else _add(known, stats)
    for site in sites:
        for url, state, weight in site.states():
            row = by_url[url]
            known_state = row.get("state", "up")
            row["state"] = max(state, known_state, key=STATES.index)
            row["weight"] = max(weight, row.get("weight", 0))
    return by_url


def _add(first: Any, second: Any) -> Any:
    if isinstance(first, dict):
        names = first.keys() | second.keys()
        return {name: _add(first.get(name, 0), second.get(name, 0)) for name in names}
    if isinstance(first, list):
        return [one + other for one, other in zip(first, second, strict=True)]
    return first + second
