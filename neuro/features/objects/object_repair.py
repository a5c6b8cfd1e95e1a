"""Keeps the holders in the object table true, and restores the copies that were lost.

Each node periodically compares every record with its own cache. It corrects its own entry among the
holders, and copies the objects that have too few if rendezvous hashing chooses it for them. A copy
that was evicted is not restored, or a full cache could never evict an object.

The copies of a leaving node do not count. When such a node starts again, perhaps with an empty
disk, it first corrects its entries, and then removes that mark.

A node that has left at its shutdown may return with its disk. It stays a holder until the running
nodes have all copies of the object, or until an operator removes it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cluster.metadata.object_table import pack_add_holder, pack_drop_holder, pack_leaving
from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.features.objects.object_replica import KEYS_PER_STEP
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator, Sequence

    from neuro.cluster.coordination.object_log import ObjectLog
    from neuro.cluster.metadata.object_table import ObjectRecord
    from neuro.edge.peers.service import PeerService
    from neuro.engine.storage import ObjectStore
    from neuro.features.objects.object_cluster import ObjectCluster

_log = logging.getLogger("neuro.edge")

POLL_S: Final = 1.0
PAUSE_FACTOR: Final = 200
UNSETTLED_PAUSE_FACTOR: Final = 10
"""The pause after a comparison as a multiple of its CPU time, and the same if it has found work. A
new node, a lost node or a lost copy ends the pause.
"""
DOWN_S_MIN: Final = 10.0
"""How long a node is without a lease before its copies count as lost. A restart takes less."""
COPIES_AT_ONCE: Final = 4


class _Situation(NamedTuple):
    """The nodes by their state. Any change makes a comparison due."""

    members: Collection[int]
    live: frozenset[int]
    lost: frozenset[int]
    leaving: frozenset[int]
    left: Collection[int]
    loss_count: int
    gap_count: int


@dataclass(slots=True)
class _Findings:
    """What the comparison of some records has found."""

    corrections: list[bytes] = field(default_factory=list)
    """The messages that correct their holders."""
    wanted: list[tuple[bytes, ObjectRecord]] = field(default_factory=list)
    """The objects that this node must copy."""
    underreplicated_count: int = 0
    has_missing_copies: bool = False
    """Whether this or another node must copy an object."""


class ObjectRepair:
    """Background service of one node. `run` it until canceled."""

    def __init__(
        self, store: ObjectStore, cluster: ObjectCluster, log: ObjectLog, peers: PeerService
    ) -> None:
        self._store = store
        self._cluster = cluster
        self._replica = cluster.replica
        self._log = log
        self._peers = peers
        self._eviction_count: int | None = None  # At the start of the last comparison.
        self._compared_with: _Situation | None = None
        self._are_entries_correct = False
        self.underreplicated_count = 0
        """The objects that had too few copies on running nodes at the last comparison."""

    @property
    def is_count_current(self) -> bool:
        """Whether no node or copy has come or gone since the last comparison began."""
        return not len(self._log.table) or self._observe() == self._compared_with

    async def run(self) -> None:
        """Compare the records whenever that is due."""
        own = self._log.node
        due_s = 0.0
        await self._log.wait_current()
        table = self._log.table
        has_returned = own in table.leaving
        while True:
            await sleep_until_tick(POLL_S)
            if own in self._log.table.leaving - table.leaving:
                has_returned = True  # A restored log has brought back an old mark.
            table = self._log.table
            situation = self._observe()
            is_due = time.monotonic() >= due_s or situation != self._compared_with
            if is_due and self._replica.is_checked and self._replica.is_imported:
                pause_s = await self._compare_all(situation)
                due_s = time.monotonic() + pause_s
                self._compared_with = situation
            if has_returned and self._are_entries_correct:
                is_unmarked = await self._log.try_commit([pack_leaving(own, is_leaving=False)])
                has_returned = not is_unmarked

    def _list_live(self) -> frozenset[int]:
        return frozenset((self._log.node, *self._peers.list_members()))

    def _observe(self) -> _Situation:
        members = self._log.cache_nodes
        table = self._log.table
        live = self._list_live()
        lost = self._find_lost([*members, *self._log.left_nodes], live)
        return _Situation(
            members=members,
            live=live.intersection(members),
            lost=lost,
            leaving=table.leaving,
            left=self._log.left_nodes,
            loss_count=table.loss_count,
            gap_count=self._replica.gap_count,
        )

    def _find_lost(self, nodes: Iterable[int], live: Collection[int]) -> frozenset[int]:
        down = (node for node in nodes if node not in live)
        return frozenset(self._peers.responsiveness.list_down(down, DOWN_S_MIN))

    async def _compare_all(self, situation: _Situation) -> float:
        """Correct all records, and return the seconds until that is due again."""
        previous_eviction_count = self._eviction_count
        self._eviction_count = self._count_evictions()
        keys = self._log.table.list_keys()
        busy_s = 0.0
        is_settled = True
        are_entries_correct = True
        underreplicated_count = 0
        results: list[bool] = []
        for at in range(0, len(keys), KEYS_PER_STEP):
            started_s = time.thread_time()
            # What is missing at the first comparison was lost while the node was down.
            has_evicted = previous_eviction_count not in (None, self._count_evictions())
            step = keys[at : at + KEYS_PER_STEP]
            findings = self._compare(step, situation, has_evicted=has_evicted)
            busy_s += time.thread_time() - started_s
            if findings.corrections or findings.has_missing_copies:
                is_settled = False
            underreplicated_count += findings.underreplicated_count
            self.underreplicated_count = max(self.underreplicated_count, underreplicated_count)
            if not await self._log.try_commit(findings.corrections):
                are_entries_correct = False
            results += await self._restore(iter(findings.wanted))
            await asyncio.sleep(0)
        self.underreplicated_count = underreplicated_count
        self._are_entries_correct = are_entries_correct
        if results:
            counts = {"restored": results.count(True), "failed": results.count(False)}
            _log.warning("objects had too few copies", extra=counts)
        return busy_s * (PAUSE_FACTOR if is_settled else UNSETTLED_PAUSE_FACTOR)

    def _compare(
        self, keys: Sequence[bytes], situation: _Situation, *, has_evicted: bool
    ) -> _Findings:
        """Compare the records of some keys with this node's cache and with the running nodes."""
        records = self._read_records(keys)
        holders = {node for record in records.values() for node in record.holders}
        lost = self._find_lost(holders, situation.live)
        absent = lost.difference(self._log.cache_nodes)
        removed = absent.difference(self._log.left_nodes)
        staying = situation.live - situation.leaving
        uncounted = lost | situation.leaving
        findings = _Findings()
        for key, record in records.items():
            live_count = len(situation.live.intersection(record.holders))
            needs_holders = live_count < record.copies and self._cluster.find_record(key)
            dropped = removed if needs_holders else absent
            findings.corrections += self._correct_holders(
                key, record, dropped, has_evicted=has_evicted
            )
            is_underreplicated = live_count < min(record.copies, len(situation.members))
            missing = _count_missing(record, staying, uncounted) if live_count else 0
            if not is_underreplicated and not missing:
                continue
            if self._cluster.find_record(key) is None:  # The object has expired.
                continue
            if is_underreplicated:
                findings.underreplicated_count += 1
            if missing:
                findings.has_missing_copies = True
                if self._is_chosen(key, staying.difference(record.holders), missing):
                    findings.wanted.append((key, record))
        return findings

    def _read_records(self, keys: Iterable[bytes]) -> dict[bytes, ObjectRecord]:
        """Return the records of those keys that still have one."""
        table = self._log.table
        records = {}
        for key in keys:
            if (record := table.get(key)) is not None:
                records[key] = record
        return records

    def _count_evictions(self) -> int:
        return self._store.stats()["evictions"]

    def _correct_holders(
        self, key: bytes, record: ObjectRecord, dropped: Collection[int], *, has_evicted: bool
    ) -> Iterator[bytes]:
        """Yield the messages that correct this node's entry, and remove those in `dropped`."""
        own = self._log.node
        version = record.version
        is_expired = self._cluster.find_record(key) is None
        has_copy = not is_expired and self._replica.has_version(key, version)
        if has_copy and own not in record.holders:
            yield pack_add_holder(key, version, own)
        elif own in record.holders and not has_copy:
            yield pack_drop_holder(key, version, own, is_evicted=has_evicted or is_expired)
        for node in record.holders:
            if node in dropped:
                yield pack_drop_holder(key, version, node, is_evicted=is_expired)

    def _is_chosen(self, key: bytes, candidates: Iterable[int], count: int) -> bool:
        return self._log.node in rank_nodes(key, list(candidates))[:count]

    async def _restore(self, wanted: Iterator[tuple[bytes, ObjectRecord]]) -> list[bool]:
        """Copy objects to this node, and return for each whether that has succeeded."""
        results = []

        async def copy_next() -> None:
            for key, record in wanted:
                results.append(await self._cluster.copy(key, record))

        await asyncio.gather(*(copy_next() for _ in range(COPIES_AT_ONCE)))
        return results


def _count_missing(
    record: ObjectRecord, staying: Collection[int], uncounted: Collection[int]
) -> int:
    """Return how many copies of an object the nodes in `staying` can and should add."""
    counted = [node for node in record.holders if node not in uncounted]
    missing = record.copies - len(counted)
    if missing <= 0:
        return 0
    staying_holders = [node for node in record.holders if node in staying]
    return min(missing, len(staying) - len(staying_holders))
