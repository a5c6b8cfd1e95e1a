"""Per-URL statistics of origin requests and origin time, and a list of recent misses.

The data includes private URLs, so it is kept for only a few minutes and needs the same permission
as the access log.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.key import primary_of, url_of
from neuro.telemetry.top_k import (
    WINDOW_S,
    WINDOWS,
    Ranking,
    estimate_variance,
    is_reliable,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.telemetry.schemas.stats import Costly, Missed
    from neuro.util.clock import Clock

URL_LENGTH_MAX: Final = 2_048
MISSES_MAX: Final = 100
"""Large enough that one repeatedly missed URL does not displace all others."""
_MS_PER_S: Final = 1_000


class OriginCosts:
    """Tracker of the URLs that cost the most origin time on this node, and of recent misses."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ranking = Ranking()
        self._misses: deque[tuple[int, bytes, int, bool]] = deque(maxlen=MISSES_MAX)

    def record(self, key: bytes, taken_ms: int, *, is_cacheable: bool, count: int = 1) -> None:
        """Add an origin response and its latency, `taken_ms`, to the totals of its URL.

        If responses are sampled, `count` is the number of responses that this one stands for.
        """
        # Drop the query, which for uncacheable URLs often differs per client.
        url = url_of(primary_of(key)).partition(b"?")[0][:URL_LENGTH_MAX].decode("latin-1")
        now_s = self._clock.monotonic_ms() / _MS_PER_S
        self._ranking.add(
            now_s,
            url,
            count * max(1, taken_ms),
            count,
            count * is_cacheable,
            estimate_variance(count),
        )

    def record_miss(self, key: bytes, status: int, *, is_cacheable: bool) -> None:
        """Record a cache miss for which a client waited."""
        self._misses.append((self._clock.monotonic_ms(), key, status, is_cacheable))

    def describe_misses(
        self, count: int, is_wanted: Callable[[str], bool] | None = None
    ) -> list[Missed]:
        """Return up to `count` recent misses as JSON rows, newest first and one per URL."""
        now_ms = self._clock.monotonic_ms()
        rows: dict[str, Missed] = {}
        for at_ms, key, status, is_cacheable in reversed(self._misses):
            url, age_s = url_of(primary_of(key)).decode("latin-1"), (now_ms - at_ms) // _MS_PER_S
            if age_s < WINDOWS * WINDOW_S and len(url) <= URL_LENGTH_MAX:
                row: Missed = {
                    "url": url,
                    "age_s": age_s,
                    "status": status,
                    "is_cacheable": is_cacheable,
                }
                rows.setdefault(url, row)
        return [row for url, row in rows.items() if is_wanted is None or is_wanted(url)][:count]

    def describe(self, count: int, is_wanted: Callable[[str], bool] | None = None) -> list[Costly]:
        """Return the `count` URLs on which origins recently spent the most response time, as JSON
        rows.

        If `is_wanted` is given, only the URLs that it accepts are included.
        """
        now_s = self._clock.monotonic_ms() / _MS_PER_S
        rows = self._ranking.rank(now_s, count, is_wanted, lambda row: is_reliable(row[1], row[-1]))
        return [
            {
                "name": name,
                "taken_s": taken_ms / _MS_PER_S,
                "requests": requests,
                "cacheable": cacheable,
            }
            for name, (taken_ms, requests, cacheable, _) in rows.items()
        ]
