"""Connects the background checks of all sites to a node's requests, fetches and purges."""

from __future__ import annotations

import asyncio
from functools import partial
from http import HTTPStatus
from itertools import islice
from math import ceil
from random import Random
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, isolate_failure
from neuro.engine.background_fetches import FetchResult
from neuro.engine.cache.key import primary_of
from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR, SelectorKind
from neuro.engine.fetch_report import Finding
from neuro.engine.write_requests import WriteRequest
from neuro.features.freshness.sitemap import SitemapReader
from neuro.features.learning.actions.owner_relay import Offer
from neuro.features.learning.checks.coordination import Coordination
from neuro.features.learning.checks.edits import EditDetector
from neuro.features.learning.checks.expiring_objects import RefreshJob
from neuro.features.learning.checks.listed_links import ListedLinks
from neuro.features.learning.checks.pages import PageIndex
from neuro.features.learning.checks.purge_matching import PurgeMatcher
from neuro.features.learning.checks.queue import Check, Reason
from neuro.features.learning.checks.saved_plans import load_plans, save_plans
from neuro.features.learning.checks.site_checker import CheckParts, PurgeCounts, SiteChecker
from neuro.features.learning.checks.site_plan import SAMPLE_PAGES
from neuro.telemetry.access_records import COOKIE_FLAG, OPEN_FLAG
from neuro.util.key_parts import split_key
from neuro.util.scaled_clock import get_time_scale
from neuro.util.service import Service, cancel_tasks, run_tasks
from neuro.util.tasks import finish_in_thread, run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.parser import Parser
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.cache.purge_rule import Purge, Selector
    from neuro.engine.queries import Query
    from neuro.engine.settings import PredictionSettings
    from neuro.features.learning.actions.scheduler import PrefetchScheduler
    from neuro.features.learning.checks.edits import Invalidate
    from neuro.features.learning.checks.expiring_objects import ExpiringObjects
    from neuro.features.learning.checks.expiry import DueRefresh
    from neuro.features.learning.checks.saved_plans import SavedPlan
    from neuro.features.learning.predictor import Predictor
    from neuro.features.learning.stale.serve_stale import FetchedObject, StaleRegistry
    from neuro.features.learning.status.checks import SiteChecks

TICK_S: Final = 0.8
"""Least time between two visits of the sites, so that the pipeline's ticks cause one per second."""
ROUND_SITES_MAX: Final = 128
"""Sites without a recent event that one tick visits. They take turns."""
EVENT_S: Final = 30.0
"""How long after an edit, a purge or new settings every tick visits a site."""
SAVE_S: Final = 300.0
SAMPLED_MAX: Final = 512
"""Most access records that are read per block."""
SELECTORS_MAX: Final = 1_024
"""Selectors matched at once. Those of further purges within `PURGE_DELAY_S` are ignored."""
PURGE_DELAY_S: Final = 1.0
"""Time from a purge to the first fetch, because applications send several purges for one edit."""
_SERVED: Final = (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED)
_random = Random()


class _Site(NamedTuple):
    checker: SiteChecker
    edits: EditDetector


class CheckService(Service):
    """The background checks of a node."""

    def __init__(
        self,
        edge: EdgeService,
        settings: PredictionSettings,
        *,
        fetcher: BackgroundFetcher,
        parser: Parser,
        predictor: Predictor,
        scheduler: PrefetchScheduler,
        expiring: ExpiringObjects,
        stale: StaleRegistry,
        invalidate: Invalidate,
    ) -> None:
        """Create the service. `invalidate` soft-purges a site's pages on all nodes."""
        self._edge, self._predictor, self._stale = edge, predictor, stale
        self._invalidate = invalidate
        self._index = PageIndex(stale, fetcher, predictor.objects, settings.table_bytes)
        self._parts = CheckParts(
            fetcher,
            scheduler,
            expiring,
            self._index,
            Coordination(edge.peers, self._receive, get_time_scale()),
            SitemapReader(fetcher, parser),
            PurgeCounts(),
            edge.access.cpu,
            lambda: stale.now_s,
        )
        self._links = ListedLinks(predictor, stale.slab, edge.access.cpu)
        self._sites: dict[str, _Site] = {}
        self._event_s: dict[str, float] = {}
        self._round: Iterator[str] = iter(())
        self._saved = load_plans(edge.data_dir) if edge.data_dir else {}
        self._selectors: list[Selector] = []
        self._unknown: dict[int, int] = {}  # The handles of viewed objects, by key hash.
        self._purged_s = self._ticked_s = 0.0
        self._is_pending = self._is_unsaved = False

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self._parts.coordination, run_tasks(self._save_periodically):
            yield
            tasks = [task for site in self._sites.values() for task in site.checker.close()]
            await cancel_tasks(*tasks)
        await self._save()

    def describe(self) -> list[SiteChecks]:
        """Return the state of each site that has checks."""
        return [site.checker.describe() for site in self._sites.values()]

    def count_requests(self) -> int:
        """Return the origin requests of the current sites, without the checks at expiry."""
        checkers = (site.checker for site in self._sites.values())
        return sum(each.plan.budget.request_count - each.refresh_count for each in checkers)

    # ---------------------------------------------------------------- sites

    def open_site(self, site: Site) -> None:
        """Start, change or stop the checks of a site that is new or has new settings."""
        if not site.has_checks:
            self._close_site(site.rules.title)
        elif known := self._sites.get(title := site.rules.title):
            known.checker.reconfigure(site)
        else:
            checker = SiteChecker(site, self._parts, self._saved.pop(title, None))
            edits = EditDetector(checker, self._parts.coordination, self._invalidate)
            self._sites[title], self._stale.plans[title] = _Site(checker, edits), checker.plan
        if site.has_checks:
            self._record_event(site.rules.title)
            self._request_tick()

    def retain_sites(self, sites: Sequence[Site]) -> None:
        """Stop the checks of all other sites."""
        for title in self._sites.keys() - {site.rules.title for site in sites}:
            self._close_site(title)

    def restore_pages(self) -> Iterator[None]:
        """Add the pages that the saved counts know to be public, in steps."""
        urls = self._predictor.navigation.urls
        for url in urls.list_shared(only_pages=True) if self._sites else ():
            if url.is_document and (site := self._find(url.key)):
                site.checker.listing.open_page(url.key, self._stale.now_s, is_shared=True)
            yield

    def forget(self, prefixes: tuple[bytes, ...]) -> Iterator[None]:
        """Remove the pages with these prefixes from all plans, in steps."""
        for title, page in [*self._index.by_hash.values()]:
            if page.key.startswith(prefixes) and (site := self._sites.get(title)):
                site.checker.listing.remove_page(page)
            yield

    def _close_site(self, title: str) -> None:
        if (site := self._sites.pop(title, None)) is not None:
            del self._stale.plans[title]
            site.checker.close()
            for page in site.checker.plan.pages.values():
                self._index.remove(page)

    def _find(self, key: bytes) -> _Site | None:
        if not self._sites:
            return None
        authority = split_key(primary_of(key)).authority
        return self._sites.get(self._edge.sites.find_title(authority))

    # --------------------------------------------------------------- events

    def record_accesses(self, block: bytes) -> None:
        """Count the page views in a sample of a block of access records."""
        if not self._sites or not block:
            return
        count, now_s = len(block) // RECORD_BYTES, self._stale.now_s
        step = ceil(count / SAMPLED_MAX / self._parts.cpu.get_allowance().share)
        hashes = memoryview(block).cast("Q")[1 :: RECORD_BYTES // 8]
        pages, find_url = self._index.by_hash, self._predictor.navigation.urls.find
        for index in range(_random.randrange(step), count, step):
            found = pages.get(key_hash := hashes[index])
            if found is None and (url := find_url(key_hash)) and not url.is_page:
                continue
            *_, handle, _, status, _, flags, _ = RECORD.unpack_from(block, index * RECORD_BYTES)
            is_person = flags & (OPEN_FLAG | COOKIE_FLAG) == OPEN_FLAG
            if status not in _SERVED:
                continue
            if found is None:
                if is_person and handle and len(self._unknown) < 4 * SAMPLED_MAX:
                    self._unknown[key_hash] = handle
                continue
            with isolate_failure:
                (checker, edits), page = self._sites[found[0]], found[1]
                checker.plan.record_view(page, step, is_bot=not is_person)
                if is_person:
                    checker.record_base(page.key)
                    self._links.record_view(checker, key_hash, handle, now_s)
                elif flags & COOKIE_FLAG:
                    edits.record_opened(page, now_s)
                    self._record_event(checker.title)

    def record_fetch(self, fetched: FetchedObject) -> None:
        """Learn from any fetch of a site, whether a client or a check has caused it."""
        if (site := self._find(fetched.key)) is None:
            return
        plan, now_s = site.checker.plan, self._stale.now_s
        page, is_for_client = plan.pages.get(fetched.key), not fetched.is_background
        if (is_for_client or fetched.was_served_stale) and not fetched.is_from_peer:
            plan.budget.record_client_time(fetched.latency_s)
            is_first_copy = fetched.handle and not fetched.previous_born_s
            # Any other fetch may have failed, which must not count as a recovery of the origin.
            if page is not None and (is_first_copy or fetched.finding != Finding.UNKNOWN):
                plan.budget.record_response(HTTPStatus.OK, fetched.latency_s, now_s)
        if is_changed := fetched.finding == Finding.CHANGED:
            self._record_event(site.checker.title)
        if page is None:
            if is_for_client and self._index.is_document(fetched.handle):
                site.checker.record_base(fetched.key)
                # The page may differ at every rendering, so it counts only if there is no other.
                if is_changed and fetched.was_purged and not plan.pages:
                    site.edits.record_change(now_s, was_invalidated=True)
            return
        if copy := self._index.read_copy(fetched.handle):
            plan.record_copy(page, copy)
        was_invalidated = bool(page.replaced and page.replaced[1])
        if copy and fetched.finding != Finding.UNKNOWN and not fetched.is_from_peer:
            if plan.record_finding(page, is_changed=is_changed):
                site.edits.record_change(now_s, was_invalidated=was_invalidated)
        elif is_changed and not fetched.handle:
            site.edits.record_change(now_s, was_invalidated=bool(plan.count_edits(page)))
        if fetched.needs_second_rendering and plan.is_own(page.key):
            plan.queue.add(Check(Reason.SAMPLE, 0, page.key))
        if plan.queue.count(Reason.SAMPLE):
            site.checker.wake()
        self._is_unsaved = True

    def record_write(self, query: Query) -> None:
        """Handle the engine's query about a write request."""
        if (site := self._find(query.request.key)) is None:
            query.reply()
        else:
            site.edits.record_write(WriteRequest.from_query(query), query, self._stale.now_s)
            self._record_event(site.checker.title)
            self._is_pending = True

    def begin_purge(self) -> None:
        """Record the start of a purge, which `record_purge` must follow."""
        self._parts.purges.begun += 1

    def record_purge(self, purge: Purge) -> None:
        """Record a purge that has taken effect."""
        self._parts.purges.ended += 1
        now_s = self._stale.now_s
        if (title := purge.find_edited_site()) is not None:
            if site := self._sites.get(title):
                site.edits.record_invalidation(now_s)
                self._record_event(title)
        elif purge.actor != INVALIDATION_ACTOR:  # Any client can cause those.
            self._purged_s = self._purged_s if self._selectors else now_s
            self._selectors += purge.selectors[: SELECTORS_MAX - len(self._selectors)]
            for checker, _ in self._list_purged_sites(purge):
                checker.plan.suspect_others(SAMPLE_PAGES)
                if purge.is_soft:
                    checker.plan.purged_s = now_s
        self._request_tick()

    def _list_purged_sites(self, purge: Purge) -> set[_Site]:
        sites = set()
        for selector in purge.selectors:
            if selector.kind in (SelectorKind.TAG, SelectorKind.ALL):
                return {*self._sites.values()}
            if site := self._find([*selector.urls(), *selector.prefixes()][0]):
                sites.add(site)
                self._record_event(site.checker.title)
        return sites

    def _receive(self, title: str, notice: str, argument: int | bytes) -> None:
        if (site := self._sites.get(title)) is not None:
            site.edits.receive(notice, argument, self._stale.now_s)
            self._record_event(title)
            self._request_tick()

    def _record_event(self, title: str) -> None:
        self._event_s[title] = monotonic()

    def _request_tick(self) -> None:
        self._is_pending = True
        self._edge.access.activity.notify()

    # ---------------------------------------------------------------- ticks

    @property
    def due_in_s(self) -> float:
        """Time until `tick` has work even without new requests; may be infinite."""
        if self._is_pending or self._selectors or self._links:
            return 0
        return max(0, self._parts.expiring.policy.next_due_s - self._stale.now_s)

    def tick(self) -> Iterator[None]:
        """Queue and start the checks that are due, in steps."""
        now_s = self._stale.now_s
        for due in self._parts.expiring.list_due(self._parts.now_s):
            if due is not None:
                self._queue_refresh(due)
            yield
        self._parts.scheduler.start_ready()
        if self._selectors and abs(now_s - self._purged_s) >= PURGE_DELAY_S:
            yield from self._queue_purged_pages(now_s)
        if monotonic() - self._ticked_s < TICK_S:
            return
        self._ticked_s, self._is_pending = monotonic(), False
        node_count = 1 + len(self._parts.coordination.list_peers()) if self._sites else 1
        for checker, edits in self._choose_sites():
            checker.plan.set_node_count(node_count)
            edits.tick(now_s)
            checker.wake()
            if edits.is_pending:
                self._is_pending = True
                self._record_event(checker.title)
            yield

    def _choose_sites(self) -> list[_Site]:
        """Return the sites with a recent event, and the next ones of the round."""
        since_s = monotonic() - EVENT_S
        self._event_s = {title: at_s for title, at_s in self._event_s.items() if at_s > since_s}
        if not (titles := [*islice(self._round, ROUND_SITES_MAX)]):
            self._round = iter([*self._sites])
            titles = [*islice(self._round, ROUND_SITES_MAX)]
        return [*filter(None, map(self._sites.get, dict.fromkeys([*self._event_s, *titles])))]

    def use_views(self) -> Iterator[None]:
        """Add viewed pages to the plans and queue their links, once the predictor has read them."""
        unknown, self._unknown, now_s = self._unknown, {}, self._stale.now_s
        for key_hash, handle in unknown.items():
            url = self._predictor.navigation.urls.find(key_hash)
            if url and url.key and url.is_document and (site := self._find(url.key)):
                checker, copy = site.checker, self._index.read_copy(handle)
                if copy and (
                    page := checker.listing.open_page(url.key, now_s, is_shared=url.is_shared)
                ):
                    checker.plan.record_copy(page, copy)
                    checker.plan.record_view(page)
                self._links.record_view(checker, key_hash, handle, now_s)
                yield
        if self._links:
            yield from self._links.queue_links(now_s)

    def _queue_refresh(self, due: DueRefresh) -> None:
        expiring = self._parts.expiring
        if (site := self._find(due.key)) is None:
            self._parts.scheduler.enqueue(RefreshJob(due, expiring), due.key, due.p, due.deadline_s)
        elif site.checker.plan.queue.add(
            Check(Reason.EXPIRY, -due.p, due.key, due.deadline_s, due)
        ):
            site.checker.wake()
        else:
            expiring.record_result(due, FetchResult(), self._stale.now_s)

    def _queue_purged_pages(self, now_s: float) -> Iterator[None]:
        matcher, self._selectors = PurgeMatcher(self._selectors), []
        by_hash, slab = self._index.by_hash, self._stale.slab
        hashes = (
            [slab.hash(key)[0] for key in matcher.keys] if matcher.has_only_urls else [*by_hash]
        )
        for title, page in filter(None, map(by_hash.get, hashes)):
            is_purged = page.copy and matcher.matches(page.key, page.copy.tags)
            if is_purged and not self._index.read_copy(self._index.find_handle(page.key)):
                self._sites[title].checker.plan.suspect_page(page)
                self._record_event(title)
                self._is_pending = True
            yield
        # A site without checks pays for its popular pages from the prefetch budgets.
        if len(self._sites) == len(self._edge.sites.titles):
            return
        for url, p in (yield from matcher.find_popular(self._predictor.navigation, now_s)):
            if self._find(url.key) is None:
                headers = self._index.get_headers(url.key)
                self._parts.scheduler.consider(
                    Offer(url.key, p, url.size_bytes, 0, "purged", headers)
                )
            yield

    # --------------------------------------------------------------- saving

    async def _save_periodically(self) -> None:
        while True:
            await asyncio.sleep(SAVE_S)
            await self._save()

    async def _save(self) -> None:
        if (directory := self._edge.data_dir) is None or not self._is_unsaved:
            return
        self._is_unsaved, titles = False, self._edge.sites.titles
        plans: dict[str, SavedPlan] = {t: plan for t, plan in self._saved.items() if t in titles}

        def export() -> Iterator[None]:
            for title, site in [*self._sites.items()]:
                plans[title] = yield from site.checker.export()

        await run_in_slices(export(), self._parts.cpu)
        await finish_in_thread(partial(save_plans, directory, plans))
