"""The prediction loop, which learns from a node's requests and starts prefetches.

Each round of the loop, a *tick*, reads the new access log records, predicts the next requests, and
proposes those for prefetching. It also revalidates popular objects that are about to expire. The
package's docstring describes the stages.
"""

from __future__ import annotations

import asyncio
import ipaddress
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.config.cache_sizing import fit_table_bytes
from neuro.edge.browser_headers import BROWSER_HEADERS
from neuro.engine.access_log_feed import isolate_failure
from neuro.engine.cache.key import SITE_PREFIXES, both_schemes
from neuro.engine.cache.purge_rule import INVALIDATION_ACTOR
from neuro.engine.cpu_budget import Level
from neuro.engine.dry_run import is_served_stale
from neuro.engine.explain_query import ExplainInvalid
from neuro.engine.learned_values import LearnedValues
from neuro.features.learning.actions.cached_pages import CachedPages
from neuro.features.learning.actions.expiring_objects import ExpiringObjects
from neuro.features.learning.actions.listed_links import ListedLinks
from neuro.features.learning.actions.main_images import MainImages
from neuro.features.learning.actions.owner_relay import Offer, RemoteRequest
from neuro.features.learning.actions.purge_matching import PurgeMatcher
from neuro.features.learning.actions.request_history import REFRESH
from neuro.features.learning.actions.scheduler import PrefetchScheduler
from neuro.features.learning.actions.speculation_rules import SpeculationRules
from neuro.features.learning.actions.visitors import Visitors
from neuro.features.learning.predictor import Predictor
from neuro.features.learning.status.prediction import RequestCounts
from neuro.telemetry.stat_declarations import copy_stats
from neuro.util.scaled_clock import to_real_s
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import Watcher, run_in_slices, sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Collection, Iterator

    from neuro.abi.records import PageView
    from neuro.edge.service import EdgeService
    from neuro.engine.access_log_feed import AccessSubscription
    from neuro.engine.cache.purge_rule import Purge, Selector
    from neuro.engine.explain_query import ExplainQuery
    from neuro.engine.queries import Query
    from neuro.engine.settings import PredictionSettings
    from neuro.features.learning.actions.scheduler import PrefetchJob
    from neuro.features.learning.freshness_interface import Freshness
    from neuro.features.learning.ppo.agent import OnlineAgent
    from neuro.features.learning.status.prediction import (
        Forgotten,
        Prediction,
        Successor,
        Successors,
    )
    from neuro.native import Candidate, Url

TICK_S: Final = 0.25
TICK_S_MIN: Final = 0.02
"""The shortest interval between rounds of the prediction loop. It applies when a log is replayed at
high speed, which shortens the normal interval.
"""
COMBINED_TICKS: Final = 4
"""Under load, the prediction loop runs only once in this many of its normal intervals. Larger
batches need less CPU time per request, because the first items of a batch cost the most.
"""
BATCH_RECORDS: Final = 2_048
"""The number of access log records whose page views are passed to the prediction model together."""
STEP_RECORDS: Final = 16
"""The number of access log records that are processed before the prediction loop checks whether it
must yield to other tasks. One such step takes at most about 1 ms.
"""
PARSE_WAIT_S: Final = 0.05
"""How long a round of the prediction loop waits for the HTML parser, so that it can use the links
of the pages that were just requested.
"""
RECORDS_MAX: Final = 65_536
"""The number of access log records that may wait for the predictor. Any excess is dropped."""
SELECTORS_MAX: Final = 1_024
"""The number of purged URLs, prefixes and tags for which one round of the prediction loop looks for
popular pages to prefetch again. Further ones are ignored.
"""
HISTORY_TABLE_BYTES: Final = 1_024
"""Once the cache is full, refresh-ahead keeps the request history of one cache key for every this
many bytes of the prediction tables. That amounts to one history per cached response.
"""
_ADDRESS_BYTES: Final = 16
_FORGOTTEN_HOSTS_MAX: Final = 64
"""If a reload removes more host names than this from their sites, the parsed links of all pages are
discarded. Finding only the affected pages would compare each page with each host.
"""


class Pipeline(Service):
    """Background service that predicts a node's next requests, prefetches them, and revalidates
    popular objects before they expire.
    """

    def __init__(
        self,
        edge: EdgeService,
        settings: PredictionSettings,
        freshness: Freshness,
        agent: OnlineAgent,
    ) -> None:
        fetcher, parser = freshness.fetcher, freshness.parser
        feed = edge.access
        store = edge.store
        clock = edge.clock
        learned = LearnedValues(edge.engine)
        self._has_sites = edge.is_serving
        self.fetcher = fetcher
        self.parser = parser
        self.predictor = Predictor(
            settings, store.slab, feed.cpu, parser, fetcher.name_site, self._record_object
        )
        self.scheduler = PrefetchScheduler(
            settings,
            store,
            freshness,
            feed.cpu,
            clock,
            peers=edge.peers,
            on_prefetched=self._track_prefetched,
            on_remote_request=self._record_remote,
        )
        self.expiring = ExpiringObjects(
            store.slab,
            partial(is_served_stale, edge.engine),
            self.scheduler,
            learned,
            agent.learner(REFRESH),
            self.predictor.loads.find_load,
        )
        self._learned = learned
        self._cached = CachedPages(store.slab, fetcher, clock)
        self._images = MainImages(
            self.predictor,
            self._cached,
            fetcher,
            self.scheduler,
            store.slab,
            learned,
            feed.activity.notify,
        )
        self.visitors = Visitors(self.predictor.navigation.urls, learned, self._images.list_hashes)
        self.visitors.view_listeners.append(self._images.record_views)
        self.speculation = SpeculationRules(
            edge,
            freshness,
            self.predictor,
            self._cached,
            self.visitors,
            learned,
            self._catch_up,
            partial(is_served_stale, edge.engine),
        )
        self._links = ListedLinks(self.predictor, store.slab, freshness)
        self._freshness = freshness
        self._purged: list[Selector] = []
        self._navigation = self.predictor.navigation
        self._table_bytes = settings.table_bytes
        self._response_count_max = 0
        self._feed = feed
        self._cpu = feed.cpu
        self._slab = store.slab
        self._clock = clock
        self._tick_s = max(TICK_S_MIN, to_real_s(TICK_S))
        self._records = feed.subscribe(RECORDS_MAX, self._count_block)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Run the prediction loop, and save the learned click counts regularly and at shutdown.

        Prefetches that are in flight at shutdown are not canceled.
        """
        predictor = self.predictor
        async with predictor.model, predictor.file, self.scheduler, self.speculation:
            async with run_tasks(self._run, self._save):
                yield
            self._feed.unsubscribe(self._records)

    def record_purge(self, purge: Purge) -> None:
        """Make the URLs that a finished purge has removed eligible for prefetching again, and queue
        the popular ones among them to be prefetched.
        """
        for selector in purge.selectors:
            keys = selector.urls()
            if not keys:
                self._navigation.prefetch.reconsider_all()
            for key in keys:
                if url := self.predictor.objects.find(key):
                    # The URL was skipped while it was cached.
                    self._navigation.postpone(url, 0, 0, 0)
        # Any client can cause an invalidation, so it must not cause prefetches. A site with
        # background checks refetches its purged pages by itself.
        if purge.actor != INVALIDATION_ACTOR and not self._freshness.watches_all_sites:
            self._purged += purge.selectors[: SELECTORS_MAX - len(self._purged)]
            self._feed.activity.notify()

    def record_hover(self, query: Query[PageView]) -> None:
        """Propose a prefetch of the sitemap page whose link a visitor is about to click."""
        with self._cpu:
            if (offer := self._links.offer_hovered(query)) is not None:
                self.scheduler.consider(offer)

    def describe(self) -> Prediction:
        """Return the statistics of prediction and prefetching, and their use of CPU and origin
        time, as JSON data.
        """
        state = self.scheduler.describe()
        state["refresh"] = self.expiring.describe()
        state["hints"] = self.visitors.counts.copy()
        state["cpu"] = self.predictor.loads.describe()
        state["parsing"] = self.parser.describe()
        if self.predictor.is_enabled:
            outcomes = self.scheduler.outcomes
            state["next"] = {
                **outcomes["next"].describe(outcomes["model"], outcomes["links"]),
                **self.predictor.describe(),
            }
            state["from_model"] = outcomes["model"].describe()
            state["subresources"] = outcomes["subresources"].describe()
            state["sequences"] = outcomes["sequences"].describe()
            state["purged"] = outcomes["purged"].describe()
            state["requests"] = copy_stats(RequestCounts, self._navigation.count_records())
            state["requests"]["too_many"] += self._records.dropped
        return state

    async def describe_successors(self, query: ExplainQuery) -> Successors | None:
        """Return the pages that clients view after a given URL, with their cache state.

        Returns None if next-request prediction is disabled.
        """
        key = self.fetcher.make_key(query)
        if not self.predictor.is_enabled:
            return None
        page = self.predictor.objects.find(key)
        found = self._navigation.urls.list_next_pages(page) if page else []
        successors: list[Successor] = []
        for url, sessions, share in sorted(found, key=lambda each: -each[1]):
            headers = self.predictor.objects.variants.get_headers(url.variant)
            is_missing = self.fetcher.needs_prefetch(url.key, headers)
            successors.append(
                {
                    "url": url.key.decode("latin-1"),
                    "sessions": sessions,
                    "share": share,
                    "state": "missing" if is_missing else "stored",
                    "may_fetch": url.is_shared,
                }
            )
        return {"url": key.decode("latin-1"), "successors": successors}

    async def forget_urls(self, prefix: str) -> Forgotten | None:
        """Erase what was learned about a URL prefix, for both HTTP and HTTPS.

        Returns the number of URLs under `forgotten`, or None if prediction is disabled.

        Raises:
            OSError: The saved counts can be neither replaced nor deleted.
        """
        prefixes = both_schemes(prefix.encode("latin-1", "replace"))
        await self._freshness.forget_urls(prefixes)
        if not self.predictor.is_enabled:
            return None
        await self._load_counts()
        self._discard_unread()
        self._forget_pages(prefixes)
        count = await self.predictor.file.erase(prefixes)
        return {"forgotten": count}

    def forget_links(self, hosts: Collection[str]) -> None:
        """Forget the links that were parsed from the pages of these hosts, because a reload has
        removed the hosts from their site. `hosts` may contain wildcards.
        """
        is_broad = len(hosts) > _FORGOTTEN_HOSTS_MAX or any("*" in host for host in hosts)
        starts = [b""] if is_broad else [host.encode("ascii") for host in hosts]
        self._forget_pages(tuple(scheme + start for scheme in SITE_PREFIXES for start in starts))

    def forget_public_pages(self) -> None:
        """Discard all cached speculation rules and image preload headers.

        They name pages to browsers, and some of those may have been erased or made private since.
        """
        self._cached.forget()
        self._images.forget_pages()
        self._learned.discard_page_files()

    def _forget_pages(self, prefixes: tuple[bytes, ...]) -> None:
        self.forget_public_pages()
        self.predictor.documents.forget(prefixes)

    async def forget_client(self, address: str) -> Forgotten | None:
        """Erase the browsing session of the client at an IP address; for IPv6, that of its /64
        network.

        Returns the number of sessions under `forgotten`, or None if prediction is disabled.

        Raises:
            ExplainInvalid: `address` is not an IP address.
        """
        if not self.predictor.is_enabled:
            return None
        try:
            packed = ipaddress.ip_address(address).packed
        except ValueError as error:
            raise ExplainInvalid(f"invalid IP address `{address[:64]}`") from error
        # This mirrors `Address.hash` in zig/src/net/remote_address.zig.
        is_ipv4 = len(packed) < _ADDRESS_BYTES
        network = packed.ljust(_ADDRESS_BYTES, b"\0") if is_ipv4 else packed[:8]
        client, _ = self._slab.hash(network)
        self._discard_unread()
        self.visitors.forget_client(client)
        had_session = self._navigation.forget_client(client)
        return {"forgotten": 1 if had_session else 0}

    # ------------------------------------------------------------- the loop

    async def _run(self) -> None:
        await self._load_counts()
        watcher = Watcher(self._feed.activity, self._tick_s)
        is_parsing = False
        while True:
            is_busy = is_parsing or self.scheduler.relay.is_pending or bool(self._purged)
            combines_ticks = self._combines_ticks
            if combines_ticks:
                await sleep_until_tick(COMBINED_TICKS * self._tick_s)
            else:
                await watcher.wait(
                    is_busy=is_busy,
                    due_in_s=max(0, self.expiring.policy.next_due_s - self._now_s()),
                )
            self.expiring.policy.delay_s = COMBINED_TICKS * self._tick_s if combines_ticks else 0.0
            self._feed.drain()
            await run_in_slices(self._read_backlog(), self._cpu)
            await self.scheduler.tick()
            await run_in_slices(self.expiring.queue_due(), self._cpu)
            is_idle = await self.parser.wait_until_idle(PARSE_WAIT_S)
            is_parsing = not is_idle
            await run_in_slices(self._finish_tick(), self._cpu)

    @property
    def _combines_ticks(self) -> bool:
        # In a cluster, a prefetch already waits for two ticks: one here, and one at the node that
        # owns its key.
        return not (self.predictor.loads.is_low_for_some_site or self.scheduler.relay.has_peers)

    @property
    def _is_overloaded(self) -> bool:
        return self._cpu.get_load().level == Level.OVERLOAD

    async def _load_counts(self) -> None:
        await self._has_sites.wait()  # Each URL is assigned to its site once, when it is restored.
        await self.predictor.file.load()

    async def _save(self) -> None:
        while True:
            await asyncio.sleep(self.predictor.file.wait_s)
            await self.predictor.file.save()

    def _count_block(self, block: bytes) -> bytes:
        with self._cpu:
            with isolate_failure:
                self.scheduler.record_accesses(block)
            with isolate_failure:
                block = self.visitors.record_accesses(block)
        return block if self.predictor.is_enabled else b""

    # The generators below yield after each step, so that the work can be divided by time.

    def _catch_up(self) -> Iterator[None]:
        """Make the predictor read the newest access log records now, yielding between steps.

        The speculation rules of a page can then take into account the view for which they are
        requested.
        """
        self._feed.drain()
        if self.predictor.file.is_loaded:
            yield from self._read_batch(self._records)

    def _read_backlog(self) -> Iterator[None]:
        """Learn from the waiting access log records, predict the next requests, and propose those
        for prefetching. Yields between steps, so that other work can run.
        """
        relay = self.scheduler.relay
        for _ in range(0, max(1, self._records.count), BATCH_RECORDS):
            self._navigation.keeps_requests = relay.has_peers and not self._is_overloaded
            self._navigation.prefetch.probability_min = self.scheduler.admission.probability_min
            yield from self._read_batch(self._records)
            yield from self._offer_candidates()
            for url, client in self._navigation.pop_requests():
                relay.pass_request(url, client)

    def _read_batch(self, records: AccessSubscription) -> Iterator[None]:
        count = min(records.count, BATCH_RECORDS)
        for _ in range(0, count, STEP_RECORDS):
            block = records.poll(STEP_RECORDS)
            with isolate_failure:
                self.predictor.read_records(block)
                self._links.record_accesses(block)
                self._images.record_accesses(block)
            yield

    def _finish_tick(self) -> Iterator[None]:
        if not self._combines_ticks:
            yield from self._offer_candidates()  # Those from the links that were just parsed.
        yield from self._offer_successors(self._now_s())
        yield from self._offer_subresources()
        yield from self._offer_links()
        if self.predictor.is_enabled and not self._cpu.is_saturated:
            yield from self._images.publish(self._now_s())
        yield from self._offer_purged()
        self._fit_to_cache()
        yield from self.predictor.maintain(self._now_s())

    def _fit_to_cache(self) -> None:
        """Once the cache has been full, limit the memory of the prediction tables in proportion to
        the number of responses that the cache holds.
        """
        eviction = self._slab.eviction()
        # A Vary marker, the entry that leads to a URL's variants, is so small that it stays cached
        # long after them. The number of markers therefore grows with the URLs that were ever
        # requested.
        response_count = eviction["object_count"] - eviction["marker_count"]
        # A purge must not shrink the tables.
        self._response_count_max = max(self._response_count_max, response_count)
        if eviction["has_been_full"]:
            table_bytes = fit_table_bytes(self._table_bytes, self._response_count_max)
            self._navigation.limit_growth(table_bytes)
            self.scheduler.limit_growth(table_bytes)
            self.predictor.documents.limit_growth()
            self.expiring.policy.limit_histories(table_bytes // HISTORY_TABLE_BYTES)

    def _offer_candidates(self) -> Iterator[None]:
        yield from self.predictor.predict_page_views()
        for each in sorted(self.predictor.pop_candidates(), key=lambda each: -each.p):
            self._offer(each, "model" if each.is_from_model else "next")
            yield

    def _offer_links(self) -> Iterator[None]:
        candidates = yield from self._links.find_candidates()
        for each in sorted(candidates, key=lambda each: -each.p):
            self._offer(each, "links")
            yield

    def _offer(self, candidate: Candidate, source: str) -> None:
        url = candidate.url
        headers = self.predictor.objects.variants.get_headers(candidate.variant)
        offer = Offer(url.key, candidate.p, url.size_bytes, candidate.client, source, headers)
        if until_s := self.scheduler.consider(offer):
            self._navigation.postpone(url, candidate.variant, self._now_s(), until_s)

    def _offer_successors(self, now_s: float) -> Iterator[None]:
        """Propose prefetches of the URLs that continue a sequence which a client is requesting,
        such as the next video segment or numbered page.
        """
        sequences = self.predictor.documents.sequences
        for url, previous, client in self._navigation.pop_sequence_steps():
            yield
            previous_url = previous.key.decode("latin-1") if previous else ""
            following = sequences.predict_next(url.key.decode("latin-1"), previous_url)
            if not following:
                continue
            key = self.fetcher.normalize(following).encode("latin-1")
            headers = self.predictor.objects.variants.get_headers(url.variant)
            if self.fetcher.needs_prefetch(key, headers):
                p = sequences.expect(key, now_s, is_document=url.is_document)
                self.scheduler.consider(Offer(key, p, url.size_bytes, client, "sequences", headers))

    def _offer_subresources(self) -> Iterator[None]:
        """Propose prefetches of the stylesheets, scripts and images that newly parsed pages
        load.
        """
        objects = self.predictor.objects
        for subresource in self.predictor.documents.pop_new_subresources():
            key = self.fetcher.normalize(subresource).encode("latin-1")
            known = objects.find(key)
            headers = objects.variants.get_headers(known.variant) if known else BROWSER_HEADERS
            self.scheduler.consider_subresource(key, headers)
            yield

    def _offer_purged(self) -> Iterator[None]:
        """Propose prefetches of the popular pages that recent purges have removed.

        Sites that poll their origin for changes are skipped, because that refetches purged pages
        anyway.
        """
        if not self._purged:
            return
        matcher = PurgeMatcher(self._purged)
        self._purged = []
        for url, p in (yield from matcher.find_popular(self._navigation, self._now_s())):
            site = self.fetcher.find_public_site(url.key)
            if site is not None and not site.has_checks:
                headers = self.predictor.objects.variants.get_headers(url.variant)
                self.scheduler.consider(Offer(url.key, p, url.size_bytes, 0, "purged", headers))
            yield

    def _record_object(self, url: Url, handle: int, header_lines: bytes) -> None:
        if url.site.level_max == Level.LOW:
            self.scheduler.count_first_request(handle)
        self.predictor.documents.classify(url, header_lines)
        self.predictor.documents.sequences.record_request(url.key, self._now_s())

    def _track_prefetched(self, job: PrefetchJob, handle: int) -> None:
        """Track a prefetched object until it is known whether a client has used it."""
        is_tracked = self.expiring.policy.adopt(handle, job.record, job.outcomes, self._now_s())
        if not is_tracked:
            job.outcomes.record_end(job.record)
        elif job.offer.source in ("next", "model", "links"):
            self._read_prefetched_page(job.offer.key, handle)

    def _read_prefetched_page(self, key: bytes, handle: int) -> None:
        """Start parsing a prefetched page, so that its stylesheets, scripts and images are
        prefetched too. This is skipped under load.
        """
        page: Url | None = self.predictor.objects.find(key)
        if (
            page
            and page.is_document
            and self.predictor.loads.get_load(page.site).level == Level.LOW
        ):
            self.predictor.documents.parse(page, handle, was_served=False)

    def _record_remote(self, request: RemoteRequest) -> None:
        """Let the predictor learn from a client request that a peer has reported, unless this node
        is overloaded.
        """
        if self.predictor.is_enabled and request.client and not self._is_overloaded:
            url = self.predictor.objects.add(request.key, is_document=request.is_document)
            url.size_bytes = request.size_bytes
            url.ttl_s = request.ttl_s
            self._navigation.record(
                request.client, url, self._now_s(), is_remote=True, is_shared=request.is_shared
            )
            self.predictor.file.is_unsaved = True

    def _discard_unread(self) -> None:
        """Drop the access log records that the predictor has not read yet. Otherwise, it could
        learn again what an operator has just erased.
        """
        self._feed.drain()
        self._records.poll(RECORDS_MAX)
        self._navigation.pop_page_views()

    def _now_s(self) -> float:
        return self._clock.wall_ms() / 1_000
