"""Assembly and lifecycle of a node's edge: the client-facing caching proxy.

`EdgeService` owns the edge engine, the origin pools and the background tasks. It does not read
configuration files, and the caller owns the object store.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.advice.collector import AdviceCollector
from neuro.config.directories import find_local_origin_errors
from neuro.endpoints.object_api import ObjectApi
from neuro.endpoints.object_cluster import ObjectCluster
from neuro.endpoints.object_repair import ObjectRepair
from neuro.endpoints.object_replica import ObjectReplica
from neuro.endpoints.router import Router
from neuro.engine.abi_constants import Control, HistoryPart
from neuro.engine.access_log import AccessLogWriter
from neuro.engine.access_log_feed import AccessFeed
from neuro.engine.background_tasks import BackgroundTasks
from neuro.engine.buffer_memory_monitor import BufferMonitor
from neuro.engine.cache_locks import CacheLocks
from neuro.engine.event_dispatcher import Dispatcher
from neuro.engine.http.caching import CacheStatus
from neuro.engine.learned_values import LearnedValues
from neuro.engine.synthetic_responses import text_headers
from neuro.errors import ConfigError
from neuro.explain.cache_inspector import CacheInspector
from neuro.explain.request_dry_run import Explainer
from neuro.images.image_queries import ImageQueries
from neuro.learning.actions import early_hints, speculation_rules
from neuro.learning.actions.fetcher import PrefetchFetcher
from neuro.learning.pipeline import Pipeline
from neuro.learning.ppo.agent import OnlineAgent
from neuro.learning.stale.serve_stale import SiteStaleness, StaleRegistry
from neuro.origins.health_store import HealthStore
from neuro.origins.origin_set import OriginSet
from neuro.origins.pool import OriginPool, Upstreams
from neuro.origins.stats_summary import collect_origin_stats
from neuro.origins.url_origin_stats import OriginCosts
from neuro.overload.admission_registry import AdmissionRegistry
from neuro.overload.slot_queries import SlotQueries
from neuro.peers.service import PeerService
from neuro.peers.topology import Topology
from neuro.purge.cluster_invalidation import ClusterInvalidation
from neuro.purge.history import PurgeHistory
from neuro.purge.http_purge_handler import PurgeMethod
from neuro.purge.purger import Purger
from neuro.server.engine_fetches import EngineFetches
from neuro.server.geo_databases import GeoDatabases
from neuro.sites.cache_decision_log import DecisionLog
from neuro.sites.challenge_page import derive_keys
from neuro.sites.site import Site
from neuro.sites.site_identity import SiteIdFile
from neuro.sites.site_origins import SiteOrigins
from neuro.sites.site_policy_builder import make_policy
from neuro.sites.site_table import SiteTable
from neuro.telemetry.site_metrics import SiteCounts
from neuro.util.tasks import keep_running, wait_until

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
    from pathlib import Path

    from neuro.cluster.coordination.object_log import ObjectLog
    from neuro.engine.cache.purge_rule import Selector
    from neuro.engine.settings import (
        EdgeSettings,
        ListenSettings,
        OriginSettings,
        OriginsSettings,
        SiteSettings,
        TlsEngine,
    )
    from neuro.engine.storage import ObjectStore
    from neuro.learning.status.prediction import Prediction, Training
    from neuro.native import RequestEvent
    from neuro.peers.service import PeerServiceParts
    from neuro.purge.log import LocalPurgeLog
    from neuro.sites.site_rules import SiteRules
    from neuro.telemetry.schemas.counters import EdgeStats, OriginStats
    from neuro.util.clock import Clock
    from neuro.util.units import Address

_SETTLE_POLL_S: Final = 0.001
_CLOSE_FRAME_S: Final = 2.0
"""Time after the drain period for WebSockets to finish a frame and receive the Close frame."""


def _make_engine(
    store: ObjectStore, listen: ListenSettings, inherited: Mapping[Address, Sequence[int]]
) -> native.Engine:
    engine = native.Engine(store.slab, listen, inherited.get(listen.bind, ()))
    for address in listen.extra_binds:
        engine.listen(*address, inherited.get(address, ()))
    return engine


def _install_startup_key(engine: native.Engine) -> bytes:
    """Return the key that signs until the node has stored keys, or has those of its cluster."""
    key = secrets.token_bytes()
    engine.control(Control.SET_CHALLENGE_KEYS, derive_keys([key]))
    return key


class EdgeService:
    """A node's caching proxy. It binds on construction, and serves from `start` until `stop`.

    `inherited` has sockets that already listen, by address; the engine duplicates them.

    Raises:
        OSError: The address cannot be bound.
    """

    def __init__(
        self,
        settings: EdgeSettings,
        store: ObjectStore,
        *,
        clock: Clock,
        purge_log: LocalPurgeLog | None = None,
        data_dir: Path | None = None,
        inherited: Mapping[Address, Sequence[int]] | None = None,
    ) -> None:
        self.describe_training: Callable[[], list[Training]] = list
        self._settings = settings
        self._clock = clock
        self._store = store
        self._engine = _make_engine(store, settings.listen, inherited or {})
        self._startup_key, self._first_key = _install_startup_key(self._engine), b""
        self._background = BackgroundTasks()
        self.costs = OriginCosts(clock)
        self.decisions = DecisionLog(clock)
        self.purge_history = PurgeHistory(self._engine)
        self._collapser = CacheLocks(self._engine)
        self._upstreams = Upstreams(self._engine)
        self.overload = AdmissionRegistry(store.slab.hash, clock)
        self._geo = GeoDatabases(self._engine, settings)
        self._pools: dict[OriginSettings, OriginPool] = {}
        self._origins: dict[OriginsSettings, OriginSet] = {}
        self._health = HealthStore(data_dir)
        self._site_id_file = SiteIdFile(data_dir)
        self.purger: Purger | None = None
        self._purge_method: PurgeMethod | None = None
        if purge_log is not None:
            self.purger = Purger(store, purge_log, self.purge_history, clock, self._normalize)
            self._purge_method = PurgeMethod(self.purger, settings.purge_tokens, clock)
        self._object_api = ObjectApi(store, settings.object_api, clock)
        self._handler = Router(
            object_api=self._object_api,
            sites=SiteTable(self._open_site),
            clock=clock,
            purge_method=self._purge_method,
        )
        self._engine_fetches = EngineFetches(
            self._upstreams, self._handler, decisions=self.decisions, costs=self.costs
        )
        self.images = ImageQueries(self._engine, self._engine_fetches.queries)
        self._slot_queries = self._make_slot_queries()
        self.peers: PeerService | None = None
        self.topology: Topology | None = None
        self._cluster_work: dict[str, Callable[[], Coroutine[None, None, None]]] = {}
        self._cluster_tasks: list[asyncio.Task[None]] = []
        self.explainer = Explainer(
            self._engine,
            self._handler,
            self.overload,
            CacheInspector(store.slab, self._engine),
            self.decisions,
            self.purge_history,
            self._collapser,
            clock,
        )
        self.log_writer = AccessLogWriter(self._engine)
        self._bridge: Dispatcher | None = None
        self._text_every = settings.access_text_every
        self._checked, self.compiled_site_count = self._handler.sites, 0
        self.access = AccessFeed(self._engine.poll_access)
        self.agent = OnlineAgent(data_dir, self.access.cpu)
        self._buffer_monitor = BufferMonitor(self._engine, settings.listen.buffer_bytes_max)
        self.stale_budget = self._make_stale_registry()
        self.prediction = self._make_prediction()
        self._connect_learning()

    @property
    def port(self) -> int:
        """The bound TCP port, which the kernel chooses if port 0 is configured."""
        return self._engine.port

    @property
    def sites(self) -> SiteTable:
        """The table of active sites."""
        return self._handler.sites

    @property
    def tls(self) -> TlsEngine:
        """The engine's TLS interface, for installing certificates and ticket keys."""
        return self._engine

    def set_cookie_keys(self, keys: Sequence[bytes]) -> None:
        """Replace the secrets, newest first, that sign queue cookies, passes and peer redirects.

        What the startup key has signed stays valid with the first secret, if the engine has room.
        """
        self.overload.clients.cookies.set_keys(keys)
        self._first_key = self._first_key or keys[0]
        kept = [self._startup_key] if self._first_key in keys else []
        self._engine.control(Control.SET_CHALLENGE_KEYS, derive_keys([*keys, *kept]))

    def serve_acme_challenges(self, by_token: Mapping[bytes, bytes]) -> None:
        """Replace the key authorizations that are served for ACME HTTP-01 challenges."""
        self._engine_fetches.publish_acme_challenges(by_token)

    def serve_readiness(self, find_unready_reasons: Callable[[], Sequence[str]]) -> None:
        """Serve readiness checks on the edge port, using a callback that lists unready reasons."""
        self._handler.get_unready_reasons = find_unready_reasons

    def _get_unready_reasons(self) -> Sequence[str]:
        get_reasons = self._handler.get_unready_reasons
        return () if get_reasons is None else get_reasons()

    def watch_responses(self, listener: Callable[[RequestEvent, int], None]) -> None:
        """Register a callback for the request and outcome of each miss that the engine samples."""
        self._engine_fetches.on_response = listener

    def enable_peer_sharing(self, parts: PeerServiceParts) -> None:
        """Enable fetching misses from peers and serving objects to them. Call before `start`."""
        self.topology = Topology(parts.node, parts.control.metadata, self.access.activity)
        self.topology.list_origins = self._origins.keys
        self.topology.list_overloaded = self.overload.list_overloaded
        self.peers = PeerService(
            parts,
            self.topology,
            self._upstreams,
            queries=self._engine_fetches.queries,
            decisions=self.decisions,
            list_origins=self._origins.values,
            clock=self._clock,
        )
        self.peers.get_unready_reasons = self._get_unready_reasons
        self._handler.handle_peer_request = self.peers.handle
        self.explainer.find_peers = self.peers.find_holders
        self.explainer.find_owner = self._find_owner
        if self.prediction is not None:
            self.prediction.scheduler.relay.connect(self.peers, self._find_owner)

    def replicate_objects(self, log: ObjectLog) -> None:
        """Store uploaded objects in the cluster. Call between `enable_peer_sharing` and `start`."""
        assert self.peers is not None
        store, peers, copies = self._store, self.peers, self._settings.object_api.config.copies
        replica = ObjectReplica(store, self._engine, log, is_alone=peers.is_alone, copies=copies)
        cluster = ObjectCluster(store, replica, log, peers, self._clock, self._settings.object_api)
        self._object_api.cluster = cluster
        self._cluster_work["check objects"] = replica.run_checks
        self._cluster_work["move staged objects"] = replica.run_moves
        self._cluster_work["cancel object writes"] = replica.run_cancellations
        self._cluster_work["repair objects"] = ObjectRepair(store, cluster, log, peers).run

    def replicate_invalidations(self, has_peers: Callable[[], bool]) -> None:
        """Purge on all nodes what unsafe requests change. Call before `start`."""
        assert self.purger is not None
        queries = self._engine_fetches.queries
        invalidation = ClusterInvalidation(self._engine, queries, self.purger, has_peers)
        self._cluster_work["cluster invalidation"] = invalidation.run

    def make_background_fetcher(self, excluded: tuple[str, ...]) -> PrefetchFetcher:
        """Create a fetcher for background requests. `excluded` are patterns of private URLs."""
        return PrefetchFetcher(
            lambda: self._handler.sites,
            self._engine_fetches.background,
            self._engine,
            self.stale_budget.covers,
            self._store.slab,
            self._clock,
            excluded,
        )

    async def start(self, wait_for_cache: Callable[[], Awaitable[None]] | None = None) -> None:
        """Install the sites and start serving requests.

        Args:
            wait_for_cache: Awaited while purges are applied, but no connection is accepted yet.
        """
        if self.purger is not None:
            self.purger.start()  # Must run before the first hit is served.
        if self._object_api.cluster is not None:
            self._object_api.cluster.replica.start()  # The same holds for this.
        else:
            self._engine.control(Control.SET_STANDALONE, number=1)
        self._cluster_tasks = [keep_running(run, name) for name, run in self._cluster_work.items()]
        if wait_for_cache is not None:
            await wait_for_cache()
        error_headers = text_headers(self._clock.wall_s(), CacheStatus(detail=b"failure"))
        self.sites.ids = self._site_id_file.load()
        table = self._make_table(self._settings)
        await self._geo.require(table.geo_conditions)
        self._site_id_file.save(table.ids)
        self._health.start()
        self._install(self._settings, table)
        self._release_unused(self.sites.open())
        if self.peers is not None:
            self.peers.start()
        self._bridge = Dispatcher(
            self._engine,
            self._handler,
            self._engine_fetches.queries,
            on_fetch_event=self._engine_fetches.handle_event,
            on_wake=self.access.wake,
            error_headers=error_headers.without(b"date"),
        )
        self._bridge.start()
        self._buffer_monitor.start(self.access.activity)
        self.agent.start()
        if self.peers is not None:
            self.stale_budget.pool.start(self.peers)
        if self.prediction is not None:
            self.prediction.start()

    async def reload(self, settings: EdgeSettings) -> None:
        """Atomically replace the sites, for requests that begin from now on.

        Listeners, node limits and the object API keep their startup settings. Returns once every
        engine thread uses the new rules, so a new deny rule is enforced by then.

        Raises:
            ConfigError: A key file or a GeoIP database is not usable.
            OSError: An error page is no longer readable.
        """
        table = await asyncio.to_thread(self._make_table, settings)
        await self._geo.require(table.geo_conditions)
        await asyncio.to_thread(table.encode, self._text_every)
        if self._bridge is None:
            self._settings = settings  # Applied by `start`.
            return
        # After a crash, the file must not lack a restriction under which responses were stored.
        await asyncio.to_thread(self._site_id_file.save, table.ids)
        self._install(settings, table)
        for _ in table.open_gradually():
            await asyncio.sleep(0)
        self._release_unused(self.sites.open())
        while not self._engine.are_sites_settled():
            await asyncio.sleep(_SETTLE_POLL_S)

    async def check(self, settings: EdgeSettings) -> None:
        """Validate settings without applying them, raising the same errors as `reload`.

        The compiled rules are cached, which speeds up the following reload. A directory or socket
        that is not permitted is an error only here; after a reload, its origin would be down.
        """
        local = (settings.directories, settings.sockets)
        if errors := await asyncio.to_thread(find_local_origin_errors, *local):
            raise ConfigError("; ".join(errors), faults=tuple(errors))
        table = await asyncio.to_thread(self._make_table, settings)
        await self._geo.require(table.geo_conditions)

    async def probe_origin(self, settings: OriginSettings) -> str:
        """Connect to an origin as a fetch would. Return the error, or an empty string."""
        with self.open_pool(settings) as pool:
            return await pool.probe()

    @contextlib.contextmanager
    def open_pool(self, settings: OriginSettings) -> Iterator[OriginPool]:
        """Provide a temporary connection pool, for an origin that no site has to use."""
        pool = OriginPool(settings, self._upstreams)
        try:
            yield pool
        finally:
            pool.close()
            del self._upstreams.pools[pool.origin.number]

    async def drain(self, deadline_s: float) -> bool:
        """Stop accepting connections, and wait up to `deadline_s` for the open ones to end.

        The engine closes each when its requests have finished. Returns whether all have ended.
        """
        if self._bridge is None:
            return True
        self._engine.drain()
        if self.peers is not None:
            self.peers.drain()
        return await wait_until(lambda: not self._engine.stats()["connections_open"], deadline_s)

    async def finish(self, deadline_s: float) -> bool:
        """Drain, then close the remaining WebSockets. Return whether all connections have ended."""
        if await self.drain(deadline_s):
            return True
        has_tunnels = self._engine.stats()["tunnels_open"] > 0
        self._engine.end_tunnels()
        return has_tunnels and await self.drain(_CLOSE_FRAME_S)

    def probe_threads(self, count: int) -> int:
        """Probe the engine's threads. Return the ID of one that missed `count` probes, or 0."""
        return self._engine.probe_threads(count)

    def list_listeners(self) -> list[int]:
        """Return the descriptors of the listening sockets, which the engine still owns."""
        return self._engine.list_listeners()

    async def release(self, copy_bytes_max: int) -> dict[str, int]:
        """Release the cache file, the other files and the ports, but keep serving open requests.

        Call after `drain`. Returns the report of `ObjectStore.detach`.
        """
        await self._stop_cluster_work()
        if self.prediction is not None:
            await self.prediction.stop()
        if self.purger is not None:
            await self.purger.stop()
        await self.agent.stop()
        await self.overload.stop_saving()
        await self._health.stop()
        self._engine.pause()
        try:
            self._engine.close_http3()
            return self._store.detach(copy_bytes_max)
        finally:
            self._engine.resume()

    async def stop(self) -> None:
        """Stop immediately, aborting requests and fills and releasing all pins. Idempotent."""
        self.access.stop()
        await self._geo.stop()
        await self._upstreams.file_servers.stop()
        await self._stop_cluster_work()
        await self._health.stop()
        if self._bridge is None:
            if self.purger is not None:
                await self.purger.stop()
            self._buffer_monitor.stop()
            self._engine.stop()
            await self.overload.stop()
            if self.peers is not None:
                await self.peers.stop()
            return
        if self.prediction is not None:
            await self.prediction.stop()
        await self._bridge.stop()
        if self.peers is not None:
            await self.peers.stop()
        if self.purger is not None:
            await self.purger.stop()
        await self._background.stop()
        await self._slot_queries.stop()
        await self.images.stop()
        await self.agent.stop()
        for pool in self._pools.values():
            pool.close()
        await self.overload.stop()

    # ------------------------------------------------------------- statistics

    def stats(self) -> EdgeStats:
        """Return the engine's counters, merged with those kept in Python."""
        return {
            **self._engine.stats(),
            "buffer_bytes_max": self._buffer_monitor.budget_bytes,
            "handler_failures": 0 if self._bridge is None else self._bridge.count_failures(),
            "native_misses": self._engine_fetches.count_served(),
            "background_tasks": self._background.count + self._engine_fetches.count_background(),
            "sites_compiled": self.compiled_site_count,
        }

    def count_shed(self) -> int:
        """Return the number of 503 responses from overload protection."""
        return self.overload.clients.shed_count

    def read_site_counts(self) -> SiteCounts:
        """Return the response counters of each site since startup."""
        sites = self._handler.sites
        return SiteCounts(sites.rows, sites.titles, self._engine.read_site_counts(len(sites.rows)))

    def upstream_stats(self) -> dict[str, OriginStats]:
        """Return the counters and state of each origin, by URL."""
        return collect_origin_stats(self._pools.values(), self._origins.values())

    async def can_connect(self, url: str) -> bool:
        """Whether the configured origin with this URL accepts a test connection, including TLS."""
        pool = next((each for each in self._pools.values() if each.settings.url == url), None)
        return pool is None or not await pool.probe()

    def describe_prediction(self) -> Prediction | None:
        """Return the prediction and prefetch status, or None if prediction is disabled."""
        if self.prediction is None:
            return None
        return self.prediction.describe() | {"training": self.describe_training()}

    def set_access_sampling(self, every: int) -> None:
        """Log one in `every` requests to the access log; 0 logs none."""
        self._text_every = every
        self._engine.set_sites(self._handler.sites.encode(every))
        self._publish_fetch_settings()

    def drain_history(self) -> tuple[bytes, bytes]:
        """Return and remove the request history's packed samples and durations, 1 MiB at most."""
        poll = self._engine.poll_history
        return poll(HistoryPart.SAMPLES), poll(HistoryPart.DURATIONS)

    # ------------------------------------------------------------- helpers

    async def _stop_cluster_work(self) -> None:
        await self.stale_budget.pool.stop()
        tasks, self._cluster_tasks = self._cluster_tasks, []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if (cluster := self._object_api.cluster) is not None:
            await cluster.stop()
            cluster.replica.stop()

    def _connect_learning(self) -> None:
        queries, prediction = self._engine_fetches.queries, self.prediction
        slab, excluded = self._store.slab, self._settings.excluded_urls
        self.advice = AdviceCollector(
            queries, lambda: self.sites, self.access, slab, self._clock, excluded_urls=excluded
        )
        self.stale_budget.register(queries)
        for topic in early_hints.TOPICS:
            queries.register(
                topic, prediction.early_hints.receive if prediction else lambda _: None
            )
        queries.register(
            speculation_rules.TOPIC,
            prediction.speculation.serve if prediction else lambda query: query.reply(b"{}"),
        )
        self.purge_history.on_purge = self.stale_budget.record_purge
        self.explainer.may_serve_stale = self.stale_budget.covers_now
        if self.prediction is not None:
            self.purge_history.on_purge_ended = self.prediction.record_purge

    def _make_prediction(self) -> Pipeline | None:
        settings = self._settings.prediction
        if settings is None:
            return None
        return Pipeline(
            settings,
            self.access,
            self._store,
            self.make_background_fetcher(settings.patterns.exclude or ()),
            self._clock,
            LearnedValues(self._engine),
            self.agent,
        )

    def _find_owner(self, key: bytes) -> int | None:
        """Return the peer that owns a primary cache key, or None if this node does."""
        authority = key.partition(b"://")[2].partition(b"/")[0]
        if self.peers is None or (site := self.sites.find(authority)) is None:
            return None
        origins, scope = [site.origins.own.settings], site.rules.config.peer_scope
        return self.peers.find_owner(key, origins, is_cluster_wide=scope == "cluster")

    def _normalize(self, selector: Selector) -> Selector:
        return self.sites.normalize_selector(selector)

    def _make_table(self, settings: EdgeSettings) -> SiteTable:
        """Compile the site table. This is the only step of a reload that can fail. Thread-safe."""
        table = SiteTable(self._open_site, settings, self._handler.sites, self._checked)
        self._checked = table
        self.compiled_site_count += table.compiled_count
        return table

    def _install(self, settings: EdgeSettings, table: SiteTable) -> None:
        """Activate a compiled site table. Cannot fail."""
        self._health.configure(settings.sites)
        self._engine.set_sites(table.encode(self._text_every))
        self._handler.sites, self._settings, self._checked = table, settings, table
        if table.has_changed_sites:
            self.decisions.clear()
        if table.lost_hosts and self.prediction is not None:
            self.prediction.forget_links(table.lost_hosts)
        self._publish_fetch_settings()
        self.explainer.knows_schemes = settings.is_tls_enabled or bool(settings.trusted_proxies)
        self._object_api.serves_sites = bool(settings.sites)
        if self._purge_method is not None:
            self._purge_method.set_allowed_clients(
                settings.purge_from, proxies=settings.trusted_proxies
            )
            self._purge_method.set_tag_headers(
                site.rules.purge.request_header_name for site in settings.sites if site.rules
            )
        self._engine_fetches.publish_routing()
        self._handler.objects_require_https = settings.requires_client_certificates

    def _release_unused(self, handlers: Sequence[Site]) -> None:
        """Drop the origins and other state that none of the open sites uses."""
        self.overload.install((handler.rules, handler.origins.urls) for handler in handlers)
        self.stale_budget.retain({handler.rules.title for handler in handlers})
        used = {id(each) for handler in handlers for each in handler.origins.sets}
        for gone in [each for each in self._origins.values() if id(each) not in used]:
            self._origins.pop(gone.settings).stop_probes()
            self._health.detach(gone)
        pools = {id(member.pool) for each in self._origins.values() for member in each.members}
        for pool in [each for each in self._pools.values() if id(each) not in pools]:
            self._pools.pop(pool.settings).retire()

    def _publish_fetch_settings(self) -> None:
        """Complete the engine's new site table. `_open_site` adds the sites that open later."""
        for handler in self._handler.sites.list_open():
            self._engine_fetches.publish_site(handler, self._settings)

    def _make_slot_queries(self) -> SlotQueries:
        return SlotQueries(
            self._engine_fetches.queries,
            lambda origin: self._upstreams.pools[origin].slots,
            lambda authority: (
                self.overload.get_classifier(site.rules)
                if (site := self.sites.find(authority))
                else None
            ),
        )

    def _make_stale_registry(self) -> StaleRegistry:
        slab = self._store.slab
        return StaleRegistry(slab, self.agent, self.access, self._clock, lambda: self.sites)

    def _open_site(self, site: SiteSettings, rules: SiteRules) -> Site:
        origins = SiteOrigins(rules, [self._open_origins(each) for each in site.origin_sets])
        for each in origins.sets:
            self._health.attach(site.title, each)
        handler = self._make_site(site, rules, origins)
        self._engine_fetches.publish_site(handler, self._settings)
        return handler

    def _open_origins(self, origin_settings: OriginsSettings) -> OriginSet:
        if (origins := self._origins.get(origin_settings)) is None:
            for member in origin_settings.members:
                if member.origin not in self._pools:
                    admission = self.overload.get_controller(member.origin.url)
                    self._pools[member.origin] = OriginPool(
                        member.origin, self._upstreams, admission
                    )
            pools = [self._pools[member.origin] for member in origin_settings.members]
            origins = self._origins[origin_settings] = OriginSet(
                origin_settings, pools, self._upstreams, clock=self._clock
            )
            origins.start_probes(self._background.spawn)
            if self.peers is not None:
                self.peers.add_origins(origin_settings)
        return origins

    def _make_site(self, site: SiteSettings, rules: SiteRules, origins: SiteOrigins) -> Site:
        self.overload.add_site(rules, sorted(origins.urls))
        cdn_id = self._settings.cdn_id.encode("ascii")
        policy = make_policy(site, rules)
        if site.adaptive_ttl and self.prediction is not None:
            policy = replace(policy, has_adaptive_ttl=True)
        staleness = SiteStaleness(
            self.stale_budget,
            rules.config,
            policy,
            site.outdated_one_in,
            should_project=self.prediction is not None,
        )
        opened = Site(
            rules=rules,
            policy=policy,
            origins=origins,
            decisions=self.decisions,
            has_staleness_budget=staleness.is_active,
            cdn_id=cdn_id,
        )
        self.stale_budget.sites[opened] = staleness
        return opened
