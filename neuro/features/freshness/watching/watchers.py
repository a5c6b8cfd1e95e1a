"""Decides for which sites this node is the *watcher*, which schedules the background checks for
changed pages, and passes events and purges to each site's `SiteWatcher`.

The watcher of a site is chosen by rendezvous hashing of its first origin, among the nodes that
share their caches. Each region therefore has one, and the others take over if it fails. Sites with
the same origin have the same watcher, so that one node enforces that origin's rate limit.
"""

from __future__ import annotations

import asyncio
from functools import partial
from math import floor, inf
from time import monotonic
from typing import TYPE_CHECKING, Final, Protocol

from neuro.engine.background_tasks import BackgroundTasks
from neuro.engine.cache.change_rates import CachedCopy
from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR, SelectorKind, find_exempt_node
from neuro.features.freshness.messages import Gap, Hint, Outcome
from neuro.features.freshness.rules.cutoffs import Cutoffs
from neuro.features.freshness.rules.pages import PageAllowance
from neuro.features.freshness.stored_copies import hash_tags, is_document, remove_other_copies
from neuro.features.freshness.watching.checker import Checker
from neuro.features.freshness.watching.histories import Histories, SiteHistory
from neuro.features.freshness.watching.observer import Observer
from neuro.features.freshness.watching.publications import Publications
from neuro.features.freshness.watching.relay import Relay
from neuro.features.freshness.watching.saved_sites import SavedSite, load_sites, save_sites
from neuro.features.freshness.watching.serving import Lists
from neuro.features.freshness.watching.site_report import describe_check
from neuro.features.freshness.watching.watcher import Delays, SiteWatcher, WatcherParts
from neuro.util.deadlines import scale_deadline
from neuro.util.key_parts import split_key
from neuro.util.service import Service, cancel_tasks, run_tasks
from neuro.util.tasks import finish_in_thread, run_in_slices, wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator, Sequence

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.parser import Parser
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.cache.change_rates import ChangeRates
    from neuro.engine.cache.purge_rule import Purge, Selector
    from neuro.engine.checked_pages import CheckedList, CheckedPages
    from neuro.features.freshness.comparison.fetch_results import FetchedObject
    from neuro.features.freshness.comparison.page_comparer import PageComparer
    from neuro.features.freshness.messages import (
        Check,
        Event,
        Exchange,
        Fetched,
        History,
        Order,
    )
    from neuro.features.freshness.sending.sender import Sender
    from neuro.telemetry.schemas.page_checks import PageCheck

SAVE_S: Final = 300.0
PEERS_WAIT_S: Final = scale_deadline(10.0)
"""How long a node that has just started waits to learn of its peers. After that, it schedules the
background checks of all sites itself.
"""


class PurgeListener(Protocol):
    """A component that is notified of each purge twice: when the purge arrives, and when it has
    taken effect.
    """

    def on_purge_begun(self, purge: Purge) -> None: ...
    def on_purge_ended(self, purge: Purge) -> None: ...


class Purges(Protocol):
    """The part of the purge feature that the background checks use, to be notified of purges and to
    purge changed pages.
    """

    def add_listener(self, listener: PurgeListener) -> None: ...

    def replace_copies(self, key: bytes, exempt_node: int) -> None:
        """Purge a changed page on all nodes except `exempt_node`, which has just fetched its new
        version.
        """

    def report_loss(self, authority: bytes, cause: str) -> None:
        """Have all nodes revalidate the site of a host, because an edit may go unnoticed."""


class Watchers(Service):
    """The service that runs this node's part of the background checks for changed pages. It
    schedules them for the sites that are assigned to this node, and fetches pages on behalf of
    other nodes.
    """

    def __init__(
        self,
        edge: EdgeService,
        purges: Purges,
        *,
        node: int,
        fetcher: BackgroundFetcher,
        parser: Parser,
        comparer: PageComparer,
        sender: Sender,
        rates: ChangeRates,
        checked: CheckedPages,
    ) -> None:
        self.sites: dict[str, Site] = {}
        """All sites that have background checks enabled, by name, whichever node schedules those
        checks.
        """
        self.by_site: dict[str, SiteWatcher] = {}
        self.relay = Relay(edge.peers, self, node)
        self.observer = Observer(edge, node, self.sites, self.relay, self._record_hint)
        self._edge = edge
        self._node = node
        self._purges = purges
        self._comparer = comparer
        has_restored_cache = edge.store.restore_status().previous != "none"
        self.histories = Histories(edge.data_dir, edge.clock, has_restored_cache=has_restored_cache)
        self.lists = Lists(checked, edge.get_sites, self.histories)
        self._publications = Publications(edge, checked, self.histories, self._find_publication)
        self._checker = Checker(edge, fetcher, node)
        allowance = PageAllowance(count_cached=self._count_cached)
        self._parts = WatcherParts(
            edge,
            fetcher,
            parser,
            sender,
            self.relay,
            rates,
            self._record_result,
            allowance,
            self.histories,
            self._find_delays,
        )
        self._nodes: dict[str, int | None] = {}  # The watcher of each site; None is this node.
        self._saved = load_sites(edge.data_dir) if edge.data_dir else {}
        self._needs_assignment = asyncio.Event()
        self._tasks = BackgroundTasks()
        self._purged: list[Selector] = []
        self._html_count_max = 0
        self._has_exited = False
        self.request_count = 0
        """The number of background checks of pages that this node has sent to origins, for itself
        or for other nodes.
        """
        purges.add_listener(self)

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self.histories:
            async with (
                self._publications,
                self.relay,
                self._tasks,
                run_tasks(self._follow_peers, self._save_periodically),
            ):
                yield
                self._has_exited = True
            tasks = [task for title in [*self.by_site] for task in self._stop(title)]
            await cancel_tasks(*tasks)
        await self.save()

    # ------------------------------------------------------------ assignment

    def set_sites(self, sites: Sequence[Site]) -> None:
        """Apply a new configuration: stop the background checks of sites that have changed or are
        gone, and assign the sites to nodes again.

        `sites` has only the sites that have been loaded so far. The others with background checks
        are loaded shortly afterwards.
        """
        by_title = {site.rules.title: site for site in sites}
        for title, watcher in [*self.by_site.items()]:
            if watcher.site is not by_title.get(title):
                self._stop(title)
        self._index_sites(sites)
        titles = self._edge.sites.titles
        self._saved = {title: each for title, each in self._saved.items() if title in titles}
        self._nodes = {title: node for title, node in self._nodes.items() if title in self.sites}
        self._needs_assignment.set()

    def _index_sites(self, sites: Sequence[Site]) -> None:
        self.sites.clear()
        self.sites.update({site.rules.title: site for site in sites if site.has_checks})
        self.observer.index_sites()
        self._checker.header_changes.retain_sites(self._edge.sites.titles)
        if not self._edge.settings.lacks_revision:  # Otherwise, the sites are not known yet.
            configs = filter(None, (each.rules for each in self._edge.settings.sites))
            checked_titles = (config.title for config in configs if config.has_checks)
            self.histories.retain_sites(self._edge.sites.titles, checked_titles)
        self.lists.retain_sites(self.sites)
        self._publications.retain_sites(self.sites)

    def _open_sites(self) -> Iterator[None]:
        """Load all sites that have background checks, which must run even without visitors. Most
        sites are otherwise loaded only at their first request.

        This is a generator that yields between sites, so that the event loop is not blocked.
        """
        table = self._edge.sites
        for _ in table.open_checked():
            yield
            if table is not self._edge.sites:
                return
        if table is self._edge.sites:
            self._index_sites(table.list_open())

    def find_watcher(self, title: str) -> int | None:
        """Return the ID of the peer that schedules a site's background checks, or None if this node
        does.
        """
        return self._nodes.get(title)

    async def _follow_peers(self) -> None:
        edge, peers = self._edge, self._edge.peers
        await edge.is_serving.wait()
        if peers is not None:
            peers.route_listeners.append(self._needs_assignment.set)
            await wait_until(lambda: peers.is_alone() or peers.list_members(), PEERS_WAIT_S)
        store = edge.store
        has_old_copies = (
            store.restore_status().is_scanning or store.slab.eviction()["object_count"] > 0
        )
        members = self._list_members()
        while True:
            self._needs_assignment.clear()
            previous, members = members, self._list_members()
            await run_in_slices(self._assign(has_gap=has_old_copies or members != previous))
            has_old_copies = False
            await self._needs_assignment.wait()

    def _list_members(self) -> set[int]:
        return set() if self._edge.peers is None else set(self._edge.peers.list_members())

    def _count_cached(self) -> float:
        """Estimate how many HTML pages the caches of all nodes can hold together. Returns infinity
        until this node's cache has been full.
        """
        eviction = self._edge.store.slab.eviction()
        # Use the highest count so far, so that a purge does not shrink the tables of pages.
        self._html_count_max = max(self._html_count_max, eviction["html_count"])
        if not eviction["has_been_full"]:
            return inf
        return self._html_count_max * (1 + len(self._list_members()))

    def _assign(self, *, has_gap: bool) -> Iterator[None]:
        """Choose the node that schedules each site's background checks, and start or stop that work
        on this node accordingly.

        `has_gap` is true if reports of edits may have been lost, as after a restart or a change of
        the cluster's members. The pages of all sites are then checked again.
        """
        yield from self._open_sites()
        for title in [*self.sites]:
            if (site := self.sites.get(title)) is None:
                continue
            node = self._choose_watcher(site)
            has_moved = self._nodes.get(title, node) != node
            self._nodes[title] = node
            if title in self.by_site and (node is not None or self.by_site[title].site is not site):
                self._stop(title)
            if node is None and title not in self.by_site:
                saved = self._saved.pop(title, SavedSite())
                self.by_site[title] = SiteWatcher(site, self._parts, saved)
            if has_gap or has_moved:
                self.relay.report(title, Gap(self.histories.get(title).to_message(monotonic())))
            yield

    def list_region(self, title: str) -> Sequence[int]:
        """Return the nodes that share their cached copies of a site with this node. One of them
        schedules the site's background checks for all of them.
        """
        site, peers = self.sites.get(title), self._edge.peers
        if site is None or peers is None:
            return [self._node]
        is_cluster_wide = site.rules.config.peer_scope == "cluster"
        return peers.list_owners([site.origins.own.settings], is_cluster_wide=is_cluster_wide)

    def _choose_watcher(self, site: Site) -> int | None:
        if (peers := self._edge.peers) is None:
            return None
        is_cluster_wide = site.rules.config.peer_scope == "cluster"
        origins = site.origins.own
        name = (origins.url or site.rules.title).encode()
        return peers.find_owner(name, [origins.settings], is_cluster_wide=is_cluster_wide)

    def _stop(self, title: str) -> list[asyncio.Task[None]]:
        if (watcher := self.by_site.pop(title, None)) is None:
            return []
        self._saved[title] = watcher.export()
        return watcher.close()

    # -------------------------------------------------------------- messages

    def _record_hint(self, title: str) -> None:
        """Report a save that has passed this node to the site's watcher."""
        if self._has_exited:  # The request has outlasted a restart.
            hosts = self.sites[title].rules.hosts
            self._purges.report_loss(hosts[0].encode() if hosts else b"", "a save during a restart")
            return
        # If the watcher fails before it has acted, its successor gets the save with this history.
        self.histories.merge(title, SiteHistory(Cutoffs(changed_s=floor(monotonic()))))
        self.relay.report_hint(title)

    def apply(self, title: str, event: Event) -> None:
        """Handle a report about a site, such as a save or a page view, and pass it to the scheduler
        of the site's background checks if that runs on this node.
        """
        if isinstance(event, Hint):
            self._comparer.record_purge()
        # A `Gap` is sent only once, and may arrive before the site is loaded, so its history is
        # stored here and not by the site's watcher.
        if isinstance(event, Gap):
            self.histories.merge(title, SiteHistory.from_message(event.history, monotonic()))
            self.lists.update(title)
        if (watcher := self.by_site.get(title)) is not None:
            watcher.apply(event)

    def apply_list(self, title: str, checked: CheckedList, history: History, now_ms: int) -> None:
        """Give this node's proxy engine a site's list of background-checked pages, and the times
        before which its cached copies are outdated. Both come from the node that schedules the
        site's checks.
        """
        if (site := self.sites.get(title)) is not None:
            self.histories.merge(title, SiteHistory.from_message(history, monotonic()))
            self.lists.apply(site, checked, now_ms)
            self._publications.refresh(title, self.find_watcher(title))

    def _find_publication(self, title: str) -> bytes:
        watcher = self.by_site.get(title)
        return b"" if watcher is None or watcher.sitemap is None else watcher.sitemap.publication

    def describe_as_watcher(self, title: str, key: bytes) -> PageCheck | None:
        """Return when a page was last checked for changes and when it is due next, or None if this
        node does not schedule the checks of its site.
        """
        if (watcher := self.by_site.get(title)) is None:
            return None
        return describe_check(watcher, key, self._node, self._edge.clock.wall_ms() / 1_000)

    def execute(self, order: Order) -> None:
        """Remove this node's old cached copies of a page, after a newer version has been fetched.
        Copies that already are that version are kept.
        """
        remove_other_copies(self._edge.store.slab, order.key, order.digest)

    def may_check(self, check: Check) -> bool:
        """Whether the site's rules on this node allow fetching the page of `check` in the
        background.
        """
        return self._checker.find_copy(check) is not None

    async def check(self, check: Check) -> tuple[Fetched, Exchange]:
        """Fetch one page on this node to see whether it has changed. Returns the result, and the
        duration and status of the origin request.
        """
        fetched, exchange = await self._checker.check(check)
        if exchange.duration_s:
            self.request_count += 1
            if self._edge.sites.find_title(split_key(check.key).authority) not in self.by_site:
                self._parts.sender.record_remote_check(check.key, exchange)
        return fetched, exchange

    def record_fetch(self, fetched: FetchedObject) -> None:
        """Pass the result of any fetch of this node to the background checks, which learn from it
        whether the page has changed. Revalidations of files before the end of their TTL are also
        counted, to limit them.
        """
        self._checker.record_fetch(fetched)
        self.observer.record_fetch(fetched)
        report = fetched.report
        has_ttl_left = report.expires_s > fetched.ended_s
        if has_ttl_left and not report.is_background and not is_document(report.content_type):
            age_s = fetched.ended_s - report.born_s
            self.lists.record_revalidations(fetched.site.rules.title, report.weight, age_s)

    def _find_delays(self, watcher: SiteWatcher) -> Delays:
        site, pages = watcher.site, watcher.plan.pages
        related = self.observer.list_related(split_key(pages.front_key).authority)
        shared_s = sum(
            min(pages.sweep_s, other.plan.pages.sweep_s)  # The sites take turns.
            for other in filter(None, map(self.by_site.get, related))
            if other is not watcher and other.site.origins.own.url == site.origins.own.url
        )
        return Delays(shared_s, self.lists.find_files_delay_s(site.rules.title))

    def _record_result(self, fetched: Fetched, is_changed: bool) -> None:
        if is_changed:
            self._purges.replace_copies(fetched.key, fetched.node)
        is_compared = fetched.outcome in (Outcome.CHANGED, Outcome.UNCHANGED)
        if is_compared and fetched.node != self._node:  # This node's fetches are counted already.
            born_s = fetched.previous_born_s
            previous = CachedCopy.from_key(
                fetched.key, fetched.kind, born_s, born_s + fetched.ttl_s
            )
            has_differed = fetched.outcome == Outcome.CHANGED
            self._parts.rates.record(previous, fetched.born_s, is_changed=has_differed)

    # ---------------------------------------------------------------- purges

    def on_purge_begun(self, purge: Purge) -> None:
        """Record that a purge suggests an edit, so that a difference between a page's fetches
        before and after it is not learned as random content.

        The purges that the background checks send for changed pages do not count. Otherwise, if one
        node mistook a nonce for an edit, its purge would keep the other nodes from learning to
        ignore the nonce.
        """
        if purge.actor != INVALIDATION_ACTOR and find_exempt_node(purge.actor) is None:
            self._comparer.record_purge()

    def on_purge_ended(self, purge: Purge) -> None:
        """Schedule background fetches of the pages that a purge has removed.

        Invalidations by an unsafe request, such as a POST, are ignored, because any client can
        cause them.
        """
        if purge.actor == INVALIDATION_ACTOR or not self.by_site:
            return
        for selector in purge.selectors:
            if selector.kind is SelectorKind.URL:
                self._record_purged_url(selector, purge.actor)
                continue
            if not self._purged:
                self._tasks.spawn(run_in_slices(self._match_purges()))
            self._purged.append(selector)

    def _record_purged_url(self, selector: Selector, actor: str) -> None:
        title = self._edge.sites.find_title(split_key(selector.text).authority)
        exempt_node = find_exempt_node(actor)
        if (watcher := self.by_site.get(title)) is None or exempt_node in self.list_region(title):
            return
        for page in filter(None, map(watcher.plan.pages.by_key.get, selector.urls())):
            watcher.plan.record_missing(page, monotonic())
            if exempt_node is not None:
                watcher.plan.record_foreign_change(page, monotonic())
        watcher.wake()

    def _match_purges(self) -> Iterator[None]:
        """Find the background-checked pages that recent purges by prefix or by tag have removed,
        and schedule their fetches.

        This is a generator that yields after each page, so that the event loop is not blocked.
        """
        while selectors := self._purged[:]:
            prefixes = tuple({prefix for each in selectors for prefix in each.prefixes()})
            tags = set(hash_tags(each.text for each in selectors if each.kind is SelectorKind.TAG))
            for watcher in [*self.by_site.values()]:
                for page in [*watcher.plan.pages.by_key.values()]:
                    has_tag = page.tags and any(tag in page.tags for tag in tags)
                    if has_tag or page.key.startswith(prefixes):
                        watcher.plan.record_missing(page, monotonic())
                        watcher.wake()
                    yield
            del self._purged[: len(selectors)]

    # ---------------------------------------------------------------- saving

    async def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Erase what the background checks have learned from clients' requests about the URLs with
        these prefixes, such as their view counts, both in memory and on disk.
        """
        for watcher in self.by_site.values():
            watcher.forget(prefixes)
        await self.histories.forget(prefixes)
        for title, saved in self._saved.items():
            kept = {key: each for key, each in saved.demand.items() if not key.startswith(prefixes)}
            self._saved[title] = saved._replace(demand=kept)
        await self.save()

    async def _save_periodically(self) -> None:
        while True:
            await asyncio.sleep(SAVE_S)
            if self.by_site:
                await self.save()

    async def save(self) -> None:
        """Write each site's remaining budget of origin time and its most viewed pages to disk, so
        that its background checks can resume with them after a restart.
        """
        if (directory := self._edge.data_dir) is None or not (self._saved or self.by_site):
            return
        sites = dict(self._saved)

        def export() -> Iterator[None]:
            for title, watcher in [*self.by_site.items()]:
                sites[title] = watcher.export()
                yield

        await run_in_slices(export())
        await finish_in_thread(partial(save_sites, directory, sites))
