"""The one budget for all learning on a node, a share of the host's CPU time, and its scale of load.

The load has three levels:

- *Low*: learning does all its work for every request.
- *High*: learning keeps using more than `SPARE_SHARE` of the budget. It works in batches, computes
  results for a page instead of for each visitor, and ignores objects that were requested only once.
- *Overload*: it exceeds the budget, and also processes only a sample of the clients. Page views are
  sampled last, because they are few and all speculation rules depend on them.

A site that needs less than its fair share of the budget has at most the level that it would have
alone. The other sites have the level of the node.

Visitors come first. While the engine is saturated (zig/src/shared/load/saturation.zig), all sites
are overloaded, and the sample is at most `SATURATED_SHARE`.

Source: Maggs and Sitaraman, "Algorithmic Nuggets in Content Delivery", 2015, section 4.
"""

from __future__ import annotations

import os
from enum import IntEnum
from math import inf
from time import monotonic, thread_time
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Sequence

HOST_SHARE: Final = 0.2
CORES_MAX: Final = 0.5
"""Learning runs on the event loop, which also has other work."""
SPARE_SHARE: Final = 0.25
SPARE_BURST_S: Final = 16.0
"""The debt from which the load is high, in seconds of `SPARE_SHARE` of the budget. It stays high
for at least half that time, so that the level does not change with every request.
"""
BURST_S: Final = 4.0
"""The debt from which the node is overloaded, in seconds of the budget."""
HALVING_S: Final = 1.0
"""Further debt that halves the sampled share."""
VIEWS_SAMPLED_BELOW: Final = 1 / 16
"""The sampled share below which page views are sampled too."""
EXHAUSTED_S: Final = BURST_S + 8 * HALVING_S
"""The debt at which sampling has not been enough, because it has left less than 1% of the work."""
DEBT_S_MAX: Final = 32.0
SATURATED_SHARE: Final = 1 / 512
"""This leaves the page views of 1 in 32 clients, so that the counts still follow the site."""
FAIR_SHARE_MARGIN: Final = 0.9
"""The site that needs the most is always at its fair share, and must get the node's level."""


class Level(IntEnum):
    """The levels of load. `Level` in _core/navigation.pyx mirrors them."""

    LOW = 0
    HIGH = 1
    OVERLOAD = 2


class Load(NamedTuple):
    """A point on the scale of load."""

    level: Level = Level.LOW
    share: float = 1.0
    """Fraction of the clients or objects to process, above 0. It is 1 without overload."""

    @property
    def view_share(self) -> float:
        """Fraction of the clients whose page views are processed."""
        return min(1.0, self.share / VIEWS_SAMPLED_BELOW)

    def limit(self, level_max: int) -> Load:
        """Return the load of a site to which no higher level applies."""
        return self if self.level <= level_max else _UNSAMPLED_LOADS[level_max]


_UNSAMPLED_LOADS: Final = (Load(Level.LOW), Load(Level.HIGH))


class CpuBudget:
    """A token bucket of CPU time. A `with` block, which must not await, is charged to it."""

    def __init__(self, cores: float | None = None) -> None:
        """Create a budget. Without `cores`, its size follows from the host's cores."""
        self.cores = cores or min(CORES_MAX, HOST_SHARE * len(os.sched_getaffinity(0)))
        self.spent_s = 0.0
        """CPU time that was charged since the start."""
        self._bucket = TokenBucket(self.cores, debt_s_max=DEBT_S_MAX)
        self._spare_bucket = TokenBucket(SPARE_SHARE * self.cores, debt_s_max=DEBT_S_MAX)
        self._high_until_s = -inf
        self._saturated_until_s = -inf
        self._depth = 0
        self._entered_s = 0.0

    def __enter__(self) -> None:
        self._depth += 1
        if self._depth == 1:
            self._entered_s = thread_time()

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth:
            self.charge(thread_time() - self._entered_s)

    def charge(self, cpu_s: float) -> None:
        """Record CPU time that learning has used."""
        self.spent_s += cpu_s
        now_s = monotonic()
        self._bucket.charge(cpu_s, now_s)
        self._spare_bucket.charge(cpu_s, now_s)
        if (debt_s := self._spare_bucket.compute_debt_s(now_s)) > SPARE_BURST_S:
            self._high_until_s = now_s + debt_s - SPARE_BURST_S / 2

    def record_saturation(self, remaining_s: float) -> None:
        """Record for how long the engine counts as saturated, which is 0 if it does not."""
        self._saturated_until_s = monotonic() + remaining_s

    @property
    def is_saturated(self) -> bool:
        """Whether the engine has no time for optional work."""
        return monotonic() < self._saturated_until_s

    def get_load(self) -> Load:
        """Return the node's current load."""
        now_s = monotonic()
        excess_s = self._bucket.compute_debt_s(now_s) - BURST_S
        if now_s < self._saturated_until_s:
            return Load(Level.OVERLOAD, min(SATURATED_SHARE, 0.5 ** (max(0, excess_s) / HALVING_S)))
        if excess_s > 0:
            return Load(Level.OVERLOAD, 0.5 ** (excess_s / HALVING_S))
        is_high = now_s < self._high_until_s
        return _UNSAMPLED_LOADS[Level.HIGH if is_high else Level.LOW]

    def find_essential_share(self) -> float:
        """Return the sampled share for the work that is given up last, after all clients."""
        excess_s = self._bucket.compute_debt_s(monotonic()) - EXHAUSTED_S
        return float(0.5 ** (max(0.0, excess_s) / HALVING_S))

    def assign_levels(self, demands: Sequence[float]) -> list[Level]:
        """Return the highest level for each site, given the cores that each one needs."""
        if self.is_saturated:
            return [Level.OVERLOAD] * len(demands)
        high_max = FAIR_SHARE_MARGIN * find_fair_share(demands, self.cores)
        low_max = min(high_max, SPARE_SHARE * self.cores)
        return [
            Level.LOW if each <= low_max else Level.HIGH if each <= high_max else Level.OVERLOAD
            for each in demands
        ]


def find_fair_share(demands: Sequence[float], capacity: float) -> float:
    """Return the max-min fair share: consumers get their demand up to it, and use up `capacity`.

    Source: Bertsekas and Gallager, "Data Networks", 1992, section 6.5.2.
    """
    for served, demand in enumerate(sorted(demands)):
        if demand >= (share := capacity / (len(demands) - served)):
            return share
        capacity -= demand
    return max(demands, default=inf)
