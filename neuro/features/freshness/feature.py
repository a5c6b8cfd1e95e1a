"""Connects the background checks, which keep a site's cached pages current, to the rest of a node.
It also provides the queues through which other features send background requests.
"""

from __future__ import annotations

from dataclasses import replace
from itertools import compress
from typing import TYPE_CHECKING, Final

from neuro.abi.records import Finding
from neuro.cluster.coordination.member_calls import Procedure
from neuro.edge.background_fetcher import BackgroundFetcher
from neuro.edge.feature import Feature
from neuro.edge.parsing.parser import Parser
from neuro.engine.cache.change_rates import CachedCopy, ChangeRates, classify
from neuro.engine.checked_pages import CheckedPages
from neuro.engine.internal_request_info import CHECK_ADDRESS
from neuro.engine.learned_values import LearnedValues
from neuro.engine.settings import BackgroundLimits
from neuro.features.freshness.comparison.fetch_results import US_PER_S, FetchResults
from neuro.features.freshness.comparison.page_comparer import PageComparer
from neuro.features.freshness.page_views import PageViewCounter
from neuro.features.freshness.sending.pause import is_rejection
from neuro.features.freshness.sending.queue import Reason
from neuro.features.freshness.sending.sender import Sender
from neuro.features.freshness.status import NodePageViews, sum_by_site
from neuro.features.freshness.stored_copies import has_copy
from neuro.features.freshness.watching.site_report import describe_site
from neuro.features.freshness.watching.watchers import Watchers
from neuro.telemetry.alerts import make_alerts
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    import asyncio
    from collections.abc import (
        AsyncIterator,
        Callable,
        Iterator,
        Sequence,
    )

    from neuro.abi.records import FetchReport
    from neuro.cluster.coordination.member_calls import Calls
    from neuro.config import Config
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.settings import SiteSettings
    from neuro.features.freshness.comparison.fetch_results import FetchedObject
    from neuro.features.freshness.status import SitePageViews
    from neuro.features.freshness.watching.watchers import Purges
    from neuro.telemetry.schemas.page_checks import PageCheck
    from neuro.telemetry.schemas.status import Alert
    from neuro.telemetry.stat_declarations import Stats
    from neuro.util.service import Commit

READ_PAGE_VIEWS: Final[Procedure[str, NodePageViews]] = Procedure(
    "read-page-views", str, NodePageViews, is_confidential=True
)


class FreshnessFeature(Feature):
    """The feature that keeps sites' pages cached and current by checking their origins for changes.
    It also queues and limits all other background requests of the node, such as prefetches.
    """

    routes = ("neuro.features.freshness.routes",)

    def __init__(self, edge: EdgeService, calls: Calls, purges: Purges, *, node: int) -> None:
        slab, cpu = edge.store.slab, edge.access.cpu
        self._edge = edge
        self._calls = calls
        self._node = node
        self._learned = LearnedValues(edge.engine)
        self._checked = CheckedPages(edge.engine)
        self._counted_fetches = 0
        self.rates = ChangeRates()
        self.parser = Parser(cpu)
        self.sender = Sender(edge.get_sites, cpu, edge.settings.background_limits)
        self.fetcher = BackgroundFetcher(
            edge.get_sites,
            edge.fetches.background,
            edge.engine,
            slab,
            edge.clock,
            edge.settings.excluded_urls,
        )
        self.comparer = PageComparer(slab, self.parser, cpu, edge.clock)
        self.watchers = Watchers(
            edge,
            purges,
            node=node,
            fetcher=self.fetcher,
            parser=self.parser,
            comparer=self.comparer,
            sender=self.sender,
            rates=self.rates,
            checked=self._checked,
        )
        self._page_views = PageViewCounter(
            slab, edge.access, edge.get_sites, edge.displayed_prefetches
        )
        edge.access.subscribe(pick=self._page_views.record_accesses)
        self.results = FetchResults(edge, self.comparer)
        self.results.listeners += [
            self._learn,
            self.watchers.record_fetch,
            self._page_views.record_fetch,
        ]

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self.parser, self.comparer, self.sender, self.watchers:
            with self._calls.offer(READ_PAGE_VIEWS, self._read_page_views):
                yield

    async def prepare(self, config: Config) -> Commit:
        return lambda: self.sender.set_limits(BackgroundLimits.from_policy(config.policy))

    # ------------------------------------------------------------------ sites

    def open_site(self, _settings: SiteSettings, site: Site, /) -> Site:
        return replace(site, has_checks=site.rules.config.has_checks)

    def retain_sites(self, sites: Sequence[Site]) -> None:
        self._page_views.retain_sites(sites)
        self.comparer.retain_sites(self._edge.sites.titles)
        self.watchers.set_sites(sites)
        self.sender.retain_sites(sites)

    def _learn(self, fetched: FetchedObject) -> None:
        """Update the budget of origin time and the change rates with the result of a fetch."""
        report = fetched.report
        if report.is_from_peer:
            return
        if not report.is_check:
            self._record_client_time(fetched)
        if fetched.finding != Finding.UNKNOWN:
            kind = classify(report.content_type)
            previous = CachedCopy.from_key(fetched.key, kind, report.born_s, report.expires_s)
            is_changed = fetched.finding == Finding.CHANGED
            # For such a site, the engine reports every fetch that found a change, but only a sample
            # of the others.
            is_compared = fetched.site.has_checks or fetched.site.has_staleness_budget
            omitted_count = report.weight - 1 if is_compared else 0
            now_s = self._edge.clock.wall_s()
            self.rates.record(previous, now_s, is_changed=is_changed, omitted_count=omitted_count)

    def _record_client_time(self, fetched: FetchedObject) -> None:
        """Credit a site's prefetch budget with a share of its clients' origin time.

        The engine's report of a background fetch does not show whether that was a prefetch, which
        gives no credit, or a revalidation for a client. The credit is therefore capped by the
        engine's count of all fetches except prefetches.
        """
        report = fetched.report
        count = min(report.weight, self._learned.count_demand_fetches() - self._counted_fetches)
        if count > 0 and (budget := self.sender.open_budget(fetched.key)) is not None:
            self._counted_fetches += count
            budget.record_client_time(report.first_byte_us / US_PER_S, count)

    # ---------------------------------------------------- for other features

    @property
    def watches_all_sites(self) -> bool:
        """Whether background checks for changed pages are enabled for every site of this node."""
        return len(self.watchers.sites) == len(self._edge.sites.titles)

    def listen_to_fetches(
        self,
        *,
        before: Callable[[bytes, FetchReport], None],
        after: Callable[[bytes, FetchReport], None],
    ) -> None:
        """Pass the key and the result of each fetch on, before and after `rates` counts it."""
        self.results.listeners.insert(0, lambda fetched: before(fetched.key, fetched.report))
        self.results.listeners.append(lambda fetched: after(fetched.key, fetched.report))

    def may_lack_listed_pages(self, key: bytes) -> bool:
        """Whether this key's site has checks that may leave pages of its sitemap uncached or
        expired: the sitemap is too large, the cache is too small, or they have not finished yet.
        """
        title = self._edge.sites.find_title(split_key(key).authority)
        if title not in self.watchers.sites:
            return False
        watcher = self.watchers.by_site.get(title)
        if watcher is not None and watcher.plan.queue.count(Reason.REQUIRED):
            return True
        if not self.watchers.lists.is_complete(title):
            return True
        return bool(self._edge.store.slab.eviction()["has_been_full"])

    def select_listed(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those cache keys of one site that are pages in its sitemap."""
        if not keys:
            return []
        sites = self._edge.sites
        site_id = sites.find_id(sites.find_title(split_key(keys[0]).authority))
        targets = [split_key(key).target for key in keys]
        return list(compress(keys, self._checked.find_listed(site_id, targets)))

    async def forget_urls(self, prefixes: tuple[bytes, ...]) -> None:
        """Erase what the background checks have learned from clients' requests about the URLs with
        these prefixes, such as their view counts.
        """
        await self.watchers.forget(prefixes)

    def list_ignored_regions(self, key: bytes) -> list[str]:
        """Return the names of the parts of a page's HTML, such as a form token, that differed at
        its last comparison but did not count as an edit.
        """
        return self.comparer.list_ignored(key)

    async def describe_check(self, key: bytes) -> PageCheck | None:
        """Return when a page was last checked for changes and when it is due next. Returns None if
        its site has no background checks, or if the node that schedules them does not respond.
        """
        title = self._edge.sites.find_title(split_key(key).authority)
        if title not in self.watchers.sites:
            return None
        return await self.watchers.relay.describe_check(title, key)

    def record_accesses(self, block: bytes) -> None:
        """Count page views for which the node got no request at that time, such as those of pages
        that a browser had prefetched. `block` has them in the format of access log records.
        """
        self._page_views.record_prefetched_views(block)
        self.watchers.observer.record_accesses(block)

    def copy_from_peer(self, key: bytes) -> asyncio.Future[FetchResult] | None:
        """Start copying a public object from a peer's cache, to warm a new node. Returns None if
        the URL may not be fetched in the background.
        """
        return self.fetcher.copy_from_peer(key)

    # ---------------------------------------------------------------- reports

    def describe_page_views(self, site: str = "") -> list[SitePageViews]:
        """Return the page view statistics and the status of the background checks of one site, or
        of the most viewed sites if `site` is empty.
        """
        wall_s = self._edge.clock.wall_ms() / 1_000
        watchers = [each for title, each in self.watchers.by_site.items() if site in ("", title)]
        rows = self._page_views.describe(
            describe_site(each, self._node, wall_s) for each in watchers
        )
        return sum_by_site(row for row in rows if site in ("", row["site"]))

    def has_copy(self, key: bytes) -> bool:
        """Whether this node has cached the page with this cache key, in any `Vary` variant."""
        return has_copy(self._edge.store.slab, key)

    def read_metrics(self) -> Iterator[Stats]:
        yield NodePageViews, {"sites": self.describe_page_views()}

    def list_alerts(self, _status: object) -> list[Alert]:
        failed = {
            title: status
            for title, watcher in self.watchers.by_site.items()
            if (status := watcher.host.pause.failed_status) is not None
        }
        if not failed:
            return []
        title, status = next(iter(failed.items()))
        others = f" and {len(failed) - 1:,} more" if len(failed) > 1 else ""
        cause = f"responds with status {status}" if status else "does not respond"
        fix = "to show a maintenance page, purge the site"
        effect = "changes are not found and visitors may get the cached pages"
        if is_rejection(status):
            cause = f"refuses the background checks with status {status}"
            effect = "changes are not found and pages are cached only for their TTL"
            fix = (
                "unless the site is now private, allow the user agent `neurocache` and the "
                f"address {CHECK_ADDRESS} there, or lower `checks.requests_per_s_max`"
            )
        text = f"the origin of site {title}{others} {cause}, so {effect}; {fix}"
        return make_alerts("traffic", [("warning", text, "neurocache ctl site status")])

    def count_savings(self) -> dict[str, int]:
        views = self._page_views
        return {
            "sitemap_fetches": views.warmed_count,
            "sitemap_avoided": views.first_views.count,
            "sitemap_saved_ms": views.first_views.saved_ms,
            "checks": self.watchers.request_count,
            "checks_avoided": self._checked.count_served(),
            "checks_saved_ms": self._checked.sum_saved_us() // 1_000,
        }

    async def _read_page_views(self, site: str) -> NodePageViews:
        return NodePageViews(sites=self.describe_page_views(site))
