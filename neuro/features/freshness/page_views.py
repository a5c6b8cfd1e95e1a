"""Measures what people experience on each site: page views without a wait, and outdated ones.

A page view is a browser's GET request for a cacheable HTML page. The counts come from a weighted
sample of the access records, so their cost does not grow with the traffic.

A node cannot see when a page changes at the origin. It keeps the views of each copy until a later
fetch shows whether the content has changed. If it has:

- The views after the TTL or after a soft purge were outdated, because they caused that fetch.
- If an edit or a purge had invalidated the copy, the views before that were current.
- Otherwise, the change is taken to be equally likely at any time between the two fetches. Each view
  counts with the probability that it came later.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from http import HTTPStatus
from sys import byteorder
from typing import TYPE_CHECKING, Any, Final

from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, isolate_failure
from neuro.engine.cache import Outcome
from neuro.engine.cache.change_rates import PAGE, classify, read_content_type
from neuro.engine.cache.key import primary_of
from neuro.engine.fetch_report import Finding
from neuro.engine.work_budget import WorkBudget
from neuro.telemetry.access_records import COOKIE_FLAG, OPEN_FLAG, SYNTHETIC_FLAG
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.access_log_feed import AccessFeed
    from neuro.features.freshness.fetch_results import FetchedObject
    from neuro.features.freshness.status import SiteChecks, SitePageViews
    from neuro.native import Slab

SAMPLED_MAX: Final = 128
"""Most access records that are read from one block, in about 2 ms."""
KEYS_MAX: Final = 8_192
"""Cache keys whose views await the next fetch (about 4 MB). The least recent one is dropped."""
COPIES_MAX: Final = 3
"""Variants and versions of one page whose views are kept."""
PEER_AGE_S_MIN: Final = 2
"""Age at the start of a miss from which the response must have come from a peer's cache."""
_CLOCK_ERROR_S: Final = 0.5
_HITS: Final = (Outcome.HIT, Outcome.STALE, Outcome.PREFETCHED)
_SERVED: Final = (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED)
_US_PER_S: Final = 1_000_000


@dataclass(slots=True)
class _SiteCounts:
    is_compared: bool = False
    """Whether the site's fetches report changes."""
    views: int = 0
    without_wait: int = 0
    outdated: float = 0.0


@dataclass(slots=True)
class _Page:
    """The views of one page that no fetch has confirmed yet."""

    site: _SiteCounts
    hits: dict[int, tuple[int, float]] = field(default_factory=dict)
    """The number of views and their mean time, by the birth time of their copy."""
    stale_count: int = 0
    stale_s: float = 0.0
    fetched_s: float = 0.0
    was_changed: bool = False
    was_purged: bool = False
    """The last fetch and its result, which can arrive before the access records that precede it."""

    def record_view(self, at_s: float, born_s: int, weight: int, *, is_stale: bool) -> None:
        """Record views without a wait. `born_s` is 0 if their copy has been replaced."""
        precedes_fetch = at_s <= self.fetched_s + _CLOCK_ERROR_S
        if precedes_fetch and (is_stale or not born_s):
            # The last fetch has already shown whether their copy was outdated.
            if self.was_changed and (is_stale or not self.was_purged):
                self.site.outdated += weight
        elif is_stale:
            self.stale_count += weight
            self.stale_s = at_s
        else:
            count, mean_s = self.hits.get(born_s, (0, at_s))
            count += weight
            mean_s += (at_s - mean_s) * weight / count
            self.hits[born_s] = (count, mean_s)
            if len(self.hits) > COPIES_MAX:
                del self.hits[min(self.hits)]

    def record_fetch(self, fetched: FetchedObject, born_s: float) -> None:
        """Settle the views of the copies before the one that was generated at `born_s`."""
        self.fetched_s = fetched.ended_s
        self.was_purged = bool(fetched.report.is_purged)
        self.was_changed = fetched.finding == Finding.CHANGED
        previous_s = fetched.report.born_s
        outdated: float = self.stale_count if self.stale_s >= previous_s else 0
        self.stale_count = 0
        replaced = [each for each in self.hits if each < born_s or each == previous_s]
        for copy_born_s in replaced:
            count, mean_s = self.hits.pop(copy_born_s)
            if not fetched.report.is_purged:
                # This is the probability that the change came before the views.
                elapsed_share = max(0, mean_s - previous_s) / max(1, born_s - previous_s)
                outdated += count * min(1, elapsed_share)
        if self.was_changed:
            self.site.outdated += outdated


class PageViewCounter:
    """The page views that one node has served since it started."""

    def __init__(
        self,
        slab: Slab,
        feed: AccessFeed,
        get_sites: Callable[[], SiteTable],
        has_peers: Callable[[], bool],
    ) -> None:
        self._slab = slab
        self._get_sites = get_sites
        self._has_peers = has_peers
        self._work = feed.add_budget(WorkBudget("page_views"))
        self._sites: dict[str, _SiteCounts] = {}
        self._pages: OrderedDict[int, _Page] = OrderedDict()
        """By the hashes of their primary keys and their variants' keys."""

    def retain_sites(self, sites: Sequence[Site]) -> None:
        """Drop the counts of all other sites."""
        titles = {site.rules.title for site in sites}
        self._sites = {title: each for title, each in self._sites.items() if title in titles}

    def record_accesses(self, block: bytes) -> bytes:
        """Count a sample of a block of access records. Returns no records, for `AccessFeed`."""
        sample = self._work.sample(len(block) // RECORD_BYTES, SAMPLED_MAX)
        for index in sample:
            with isolate_failure:
                self._record_access(RECORD.unpack_from(block, index * RECORD_BYTES), sample.step)
        return b""

    def _record_access(self, record: tuple[Any, ...], weight: int) -> None:
        ended_us, key_hash, _, _, handle, duration_us, status, outcome, flags, _ = record
        if not flags & OPEN_FLAG or flags & SYNTHETIC_FLAG or status not in _SERVED:
            return
        if flags & COOKIE_FLAG and not handle:  # A personal version of the page.
            return
        page, born_s = self._track_page(handle, int.from_bytes(key_hash[:8], byteorder))
        if page is None:
            return
        at_s = (ended_us - duration_us) / _US_PER_S
        page.site.views += weight
        is_older_than_request = 0 < born_s <= at_s - PEER_AGE_S_MIN
        if outcome in _HITS or (is_older_than_request and self._has_peers()):
            page.site.without_wait += weight
            page.record_view(at_s, born_s, weight, is_stale=outcome == Outcome.STALE)

    def record_fetch(self, fetched: FetchedObject) -> None:
        """Count the outdated views of the copy that a fetch has replaced."""
        if fetched.finding == Finding.UNKNOWN:
            return
        key_hash = self._slab.hash(fetched.key)[0]
        # The access record of a stale view may follow, when its handle is no longer valid.
        if key_hash in self._pages or fetched.report.is_background:
            page, born_s = self._track_page(fetched.report.handle, key_hash)
            if page is not None:
                is_newer = born_s > fetched.report.born_s
                page.record_fetch(fetched, born_s if is_newer else fetched.ended_s)

    def describe(self, checks: Iterable[SiteChecks]) -> list[SitePageViews]:
        """Return the counts of the sites that have page views or checks."""
        by_site = {each["site"]: each for each in checks}
        sites = dict.fromkeys(by_site, _SiteCounts(is_compared=True)) | self._sites
        return [
            {
                "site": title,
                "views": counts.views,
                "without_wait": counts.without_wait,
                "outdated": round(counts.outdated, 2) if counts.is_compared else None,
                "checks": by_site.get(title),
            }
            for title, counts in sites.items()
        ]

    def _track_page(self, handle: int, key_hash: int) -> tuple[_Page | None, int]:
        """Start or continue to track the page of a response.

        Returns:
            The page, or None if the response is not one, and the response's birth time, or 0 if it
            has left the cache.
        """
        pinned = self._slab.pin(handle) if handle else None
        if pinned is None:
            return self._pages.get(key_hash), 0
        try:
            key = pinned.key
            born_s = pinned.born
            is_page = classify(read_content_type(pinned.headers)) == PAGE
        finally:
            pinned.release()
        if not is_page:
            return self._pages.get(key_hash), born_s
        if (site := self._get_sites().find(split_key(key).authority)) is None:
            return None, 0
        return self._open_page(site, key), born_s

    def _open_page(self, site: Site, key: bytes) -> _Page:
        """Return the page of a cache key, which is added if necessary and becomes the newest."""
        counts = self._sites.setdefault(site.rules.title, _SiteCounts())
        counts.is_compared = site.has_staleness_budget or site.has_checks
        primary_hash = self._slab.hash(primary_of(key))[0]
        page = self._pages.get(primary_hash)
        if page is None or page.site is not counts:
            page = _Page(counts)
        for each in (self._slab.hash(key)[0], primary_hash):
            self._pages[each] = page
            self._pages.move_to_end(each)
        while len(self._pages) > KEYS_MAX:
            self._pages.popitem(last=False)
        return page
