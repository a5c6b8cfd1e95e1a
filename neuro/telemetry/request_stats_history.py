"""In-memory history of a node's request rates and latencies, at three resolutions.

It lets the dashboard show the last day without a monitoring stack. The caller supplies the time and
persists the packed form.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgpack

from neuro.telemetry.metrics import HIT_OUTCOMES, LOOKUP_OUTCOMES
from neuro.telemetry.schemas import SCHEMA_VERSION

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from neuro.telemetry.schemas.counters import EdgeStats, OriginStats
    from neuro.telemetry.schemas.stats import History as HistoryDocument
    from neuro.telemetry.schemas.stats import Point

VERSION: Final = 1
TIERS: Final = ((1, 300), (10, 360), (60, 1_440))
"""Interval in seconds and number of points for 5 minutes, an hour and a day; 200 kB in total."""
COLUMNS: Final = (
    *("time", "requests", "lookups", "hits", "errors", "sent_bytes"),
    *("origin_requests", "origin_bytes", "p50_s", "p95_s", "p99_s"),
)
"""The columns of a point: end of the interval (Unix seconds), rates per second, and latencies."""
_QUANTILES: Final = (0.50, 0.95, 0.99)
_US_PER_S: Final = 1_000_000
_EARLY_S: Final = 0.5
"""Tolerance for an early point, because the once-per-second readings have jitter."""


class Counters(NamedTuple):
    """A snapshot of a node's cumulative request counters, from which rates are computed.

    `rates` has the running total behind each rate column in `COLUMNS`. `durations` is a latency
    histogram, whose bucket `i` counts responses below 2^i microseconds.
    """

    rates: tuple[int, ...]
    durations: tuple[int, ...]


def read_counters(engine: EdgeStats, origins: Mapping[str, OriginStats]) -> Counters:
    """Extract the history's counters from the engine's and the origins' statistics."""
    outcomes = engine["outcomes"]
    return Counters(
        (
            engine["requests"],
            sum(outcomes[name] for name in LOOKUP_OUTCOMES),
            sum(outcomes[name] for name in HIT_OUTCOMES),
            engine["status_class"][5] - engine["overload_shed"],
            engine["bytes_sent"],
            sum(stats["requests"] for stats in origins.values()),
            sum(stats["bytes_received"] for stats in origins.values()),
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
        self._before: tuple[float, Counters] | None = None

    def add(self, now_s: float, wall_s: float, counters: Counters) -> None:
        """Append a point computed from the counter increments, if the interval has elapsed."""
        if self._before is None:
            self._before = (now_s, counters)
            return
        before_s, before = self._before
        elapsed_s = now_s - before_s
        if elapsed_s < self.interval_s - _EARLY_S:
            return
        self._before = (now_s, counters)
        # Totals can fall when a reload removes an origin.
        rates = [
            round(max(0, new - old) / elapsed_s, 2)
            for new, old in zip(counters.rates, before.rates, strict=True)
        ]
        grown = [new - old for new, old in zip(counters.durations, before.durations, strict=True)]
        quantiles = [estimate_quantile(grown, share) or 0.0 for share in _QUANTILES]
        self.points.append((round(wall_s, 1), *rates, *(round(s, 7) for s in quantiles)))


class History:
    """A node's time series of request rates and latencies. Call `add` once per second."""

    def __init__(self) -> None:
        self._tiers = [_Tier(*sizes) for sizes in TIERS]

    def add(self, now_s: float, wall_s: float, counters: Counters) -> None:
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
        return [dict(zip(COLUMNS, point, strict=True)) for point in list(points)[-count:]]

    def describe(self) -> HistoryDocument:
        """Return all time series as a JSON object, with rows of `COLUMNS`, oldest first."""
        return {
            "schema_version": SCHEMA_VERSION,
            "columns": list(COLUMNS),
            "tiers": [
                {"interval_s": tier.interval_s, "points": list(tier.points)} for tier in self._tiers
            ],
        }

    def pack(self) -> bytes:
        """Serialize all points as msgpack, for `restore` after a restart."""
        rows = [list(tier.points) for tier in self._tiers]
        packed: bytes = msgpack.packb([VERSION, list(COLUMNS), rows])
        return packed

    def restore(self, data: bytes, wall_s: float) -> bool:
        """Load the points saved by `pack`, except expired or future ones; False if unreadable."""
        try:
            version, columns, tiers = msgpack.unpackb(data)
            if version != VERSION or tuple(columns) != COLUMNS:
                return False
            found = [[_read_point(row) for row in rows] for rows in tiers]
        except (ValueError, TypeError, msgpack.UnpackException):
            return False
        for tier, points in zip(self._tiers, found, strict=False):
            oldest_s = wall_s - tier.interval_s * (tier.points.maxlen or 0)
            tier.points.extend(point for point in points if oldest_s <= point[0] <= wall_s)
        return True


def _read_point(row: Any) -> Point:
    """Parse a point from untrusted data.

    Raises:
        ValueError, TypeError: The row is not a valid point.
    """
    point = tuple(float(value) for value in row)
    if len(point) != len(COLUMNS):
        raise ValueError("invalid history point: wrong number of columns")
    return point
