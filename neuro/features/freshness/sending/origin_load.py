"""The limit on concurrent prefetches from one origin. This module does no I/O and has no clock.

The limit is 2 s divided by the origin's recent latency, and at most 48. For example, an origin that
responds in 100 ms gets 20 prefetches at once, and only 4 if it slows down to 500 ms.
"""

from __future__ import annotations

from typing import Final

from neuro.engine.cache.change_rates import RECENT
from neuro.util.scaled_clock import to_traffic_s

PARALLEL_S: Final = to_traffic_s(2.0)
"""Like the concurrency of the checks, this grows if a benchmark replays traffic faster."""
PARALLEL_MAX: Final = 48
"""The most prefetches that may be in flight to one origin, however fast it is. A site also has a
limit on all of its concurrent background requests, and most of that must remain for the
revalidations that clients cause.
"""


class OriginLoad:
    """Derives the limit on concurrent prefetches to one origin from its recent latency. All sites
    with that origin share it.
    """

    def __init__(self) -> None:
        self._latency_s = PARALLEL_S / 2  # The limit starts low, and rises with each fast response.

    @property
    def parallel_max(self) -> int:
        """The number of prefetches that may be in flight to this origin now. It falls as the origin
        gets slower.
        """
        return max(1, int(PARALLEL_S / max(self._latency_s, PARALLEL_S / PARALLEL_MAX)))

    def record_latency(self, latency_s: float) -> None:
        """Add a prefetch's time to first byte to the moving average of the origin's latency."""
        self._latency_s += (latency_s - self._latency_s) / RECENT
