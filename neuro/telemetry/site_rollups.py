"""What was answered for each site, by the minute, hour, day and month: one node's book.

Owns the figures, their bytes, and what is due to be written. Never reads a clock or a store. A book
is named values: a ring of the last 60 minutes, of which one is written each minute, and one value
for each longer period, written when one has ended. Whatever is not in a longer period yet is taken
from the shorter ones, so a sum is right whenever a node stops, and whoever goes on with its book.
"""

from __future__ import annotations

import struct
import zlib
from datetime import UTC, datetime
from hashlib import blake2b
from operator import add, sub
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgpack

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    Counts = Sequence[int]
    """nc_site_counts of zig/include/neurocache.h."""
    Sites = dict[int, Counts]
    """By `number_site`."""
    Periods = dict[int, Sites]
    """By their start in wall seconds."""

_ROW: Final = struct.Struct("=16Q")
NOTHING: Final = (0,) * 16
REQUESTS, BYTES, HITS, LOOKUPS, STATUS_2XX, TIME_SUM_US, TIMES = 0, 1, 2, 3, 4, 8, 9
TIME_BOUNDS_S: Final = tuple(4**index / 1_000 for index in range(6))
OTHERS: Final = 0
"""Requests without a site, and sites for which there is no room."""
MINUTE_S, HOUR_S, DAY_S = 60, 3_600, 86_400
SPANS: Final = {"hour": 60, "day": 24, "month": 30, "year": 12}
"""Each has so many periods, the running one among them: minutes, hours, days, months of UTC."""
_KEPT: Final = ("", "hours", "days", "months")
_COUNTS: Final = tuple(SPANS.values())
_MINUTES_SHARE: Final = 32
"""Of the room for a longer period, that for one minute."""


class SiteCounts(NamedTuple):
    """The engine's counters since the start."""

    rows: Mapping[str, int]
    """By the title of each site that there has been; the empty one is of all others."""
    titles: Collection[str]
    """Of the sites in force."""
    data: bytes

    def read(self, row: int) -> Counts:
        """Of one row."""
        return _ROW.unpack_from(self.data, row * _ROW.size)

    def since(self, before: bytes) -> Sites:
        """What has been added to an earlier `data`."""
        before, size = before.ljust(len(self.data), b"\0"), _ROW.size
        sites: Sites = {}
        for title, row in self.rows.items():
            at = row * size
            if self.data[at : at + size] != before[at : at + size]:
                more = tuple(map(sub, self.read(row), _ROW.unpack_from(before, at)))
                add_sites(sites, {number_site(title): more})
        return sites


def number_site(title: str) -> int:
    """The same on all nodes, and without a list that they would have to agree on."""
    return int.from_bytes(blake2b(title.encode(), digest_size=4).digest()) if title else OTHERS


def add_counts(rows: Iterable[Counts]) -> Counts:
    """Their sum."""
    return tuple(map(sum, zip(NOTHING, *rows, strict=True)))


def add_sites(into: Sites, more: Sites) -> Sites:
    """Gives the first, changed."""
    for site, counts in more.items():
        into[site] = tuple(map(add, into[site], counts)) if site in into else counts
    return into


def find_start(tier: int, time_s: int) -> int:
    """Of the minute (0), hour, day or month (3) in which a moment lies."""
    start_s = time_s - time_s % (MINUTE_S, HOUR_S, DAY_S, DAY_S)[tier]
    is_month = tier == len(_KEPT) - 1
    return start_s - (datetime.fromtimestamp(time_s, UTC).day - 1) * DAY_S * is_month


def list_starts(tier: int, now_s: int) -> list[int]:
    """Of the periods of a span, the oldest first."""
    starts = [find_start(tier, now_s)]
    while len(starts) < _COUNTS[tier]:
        starts.append(find_start(tier, starts[-1] - 1))
    return starts[::-1]


class Book:
    """Of one node, as its values are now."""

    def __init__(self, values: Mapping[str, bytes], value_bytes_max: int) -> None:
        self._values = values
        self._bytes_max = value_bytes_max

    def read(self, tier: int) -> Periods:
        """All that is known, in periods of one length."""
        if not tier:
            ring = (_unpack(value) for name, value in self._values.items() if name.isdecimal())
            return {start_s: sites for minute in ring for start_s, sites in minute.items()}
        periods = self._read_kept(tier)
        last_s = max(periods, default=0)
        for time_s, sites in self.read(tier - 1).items():
            if (start_s := find_start(tier, time_s)) > last_s:
                add_sites(periods.setdefault(start_s, {}), sites)
        return periods

    def close_periods(self, now_s: int) -> dict[str, bytes]:
        """What is to be written, in this order, before a minute of this moment may be: the shorter
        periods forget their oldest ones with it."""
        due = {}
        for tier in range(len(_KEPT) - 1, 0, -1):
            running_s = find_start(tier, now_s)
            ended = sorted(each for each in self.read(tier).items() if each[0] < running_s)
            if ended and ended[-1][0] > max(self._read_kept(tier), default=0):
                # One more than a span has: a month may have 31 days.
                due[_KEPT[tier]] = _pack(dict(ended[-_COUNTS[tier] - 1 :]), self._bytes_max)
        return due

    def find_open_minute(self) -> int:
        """The start of the earliest one that can still be added to."""
        return max([max(self._read_kept(1), default=0) + HOUR_S, *self.read(0)])

    def add_minute(self, time_s: int, sites: Sites) -> tuple[str, bytes]:
        """The value with these counts. After a clock has gone back they count later: what has
        ended stays as it is."""
        start_s = max(find_start(0, time_s), self.find_open_minute())
        name = str(start_s // MINUTE_S % _COUNTS[0])
        before = _unpack(self._values.get(name, b"")).get(start_s, {})
        return name, _pack({start_s: add_sites(before, sites)}, self._bytes_max // _MINUTES_SHARE)

    def list_stale(self, now_s: int) -> list[str]:
        """Values of which no span shows anything, once `close_periods` has nothing left."""
        oldest_s = dict.fromkeys(_KEPT, list_starts(len(_KEPT) - 1, now_s)[0])
        return [
            name
            for name, value in self._values.items()
            if max(_unpack(value), default=0) < oldest_s.get(name, now_s - 2 * HOUR_S)
        ]

    def _read_kept(self, tier: int) -> Periods:
        return _unpack(self._values.get(_KEPT[tier], b""))


def _pack(periods: Periods, bytes_max: int) -> bytes:
    """Where there is no room for all sites, the quietest count as `OTHERS`."""
    count = max(map(len, periods.values()))
    while len(data := zlib.compress(msgpack.packb(periods), wbits=-15)) > bytes_max and count:
        count = min(count - 1, count * bytes_max // len(data))
        periods = {start_s: _keep_busiest(sites, count) for start_s, sites in periods.items()}
    return data


def _keep_busiest(sites: Sites, count: int) -> Sites:
    ranked = sorted(sites.items(), key=lambda item: -item[1][REQUESTS])
    rest = [counts for _, counts in ranked[count:]]
    return add_sites(dict(ranked[:count]), {OTHERS: add_counts(rest)} if rest else {})


def _unpack(data: bytes) -> Periods:
    """Nothing of what is damaged, or of another form."""
    try:
        packed = zlib.decompress(data, wbits=-15)
        return dict(msgpack.unpackb(packed, use_list=False, strict_map_key=False))
    except (zlib.error, ValueError, TypeError):
        return {}


def describe_counts(counts: Counts) -> dict[str, Any]:
    """As documents have them."""
    timed = sum(counts[TIMES:])
    return {
        "requests": counts[REQUESTS],
        "bytes": counts[BYTES],
        "hits": counts[HITS],
        "lookups": counts[LOOKUPS],
        **{f"status_{2 + index}xx": counts[STATUS_2XX + index] for index in range(4)},
        "mean_s": counts[TIME_SUM_US] / timed / 1e6 if timed else None,
        "durations": list(counts[TIMES:]),
    }
