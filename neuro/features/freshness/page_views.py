"""Reports what visitors experience on each site: how many page views did not wait for the origin,
and how many got outdated content.

The engine counts the views and their waits exactly (zig/src/shared/page_views.zig). The outdated
views are estimated from a weighted sample of the access records, so that the cost of the estimate
does not grow with the traffic.

A node cannot see when a page changes at the origin. It keeps the views of each cached copy until a
later fetch shows whether the content has changed. If it has, the change is assumed to be equally
likely at any time between the two fetches. Each view counts with the probability that it came after
the change.

If a page was fetched in the background before its first view, that view is assumed to have saved
the time to first byte of that fetch.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field
from sys import byteorder
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.abi.constants import AccessFlag, Outcome
from neuro.abi.records import Finding
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, isolate_failure
from neuro.engine.cache.change_rates import PAGE, classify, read_content_type
from neuro.engine.cache.key import primary_of
from neuro.engine.work_budget import WorkBudget
from neuro.features.freshness.comparison.fetch_results import US_PER_S
from neuro.features.freshness.comparison.page_comparer import PAGES_MAX
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from neuro.edge.displayed_prefetches import DisplayedPrefetches
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.access_log_feed import AccessFeed
    from neuro.features.freshness.comparison.fetch_results import FetchedObject
    from neuro.features.freshness.status import SiteChecks, SitePageViews
    from neuro.native import Slab

COPIES_MAX: Final = 3
"""The most cached variants and versions of one page whose views are remembered, until a later fetch
shows whether those views were outdated.
"""
_CLOCK_ERROR_S: Final = 0.5
_HITS: Final = (Outcome.HIT, Outcome.STALE, Outcome.PREFETCHED)


@dataclass(slots=True)
class _SiteCounts:
    title: str
    is_compared: bool = False
    """Whether the site's fetched pages are compared with their cached copies. Without that, the
    number of outdated page views cannot be estimated.
    """
    outdated: float = 0.0


@dataclass(slots=True)
class AvoidedMisses:
    """The page views that would have been misses without one feature, such as fetching the
    sitemap's pages in advance, and the waiting time that it has saved.
    """

    count: int = 0
    saved_us: int = 0

    @property
    def saved_ms(self) -> int:
        """The total time that these page views would have waited for the origin if they had been
        misses.
        """
        return self.saved_us // 1_000

    def add(self, first_byte_us: int) -> None:
        """Count one avoided miss, which would have waited `first_byte_us` for the origin."""
        self.count += 1
        self.saved_us += first_byte_us


class _Interval(NamedTuple):
    """The period between two consecutive fetches of a page, in Unix seconds, and whether the page
    changed within it.
    """

    start_s: float
    end_s: float
    is_changed: bool

    def has_replaced(self, at_s: float, born_s: int) -> bool:
        """Whether a page view at `at_s` got the old cached copy that the fetch at the end of this
        interval has replaced.

        `born_s` is the time at which the origin generated the viewed copy. That can still be
        readable after its replacement.
        """
        return born_s <= self.start_s and at_s <= self.end_s + _CLOCK_ERROR_S

    def estimate_outdated(self, at_s: float) -> float:
        """Return the probability that the page had already changed at the origin when its old
        cached copy was viewed at `at_s`. The change is assumed to be equally likely at any time
        between the two fetches.
        """
        if not self.is_changed or at_s <= self.start_s:
            return 0
        if at_s >= self.end_s:
            return 1
        return (at_s - self.start_s) / (self.end_s - self.start_s)


@dataclass(slots=True)
class _Page:
    """The views of one cached page for which it is not known yet whether they got outdated content.

    The page's next fetch from the origin shows that.
    """

    site: _SiteCounts
    views: dict[int, tuple[int, float]] = field(default_factory=dict)
    """The number of views of each cached copy of the page and their mean Unix time, keyed by the
    time at which the origin generated that copy.
    """
    last: _Interval | None = None
    """The period between the page's last two fetches, and whether the page changed within it. It is
    kept because the access records of earlier views can arrive after the report of the last fetch.
    """
    first_byte_us: int = 0
    awaits_first_view: bool = False
    """Whether the page is cached only because a background request has fetched it in advance, and
    no client has viewed it yet. Its first view then counts as an avoided miss.
    """

    def record_view(self, at_s: float, born_s: int, weight: int) -> None:
        """Record `weight` cache hits of this page, to estimate later whether they were outdated.
        `born_s` is the time at which the origin generated the served copy, or 0 if that copy has
        left the cache.
        """
        last = self.last
        if last is not None and last.has_replaced(at_s, born_s):
            self.site.outdated += weight * last.estimate_outdated(at_s)
            return
        count, mean_s = self.views.get(born_s, (0, at_s))
        count += weight
        mean_s += (at_s - mean_s) * weight / count
        self.views[born_s] = (count, mean_s)
        if len(self.views) > COPIES_MAX:
            del self.views[min(self.views)]

    def record_fetch(self, interval: _Interval, born_s: float) -> None:
        """Record a fetch of the page, whose new copy the origin generated at `born_s`. If the page
        has changed, add the estimated outdated views of the earlier copies to the site's count.
        """
        self.last = interval
        for copy_born_s in [each for each in self.views if each < born_s]:
            count, mean_s = self.views.pop(copy_born_s)
            self.site.outdated += count * interval.estimate_outdated(mean_s)


class PageViewCounter:
    """Statistics of the page views that one node has served since it started, by site: how many
    waited for the origin, and how many got outdated content.
    """

    def __init__(
        self,
        slab: Slab,
        feed: AccessFeed,
        get_sites: Callable[[], SiteTable],
        displayed: DisplayedPrefetches,
    ) -> None:
        self._slab = slab
        self._get_sites = get_sites
        self._displayed = displayed
        self._work = feed.add_budget(WorkBudget("page_views"))
        self._sites: dict[str, _SiteCounts] = {}
        self._pages: OrderedDict[int, _Page] = OrderedDict()
        """The pages whose views are being tracked, the least recently used first. Each is stored
        under the hash of its URL's cache key, and under those of its variants' keys.
        """
        self.warmed_count = 0
        """The number of background checks that have cached a page of which the cache had no copy
        before.
        """
        self.first_views = AvoidedMisses()
        """The first views of pages that background checks had cached in advance. Each would
        otherwise have been a miss.
        """

    def retain_sites(self, sites: Sequence[Site]) -> None:
        """Drop the counts of outdated page views of all sites other than `sites`, as after a
        reload.
        """
        titles = {site.rules.title for site in sites}
        self._sites = {title: each for title, each in self._sites.items() if title in titles}

    def record_accesses(self, block: bytes) -> bytes:
        """Track the anonymous page views in a sample of these access log records, to estimate how
        many were outdated.

        `AccessFeed` calls this as a filter, and queues the records that it returns, so it always
        returns none.
        """
        sample = self._work.sample(len(block) // RECORD_BYTES)
        for index in sample:
            record = RECORD.unpack_from(block, index * RECORD_BYTES)
            *_, flags, _ = record
            if flags & AccessFlag.PAGE_VIEW and flags & AccessFlag.OPEN:
                with isolate_failure:
                    self._record_view(record, sample.step)
        return b""

    def record_prefetched_views(self, block: bytes) -> None:
        """Count the views of pages that browsers had prefetched and have now displayed. `block` has
        them in the format of access log records.
        """
        for record in RECORD.iter_unpack(block):
            page = self._record_view(record, 1)
            self._displayed.record("" if page is None else page.site.title)

    def _record_view(self, record: tuple[Any, ...], weight: int) -> _Page | None:
        ended_us, key_hash, _, _, handle, duration_us, _, outcome, _, _ = record
        page, born_s = self._track_page(handle, int.from_bytes(key_hash[:8], byteorder))
        if page is not None and outcome in _HITS:
            page.record_view((ended_us - duration_us) / US_PER_S, born_s, weight)
            # The engine or the staleness budget counts the view of an expired copy.
            if page.awaits_first_view and outcome != Outcome.STALE:
                self.first_views.add(page.first_byte_us)
        if page is not None:
            page.awaits_first_view = False
        return page

    def record_fetch(self, fetched: FetchedObject) -> None:
        """Record how long the origin took for a fetched page. If the page has changed, also
        estimate how many views of its previous cached copy were outdated.
        """
        if fetched.site.has_checks:
            self._record_fetch_time(fetched)
        if fetched.finding == Finding.UNKNOWN:
            return
        key_hash = self._slab.hash(fetched.key)[0]
        # A background revalidation is tracked even for an unknown page. The access record of the
        # stale hit that has caused it may arrive later, when the old copy is gone.
        if key_hash not in self._pages and not fetched.report.is_background:
            return
        page, born_s = self._track_page(fetched.report.handle, key_hash)
        if page is None:
            return
        is_changed = fetched.finding == Finding.CHANGED
        interval = _Interval(fetched.report.born_s, fetched.ended_s, is_changed)
        page.record_fetch(interval, born_s if born_s > interval.start_s else interval.end_s)

    def _record_fetch_time(self, fetched: FetchedObject) -> None:
        report = fetched.report
        page, _ = self._track_page(report.handle, self._slab.hash(fetched.key)[0])
        if page is None:
            return
        page.first_byte_us = report.first_byte_us
        if report.is_check and report.handle and not report.born_s:
            page.awaits_first_view = True
            self.warmed_count += 1

    def describe(self, checks: Iterable[SiteChecks]) -> list[SitePageViews]:
        """Return the admin API's page view statistics for each site that has had views or has
        background checks. The status in `checks` is attached to its site's row.
        """
        checks_by_site = {each["site"]: each for each in checks}
        sites = self._get_sites()
        engine_counts = self._displayed.read_site_counts(sites)
        rows: list[SitePageViews] = []
        for title in sites.titles:
            seen = engine_counts.read_page_views(title)
            site_checks = checks_by_site.get(title)
            if not any(seen) and site_checks is None and title not in self._sites:
                continue
            counts = self._sites.get(title, _SiteCounts(title, is_compared=site_checks is not None))
            rows.append(
                {
                    "site": title,
                    "views": seen.views,
                    "without_wait": seen.without_wait,
                    "crawler_views": seen.crawler_views,
                    "crawler_without_wait": seen.crawler_without_wait,
                    "outdated": round(counts.outdated, 2) if counts.is_compared else None,
                    "checks": site_checks,
                }
            )
        return rows

    def _track_page(self, handle: int, key_hash: int) -> tuple[_Page | None, int]:
        """Return the view statistics of the page that a cached response belongs to, and create them
        if necessary.

        Returns:
            The statistics, or None if the response is not an HTML page. Also the Unix time at which
            the origin generated the response, or 0 if it has left the cache.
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
        if (site := self._get_sites().find(split_key(primary_of(key)).authority)) is None:
            return None, 0
        return self._open_page(site, key), born_s

    def _open_page(self, site: Site, key: bytes) -> _Page:
        """Return the view statistics of the page with this cache key, and create them if necessary.
        They become the most recently used entry, and the oldest entries are dropped if the table is
        full.
        """
        counts = self._sites.setdefault(site.rules.title, _SiteCounts(site.rules.title))
        counts.is_compared = site.has_staleness_budget or site.has_checks
        primary_hash = self._slab.hash(primary_of(key))[0]
        page = self._pages.get(primary_hash)
        if page is None or page.site is not counts:
            page = _Page(counts)
        for each in (self._slab.hash(key)[0], primary_hash):
            self._pages[each] = page
            self._pages.move_to_end(each)
        while len(self._pages) > PAGES_MAX:
            self._pages.popitem(last=False)
        return page
