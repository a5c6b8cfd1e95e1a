"""What a node did of late: its counters as rates, fine for minutes, coarse for a day.

Owns the points, their bounds and their packed form. Never reads a clock or a file. It exists so
that whoever opens the dashboard sees the last hour at once, without a monitoring stack.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgpack

from neuro.telemetry.metrics import HIT_OUTCOMES, LOOKUP_OUTCOMES

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

VERSION: Final = 1
TIERS: Final = ((1, 300), (10, 360), (60, 1_440))
"""Seconds between points and how many are kept: five minutes, an hour, a day. 200 kB in all."""
COLUMNS: Final = (
    *("time", "requests", "lookups", "hits", "errors", "sent_bytes"),
    *("origin_requests", "origin_bytes", "p50_s", "p95_s", "p99_s"),
)
"""Of a point: when its interval ended (seconds since 1970), rates a second, durations."""
_QUANTILES: Final = (0.50, 0.95, 0.99)
_US_PER_S: Final = 1_000_000
_EARLY_S: Final = 0.5
"""A point may be so much too early: readings come once a second, and never on the second."""

Point = tuple[float, ...]


class Counters(NamedTuple):
    """Readings that only grow; `durations` counts those below 2^i microseconds."""

    rates: tuple[int, ...]
    durations: tuple[int, ...]


def read_counters(engine: Mapping[str, Any], origins: Mapping[str, Mapping[str, Any]]) -> Counters:
    """What is kept of the engine's stats and of those of all origins."""
    outcomes = engine["outcomes"]
    return Counters(
        (
            engine["requests"],
            sum(outcomes[name] for name in LOOKUP_OUTCOMES),
            sum(outcomes[name] for name in HIT_OUTCOMES),
            engine["status_class"][5] - engine["turned_away"],
            engine["bytes_sent"],
            sum(stats["requests"] for stats in origins.values()),
            sum(stats["bytes_received"] for stats in origins.values()),
        ),
        tuple(map(sum, zip(engine["hit_duration"], engine["other_duration"], strict=True))),
    )


def find_quantile(durations: Sequence[int], share: float) -> float | None:
    """Seconds within which this share of the durations ended, even inside a bucket as on a
    logarithmic scale; None without any."""
    wanted = share * sum(durations)
    seen = 0
    for index, count in enumerate(durations):
        if count and seen + count >= wanted:
            low = 2.0 ** (index - 1) if index else 0.5
            return float(low * 2.0 ** ((wanted - seen) / count) / _US_PER_S)
        seen += count
    return None


class _Tier:
    """Points of one length."""

    def __init__(self, interval_s: int, count: int) -> None:
        self.interval_s = interval_s
        self.points: deque[Point] = deque(maxlen=count)
        self._before: tuple[float, Counters] | None = None

    def add(self, now_s: float, wall_s: float, counters: Counters) -> None:
        """Makes a point of what grew since the last one, if one is due."""
        if self._before is None:
            self._before = (now_s, counters)
            return
        before_s, before = self._before
        elapsed_s = now_s - before_s
        if elapsed_s < self.interval_s - _EARLY_S:
            return
        self._before = (now_s, counters)
        # An origin that a reload took away takes its counters with it.
        rates = [
            round(max(0, new - old) / elapsed_s, 2)
            for new, old in zip(counters.rates, before.rates, strict=True)
        ]
        grown = [new - old for new, old in zip(counters.durations, before.durations, strict=True)]
        quantiles = [find_quantile(grown, share) or 0.0 for share in _QUANTILES]
        self.points.append((round(wall_s, 1), *rates, *(round(s, 7) for s in quantiles)))


class History:
    """The points of one node; `add` is called once a second."""

    def __init__(self) -> None:
        self._tiers = [_Tier(*sizes) for sizes in TIERS]

    def add(self, now_s: float, wall_s: float, counters: Counters) -> None:
        """Notes a reading.

        Args:
            now_s: A clock that never jumps.
            wall_s: Seconds since 1970, for whoever reads the points.
            counters: What was counted until now.
        """
        for tier in self._tiers:
            tier.add(now_s, wall_s, counters)

    def newest(self) -> list[Point | None]:
        """The last point of each resolution."""
        return [tier.points[-1] if tier.points else None for tier in self._tiers]

    def minutes(self, count: int) -> list[dict[str, float]]:
        """The newest minutes by column; of a node that has just begun, the seconds so far."""
        points = self._tiers[-1].points or self._tiers[0].points
        return [dict(zip(COLUMNS, point, strict=True)) for point in list(points)[-count:]]

    def describe(self) -> dict[str, Any]:
        """For JSON: rows of COLUMNS, oldest first."""
        return {
            "columns": COLUMNS,
            "tiers": [
                {"interval_s": tier.interval_s, "points": list(tier.points)} for tier in self._tiers
            ],
        }

    def pack(self) -> bytes:
        """All points, for another process to go on from."""
        rows = [list(tier.points) for tier in self._tiers]
        packed: bytes = msgpack.packb([VERSION, list(COLUMNS), rows])
        return packed

    def restore(self, data: bytes, wall_s: float) -> bool:
        """Takes over what was packed and is neither too old nor of the future; whether it could be
        read."""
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
    """A point from untrusted data.

    Raises:
        ValueError, TypeError: it is none.
    """
    point = tuple(float(value) for value in row)
    if len(point) != len(COLUMNS):
        raise ValueError("invalid history point: wrong number of columns")
    return point
