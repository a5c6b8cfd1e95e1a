"""The engine's counters per site, and their metrics.

The number of site labels is bounded, because each adds event loop time to every scrape.
"""

from __future__ import annotations

from operator import sub
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, TypedDict

from neuro.abi.constants import SITE_COUNTS
from neuro.telemetry.stat_declarations import (
    OTHER,
    Counter,
    Histogram,
    Nested,
)

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping, Sequence

    Counts = Sequence[int]
    """nc_site_counts of zig/include/neurocache.h."""

_TRAFFIC: Final = (
    "requests",
    "body_bytes",
    "hits",
    "lookups",
    "status_class",
    "duration_sum_us",
    "duration",
)
_ROW: Final = SITE_COUNTS.select(*_TRAFFIC)
_PAGE_VIEWS: Final = SITE_COUNTS.select("page_views")
"""The traffic counters and the page views in one nc_site_counts."""
REQUESTS, BYTES, HITS, LOOKUPS, STATUS_2XX, TIME_SUM_US, TIMES = (
    SITE_COUNTS.find_index(name) for name in _TRAFFIC
)
_VIEWS: Final = SITE_COUNTS.find_index("page_views")
_VIEWS_WITHOUT_WAIT: Final = _VIEWS + 1
"""The indexes of the counters among the 64-bit words of nc_site_counts."""
TIME_BOUNDS_S: Final = tuple(4**index / 1_000 for index in range(6))
SITES_MAX: Final = 100
"""Number of sites with their own label. The rest are combined."""


class _Site(TypedDict):
    requests: Annotated[int, Counter("site_requests", "Completed responses to the site's visitors")]
    bytes: Annotated[
        int, Counter("site_body_bytes", "Response body bytes of the site, including prefetches")
    ]
    lookups: Annotated[
        int,
        Counter(
            "site_lookups",
            "Responses of the site to requests that could have been served from the cache",
        ),
    ]
    hits: Annotated[
        int,
        Counter(
            "site_hits", "Responses of the site served from the cache without waiting for an origin"
        ),
    ]
    responses: Annotated[
        dict[str, int],
        Counter(
            "site_responses",
            "Completed responses of the site by HTTP status class",
            by="status_class",
        ),
    ]
    duration: Annotated[
        list[int],
        Histogram(
            "site_duration_seconds",
            "Time from receiving the request headers to passing the last response byte to the "
            "kernel, by site",
            bounds_s=TIME_BOUNDS_S,
        ),
    ]
    duration_sum_us: int


class SiteStats(TypedDict):
    """This node's requests, bytes, hits and response times, by the name of the site."""

    sites: Annotated[dict[str, _Site], Nested(_Site, by="site")]


class PageViews(NamedTuple):
    """The page views of one site, as zig/src/shared/page_views.zig defines them."""

    views: int
    without_wait: int
    crawler_views: int
    crawler_without_wait: int


class SiteCounts(NamedTuple):
    """A snapshot of the engine's cumulative per-site counters."""

    rows: Mapping[str, int]
    """Row index by the name of every site since startup. The empty name is for all other traffic.
    """
    titles: Collection[str]
    """Names of the active sites."""
    data: bytes

    def read(self, row: int) -> Counts:
        """Decode the counters of the site in row `row`."""
        return _ROW.unpack_from(self.data, row * _ROW.size)

    def read_page_views(self, title: str) -> PageViews:
        """Decode the page views of an active site. One that has no row has none."""
        row = self.rows.get(title)
        if not row:
            return PageViews(0, 0, 0, 0)
        return PageViews._make(_PAGE_VIEWS.unpack_from(self.data, row * _PAGE_VIEWS.size))

    def since(self, before: bytes) -> dict[str, Counts]:
        """Return the increments of each site that has any since an earlier snapshot's `data`."""
        before, size = before.ljust(len(self.data), b"\0"), _ROW.size
        return {
            title: tuple(
                map(sub, self.read(row), _ROW.unpack_from(before, row * size), strict=True)
            )
            for title, row in self.rows.items()
            if self.data[row * size : (row + 1) * size] != before[row * size : (row + 1) * size]
        }

    def stats(self) -> SiteStats:
        """Return the counters of the active sites among the first `SITES_MAX`, and of the rest."""
        named = {title: row for title, row in self.rows.items() if 0 < row <= SITES_MAX}
        sites = {title: self.read(row) for title, row in named.items() if title in self.titles}
        sites[OTHER] = add_counts(map(self.read, (0, *range(SITES_MAX + 1, len(self.rows)))))
        return {"sites": {title: _name_counts(counts) for title, counts in sites.items()}}


def add_counts(rows: Iterable[Counts]) -> Counts:
    """Sum rows of traffic counters element by element."""
    return tuple(map(sum, zip(_ROW.unpack(bytes(_ROW.size)), *rows, strict=True)))


def add_page_hits(data: bytearray, row: int, count: int) -> None:
    """Add page views that were hits with status 200 to a row of packed counters, in place."""
    words = memoryview(data)[row * _ROW.size : (row + 1) * _ROW.size].cast("Q")
    for index in (REQUESTS, HITS, LOOKUPS, STATUS_2XX, _VIEWS, _VIEWS_WITHOUT_WAIT):
        words[index] += count


def _name_counts(counts: Counts) -> _Site:
    return {
        "requests": counts[REQUESTS],
        "bytes": counts[BYTES],
        "lookups": counts[LOOKUPS],
        "hits": counts[HITS],
        "responses": {f"{2 + index}xx": counts[STATUS_2XX + index] for index in range(4)},
        "duration": list(counts[TIMES:]),
        "duration_sum_us": counts[TIME_SUM_US],
    }
