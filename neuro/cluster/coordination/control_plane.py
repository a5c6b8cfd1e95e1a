"""A node's control plane: object directory, leases and purges on the replicated log.

It turns the cache's announcements into commands and notifies listeners of applied ones. `find`
reads the local replica and never waits. Without a quorum, `find` returns the last known state,
announcements are queued, and purges are rejected.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import LeaseLost
from neuro.cluster.coordination.health_gossip import HealthGossip
from neuro.cluster.coordination.member_calls import MemberCalls
from neuro.cluster.coordination.node_registration import ControlPlaneSettings, NodeRegistration
from neuro.cluster.coordination.object_log import ObjectLog
from neuro.cluster.coordination.purge_log import ClusterPurgeLog
from neuro.cluster.coordination.responsiveness import Link, Responsiveness
from neuro.cluster.coordination.rewind_alert import RewindAlert
from neuro.cluster.metadata import Op, commands, member_reports, owners
from neuro.cluster.metadata.access_patterns import PatternsInvalid, pack_patterns, read_patterns
from neuro.cluster.metadata.control_plane_interfaces import NodeInfo
from neuro.cluster.metadata.member_reports import MemberRecord, MemberRecords, MemberReport
from neuro.cluster.metadata.node_registry import NO_SLOT
from neuro.cluster.system.cluster_table import ClusterTable
from neuro.errors import NeuroCacheError
from neuro.util.service import Service, cancel_tasks, run_tasks

if TYPE_CHECKING:
    from collections.abc import (
        AsyncIterator,
        Callable,
        Collection,
        Iterable,
        Iterator,
        Mapping,
        Sequence,
    )

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.metadata import NodeRecord
    from neuro.cluster.metadata.access_patterns import AccessPattern
    from neuro.cluster.metadata.control_plane_interfaces import Announcement, CacheEntry
    from neuro.cluster.metadata.node_registry import NodeRegistry
    from neuro.kvstore.transport import MemberTransport

_log = logging.getLogger("neuro.cluster")


class ClusterControlPlane(Service):
    """Implementation of `ControlPlane`, `Metadata` and `Membership` on a replicated log."""

    def __init__(
        self,
        log: ReplicatedLog,
        transport: MemberTransport,
        content_address: str,
        *,
        settings: ControlPlaneSettings | None = None,
    ) -> None:
        self._log = log
        self._transport = transport
        self._address = content_address
        self._settings = settings or ControlPlaneSettings()
        self.member = NodeRegistration(self, self._settings, log.wait_for_peers)
        self.responsiveness = Responsiveness()
        self.calls = MemberCalls(log, transport, self.responsiveness)
        self.health = HealthGossip(
            log, self.calls, self.responsiveness, self._settings, self._on_nodes_changed
        )
        self.purges = ClusterPurgeLog(log, self.member, self.calls, self._settings)
        self.objects = ObjectLog(log, self.member, self._settings)
        self.patterns = ClusterPatterns(log, propose_ms=self._settings.propose_ms)
        self.system = ClusterTable(log, propose_ms=self._settings.propose_ms)
        self.rewind_alert = RewindAlert()
        self._records = MemberRecords()
        self._reports: dict[int, MemberReport] | None = None
        self._on_nodes: Signal[[]] = Signal()
        self._notified: tuple[NodeRegistry, int] | None = None
        self._seen: tuple[NodeRegistry, int] | None = None
        self._seen_nodes: tuple[NodeInfo, ...] = ()

    async def _lifespan(self) -> AsyncIterator[None]:
        """Follow the log, and keep this node registered once the cluster has other members."""
        unsubscribe = self._log.watch(self._on_applied)
        self.system.watch(owners.MEMBER_RECORDS, lambda _: self._on_nodes_changed())
        self._record_leases()
        async with (
            run_tasks(self._probe_suspects),
            self.purges,
            self.health,
            self.member,
            self.objects,
            self.patterns,
        ):
            yield
        unsubscribe()

    @property
    def metadata(self) -> ClusterControlPlane:
        """The object directory interface, which this object implements."""
        return self

    @property
    def membership(self) -> ClusterControlPlane:
        """The interface to this node's lease in the cluster, which this object implements."""
        return self

    @property
    def entry_count(self) -> int:
        """Number of objects in the local replica of the object directory.

        It includes entries of departed nodes that have not been cleaned up yet.
        """
        return len(self._log.machine.entries)

    @property
    def memory_bytes(self) -> int:
        """Memory used by the directory entries."""
        return self._log.machine.entries.memory_bytes

    # ------------------------------------------------------------- metadata

    def find(self, key_hash: bytes) -> CacheEntry | None:
        """Look up a cache key in the local replica of the object directory."""
        return self._log.machine.find(key_hash)

    def announce(self, announcement: Announcement) -> None:
        """Queue an announcement that this node has cached an object."""
        self.member.announce(announcement)

    def withdraw(self, key_hash: bytes) -> None:
        """Queue an announcement that this node no longer has an object."""
        self.member.withdraw(key_hash)

    def count_access(self, key_hash: bytes, count: int = 1) -> None:
        """Add to the access count of a cache key, which is reported periodically."""
        self.member.counts.add(key_hash, count)

    def nodes(self) -> tuple[NodeInfo, ...]:
        """Return the nodes that hold a live lease."""
        registry = self._log.machine.registry
        if self._seen != (registry, registry.version):
            self._seen = registry, registry.version
            self._seen_nodes = tuple(_describe(record) for record in registry.live())
        return self._seen_nodes

    # ------------------------------------------------------------- membership

    @property
    def has_peers(self) -> bool:
        """Whether there may be other nodes. A node takes its first lease only once this is true."""
        return self._log.has_peers

    @property
    def own(self) -> NodeInfo | None:
        """This node's registry entry, or None while it has no lease, as on a standalone node."""
        record = self._log.machine.registry.find(self._log.node, self.member.epoch)
        return _describe(record) if record is not None else None

    def watch_nodes(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` when the nodes or their reports change, until the result is called."""
        return self._on_nodes.watch(listener)

    def watch_epoch(self, listener: Callable[[int], None]) -> Callable[[], None]:
        """Call `listener` with this node's epoch (lease ID), now and on each new registration.

        Returns a function that unsubscribes it.
        """
        if self.member.epoch:
            listener(self.member.epoch)
        return self.member.on_epoch.watch(listener)

    def register_again(self) -> None:
        """Drop this node's lease and register again, which withdraws all its announced objects."""
        self.member.lose_lease(self.member.epoch)

    # ------------------------------------------------------------- member health

    @property
    def cache_nodes(self) -> Collection[int]:
        """IDs of the members that run a cache, including those that are down."""
        return self._log.cache_nodes

    @property
    def oldest_node(self) -> int:
        """ID of the node with the oldest lease, or this node's if there is none."""
        return self._log.machine.registry.oldest or self._log.node

    def list_leases(self) -> dict[int, NodeRecord]:
        """Return the registry record of each node that holds a lease, by ID."""
        return self._log.machine.registry.leases.copy()

    def list_forgotten(self) -> set[int]:
        """Return the IDs of the nodes that have left and have not registered again."""
        return self._records.list_forgotten(self._log.machine)

    def read_reports(self) -> Mapping[int, MemberReport]:
        """Return the health report of each current or former member, by ID.

        Without a current report, a member has only the version and the region of its record.
        """
        if self._reports is None:
            current = self.health.read()
            from_records = {
                node: MemberReport(version=record.version, region=record.region)
                for node, record in self.read_records().items()
                if node not in current
            }
            self._reports = current | from_records
        return self._reports

    def read_records(self) -> Mapping[int, MemberRecord]:
        """Return the record of each current or former member, by ID."""
        return self._records.read(self._log.machine.system)

    async def write_record(self, node: int, record: MemberRecord) -> None:
        """Replace the record of a member.

        Raises:
            ReplicaError: The write was not confirmed.
        """
        await self.system.put(f"{member_reports.PREFIX}{node}", record.to_bytes())

    async def record_down(self, node: int, since_s: int) -> None:
        """Add to a member's record when its lease ended, unless the record changes meanwhile."""
        name = f"{member_reports.PREFIX}{node}"
        record = self.read_records().get(node)
        if record is None or record.down_since_s or record.is_forgotten:
            return
        revision, _ = self.system.find(name)
        data = replace(record, down_since_s=since_s).to_bytes()
        await self.system.swap(name, data, revision)

    # ------------------------------------------------------------- log

    def _on_applied(self) -> None:
        epoch = self.member.epoch
        registry = self._log.machine.registry
        known = registry.nodes.get(self._log.node)
        if known is not None and known.epoch == epoch and not known.is_alive:
            self.member.lose_lease(epoch)
        self.purges.on_applied()
        self.system.on_applied()
        if self._notified != (registry, registry.version):
            self._notified = registry, registry.version
            self._record_leases()
            self.health.on_members_changed()
            self.purges.confirmations.on_members_changed()
            self._on_nodes_changed()

    def _record_leases(self) -> None:
        leases = self._log.machine.registry.leases
        self.responsiveness.set_leases({node: lease.epoch for node, lease in leases.items()})

    async def _probe_suspects(self) -> None:
        await self.responsiveness.probe_suspects(Link.CLUSTER_PORT, self.calls.probe)

    def _on_nodes_changed(self) -> None:
        self._reports = None
        self._on_nodes()

    # ------------------------------------------------------------- channel

    async def join(self) -> int:
        """Register this node with a new lease, and return the lease's ID (its epoch)."""
        addresses = f"{self._address} {self._transport.advertised}"
        result = await self._propose(Op.JOIN, 0, addresses.encode())
        return int(result["epoch"])

    async def renew(self, epoch: int) -> None:
        """Extend this node's lease with ID `epoch`, and wait for all commands committed so far."""
        await self._log.renew(timeout_ms=self._settings.propose_ms)
        if self._log.machine.registry.find(self._log.node, epoch) is None:
            raise LeaseLost("this node's lease has expired")

    async def leave(self, epoch: int) -> None:
        """End this node's lease, if it has not expired already."""
        with contextlib.suppress(LeaseLost):
            await self._propose(Op.LEAVE, epoch)

    async def send_changes(self, epoch: int, changes: dict[bytes, bytes | None]) -> int:
        """Commit changes to the list of objects that this node caches, under lease `epoch`.

        Args:
            changes: Packed directory record for each key hash, or None to withdraw the key.

        Returns:
            The number of announcements rejected because the object directory is full.
        """
        announced = [record for record in changes.values() if record is not None]
        own = self._log.machine.registry.find(self._log.node, epoch)
        if own is not None and own.slot == NO_SLOT:
            return len(announced)
        withdrawn = [key for key, record in changes.items() if record is None]
        body = commands.pack_changes(announced, withdrawn)
        result = await self._propose(Op.CHANGES, epoch, body)
        return int(result.get("refused", 0))

    async def send_counts(self, epoch: int, counts: bytes) -> None:
        """Commit this node's per-object request counts, encoded by `pack_counts`, to the log."""
        await self._propose(Op.COUNTS, epoch, counts)

    async def _propose(self, op: Op, epoch: int, body: bytes = b"") -> dict[str, Any]:
        return await self._log.propose(op, epoch, body, timeout_ms=self._settings.propose_ms)


def _describe(record: NodeRecord) -> NodeInfo:
    return NodeInfo(record.node, record.address, record.epoch)


# -- Sharing of access patterns through the log. Every replica keeps a bounded history.


class ClusterPatterns(Service):
    """Shares access patterns between nodes through the replicated log; implements `Patterns`."""

    def __init__(self, log: ReplicatedLog, *, propose_ms: int) -> None:
        self._log = log
        self._propose_ms = propose_ms
        self._sending: asyncio.Task[None] | None = None
        self.lost = 0
        """Number of patterns that were dropped instead of published."""

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        await cancel_tasks(self._sending)

    @property
    def last_sequence(self) -> int:
        """Sequence number of the newest batch, counting from 1."""
        return self._log.machine.patterns.last_sequence

    @property
    def batch_count(self) -> int:
        """Number of pattern batches in the local replica."""
        return len(self._log.machine.patterns)

    @property
    def size_bytes(self) -> int:
        """Total size of the pattern batches in the local replica."""
        return self._log.machine.patterns.size_bytes

    def share(self, patterns: Sequence[AccessPattern]) -> None:
        """Publish patterns in the background, or drop them if a batch is still in flight."""
        if not patterns:
            return
        if self._sending is not None and not self._sending.done():
            self.lost += len(patterns)
            return
        data, count = pack_patterns(patterns)
        self.lost += len(patterns) - count
        if count:
            newest_s = max(pattern.started_s for pattern in patterns[:count])
            body = commands.STARTED.pack(newest_s) + data
            self._sending = asyncio.create_task(self._send(body, count), name="share patterns")

    def recent(self, after: int = 0) -> Iterator[tuple[AccessPattern, ...]]:
        """Iterate over the retained batches whose sequence number is above `after`."""
        return _read_all(self._log.machine.patterns.after(after))

    async def _send(self, body: bytes, count: int) -> None:
        try:
            await self._log.propose(Op.PATTERNS, 0, body, timeout_ms=self._propose_ms)
        except NeuroCacheError as error:
            self.lost += count
            _log.debug("publishing access patterns failed", extra={"reason": error.message})


def _read_all(batches: Iterable[bytes | memoryview]) -> Iterator[tuple[AccessPattern, ...]]:
    for data in batches:
        try:
            yield read_patterns(data)
        except PatternsInvalid as error:
            # Written by a different build. The other batches are enough for training.
            _log.debug("invalid access pattern batch skipped", extra={"reason": error.message})
