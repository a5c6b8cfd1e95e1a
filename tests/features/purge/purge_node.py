"""A node's purge feature with a real slab and journal, on a disk that the test controls."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import math
import os
import time
from collections import deque
from contextvars import ContextVar
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, TypeVar

from neuro.abi.records import Selectors
from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.cluster.coordination.rewind_alert import RewindAlert
from neuro.engine.cache.entry_meta import EntryMeta
from neuro.engine.cache.purge_rule import Purge, Selector, parse_selector
from neuro.engine.http.bearer_auth import Tokens
from neuro.engine.storage import ObjectStore, purge_journal
from neuro.features.purge import outbox, purger
from neuro.features.purge.feature import PurgeFeature
from neuro.features.purge.log import PURGE_LOG_NAME, LocalPurgeLog
from neuro.native import SOFT_PURGED, TAGGED, TIME_NEVER, Slab, purge_enforce
from neuro.util import stored_format
from neuro.util.clock import read_boot_time_s
from tests.cluster.coordination.purge_cluster import Member, PurgeCluster, now_s, settle
from tests.support.engine_stub import EngineStub
from tests.support.lifecycle import enter_service, exit_service
from tests.support.manual_clock import ManualClock

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    import pytest

    from neuro.abi.encoding import Topic
    from neuro.features.purge.purger import Purger, PurgeReport

NAMES: Final = "abcd"
"""Each letter names an object: it is the path of its URL, and its tag."""
_T = TypeVar("_T")


def url(name: str) -> Selector:
    return parse_selector("url", f"http://site.test/{name}")


def tag(name: str) -> Selector:
    return parse_selector("tag", name)


class Disk:
    """Runs a purger's blocking calls on the event loop, and can delay them or make them fail."""

    def __init__(self) -> None:
        self.error: Exception | None = None
        self.synced = b""
        """The content of the journal that would survive a power failure."""
        self.write_count = 0
        """Attempts to make the journal durable."""
        self.job_count = 0
        """Blocking calls, each of which would need a thread."""
        self._holds: deque[asyncio.Event | None] = deque()

    def hold(self, *, after: int = 0) -> asyncio.Event:
        """Let `after` blocking calls pass, and delay the next one until the result is set."""
        release = asyncio.Event()
        self._holds.extend([*[None] * after, release])
        return release

    def fail(self) -> None:
        self.error = OSError(errno.EIO, "Input/output error")

    async def run(self, call: Callable[[], _T]) -> _T:
        self.job_count += 1
        release = self._holds.popleft() if self._holds else None
        await asyncio.sleep(0)
        if release is not None:
            await release.wait()
        return call()

    def write(self, content: bytes) -> None:
        self.write_count += 1
        if self.error is not None:
            raise self.error
        self.synced = content


_DISK: ContextVar[Disk] = ContextVar("disk")
"""The disk of the node that has started the current task."""


def install_disks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Route the purger's threads and the journal's syncs to the `Disk` of their node."""

    def sync_file(descriptor: int) -> None:
        _DISK.get(Disk()).write(os.pread(descriptor, os.fstat(descriptor).st_size, 0))

    def replace_file(path: Path, content: bytes) -> None:
        _DISK.get(Disk()).write(content)
        path.write_bytes(content)

    def write_state_file(path: Path, content: bytes, **_: object) -> None:
        path.write_bytes(content)

    monkeypatch.setattr(purger, "finish_in_thread", lambda call: _DISK.get(Disk()).run(call))
    monkeypatch.setattr(outbox, "finish_in_thread", lambda call: Disk().run(call))
    monkeypatch.setattr(stored_format, "replace_file", write_state_file)
    monkeypatch.setattr(time, "thread_time", lambda: 0.0)  # Sweeps cause no pause.
    monkeypatch.setattr(os, "fdatasync", sync_file)
    monkeypatch.setattr(purge_journal, "replace_file", replace_file)
    monkeypatch.setattr(purge_journal, "sync_directory", lambda path: None)


class ScriptedSlab(Slab):  # type: ignore[misc]  # Only its stub is final.
    """A slab in memory that outlives restarts, with the recovery status that the test sets."""

    previous = "none"
    is_scanning = False
    is_sync_failing = False
    sync_count = 0
    deadline_s = math.inf

    def recovery(self) -> Any:
        return {**super().recovery(), "previous": self.previous, "is_scanning": self.is_scanning}

    def sync(self) -> None:
        if self.is_sync_failing:
            raise OSError(errno.EIO, "Input/output error")
        self.sync_count += 1

    # The real deadline does not follow a virtual clock.

    def set_purge_deadline(self, deadline_s: float, interval_s: float) -> None:
        self.deadline_s = deadline_s

    def clear_purge_deadline(self) -> None:
        self.deadline_s = math.inf

    @property
    def is_revalidating(self) -> bool:
        return read_boot_time_s() >= self.deadline_s


class FakeEngine(EngineStub):
    """The state that the purge feature sets in the engine, and the handlers that it registers."""

    def __init__(self) -> None:
        self.begun: list[Selectors] = []
        self.oldest_pending: int | None = None
        """The number of purges that began before the oldest pending one, if there is one."""
        self.batch_number = 0
        self.trusted_s = 0
        """For how long it was last told to respond to writes without a query."""
        self.blocked_rules: list[bytes] = []
        self.handlers: dict[str, Callable[[Any], None]] = {}

    def begin_purge(self, selectors: tuple[tuple[bytes, ...], ...]) -> int:
        self.begun.append(Selectors(*selectors))
        return len(self.begun) - 1

    def set_pending_purges(self, after: int | None) -> None:
        self.oldest_pending = after

    def set_invalidation_batch(self, batch: int) -> None:
        self.batch_number = batch

    def set_write_marker(self, _site_id: int, duration_s: int) -> None:
        self.trusted_s = duration_s

    def begin_history(self) -> None:
        pass

    def block_rules(self, rules_digest: bytes) -> None:
        self.blocked_rules.append(rules_digest)

    def register(self, topic: Topic[Any, Any], handler: Callable[[Any], None]) -> None:
        self.handlers[topic.name] = handler


class Plane:
    """A member's control plane. Its system table is the cluster's, without a replica."""

    def __init__(self, member: Member, purges: object) -> None:
        self.purges = purges
        self.rewind_alert = RewindAlert()
        self.system = self
        self._member = member
        self._cluster = member.cluster

    @property
    def own(self) -> object:
        has_lease = self._member.node in self._cluster.leases and self._member.is_connected
        return self._member if has_lease else None

    @property
    def oldest_node(self) -> int:
        return self._cluster.leases[0]

    def list_leases(self) -> list[int]:
        return self._cluster.leases

    def watch_nodes(self, listener: Callable[[], None]) -> Callable[[], None]:
        return self._cluster.on_change.watch(listener)

    def watch(self, _owner: object, listener: Callable[[list[str]], None]) -> Callable[[], None]:
        return self._cluster.on_change.watch(lambda: listener([]))

    def get(self, name: str) -> bytes:
        return self._cluster.system.get(name, b"")

    def items(self, _prefix: str) -> dict[str, bytes]:
        return {name: value for name, value in self._cluster.system.items() if value}

    async def put(self, name: str, value: bytes | None) -> None:
        await asyncio.sleep(0)
        if not self._member.is_connected:
            raise LogUnavailable("no quorum")
        self._cluster.system[name] = value or b""
        self._cluster.system_write_count += 1
        self._cluster.on_change()

    async def discard(self, name: str, _value: bytes) -> None:
        await self.put(name, None)


class Node:
    """A data directory and a cache, and the process that currently uses them."""

    feature: PurgeFeature
    member: Member
    engine: FakeEngine

    def __init__(self, directory: Path, cluster: PurgeCluster | None, node: int) -> None:
        directory.mkdir()
        self.id = node
        self.directory = directory
        self.disk = Disk()
        self.clock = ManualClock()
        self.slab = ScriptedSlab(8 << 20)
        self.lag_max_s = 0
        self.has_cache = True
        self.cutoffs: list[tuple[float, str]] = []
        """The time and the site of each cutoff."""
        self.shielded_titles: list[str] = []
        self.in_progress: list[Purge] = []
        """The purges that have begun and not ended, as other features see them."""
        self._cluster = cluster
        self._is_running = False

    # -- The lifecycle.

    async def start(self, *, is_connected: bool = True) -> None:
        token = _DISK.set(self.disk)
        control = None
        if self._cluster is not None:
            self.member = self._cluster.add(self.id)
            purges = await enter_service(self.member.purges)
            self.plane = Plane(self.member, purges)
            control = self
        self.feature = self._make_feature(control)
        for service in (*self.feature.request_services, self.feature):
            await enter_service(service)
        self._is_running = True
        _DISK.reset(token)
        if control is not None and is_connected:
            self.member.connect()
        await settle()

    async def stop(self, *, has_requests: bool = False) -> None:
        """End the process, and lose everything that the journal has not synced.

        With `has_requests`, the process only hands over, and lasts until `end_requests`.
        """
        if not self._is_running:
            return
        self._is_running = False
        await exit_service(self.feature)
        if not has_requests:
            await end_requests(self.feature)
        if self._cluster is not None:
            self.member.disconnect()
            self.member.is_reachable = False
            if self.id in self._cluster.leases:
                self._cluster.set_lease(self.id, is_live=False)
            await exit_service(self.member.purges)
        (self.directory / PURGE_LOG_NAME).write_bytes(self.disk.synced)
        purge_enforce(self.slab, b"", b"", (0, 0, 0), 0)
        self.slab.previous = "crashed"

    async def restart(self, *, is_connected: bool = True) -> None:
        await self.stop()
        await self.start(is_connected=is_connected)

    def _make_feature(self, control: Any) -> PurgeFeature:
        self.engine = FakeEngine()
        config: Any = SimpleNamespace(
            node=SimpleNamespace(id=self.id, data_dir=self.directory),
            cluster=SimpleNamespace(purge_lag_max_ms=self.lag_max_s * 1_000),
        )
        edge: Any = SimpleNamespace(
            engine=self.engine,
            queries=self.engine,
            store=ObjectStore(self.slab),
            clock=self.clock,
            sites=self,
            cutoffs=self,
            get_sites=None,
            settings=SimpleNamespace(purge_tokens=Tokens()),
            router=SimpleNamespace(register=lambda name, handler: None),
        )
        feature = PurgeFeature(config, edge, control, has_cache=self.has_cache)
        feature.add_listener(self)
        return feature

    # -- What the feature reads and calls.

    @property
    def has_peers(self) -> bool:
        return len(self.member.cache_nodes) > 1

    @property
    def has_had_peers(self) -> bool:
        return len(self.member.cluster.members) > 1

    titles = ("site.test", "other.test")

    def normalize_selector(self, selector: Selector) -> Selector:
        """Normalize a selector like a site that ignores query strings."""
        return Selector(selector.kind, selector.text.partition(b"?")[0])

    def find_title(self, authority: bytes) -> str:
        title = authority.decode().removeprefix("www.")
        return title if title in self.titles else ""

    find_first_host = find_title

    def find_id(self, title: str) -> int:
        return 1 + self.titles.index(title)

    async def advance(self, select: Callable[[Any], Iterable[str]]) -> None:
        self.cutoffs += [(now_s(), title) for title in select(self)]

    def on_purge_begun(self, purge: Purge) -> None:
        self.in_progress.append(purge)

    def on_purge_ended(self, purge: Purge) -> None:
        self.in_progress.remove(purge)

    # -- Purges and objects.

    @property
    def purger(self) -> Purger:
        return self.feature.purger

    async def purge(self, *selectors: Selector, is_soft: bool = False) -> PurgeReport:
        return await self.purger.purge(selectors, is_soft=is_soft, actor="test")

    async def begin_purge(self, *selectors: Selector) -> asyncio.Task[PurgeReport]:
        task = asyncio.create_task(self.purge(*selectors))
        await settle()
        return task

    def store(self, names: str = NAMES) -> None:
        for name in names:
            fill = self.slab.begin_fill(
                url(name).text,
                status=200,
                headers=b"",
                headers_304=b"",
                meta=EntryMeta(tags=(tag(name).text,)).to_bytes(),
                body_length=4,
                born=1,
                expires=TIME_NEVER - 1,
                flags=TAGGED,
            )
            fill.write(b"body")
            fill.publish().release()

    def list_served(self) -> str:
        """Return the names of the objects that a request would find, in capitals if soft purged."""
        served = ""
        for name in NAMES:
            found = self.slab.acquire(url(name).text)
            if found is not None:
                served += name.upper() if found.flags & SOFT_PURGED else name
                found.release()
        return served

    def open_synced_log(self) -> contextlib.closing[LocalPurgeLog]:
        """Open a copy of the journal as a power failure would leave it."""
        copy = self.directory / "copy"
        copy.write_bytes(self.disk.synced)
        return contextlib.closing(LocalPurgeLog(copy))

    def list_logged(self) -> list[Selector]:
        """Return the selectors of the purges that the next start would apply."""
        with self.open_synced_log() as log:
            return [selector for entry in log.replay(0) for selector in entry.purge.selectors]


async def announce(engine: FakeEngine, header: bytes) -> None:
    """Pass an `X-Cache-Invalidate` header to the node, and wait until the response may be sent."""
    replied = asyncio.Event()
    request = SimpleNamespace(authority=b"site.test")
    query = SimpleNamespace(request=request, payload=header, reply=replied.set)
    engine.handlers["announced-paths"](query)
    await replied.wait()


async def end_requests(feature: PurgeFeature) -> None:
    for service in reversed(feature.request_services):
        await exit_service(service)


class Nodes:
    """The nodes of one test."""

    def __init__(self, directory: Path, cluster: PurgeCluster) -> None:
        self.cluster = cluster
        self._directory = directory
        self._nodes: list[Node] = []

    def create(self, *, is_member: bool = True) -> Node:
        number = len(self._nodes) + 1
        node = Node(self._directory / str(number), self.cluster if is_member else None, number)
        self._nodes.append(node)
        return node

    async def start(self, count: int) -> list[Node]:
        """Start members of the cluster, and fill their caches."""
        nodes = [self.create() for _ in range(count)]
        for node in nodes:
            await node.start()
            node.store()
        return nodes

    async def close(self) -> None:
        for node in self._nodes:
            await node.stop()
            node.slab.close()
