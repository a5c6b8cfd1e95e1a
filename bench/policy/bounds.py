"""Offline upper bounds on hit ratios: PFOO-L and an infinite cache.

Belady's algorithm is not used, because it is not a bound with variable object sizes (GDSF beats its
object hit ratio on several traces).

For a request to hit, the object must stay cached since its previous request, which consumes size x
time of the cache's total size x time. PFOO-L bounds only the sum of these intervals and ignores
whether they fit at each instant. It selects the cheapest intervals per hit (or per byte), the last
one fractionally. The result is at least the hit ratio of the optimal offline policy.

Source: Berger, Beckmann and Harchol-Balter, "Practical Bounds on Optimal Caching with Variable
Object Sizes", SIGMETRICS 2018.
"""

from __future__ import annotations

from dataclasses import dataclass

from bench.policy.traces import Trace


@dataclass(frozen=True, slots=True)
class Bounds:
    """Upper bounds of hit ratios at one capacity, and for a cache that holds everything."""

    objects: float
    bytes: float
    objects_infinite: float
    bytes_infinite: float


class Intervals:
    """The reuse intervals of a trace, sorted by their cost in size x time."""

    def __init__(self, trace: Trace) -> None:
        latest: dict[int, int] = {}
        found: list[tuple[int, int]] = []
        for at, (key, size) in enumerate(zip(trace.ids, trace.sizes, strict=True)):
            if key in latest:
                found.append((at - latest[key], size))
            latest[key] = at
        self._by_area = sorted(length * size for length, size in found)
        self._by_length = sorted(found)
        self._requests = len(trace)
        self._total_bytes = sum(trace.sizes)
        self._hit_bytes = sum(size for _, size in found)

    def bounds(self, capacity: int) -> Bounds:
        """Return the hit ratio bounds for a cache of `capacity` bytes."""
        budget = capacity * self._requests
        hits = _taken([(area, 1) for area in self._by_area], budget)
        hit_bytes = _taken([(length * size, size) for length, size in self._by_length], budget)
        return Bounds(
            hits / self._requests,
            hit_bytes / self._total_bytes,
            len(self._by_area) / self._requests,
            self._hit_bytes / self._total_bytes,
        )


def _taken(priced: list[tuple[int, int]], budget: int) -> float:
    """Return the value of the items that fit into `budget` in order, the last one fractionally."""
    value = 0.0
    for price, worth in priced:
        if price > budget:
            return value + worth * budget / price
        budget -= price
        value += worth
    return value
