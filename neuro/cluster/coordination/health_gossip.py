"""Spreads the members' health reports from node to node, without the log.

Each node follows at most `SOURCE_COUNT` others with a long poll, which returns every report that
the source has learned since the last one. A node therefore receives a changed report at most that
many times, and an idle node makes the same few calls in a cluster of any size.

The members form a ring in the order of their IDs. A node's sources are at geometrically growing
distances, like the fingers of Chord (Stoica et al., 2001), so a report needs few hops and has
several paths. A report ends with the lease under which it was made.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

from neuro.cluster.coordination.call_codec import at_most
from neuro.cluster.coordination.member_calls import CallFailed, Procedure
from neuro.cluster.coordination.responsiveness import Link
from neuro.cluster.metadata.member_reports import MemberReport
from neuro.util.service import Service, cancel_tasks, run_tasks
from neuro.util.tasks import Changes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection

    from neuro.cluster.backends.replicated_log import ReplicatedLog
    from neuro.cluster.coordination.member_calls import MemberCalls
    from neuro.cluster.coordination.node_registration import ControlPlaneSettings
    from neuro.cluster.coordination.responsiveness import Responsiveness
    from neuro.cluster.metadata.node_registry import NodeRegistry

SOURCE_COUNT: Final = 4
POLL_S: Final = 30.0
RETRY_S: Final = 1.0
PAUSE_S_PER_NODE: Final = 0.002
"""Pause between two updates. It grows with the cluster, so that more changes share a message."""
CHOICE_S_PER_NODE: Final = 0.02
"""Least time between two choices of the sources."""
REPLY_COUNT_MAX: Final = 64


class Row(NamedTuple):
    """A member's report on its way to another node."""

    node: int
    version: int
    """The position of the report on the node that made it."""
    report: MemberReport


class Page(NamedTuple):
    """The oldest reports after a position, and the position at which the next poll continues."""

    position: int
    rows: Annotated[list[Row], at_most(REPLY_COUNT_MAX)]


POLL_HEALTH: Final[Procedure[int, Page]] = Procedure("poll-health", int, Page, wait_s=POLL_S)


class _Entry(NamedTuple):
    position: int
    """The number of reports that this node had stored, including this one."""
    version: int
    """The position of the report on the node that made it."""
    report: MemberReport


class _Source(NamedTuple):
    """A followed node. A new lease or a replaced registry makes it send all reports again."""

    node: int
    epoch: int
    registry: NodeRegistry


def choose_sources(own: int, nodes: Collection[int]) -> set[int]:
    """Return the nodes whose reports `own` follows: all others in a cluster of up to five."""
    ring = sorted({own, *nodes})
    start = ring.index(own)
    sources = set()
    for step in range(SOURCE_COUNT):
        geometric_distance = int(len(ring) ** (step / SOURCE_COUNT))
        distance = max(step + 1, geometric_distance)
        sources.add(ring[(start + distance) % len(ring)])
    return sources - {own}


class HealthGossip(Service):
    """The current health report of every live member. `on_change` is called after each update."""

    def __init__(
        self,
        log: ReplicatedLog,
        calls: MemberCalls,
        responsiveness: Responsiveness,
        settings: ControlPlaneSettings,
        on_change: Callable[[], None],
    ) -> None:
        self._log = log
        self._calls = calls
        self._responsiveness = responsiveness
        self._on_change = on_change
        # A source that has failed loses its lease before this time, and is then reported as down.
        self._silence_max_s = 1.5 * settings.lease_ttl_ms / 1_000
        self._entries: dict[int, _Entry] = {}  # In the order of their positions.
        self._position = 0
        self._sources: set[int] = set()
        self._stored = Changes()
        self._membership = Changes()
        self._has_new_members = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        with self._calls.offer(POLL_HEALTH, self._list_changes):
            async with run_tasks(self._follow_sources):
                yield

    def read(self) -> dict[int, MemberReport]:
        """Return the reports that were made under a current lease, by node ID."""
        return {node: each.report for node, each in self._select_current().items()}

    def list_unresponsive(self) -> tuple[int, ...]:
        """Return the sources that keep a lease but do not respond, or this node if none does."""
        silent = self._responsiveness.list_unresponsive(Link.CLUSTER_PORT, self._silence_max_s)
        nodes = silent & self._sources
        is_own_fault = len(nodes) >= max(2, len(self._sources))
        return (self._log.node,) if is_own_fault else tuple(sorted(nodes))

    def publish(self, report: MemberReport, epoch: int) -> None:
        """Replace this node's report, unless it is unchanged."""
        report = replace(report, epoch=epoch)
        known = self._entries.get(self._log.node)
        if known is None or known.report != report:
            self._store(self._log.node, self._position + 1, report)
            self._on_change()

    def on_members_changed(self) -> None:
        """Choose the sources again."""
        self._has_new_members.set()
        self._membership.notify()

    def _select_current(self) -> dict[int, _Entry]:
        leases = self._log.machine.registry.leases
        return {
            node: entry
            for node, entry in self._entries.items()
            if node in leases and leases[node].epoch == entry.report.epoch
        }

    def _store(self, node: int, version: int, report: MemberReport) -> None:
        self._position += 1
        self._entries.pop(node, None)
        self._entries[node] = _Entry(self._position, version, report)
        self._stored.notify()

    async def _list_changes(self, after: int) -> Page:
        """Wait for reports after a position, and return the oldest of them."""
        await self._stored.wait_until(lambda: self._position > after, POLL_S)
        newest_first = []
        for node, entry in reversed(self._entries.items()):
            if entry.position <= after:
                break
            newest_first.append((node, entry))
        if not newest_first:
            return Page(self._position, [])
        page = newest_first[-REPLY_COUNT_MAX:]
        _, newest = page[0]
        rows = [Row(node, entry.version, entry.report) for node, entry in page]
        return Page(newest.position, rows)

    async def _follow_sources(self) -> None:
        tasks: dict[_Source, asyncio.Task[None]] = {}
        try:
            while True:
                self._has_new_members.clear()
                self._entries = self._select_current()
                registry = self._log.machine.registry
                nodes = choose_sources(self._log.node, registry.leases)
                self._sources = nodes
                sources = {_Source(node, registry.leases[node].epoch, registry) for node in nodes}
                obsolete = [tasks.pop(source) for source in tasks.keys() - sources]
                await cancel_tasks(*obsolete)
                for source in sources - tasks.keys():
                    tasks[source] = asyncio.create_task(self._follow(source.node))
                # A new source is expensive, so a burst of joins must not cause one for each.
                await asyncio.sleep(CHOICE_S_PER_NODE * len(registry.leases))
                await self._has_new_members.wait()
        finally:
            await cancel_tasks(*tasks.values())

    async def _follow(self, node: int) -> None:
        position = 0
        while True:
            try:
                page = await self._calls.call(node, POLL_HEALTH, position)
            except CallFailed:
                position = 0
                await asyncio.sleep(RETRY_S)
                continue
            if self._merge(page.rows):
                position = page.position
            else:
                await self._membership.sleep(RETRY_S)
            await self._pause()

    def _merge(self, rows: list[Row]) -> bool:
        """Store the newer reports. Return False if the lease of one has not arrived here yet."""
        registry = self._log.machine.registry
        old_position = self._position
        is_complete = True
        for node, version, report in rows:
            epoch = report.epoch
            known = self._entries.get(node)
            record = registry.nodes.get(node)
            is_known = known and known.report.epoch == epoch and known.version >= version
            if record is None or record.epoch < epoch:
                is_complete = False
            elif not is_known and node != self._log.node and registry.find(node, epoch):
                self._store(node, version, report)
        if self._position != old_position:
            self._on_change()
        return is_complete

    async def _pause(self) -> None:
        await asyncio.sleep(PAUSE_S_PER_NODE * len(self._log.machine.registry.leases))
