"""Request rates and latencies in memory, for the dashboard's charts and the error rate alert."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.telemetry.request_history_store import RATE_COLUMNS
from neuro.telemetry.schemas.counters import HIT_OUTCOMES, LOOKUP_OUTCOMES

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.telemetry.schemas.counters import EdgeStats
    from neuro.telemetry.schemas.stats import Point

CHART_INTERVAL_S: Final = 5
CHART_POINTS_MAX: Final = 720
"""One hour, about 250 kB."""
ALERT_POINTS: Final = 3
"""The number of points that the error rate alert evaluates. Each covers a minute, or a second until
the node has run for a minute.
"""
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
            origins.get("background_requests", 0),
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


def _compute_values(before: RateCounters, after: RateCounters, elapsed_s: float) -> list[float]:
    """Return the columns of a point, except its time."""
    rates = [
        round(max(0, new - old) / elapsed_s, 2)
        for new, old in zip(after.rates, before.rates, strict=True)
    ]
    grown = [new - old for new, old in zip(after.durations, before.durations, strict=True)]
    return [*rates, *(round(estimate_quantile(grown, share) or 0.0, 7) for share in _QUANTILES)]


class _Tier:
    """The time series at one resolution."""

    def __init__(self, interval_s: int, count: int) -> None:
        self.interval_s = interval_s
        self.length_s = interval_s * count
        self.points: deque[Point] = deque(maxlen=count)
        self._before: tuple[float, RateCounters] | None = None

    def add(self, now_s: float, wall_s: float, counters: RateCounters) -> None:
        """Append the points that are due, computed from the counter increments."""
        if self._before is not None:
            before_s, before = self._before
            elapsed_s = now_s - before_s
            times = self._list_due_times(elapsed_s, wall_s)
            if not times:
                return
            values = _compute_values(before, counters, elapsed_s)
            self.points.extend((time_s, *values) for time_s in times)
        self._before = (now_s, counters)

    def _list_due_times(self, elapsed_s: float, wall_s: float) -> list[float]:
        return [round(wall_s, 1)] if elapsed_s >= self.interval_s - _EARLY_S else []

    def prepend(self, points: Sequence[Point]) -> None:
        self.points = deque([*points, *self.points], maxlen=self.points.maxlen)


class _AlignedTier(_Tier):
    """A tier whose points are at multiples of the interval, so that those of nodes can be added."""

    def _list_due_times(self, elapsed_s: float, wall_s: float) -> list[float]:
        interval_s = self.interval_s
        end_s = wall_s // interval_s * interval_s
        has_begun_earlier = wall_s - elapsed_s < end_s
        if not has_begun_earlier or (self.points and self.points[-1][0] == end_s):
            return []
        # After a stall, each missed interval gets the mean, or the sum of all nodes would dip.
        count = max(1, round(min(elapsed_s, self.length_s) / interval_s))
        return [end_s - index * interval_s for index in reversed(range(count))]


class RateHistory:
    """A node's time series of request rates and latencies. Call `add` once per second."""

    def __init__(self) -> None:
        self._seconds = _Tier(1, ALERT_POINTS)
        self._chart = _AlignedTier(CHART_INTERVAL_S, CHART_POINTS_MAX)
        self._minutes = _Tier(60, ALERT_POINTS)
        self._tiers = [self._seconds, self._chart, self._minutes]

    def add(self, now_s: float, wall_s: float, counters: RateCounters) -> None:
        """Record a snapshot of the counters, and append a point to each tier that is due.

        Args:
            now_s: Monotonic time.
            wall_s: Unix time, used as the point's timestamp.
            counters: The cumulative counters.
        """
        for tier in self._tiers:
            tier.add(now_s, wall_s, counters)

    def minutes(self) -> list[dict[str, float]]:
        """Return the last per-minute data points, each as a map from column name to value.

        Until the first per-minute point exists, per-second points are returned instead.
        """
        points = self._minutes.points or self._seconds.points
        return [dict(zip(RATE_COLUMNS, point, strict=True)) for point in points]

    def list_points(self, since_s: float) -> list[Point]:
        """Return the charts' points after a Unix time, as rows of `RATE_COLUMNS`, oldest first."""
        return [point for point in self._chart.points if point[0] > since_s]

    def list_rows(self) -> list[Point]:
        """Return all points, each preceded by its interval, for `restore` after a restart."""
        return [(tier.interval_s, *point) for tier in self._tiers for point in tier.points]

    def restore(self, rows: Sequence[Point], wall_s: float) -> None:
        """Insert the points of an earlier process, except expired or future ones."""
        for tier in self._tiers:
            oldest_s = wall_s - tier.length_s
            earlier = [
                row[1:]
                for row in rows
                if row[0] == tier.interval_s and oldest_s <= row[1] <= wall_s
            ]
            tier.prepend(earlier)
