"""One node: the product's background checks, on models of the engine, the network and the log."""

from __future__ import annotations

import asyncio
import contextlib
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final
from zlib import crc32

from neuro.abi.records import Finding
from neuro.cluster.coordination.member_calls import HEARTBEAT_TIMEOUT_S, CallFailed
from neuro.config.sites.checks import ChecksConfig
from neuro.edge.parsing import worker
from neuro.edge.sites.stale_rules import StaleRules
from neuro.engine.cache.change_rates import CachedCopy, ChangeRates, classify
from neuro.engine.cache.key import primary_of
from neuro.engine.cache.purge_rule import Purge, Selector, SelectorKind, make_replacement_actor
from neuro.engine.cpu_budget import Level, Load
from neuro.engine.settings import BackgroundLimits
from neuro.features.freshness.comparison.fetch_results import FetchResults
from neuro.features.freshness.comparison.page_comparer import PageComparer
from neuro.features.freshness.sending.sender import Sender
from neuro.features.freshness.watching.site_report import describe_site
from neuro.features.freshness.watching.watchers import Watchers
from tests.features.freshness.sim.cache import PEER_S, Engine, Slab
from tests.features.freshness.sim.disk import Disk
from tests.features.freshness.sim.origin import HOST, SECOND_HOST
from tests.features.freshness.sim.scenario import REQUESTS_PER_S

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterator

    from neuro.abi.encoding import Topic
    from neuro.cluster.coordination.member_calls import Procedure
    from neuro.features.freshness.comparison.fetch_results import FetchedObject
    from neuro.features.freshness.status import SiteChecks
    from tests.features.freshness.sim.cache import Stored
    from tests.features.freshness.sim.scenario import Scenario
    from tests.features.freshness.sim.world import World

COMMIT_S: Final = 0.5
"""The time for which purges are batched, as in neuro/features/purge/outbox.py."""
DISK_READ_S: Final = 0.01
_NO_LIMIT: Final = 10**9


class _IdleCpu(contextlib.nullcontext[None]):
    def get_load(self) -> Load:
        return Load(next(iter(Level)))


class _Parser:
    """The worker's tasks, in this process."""

    async def run_task(self, name: str, body: bytes, *arguments: object) -> Any:
        return worker._TASKS[name](body, *arguments)


class _Transfers:
    async def load(self, stored: Stored, offset: int, length: int) -> None:
        if not stored.is_in_memory:
            await asyncio.sleep(DISK_READ_S)
        stored.load(offset, length)


def _make_site(scenario: Scenario, title: str) -> Any:
    hosts = [title]
    if title == HOST and scenario.has_wildcard_host:
        hosts = ["*"]
    elif title == HOST and scenario.has_second_host:
        hosts.append(SECOND_HOST)
    checks = ChecksConfig(
        origin_percent=scenario.origin_percent,
        requests_per_s_max=REQUESTS_PER_S,
        sitemap=scenario.configured_sitemap,
    )
    config = SimpleNamespace(
        hosts=hosts,
        checks=checks,
        peer_scope="region",
        public_url="",
    )
    table = SimpleNamespace(make_key=lambda *parts: b"%b://%b%b" % parts)
    member = SimpleNamespace(origin=SimpleNamespace(directory=None))
    origins = SimpleNamespace(url="http://origin", settings=SimpleNamespace(members=[member]))
    return SimpleNamespace(
        has_checks=True,
        stale_rules=StaleRules((), default_one_in=1_000 if scenario.allows_stale else 0),
        rules=SimpleNamespace(title=title, hosts=hosts, config=config, table=table),
        origins=SimpleNamespace(own=origins, sets=[origins]),
    )


class Node:
    """A node. The object is also its peer service, its calls and its purge feature."""

    def __init__(self, world: World, number: int) -> None:
        self.world = world
        self.number = number
        self.slab = Slab()
        self.disk = Disk()
        self.engine = Engine(self)
        self.is_running = False
        self.is_isolated = False
        self.members: list[int] = []
        """The other nodes that this one takes to be alive."""
        self.route_listeners: list[Callable[[], None]] = []
        self.calls = self
        self._handlers: dict[Topic[Any, Any] | str, Callable[[Any], Any]] = {}
        self._access_readers: list[Callable[[bytes], object]] = []
        self._purge_listeners: list[Any] = []
        self._outbox: dict[tuple[bytes, int], None] = {}
        self._titles = [HOST, *world.origin.neighbors]
        self._sites = {title: _make_site(world.scenario, title) for title in self._titles}
        self._log_position = 0
        self._is_committing = False
        self._tasks: set[asyncio.Task[Any]] = set()
        self._services = contextlib.AsyncExitStack()

    # ------------------------------------------------------------- lifecycle

    async def start(self, *, opening_s: float = 0.0) -> None:
        """Assemble the parts as `FreshnessFeature` does.

        Args:
            opening_s: The time for which the node gets messages before it has opened its sites.
        """
        edge, cpu = self._make_edge(), _IdleCpu()
        untyped: Any = SimpleNamespace(parser=_Parser(), cpu=cpu, node=self, engine=self.engine)
        self._rates = ChangeRates()
        limits = BackgroundLimits(requests_per_s_max=_NO_LIMIT, bytes_per_min_max=_NO_LIMIT)
        self.sender = Sender(lambda: edge.sites, untyped.cpu, limits)
        comparer = PageComparer(edge.store.slab, untyped.parser, untyped.cpu, edge.clock)
        self.watchers = Watchers(
            edge,
            self,
            node=self.number,
            fetcher=untyped.engine,
            parser=untyped.parser,
            comparer=comparer,
            sender=self.sender,
            rates=self._rates,
            checked=untyped.engine,
        )
        FetchResults(edge, comparer).listeners += [self._learn, self.watchers.record_fetch]
        for service in (comparer, self.sender, self.watchers):
            await self._services.enter_async_context(service)
        self.watchers.set_sites([] if opening_s else [*self._sites.values()])
        if opening_s:
            edge.is_serving.clear()
            self.world.loop.call_later(opening_s, edge.is_serving.set)
        self.is_running = True
        self.apply_log()

    async def stop(self, *, is_crash: bool = False) -> None:
        """End the process. The cache and the pending purges are kept. A crash saves nothing."""
        self.is_running = False
        files = dict(self.disk.files)
        await self._services.aclose()
        if is_crash:
            self.disk.files = files
        self.engine.restart()
        self._handlers.clear()
        self._access_readers.clear()
        self._purge_listeners.clear()
        self.route_listeners.clear()

    def reload(self) -> None:
        """Apply new settings of the site, which replaces its watcher."""
        self._sites[HOST] = _make_site(self.world.scenario, HOST)
        self.watchers.set_sites([*self._sites.values()])

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        task = self.world.loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def find_site_id(self, host: str) -> int:
        """Return the number of the site that has a host name, counting from 1."""
        return 1 + self._titles.index(host) if host in self._sites else 1

    def _find_title(self, authority: bytes) -> str:
        host = authority.partition(b":")[0].decode()
        if host in self._sites:
            return host
        return HOST if self.world.scenario.has_wildcard_host or host == SECOND_HOST else ""

    def _make_edge(self) -> Any:
        sites = SimpleNamespace(
            titles=self._titles,
            find=lambda authority: self._sites.get(self._find_title(authority)),
            find_title=self._find_title,
            find_id=self.find_site_id,
            open_checked=tuple,
            list_open=lambda: [*self._sites.values()],
        )
        configs = (SimpleNamespace(title=title, has_checks=True) for title in self._titles)
        site_settings = [SimpleNamespace(rules=config) for config in configs]
        previous = "killed" if self.disk.files else "none"
        is_serving = asyncio.Event()
        is_serving.set()
        return SimpleNamespace(
            port=80,
            data_dir=self.disk,
            is_serving=is_serving,
            clock=self.world,
            peers=self if self.world.scenario.node_count > 1 else None,
            settings=SimpleNamespace(excluded_urls=(), lacks_revision=False, sites=site_settings),
            queries=SimpleNamespace(register=self._handlers.__setitem__),
            store=SimpleNamespace(
                slab=self.slab,
                transfers=_Transfers(),
                restore_status=lambda: SimpleNamespace(is_scanning=False, previous=previous),
            ),
            access=SimpleNamespace(
                cpu=_IdleCpu(),
                add_budget=lambda _: SimpleNamespace(sample=range),
                subscribe=self._subscribe,
            ),
            sites=sites,
            get_sites=lambda: sites,
        )

    def _learn(self, fetched: FetchedObject) -> None:
        report = fetched.report
        if fetched.finding != Finding.UNKNOWN and not report.is_check:
            kind = classify(report.content_type)
            previous = CachedCopy.from_key(fetched.key, kind, report.born_s, report.expires_s)
            is_changed = fetched.finding == Finding.CHANGED
            self._rates.record(previous, self.world.wall_s(), is_changed=is_changed)

    def read_status(self) -> SiteChecks | None:
        """Return the status of the site, if this node watches it."""
        watcher = self.watchers.by_site.get(HOST) if self.is_running else None
        return None if watcher is None else describe_site(watcher, self.number, self.world.wall_s())

    # ------------------------------------------------- the engine's messages

    def notify[Payload](self, topic: Topic[Payload, None], key: bytes, payload: Payload) -> None:
        if self.is_running:
            request = SimpleNamespace(key=key, authority=HOST.encode())
            self._handlers[topic](SimpleNamespace(request=request, payload=payload))

    def _subscribe(self, pick: Callable[[bytes], object]) -> None:
        self._access_readers.append(pick)

    def record_access(self, record: bytes) -> None:
        for read in self._access_readers:
            read(record)

    # ----------------------------------------------------------------- peers

    def is_alone(self) -> bool:
        return not self.members

    def list_members(self) -> list[int]:
        return self.members

    def list_peers(self) -> list[int]:
        return self.members

    def list_owners(self, *_: object, is_cluster_wide: bool = False) -> list[int]:
        find_region = self.world.scenario.find_region
        region = find_region(self.number)
        return [each for each in (self.number, *self.members) if find_region(each) == region]

    def find_owner(self, key: bytes, *_: object, is_cluster_wide: bool = False) -> int | None:
        digest = crc32(key, self.world.seed)
        owner = max(self.list_owners(), key=lambda node: hash((digest, node)))
        return None if owner == self.number else owner

    def find_site_owner(self, key: bytes) -> int | None:
        return self.find_owner(key) if self.members else None

    @contextlib.contextmanager
    def offer(self, procedure: Procedure[Any, Any], handler: Any) -> Iterator[None]:
        self._handlers[procedure.name] = handler
        yield

    async def call(self, node: int, procedure: Procedure[Any, Any], request: object) -> Any:
        await asyncio.sleep(PEER_S)
        if self.world.can_reach(self.number, node):
            reply = await self.world.nodes[node]._handlers[procedure.name](request)
            if self.world.can_reach(self.number, node):
                return reply
        if node in self.members:
            await asyncio.sleep(HEARTBEAT_TIMEOUT_S)
        raise CallFailed(f"node {node} does not respond")

    call_with_heartbeats = call

    # ---------------------------------------------------------------- purges

    def add_listener(self, listener: Any) -> None:
        self._purge_listeners.append(listener)

    def replace_copies(self, key: bytes, exempt_node: int) -> None:
        if self.world.scenario.node_count > 1:
            self._outbox[key, exempt_node] = None
            if not self._is_committing:
                self._is_committing = True
                self.world.loop.call_later(COMMIT_S, self._commit)

    def _commit(self) -> None:
        if not self.world.has_quorum(self):
            self.world.loop.call_later(COMMIT_S, self._commit)
            return
        self._is_committing = False
        self.world.append_purges([*self._outbox])
        self._outbox.clear()

    def apply_log(self) -> None:
        """Apply the purges that this node has not seen yet, if it can read them."""
        if not self.is_running or self.is_isolated:
            return
        for batch in self.world.log[self._log_position :]:
            for key, exempt_node in batch:
                if exempt_node != self.number:
                    self.purge(Selector(SelectorKind.URL, key), make_replacement_actor(exempt_node))
        self._log_position = len(self.world.log)

    def purge(self, selector: Selector, actor: str) -> None:
        """Apply a purge of a URL or a prefix."""
        purge = Purge(0, 0, False, actor, (selector,))
        keys = [selector.text]
        if selector.kind is SelectorKind.PREFIX:
            keys = [primary_of(key) for key in self.slab.objects if key.startswith(selector.text)]
        for key in keys:
            self.engine.purge(key)
        for listener in self._purge_listeners:
            listener.on_purge_begun(purge)
            listener.on_purge_ended(purge)
