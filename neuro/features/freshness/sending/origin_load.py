"""The limit on concurrent prefetches from one origin. This module does no I/O and has no clock.

The limit is 2 s divided by the origin's recent latency, and at most 48. For example, an origin that
responds in 100 ms gets 20 prefetches at once, and only 4 if it slows down to 500 ms.
"""

from __future__ import annotations

from typing import Final

from neuro.engine.cache.change_rates import RECENT

PARALLEL_S: Final = 2.0
PARALLEL_MAX: Final = 48
"""The upper limit. A site's background requests are limited too, and most of that limit must remain
for the revalidations that clients cause.
"""


class OriginLoad:
    """The recent latency of an origin, for all of its sites together."""

    def __init__(self) -> None:
        self._latency_s = PARALLEL_S / 2  # The limit starts low, and rises with each fast response.

    @property
    def parallel_max(self) -> int:
        """The number of prefetches that may be in flight."""
        return max(1, int(PARALLEL_S / max(self._latency_s, PARALLEL_S / PARALLEL_MAX)))

    def record_latency(self, latency_s: float) -> None:
        """Record a prefetch's time to first byte."""
        self._latency_s += (latency_s - self._latency_s) / RECENT
