"""The edge of a node: the client-facing caching proxy.

`EdgeService` owns the edge engine, the sites and the origin pools. It knows features only through
`neuro.edge.feature`. It does not read configuration files, and the caller owns the object store.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.abi import calls
from neuro.abi.constants import HistoryPart
from neuro.edge.displayed_prefetches import DisplayedPrefetches
from neuro.edge.engine_fetches import EngineFetches
from neuro.edge.geo_databases import GeoDatabases
from neuro.edge.origins.health_store import HealthStore
from neuro.edge.origins.origin_set import OriginSet
from neuro.edge.origins.pool import OriginPool, Upstreams
from neuro.edge.origins.slot_queries import SlotQueries
from neuro.edge.origins.stats_summary import collect_origin_stats
from neuro.edge.origins.url_origin_stats import OriginCosts
from neuro.edge.peers.service import PeerService
from neuro.edge.router import Router
from neuro.edge.site_cutoffs import SiteCutoffs
from neuro.edge.sites.cache_decision_log import DecisionLog
from neuro.edge.sites.cache_rules_hash import digest_rules
from neuro.edge.sites.challenge_page import derive_keys
from neuro.edge.sites.site import Site
from neuro.edge.sites.site_identity import SiteIdFile
from neuro.edge.sites.site_origins import SiteOrigins
from neuro.edge.sites.site_policy_builder import make_policy
from neuro.edge.sites.site_table import SiteTable
from neuro.edge.sites.stale_rules import StaleRules
from neuro.engine.access_log import AccessLogWriter
from neuro.engine.access_log_feed import AccessFeed
from neuro.engine.background_tasks import BackgroundTasks
from neuro.engine.buffer_memory_monitor import BufferMonitor
from neuro.engine.event_dispatcher import Dispatcher
from neuro.engine.http.caching import CacheStatus
from neuro.engine.synthetic_responses import text_headers
from neuro.util.service import Service
from neuro.util.tasks import wait_until

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Callable,
        Collection,
        Mapping,
        Sequence,
    )
    from pathlib import Path

    from neuro.edge.feature import Features
    from neuro.edge.peers.service import PeerServiceParts
    from neuro.edge.site_cutoffs import Summary
    from neuro.edge.sites.site_identity import SiteIds
    from neuro.edge.sites.site_rules import SiteRules
    from neuro.engine.settings import (
        EdgeSettings,
        ListenSettings,
        OriginSettings,
        OriginsSettings,
        SiteSettings,
    )
    from neuro.engine.storage import ObjectStore
    from neuro.telemetry.schemas.counters import EdgeStats, OriginStats
    from neuro.telemetry.site_metrics import SiteCounts
    from neuro.util.clock import Clock
    from neuro.util.service import Commit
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
    calls.set_challenge_keys(engine, derive_keys([key]))
    return key


class EdgeService(Service):
    """A node's caching proxy. It binds on construction, and accepts connections within `serve`.

    Args:
        inherited: Sockets that already listen, by address. The engine duplicates them.
        get_unready_reasons: Decides the readiness checks on the edge port.

    Raises:
        OSError: The address cannot be bound.
    """

    def __init__(
        self,
        settings: EdgeSettings,
        store: ObjectStore,
        features: Features,
        *,
        clock: Clock,
        data_dir: Path | None = None,
        inherited: Mapping[Address, Sequence[int]] | None = None,
        get_unready_reasons: Callable[[], Sequence[str]] | None = None,
    ) -> None:
        self.settings, self.store, self.clock, self.data_dir = settings, store, clock, data_dir
        self.engine = engine = _make_engine(store, settings.listen, inherited or {})
        self.sites = self._checked = SiteTable(self._open_site)
        self.compiled_site_count = 0
        self.displayed_prefetches = DisplayedPrefetches(engine)
        self.costs, self.decisions = OriginCosts(clock), DecisionLog(clock)
        self.upstreams = Upstreams(engine)
        self.fetches = EngineFetches(
            self.upstreams, self.get_sites, decisions=self.decisions, costs=self.costs
        )
        self.queries = self.fetches.queries
        self._slot_queries = SlotQueries(self.queries, self.upstreams, self._find_site_title)
        self.router = Router(engine, self.queries, self.get_sites, clock, get_unready_reasons)
        self.access = AccessFeed(engine.poll_access, lambda: calls.find_saturated_ms(engine) or 0)
        self.log_writer = AccessLogWriter(engine)
        self.cutoffs = SiteCutoffs(engine, clock, data_dir)
        self.peers: PeerService | None = None
        """None without a cluster."""
        self.is_serving = asyncio.Event()
        """Set once the sites are installed and the engine runs."""
        self._features = features
        self._startup_key, self._first_key = _install_startup_key(engine), b""
        self._text_every = settings.access_text_every
        self._pools: dict[OriginSettings, OriginPool] = {}
        self._origins: dict[OriginsSettings, OriginSet] = {}
        self.origins_by_url: dict[str, list[OriginSet]] = {}
        """The open origin sets, by the URL of each of their members."""
        self._site_id_file = SiteIdFile(data_dir)
        self._health = HealthStore(data_dir)
        self._file_writers = contextlib.AsyncExitStack()  # `release` stops them early.
        self._pollers = contextlib.AsyncExitStack()  # They must not use an engine that is stopping.
        self._background = BackgroundTasks()
        self.geo = GeoDatabases(engine, settings)
        self._buffer_monitor = BufferMonitor(
            engine, settings.listen.buffer_bytes_max, self.access.activity
        )
        error_headers = text_headers(clock.wall_s(), CacheStatus(detail=b"failure"))
        self._dispatcher = Dispatcher(
            engine,
            self.router,
            self.queries,
            on_fetch_event=self.fetches.handle_event,
            on_wake=self.access.wake,
            error_headers=error_headers.without(b"date"),
        )

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self._background, self._pollers:
            for service in (self.upstreams.file_servers, self.geo, self.access):
                await self._pollers.enter_async_context(service)
            yield
        for pool in self._pools.values():
            pool.close()
        self.engine.stop()  # This closes the listeners, if the edge has never served.

    def get_sites(self) -> SiteTable:
        """Return the active site table, which each reload replaces."""
        return self.sites

    @property
    def port(self) -> int:
        """The bound TCP port, which the kernel chooses if port 0 is configured."""
        return self.engine.port

    def set_cookie_keys(self, keys: Sequence[bytes]) -> None:
        """Replace the secrets, newest first, that sign passes and peer redirects.

        What the startup key has signed stays valid with the first secret, if the engine has space.
        """
        self._first_key = self._first_key or keys[0]
        kept = [self._startup_key] if self._first_key in keys else []
        calls.set_challenge_keys(self.engine, derive_keys([*keys, *kept]))

    def enable_peer_sharing(self, parts: PeerServiceParts) -> PeerService:
        """Fetch misses from peers and serve objects to them. Call before creating features."""
        self.peers = PeerService(
            parts,
            self.upstreams,
            queries=self.queries,
            decisions=self.decisions,
            origins=self.origins_by_url,
            get_sites=self.get_sites,
            activity=self.access.activity,
            clock=self.clock,
        )
        self.router.register("peer", self.peers.handle)
        return self.peers

    @contextlib.asynccontextmanager
    async def serve(self) -> AsyncIterator[None]:
        """Install the sites and serve requests. The exit aborts requests and releases all pins.

        Raises:
            ConfigError, OSError: As for `prepare`.
        """
        # Raft is already running, and thousands of sites would stop its heartbeats.
        saved_ids = self._site_id_file.load()
        table = await asyncio.to_thread(self._make_table, self.settings, saved_ids)
        summaries = await asyncio.to_thread(self.cutoffs.summarize, self.settings)
        await self.geo.require(table.geo_conditions)
        self._site_id_file.save(table.ids)
        self.cutoffs.restore_ids(saved_ids.values())
        async with self._file_writers:
            await self._file_writers.enter_async_context(self._health)
            self._file_writers.push_async_callback(self.cutoffs.save)  # A save may have failed.
            self._install(self.settings, table, summaries)
            await self.cutoffs.save()
            self._release_unused(table.open())
            peers = self.peers or contextlib.nullcontext()
            async with (
                peers,
                self._slot_queries,
                self._dispatcher,
                self._pollers,
                self._buffer_monitor,
            ):
                self.is_serving.set()
                yield
                await self._file_writers.aclose()  # Aborted fetches are not failures of origins.

    async def prepare(self, settings: EdgeSettings) -> Commit:
        """Compile new sites. The commit replaces them for the requests that begin after it.

        Listeners, node limits and the object API keep their startup settings. This saves the new
        site IDs, so it must be the last step before the commit. Follow that with `settle`.

        Raises:
            ConfigError: A key file or a GeoIP database is not usable.
            OSError: An error page is no longer readable.
        """
        table = await asyncio.to_thread(self._make_table, settings)
        await self.geo.require(table.geo_conditions)
        await asyncio.to_thread(table.encode, self._text_every)
        if not self.is_serving.is_set():
            return partial(self._install_later, settings)
        summaries = await asyncio.to_thread(self.cutoffs.summarize, settings)
        # After a crash, the file must not lack a restriction under which responses were stored.
        await asyncio.to_thread(self._site_id_file.save, table.ids)
        return partial(self._install, settings, table, summaries)

    async def settle(self) -> None:
        """Open the new sites, and wait until every engine thread enforces their rules."""
        if not self.is_serving.is_set():
            return
        for _ in self.sites.open_gradually():
            await asyncio.sleep(0)
        self._release_unused(self.sites.open())
        while not self.engine.are_sites_settled():
            await asyncio.sleep(_SETTLE_POLL_S)
        await self.cutoffs.save()

    async def check(self, settings: EdgeSettings) -> None:
        """Validate settings without applying them, raising the same errors as `prepare`.

        The compiled rules are cached, which speeds up the following reload.
        """
        table = await asyncio.to_thread(self._make_table, settings)
        await self.geo.require(table.geo_conditions)

    async def probe_origin(self, settings: OriginSettings) -> str:
        """Connect to an origin as a fetch would. Return the error, or an empty string."""
        pool = OriginPool(settings, self.upstreams)
        try:
            return await pool.probe()
        finally:
            pool.close()
            del self.upstreams.pools[pool.origin.number]

    async def drain(self, deadline_s: float) -> bool:
        """Stop accepting connections, and wait up to `deadline_s` for the open ones to end.

        The engine closes each when its requests have finished. Returns whether all have ended.
        """
        if not self.is_serving.is_set():
            return True
        self.engine.drain()
        if self.peers is not None:
            self.peers.drain()
        return await wait_until(lambda: not self.engine.stats()["connections_open"], deadline_s)

    async def finish(self, deadline_s: float) -> bool:
        """Drain, then close the remaining WebSockets. Return whether all connections have ended."""
        if await self.drain(deadline_s):
            return True
        has_tunnels = self.engine.stats()["tunnels_open"] > 0
        self.engine.end_tunnels()
        return has_tunnels and await self.drain(_CLOSE_FRAME_S)

    async def release(self, copy_bytes_max: int) -> dict[str, int]:
        """Release the cache file, the other files and the ports, but keep serving open requests.

        Call it after `drain`, when the features have exited.
        Returns the report of `ObjectStore.detach`.
        """
        await self._file_writers.aclose()
        self.engine.pause()
        try:
            self.engine.close_http3()
            return self.store.detach(copy_bytes_max)
        finally:
            self.engine.resume()

    # ------------------------------------------------------------- statistics

    def stats(self) -> EdgeStats:
        """Return the engine's counters, merged with those kept in Python."""
        return {
            **self.displayed_prefetches.read_stats(),
            "buffer_bytes_max": self._buffer_monitor.budget_bytes,
            "handler_failures": self._dispatcher.count_failures(),
            "native_misses": self.fetches.count_served(),
            "background_tasks": self._background.count + self.fetches.count_background(),
            "sites_compiled": self.compiled_site_count,
        }

    def read_site_counts(self) -> SiteCounts:
        """Return the response counters of each site since startup."""
        return self.displayed_prefetches.read_site_counts(self.sites)

    def upstream_stats(self) -> dict[str, OriginStats]:
        """Return the counters and state of each origin, by URL."""
        return collect_origin_stats(self._pools.values(), self._origins.values())

    def read_origin_stats(self, urls: Collection[str]) -> dict[str, OriginStats]:
        """Like `upstream_stats`, but only for those of `urls` that are in use."""
        sets = {each for url in urls for each in self.origins_by_url.get(url, ())}
        pools = {member.pool for each in sets for member in each.members}
        return collect_origin_stats((each for each in pools if each.settings.url in urls), sets)

    async def can_connect(self, url: str) -> bool:
        """Whether the configured origin with this URL accepts a test connection, including TLS."""
        pools = (m.pool for each in self.origins_by_url.get(url, ()) for m in each.members)
        pool = next((each for each in pools if each.settings.url == url), None)
        return pool is None or not await pool.probe()

    def set_access_sampling(self, every: int) -> None:
        """Log one in `every` requests to the access log; 0 logs none."""
        self._text_every = every
        self.engine.set_sites(self.sites.encode(every))
        self._publish_fetch_settings()

    def drain_history(self) -> tuple[bytes, bytes]:
        """Return and remove the request history's packed samples and durations, 1 MiB at most."""
        poll = self.engine.poll_history
        return poll(HistoryPart.SAMPLES), poll(HistoryPart.DURATIONS)

    # ------------------------------------------------------------- helpers

    def _find_site_title(self, authority: bytes) -> str:
        return self.sites.find_title(authority)

    def _make_table(self, settings: EdgeSettings, saved_ids: SiteIds | None = None) -> SiteTable:
        """Compile the site table. Thread-safe."""
        table = SiteTable(self._open_site, settings, self.sites, self._checked, saved_ids=saved_ids)
        self._checked = table
        self.compiled_site_count += table.compiled_count
        return table

    def _install_later(self, settings: EdgeSettings) -> None:
        """Leave the settings to `serve`."""
        self.settings = settings

    def _install(
        self, settings: EdgeSettings, table: SiteTable, summaries: Mapping[str, Summary]
    ) -> None:
        """Activate a compiled site table. Cannot fail."""
        self.cutoffs.install(settings, table, summaries)
        self._health.configure(settings.sites)
        self._resize_pools(settings)
        calls.set_local_alias(self.engine, table.local_alias)
        self.engine.set_sites(table.encode(self._text_every))
        self.sites, self.settings, self._checked = table, settings, table
        if table.has_changed_sites:
            self.decisions.clear()
        self._publish_fetch_settings()
        for feature in self._features:
            feature.install_sites(settings, table)

    def _resize_pools(self, settings: EdgeSettings) -> None:
        """Keep the pools whose limit is all that changes. A new pool would add its limit to the
        requests that the old one still serves.
        """
        configured = self._list_pooled_origins(settings)
        unused = self._pools.keys() - configured
        previous: dict[OriginSettings, list[OriginSettings]] = {}
        for origin in self._pools:
            if origin in unused:
                previous.setdefault(origin.without_limit(), []).append(origin)
        for origin in configured:
            if origin not in self._pools and (matches := previous.get(origin.without_limit())):
                pool = self._pools[origin] = self._pools.pop(matches.pop(0))
                pool.set_limit(origin)

    def _list_pooled_origins(self, settings: EdgeSettings) -> list[OriginSettings]:
        """Return the origins in `settings` for whose URL there is a pool."""
        urls = {origin.url for origin in self._pools}
        return [each for site in settings.sites for each in site.list_origins() if each.url in urls]

    def _release_unused(self, handlers: Sequence[Site]) -> None:
        """Drop the state that no open site uses, and the pools of origins that were removed."""
        for feature in self._features:
            feature.retain_sites(handlers)
        used = {id(each) for handler in handlers for each in handler.origins.sets}
        for gone in [each for each in self._origins.values() if id(each) not in used]:
            self._close_origins(gone)
        # A changed site may not open until its next request, and then needs its pool again.
        for origin in self._pools.keys() - self._list_pooled_origins(self.settings):
            self._pools.pop(origin).retire()

    def _publish_fetch_settings(self) -> None:
        """Complete the engine's new site table. `_open_site` adds the sites that open later."""
        for handler in self.sites.list_open():
            self.fetches.publish_site(handler, self.settings)

    def _open_site(self, site: SiteSettings, rules: SiteRules) -> Site:
        origins = SiteOrigins(rules, [self._open_origins(each) for each in site.origin_sets])
        for each in origins.sets:
            self._health.attach(site.title, each)
            for member in each.members:
                self.upstreams.activity.add(member.pool)
        handler = Site(
            rules=rules,
            policy=make_policy(site, rules),
            rules_digest=digest_rules(site, rules.config),
            origins=origins,
            decisions=self.decisions,
            stale_rules=StaleRules(rules.config.stale, site.outdated_one_in),
            cdn_id=self.settings.cdn_id.encode("ascii"),
        )
        for feature in self._features:
            handler = feature.open_site(site, handler)
        self.fetches.publish_site(handler, self.settings)
        return handler

    def _open_origins(self, origin_settings: OriginsSettings) -> OriginSet:
        if (origins := self._origins.get(origin_settings)) is None:
            for member in origin_settings.members:
                if member.origin not in self._pools:
                    self._pools[member.origin] = OriginPool(member.origin, self.upstreams)
            pools = [self._pools[member.origin] for member in origin_settings.members]
            origins = self._origins[origin_settings] = OriginSet(
                origin_settings, pools, self.upstreams, clock=self.clock
            )
            for url in origins.urls:
                self.origins_by_url.setdefault(url, []).append(origins)
            origins.start_probes(self._background.spawn)
            if self.peers is not None:
                self.peers.add_origins(origins)
        return origins

    def _close_origins(self, origins: OriginSet) -> None:
        self._origins.pop(origins.settings).stop_probes()
        self._health.detach(origins)
        for member in origins.members:
            self.upstreams.activity.add(member.pool)
        for url in origins.urls:
            self.origins_by_url[url].remove(origins)
            if not self.origins_by_url[url]:
                del self.origins_by_url[url]
        if self.peers is not None:
            self.peers.remove_origins(origins)
