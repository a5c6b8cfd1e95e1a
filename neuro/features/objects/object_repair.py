"""Keeps the holders in the object table true, and restores the copies that were lost.

Each node periodically compares every record with its own cache. It corrects its own entry among the
holders, and copies the objects that have too few if rendezvous hashing chooses it for them. A copy
that was evicted is not restored, or a full cache could never evict an object.

The copies of a leaving node do not count. When such a node starts again, perhaps with an empty
disk, it first corrects its entries, and then removes that mark.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.cluster.metadata.object_table import pack_add_holder, pack_drop_holder, pack_leaving
from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.features.objects.object_replica import KEYS_PER_STEP
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Iterator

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
    loss_count: int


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
        self._started_s = time.monotonic()
        self._seen_s: dict[int, float] = {}  # When each node last had a lease.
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
        due_s, own = 0.0, self._log.node
        await self._log.wait_current()
        has_returned = own in self._log.table.leaving
        while True:
            await sleep_until_tick(POLL_S)
            situation = self._observe()
            is_due = time.monotonic() >= due_s or situation != self._compared_with
            if is_due and self._replica.is_checked and self._replica.is_imported:
                pause_s = await self._compare_all(situation)
                due_s, self._compared_with = time.monotonic() + pause_s, situation
            if has_returned and self._are_entries_correct:
                has_returned = not await self._log.try_commit([pack_leaving(own, is_leaving=False)])

    def _observe(self) -> _Situation:
        members, table = self._log.cache_nodes, self._log.table
        live = frozenset((self._log.node, *self._peers.list_members()))
        self._seen_s.update(dict.fromkeys(live, time.monotonic()))
        lost = self._find_lost(members, live)
        return _Situation(
            members, live.intersection(members), lost, table.leaving, table.loss_count
        )

    def _find_lost(self, nodes: Iterable[int], live: Collection[int]) -> frozenset[int]:
        before_s = time.monotonic() - DOWN_S_MIN
        return frozenset(
            n for n in nodes if n not in live and self._seen_s.get(n, self._started_s) < before_s
        )

    async def _compare_all(self, situation: _Situation) -> float:
        """Correct all records, and return the seconds until that is due again."""
        previous_count, self._eviction_count = self._eviction_count, self._count_evictions()
        keys, busy_s, is_settled = self._log.table.list_keys(), 0.0, True
        results: list[bool] = []
        live, short_count, are_correct = situation.live, 0, True
        staying = live - situation.leaving
        for at in range(0, len(keys), KEYS_PER_STEP):
            started_s, table = time.thread_time(), self._log.table
            step = keys[at : at + KEYS_PER_STEP]
            records = [(key, record) for key in step if (record := table.get(key)) is not None]
            holders = {node for _, record in records for node in record.holders}
            lost = self._find_lost(holders, live)
            removed = lost.difference(self._log.cache_nodes) if lost else lost
            # What is missing at the first comparison was lost while the node was down.
            has_evicted = previous_count not in (None, self._count_evictions())
            messages = [
                message
                for key, record in records
                for message in self._correct_holders(key, record, removed, has_evicted=has_evicted)
            ]
            wanted, uncounted = [], lost | situation.leaving
            for key, record in records:
                live_count = len(live.intersection(record.holders))
                is_short = live_count < min(record.copies, len(situation.members))
                missing = _count_missing(record, staying, uncounted) if live_count else 0
                if (is_short or missing) and self._cluster.find_record(key) is not None:
                    short_count += is_short
                    is_settled &= not missing
                    if missing and self._is_chosen(
                        key, staying.difference(record.holders), missing
                    ):
                        wanted.append((key, record))
            is_settled &= not messages
            busy_s += time.thread_time() - started_s
            self.underreplicated_count = max(self.underreplicated_count, short_count)
            are_correct &= await self._log.try_commit(messages)
            results += await self._restore(iter(wanted))
            await asyncio.sleep(0)
        self.underreplicated_count, self._are_entries_correct = short_count, are_correct
        if results:
            counts = {"restored": sum(results), "failed": results.count(False)}
            _log.warning("objects had too few copies", extra=counts)
        return busy_s * (PAUSE_FACTOR if is_settled else UNSETTLED_PAUSE_FACTOR)

    def _count_evictions(self) -> int:
        return self._store.stats()["evictions"]

    def _correct_holders(
        self, key: bytes, record: ObjectRecord, removed: Collection[int], *, has_evicted: bool
    ) -> Iterator[bytes]:
        """Yield the messages that correct this node's entry, and drop nodes that have left."""
        own, version = self._log.node, record.version
        is_expired = self._cluster.find_record(key) is None
        has_copy = not is_expired and self._replica.has_version(key, version)
        if has_copy and own not in record.holders:
            yield pack_add_holder(key, version, own)
        elif own in record.holders and not has_copy:
            yield pack_drop_holder(key, version, own, is_evicted=has_evicted or is_expired)
        for node in record.holders:
            if node in removed:
                yield pack_drop_holder(key, version, node, is_evicted=False)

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
    missing = record.copies - sum(node not in uncounted for node in record.holders)
    if missing <= 0:
        return 0
    return min(missing, len(staying) - sum(node in staying for node in record.holders))
