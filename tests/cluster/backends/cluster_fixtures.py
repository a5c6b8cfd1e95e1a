"""Test clusters for the control plane contract tests, backed by Raft or etcd.

The fixtures start, stop and partition nodes. They synchronize by polling with a deadline
(`wait_for`), not by sleeping.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Protocol

import pytest

from neuro.cluster.backends.etcd.client import EtcdAccess, EtcdClient
from neuro.cluster.backends.etcd.replicated_log import EtcdLog
from neuro.cluster.backends.etcd.snapshots import LOG_BYTES_MIN, EtcdMaintenance
from neuro.cluster.backends.raft import RaftLog
from neuro.cluster.backends.replicated_log import ReplicatedLog
from neuro.cluster.coordination.control_plane import ClusterControlPlane
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.metadata.access_patterns import AccessPattern
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.control_plane_interfaces import Announcement, hash_key
from neuro.engine.cache.purge_rule import Purge, Selector, SelectorKind
from neuro.kvstore.driver.raft_driver import Driver
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.log.storage import BootstrapOptions
from neuro.kvstore.state_machine import CommandResult
from neuro.kvstore.transport import Member, TransportSettings, make_transport
from neuro.raft import Configuration
from neuro.util.units import Address, parse_address
from tests.support.etcd_server import EtcdServer
from tests.support.in_memory_cluster import FAST, MemoryTransport, Network
from tests.support.lifecycle import enter_service, exit_service
from tests.support.steady_loop import LoopClock
from tests.support.waiting import wait_for

DEADLINE_S = 60.0
SETTINGS = ControlPlaneSettings(
    lease_ttl_ms=15_000,  # Long enough that no lease expires and drops a test's announcements.
    gather_s=0.02,
    counts_s=0.1,
    retry_s=0.05,
    propose_ms=1_500,
    purge_attempt_ms=500,
    purge_timeout_s=DEADLINE_S,
)
SHORT_LEASES = replace(SETTINGS, lease_ttl_ms=4_000)
"""For tests that wait for the expiry or renewal of a lease."""
SHORT_PURGE_TIMEOUT = replace(SETTINGS, purge_timeout_s=3.0)
"""For tests in which a purge is meant to fail."""


class PlaneCluster(Protocol):
    """Nodes 1 to 3; `planes` holds those that run."""

    planes: dict[int, LoopbackPlane]

    async def start(self, node: int) -> ClusterControlPlane: ...

    async def stop(self, node: int) -> None:
        """Stop a node gracefully."""

    async def kill(self, node: int) -> None:
        """Stop a node without notifying the cluster."""

    async def cut(self) -> None:
        """Cut every node off from the quorum."""

    async def heal(self) -> None: ...

    async def count_entries(self) -> int:
        """Return the number of writes that have gone through consensus."""

    async def close(self) -> None: ...


class CountingState(ReplicatedState):
    """Counts the commands in the log, which excludes the entries of elections."""

    applied_count = 0

    def apply(self, index: int, term: int, payload: bytes) -> CommandResult:
        self.applied_count += 1
        return super().apply(index, term, payload)


class LoopbackPlane(ClusterControlPlane):
    """A control plane with its own transport for calls."""

    def __init__(self, log: ReplicatedLog, settings: ControlPlaneSettings) -> None:
        member = Member("test", log.node, time.time_ns())
        self.transport = make_transport(TransportSettings(member, Address("127.0.0.1", 0)))
        super().__init__(log, self.transport, f"127.0.0.1:{9000 + log.node}", settings=settings)

    async def _lifespan(self) -> AsyncIterator[None]:
        async with self.transport.serve(None), contextlib.asynccontextmanager(super()._lifespan)():
            yield


class RaftCluster:
    """Three real members with disks, on a network in memory.

    With `has_learner`, node 1 is one, as an edge beyond the seventh is. A fourth member, which
    shares nothing, then votes in its place.
    """

    def __init__(
        self, directory: Path, settings: ControlPlaneSettings, *, has_learner: bool = False
    ) -> None:
        self._directory = directory
        self.settings = settings
        self._network = Network()
        self._needs_fourth = has_learner
        voters = (2, 3, 4) if has_learner else (1, 2, 3)
        self._initial_members = Configuration(
            voters=voters,
            learners=(1,) if has_learner else (),
            addresses=tuple((node, f"127.0.0.1:{node}") for node in {1, *voters}),
        )
        self.planes: dict[int, LoopbackPlane] = {}
        self.states: dict[int, CountingState] = {}
        self._drivers: dict[int, Driver[CommandResult]] = {}
        self._logs: dict[int, RaftLog] = {}

    async def start(self, node: int) -> ClusterControlPlane:
        needs_fourth, self._needs_fourth = self._needs_fourth, False
        if needs_fourth:
            await self._start_member(4)
        log = await self._start_member(node)
        plane = LoopbackPlane(log, self.settings)
        await enter_service(plane)
        self.planes[node] = plane
        return plane

    async def _start_member(self, node: int) -> RaftLog:
        directory = self._directory / str(node)
        directory.mkdir(exist_ok=True)
        state = self.states[node] = CountingState()
        driver = self._drivers[node] = await Driver.open(
            RealDisk(directory),
            BootstrapOptions("test", node, self._initial_members, ReplicatedState().snapshot),
            state,
            MemoryTransport(self._network, node),
            options=FAST,
            settings=DriverSettings(space_reserve_bytes=0),
            clock=LoopClock(),
        )
        await enter_service(driver)
        log = self._logs[node] = RaftLog(driver, state, lease_ttl_ms=self.settings.lease_ttl_ms)
        await enter_service(log)
        return log

    async def stop(self, node: int) -> None:
        await exit_service(self.planes.pop(node))
        await self._close(node)

    async def kill(self, node: int) -> None:
        plane = self.planes.pop(node)
        plane.member.epoch = 0  # Suppresses the leave message.
        await exit_service(plane)
        await self._close(node)

    async def _close(self, node: int) -> None:
        await exit_service(self._logs.pop(node))
        await exit_service(self._drivers.pop(node))

    async def cut(self) -> None:
        for node in self.planes:
            self._network.isolate(node)

    async def heal(self) -> None:
        self._network.heal()

    async def count_entries(self) -> int:
        return max(state.applied_count for state in self.states.values())

    async def close(self) -> None:
        self._network.heal()
        for node in list(self.planes):
            await self.kill(node)
        for node in list(self._drivers):
            await self._close(node)


class EtcdCluster:
    """Three nodes over one real etcd."""

    def __init__(self, directory: Path, settings: ControlPlaneSettings = SETTINGS) -> None:
        self.server = EtcdServer(directory)
        self.settings = settings
        self.planes: dict[int, LoopbackPlane] = {}
        self.logs: dict[int, EtcdLog] = {}
        self._maintenance: dict[int, EtcdMaintenance] = {}
        self.log_bytes_min = LOG_BYTES_MIN
        self.starts_server = True
        self.history_s = 0.0

    @property
    def stored_count(self) -> int:
        """The number of snapshots that running nodes have stored."""
        return sum(maintenance.stored_count for maintenance in self._maintenance.values())

    async def start(self, node: int) -> ClusterControlPlane:
        if self.starts_server and not self.server.is_running:
            self.server.start()
        access = EtcdAccess((parse_address(self.server.address),))
        client = EtcdClient(access, timeout_s=2 * self.settings.purge_attempt_ms / 1_000)
        log = self.logs[node] = EtcdLog(
            client, "test", node, lease_ttl_ms=self.settings.lease_ttl_ms
        )
        await enter_service(log)
        maintenance = EtcdMaintenance(
            client, log, history_s=self.history_s, log_bytes_min=self.log_bytes_min, round_s=0.05
        )
        await enter_service(maintenance)
        self._maintenance[node] = maintenance
        plane = LoopbackPlane(log, self.settings)
        await enter_service(plane)
        self.planes[node] = plane
        return plane

    async def stop(self, node: int) -> None:
        await exit_service(self.planes.pop(node))
        await exit_service(self._maintenance.pop(node))
        await exit_service(self.logs.pop(node))

    async def kill(self, node: int) -> None:
        self.planes[node].member.epoch = 0  # Suppresses the leave message.
        await self.stop(node)

    async def cut(self) -> None:
        self.server.pause()

    async def heal(self) -> None:
        self.server.resume()

    async def count_entries(self) -> int:
        return await asyncio.to_thread(self.server.revision)

    async def close(self) -> None:
        for node in list(self.planes):
            await self.kill(node)
        self.server.kill()


KINDS = ("raft", "raft learner", pytest.param("etcd", marks=pytest.mark.needs("etcd")))
"""Every control plane, as parameters of a fixture."""


@contextlib.asynccontextmanager
async def running_cluster(
    kind: str, directory: Path, settings: ControlPlaneSettings = SETTINGS
) -> AsyncIterator[PlaneCluster]:
    """Three nodes that know each other."""
    made: PlaneCluster = EtcdCluster(directory, settings)
    if kind != "etcd":
        made = RaftCluster(directory, settings, has_learner=kind == "raft learner")
    try:
        await asyncio.gather(*(made.start(node) for node in (1, 2, 3)))
        await wait_for(
            lambda: all(len(plane.metadata.nodes()) == 3 for plane in made.planes.values())
        )
        yield made
    finally:
        await made.close()


KEY = hash_key(b"http://example.org/a")
OTHER_KEY = hash_key(b"http://example.org/b")


def holding(key: bytes = KEY, content: bytes = b"c" * 32, size: int = 1_000) -> Announcement:
    return Announcement(key, content, size, 1_900_000_000)


def purge_of(tag: bytes) -> Purge:
    return Purge(0, 1_900_000_000, False, "test", (Selector(SelectorKind.TAG, tag),))


def holders(group: PlaneCluster, node: int, key: bytes = KEY) -> tuple[int, ...]:
    entry = group.planes[node].metadata.find(key)
    return entry.nodes if entry is not None else ()


async def wait_for_holders(group: PlaneCluster, nodes: tuple[int, ...], key: bytes = KEY) -> None:
    await wait_for(lambda: all(holders(group, node, key) == nodes for node in group.planes))


def session(number: int, *, url_bytes: int = 0) -> AccessPattern:
    start = b"http://example.org/"
    urls = (start + b"%d" % number + b"x" * url_bytes, start)
    return AccessPattern(number.to_bytes(8, "big"), 1_900_000_000 + number, urls, (0, 7))
