"""Request rates and latencies at three resolutions, in memory.

They let the dashboard show the last day without a monitoring stack.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.telemetry.request_history_store import RATE_COLUMNS
from neuro.telemetry.schemas import SCHEMA_VERSION
from neuro.telemetry.schemas.counters import HIT_OUTCOMES, LOOKUP_OUTCOMES

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.telemetry.schemas.counters import EdgeStats
    from neuro.telemetry.schemas.stats import History, Point

TIERS: Final = ((1, 300), (10, 360), (60, 1_440))
"""Interval in seconds and number of points for 5 minutes, an hour and a day; 200 kB in total."""
_QUANTILES: Final = (0.50, 0.95, 0.99)
_EARLY_S: Final = 0.5
"""Tolerance for an early point, because the once-per-second readings have jitter."""
_MS_PER_S: Final = 1_000
_US_PER_S: Final = 1_000_000


class RateCounters(NamedTuple):
    """A snapshot of a node's cumulative request counters, from which rates are computed.

    `rates` has the running total behind each rate column in `RATE_COLUMNS`. `durations` is a
    latency histogram, whose bucket `i` counts responses below 2^i microseconds.
    """

    rates: tuple[int, ...]
    durations: tuple[int, ...]


def read_counters(engine: EdgeStats, origins: Mapping[str, int]) -> RateCounters:
    """Extract the history's counters from the engine's statistics and the origins' totals."""
    outcomes = engine["outcomes"]
    return RateCounters(
        (
            sum(outcomes.values()),
            sum(outcomes[name] for name in LOOKUP_OUTCOMES),
            sum(outcomes[name] for name in HIT_OUTCOMES),
            engine["status_class"][5],
            engine["bytes_sent"],
            origins.get("requests", 0),
            origins.get("bytes_received", 0),
        ),
        tuple(map(sum, zip(engine["hit_duration"], engine["other_duration"], strict=True))),
    )


def estimate_quantile(durations: Sequence[int], share: float) -> float | None:
    """Estimate a latency quantile in seconds from a power-of-two histogram; None if it is empty.

    `share` is between 0 and 1. The value is interpolated logarithmically within its bucket.
    """
    wanted = share * sum(durations)
    seen = 0
    for index, count in enumerate(durations):
        if count and seen + count >= wanted:
            low = 2.0 ** (index - 1) if index else 0.5
            return float(low * 2.0 ** ((wanted - seen) / count) / _US_PER_S)
        seen += count
    return None


class _Tier:
    """The time series at one resolution."""

    def __init__(self, interval_s: int, count: int) -> None:
        self.interval_s = interval_s
        self.points: deque[Point] = deque(maxlen=count)
        self._before: tuple[float, RateCounters] | None = None

    def add(self, now_s: float, wall_s: float, counters: RateCounters) -> None:
        """Append a point computed from the counter increments, if the interval has elapsed."""
        if self._before is None:
            self._before = (now_s, counters)
            return
        before_s, before = self._before
        elapsed_s = now_s - before_s
        if elapsed_s < self.interval_s - _EARLY_S:
            return
        self._before = (now_s, counters)
        rates = [
            round(max(0, new - old) / elapsed_s, 2)
            for new, old in zip(counters.rates, before.rates, strict=True)
        ]
        grown = [new - old for new, old in zip(counters.durations, before.durations, strict=True)]
        quantiles = [estimate_quantile(grown, share) or 0.0 for share in _QUANTILES]
        self.points.append((round(wall_s, 1), *rates, *(round(s, 7) for s in quantiles)))

    def prepend(self, points: Sequence[Point]) -> None:
        self.points = deque([*points, *self.points], maxlen=self.points.maxlen)


class RateHistory:
    """A node's time series of request rates and latencies. Call `add` once per second."""

    def __init__(self) -> None:
        self._tiers = [_Tier(*sizes) for sizes in TIERS]

    def add(self, now_s: float, wall_s: float, counters: RateCounters) -> None:
        """Record a snapshot of the counters, and append a point to each tier that is due.

        Args:
            now_s: Monotonic time.
            wall_s: Unix time, used as the point's timestamp.
            counters: The cumulative counters.
        """
        for tier in self._tiers:
            tier.add(now_s, wall_s, counters)

    def newest(self) -> list[Point | None]:
        """Return the latest point of each resolution, or None for one without points."""
        return [tier.points[-1] if tier.points else None for tier in self._tiers]

    def minutes(self, count: int) -> list[dict[str, float]]:
        """Return the last `count` per-minute data points, each as a map from column name to value.

        Until the first per-minute point exists, per-second points are returned instead.
        """
        points = self._tiers[-1].points or self._tiers[0].points
        return [dict(zip(RATE_COLUMNS, point, strict=True)) for point in list(points)[-count:]]

    def describe(self) -> History:
        """Return all time series as a JSON object, with rows of `RATE_COLUMNS`, oldest first."""
        return {
            "schema_version": SCHEMA_VERSION,
            "columns": list(RATE_COLUMNS),
            "tiers": [
                {"interval_s": tier.interval_s, "points": list(tier.points)} for tier in self._tiers
            ],
        }

    def list_rows(self) -> list[Point]:
        """Return all points, each preceded by its interval, for `restore` after a restart."""
        return [(tier.interval_s, *point) for tier in self._tiers for point in tier.points]

    def restore(self, rows: Sequence[Point], wall_s: float) -> None:
        """Insert the points of an earlier process, except expired or future ones."""
        for tier, (interval_s, count) in zip(self._tiers, TIERS, strict=True):
            oldest_s = wall_s - interval_s * count
            earlier = [
                row[1:] for row in rows if row[0] == interval_s and oldest_s <= row[1] <= wall_s
            ]
            tier.prepend(earlier)
