"""Keeps the holders in the object table true, and restores the copies that were lost.

Each node periodically compares every record with its own cache. It corrects its own entry among the
holders, and copies the objects that have too few if rendezvous hashing chooses it for them. A copy
that was evicted is not restored, or a full cache could never evict an object.
"""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.object_table import pack_add_holder, pack_drop_holder
from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.objects.object_replica import KEYS_PER_STEP
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from neuro.cluster.coordination.object_log import ObjectLog
    from neuro.cluster.metadata.object_table import ObjectRecord
    from neuro.engine.storage import ObjectStore
    from neuro.objects.object_cluster import ObjectCluster
    from neuro.peers.service import PeerService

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

    async def run(self) -> None:
        """Compare the records whenever that is due."""
        due_s, compared_with = 0.0, None
        while True:
            await sleep_until_tick(POLL_S)
            now_s = time.monotonic()
            live = {self._log.node, *self._peers.list_peers()}
            self._seen_s.update(dict.fromkeys(live, now_s))
            lost = set(filter(self._is_lost, self._log.cache_nodes))
            situation = live, lost, self._log.table.loss_count
            is_due = now_s >= due_s or situation != compared_with
            if is_due and self._replica.is_checked and self._replica.is_imported:
                compared_with = situation
                pause_s = await self._compare_all(live)
                due_s = time.monotonic() + pause_s

    def _is_lost(self, node: int) -> bool:
        if node == self._log.node or node in self._peers.list_peers():
            return False
        return time.monotonic() - self._seen_s.get(node, self._started_s) > DOWN_S_MIN

    async def _compare_all(self, live: Collection[int]) -> float:
        """Correct all records, and return the seconds until that is due again."""
        previous_count, self._eviction_count = self._eviction_count, self._count_evictions()
        keys, busy_s, is_settled = self._log.table.list_keys(), 0.0, True
        results: list[bool] = []
        for at in range(0, len(keys), KEYS_PER_STEP):
            started_s, table = time.thread_time(), self._log.table
            step = keys[at : at + KEYS_PER_STEP]
            records = [(key, record) for key in step if (record := table.get(key)) is not None]
            holders = {node for _, record in records for node in record.holders}
            lost = set(filter(self._is_lost, holders))
            removed = lost.difference(self._log.cache_nodes) if lost else lost
            # What is missing at the first comparison was lost while the node was down.
            has_evicted = previous_count not in (None, self._count_evictions())
            messages = [
                message
                for key, record in records
                for message in self._correct_holders(key, record, removed, has_evicted=has_evicted)
            ]
            wanted = [each for each in records if self._should_restore(*each, live, lost)]
            is_settled &= not messages and not wanted
            busy_s += time.thread_time() - started_s
            await self._log.try_commit(messages)
            results += await self._restore(iter(wanted))
            await asyncio.sleep(0)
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

    def _should_restore(
        self, key: bytes, record: ObjectRecord, live: Collection[int], lost: Collection[int]
    ) -> bool:
        count = _count_missing(record, live, lost)
        if not count or self._cluster.find_record(key) is None:
            return False
        candidates = [node for node in live if node not in record.holders]
        return self._log.node in rank_nodes(key, candidates)[:count]

    async def _restore(self, wanted: Iterator[tuple[bytes, ObjectRecord]]) -> list[bool]:
        """Copy objects to this node, and return for each whether that has succeeded."""
        results = []

        async def copy_next() -> None:
            for key, record in wanted:
                results.append(await self._cluster.copy(key, record))

        await asyncio.gather(*(copy_next() for _ in range(COPIES_AT_ONCE)))
        return results


def _count_missing(record: ObjectRecord, live: Collection[int], lost: Collection[int]) -> int:
    """Return how many copies of an object can and should be added now."""
    missing = record.copies - sum(node not in lost for node in record.holders)
    if missing <= 0:
        return 0
    source_count = sum(node in live for node in record.holders)
    return min(missing, len(live) - source_count) if source_count else 0
