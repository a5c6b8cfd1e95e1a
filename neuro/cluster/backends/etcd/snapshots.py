"""Snapshots of the cluster state in etcd, which let older commands be deleted.

A writer stores the chunks, then the head record that references them, and only then deletes
obsolete keys. If it crashes, the next writer deletes the unreferenced chunks.
"""

from __future__ import annotations

import asyncio
import logging
import struct
import time
from dataclasses import replace
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final, Protocol

import msgpack

from neuro.cluster.backends.etcd.client import encode_base64
from neuro.cluster.backends.etcd.key_layout import EtcdStateWrong, end_of
from neuro.cluster.metadata import MetadataStateMachine
from neuro.cluster.metadata.node_registry import SHARD_COUNT
from neuro.cluster.metadata.object_directory_snapshot import gather_shards, load_chunk
from neuro.cluster.metadata.system_table import SystemValues
from neuro.cluster.metadata.tables import PatternTable
from neuro.errors import NeuroCacheError
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

    from neuro.cluster.backends.etcd.client import EtcdClient
    from neuro.cluster.backends.etcd.key_layout import Head, KeyLayout

CHUNK_BYTES: Final = 256 << 10
"""Chunk size, about 25 ms of work for etcd. Even with one extra shard, a chunk is far below etcd's
1.5 MiB request limit.
"""
_SIZE: Final = struct.Struct("<I")
_log = logging.getLogger("neuro.cluster")

ROUND_S: Final = 1.0
LOG_BYTES_MIN: Final = 8 << 20
"""Minimum log size before a snapshot. A starting node reads this in a fraction of a second."""


class LogState(Protocol):
    """The state of the etcd-backed log that snapshots and compaction depend on."""

    layout: KeyLayout
    node: int
    machine: MetadataStateMachine
    head: tuple[Head, int] | None
    revision: int
    server_revision: int
    log_bytes: int

    @property
    def is_maintainer(self) -> bool:
        """Whether this node writes the snapshots and compacts etcd, as the oldest lease holder."""


async def store_state(
    client: EtcdClient,
    layout: KeyLayout,
    head: tuple[Head, int],
    state: tuple[MetadataStateMachine, int],
    writer: int,
) -> bool:
    """Write a snapshot to etcd, and return whether it became the cluster's current one.

    Args:
        head: The last seen head record and its revision. A newer head wins.
        state: The state machine and the revision that it covers.

    Raises:
        ReplicaError: etcd failed. The previous snapshot and the log are unchanged.
    """
    known, known_revision = head
    machine, revision = state
    chunks = _freeze(machine)  # Before any await, because the state keeps changing.
    generation = known.generation + 1
    start = layout.state_of(generation, writer)
    # Existing chunks are from an interrupted attempt, or from this writer's successful snapshot
    # that its watch has not reported yet. The comparison protects the latter.
    is_due, _ = await client.txn([is_unchanged(layout.head, known_revision)], [delete(start)])
    if not is_due:
        return False
    digest = blake2b(digest_size=16)
    revisions = []
    for number, chunk in enumerate(chunks):
        chunk_revision = await client.put(chunk_key(start, number), chunk)
        revisions.append(chunk_revision)
        digest.update(chunk)
    made = replace(
        known,
        generation=generation,
        revision=revision,
        writer=writer,
        piece_count=len(revisions),
        digest=digest.hexdigest(),
    )
    # Also compare the first chunk, so a delayed request cannot commit another attempt's chunks.
    is_same = is_unchanged(chunk_key(start, 0), revisions[0])
    is_ours, _ = await client.txn(
        [is_unchanged(layout.head, known_revision), is_same], [put(layout.head, made.to_bytes())]
    )
    if is_ours:
        await client.delete(layout.states, layout.state_of(generation))
        await client.delete(layout.log, layout.log_of(generation - 1))
    return is_ours


async def load_state(
    client: EtcdClient, layout: KeyLayout, head: Head, revision: int
) -> MetadataStateMachine:
    """Load the snapshot that `head` references, or an empty state if there is none.

    Raises:
        EtcdStateWrong: The snapshot is corrupt.
        ReplicaError: etcd failed or has compacted `revision`.
    """
    if not head.revision:
        return MetadataStateMachine()
    start = layout.state_of(head.generation, head.writer)
    digest = blake2b(digest_size=16)
    decoder = _SnapshotDecoder()
    try:
        for count in range(head.piece_count):
            page = await client.read(chunk_key(start, count), revision=revision)
            chunk = page.items[0].value
            digest.update(chunk)
            decoder.feed(chunk)
    except (ValueError, TypeError, IndexError, struct.error) as error:
        raise EtcdStateWrong("cannot parse the cluster state in etcd") from error
    if not decoder.has_all_shards or digest.hexdigest() != head.digest:
        raise EtcdStateWrong("the cluster state in etcd is corrupt")
    return decoder.machine


class _SnapshotDecoder:
    """Loads the chunks of `_freeze`: the small tables, the directory's shards, the object table."""

    def __init__(self) -> None:
        self.machine = MetadataStateMachine()
        self._tables = bytearray()
        self._has_tables = False
        self._shard_count = 0

    @property
    def has_all_shards(self) -> bool:
        return self._shard_count == SHARD_COUNT

    def feed(self, chunk: bytes) -> None:
        if not self._has_tables:
            self._feed_tables(chunk)
        elif not self.has_all_shards:
            self._shard_count = load_chunk(self.machine.entries, self._shard_count, chunk)
        else:
            self.machine.objects.load(chunk)

    def _feed_tables(self, chunk: bytes) -> None:
        self._tables += chunk
        (size_bytes,) = _SIZE.unpack_from(self._tables)
        if len(self._tables) < _SIZE.size + size_bytes:
            return
        fields, patterns, system = msgpack.unpackb(self._tables[_SIZE.size :], strict_map_key=True)
        self.machine.restore_head(fields)
        self.machine.patterns = PatternTable.from_fields(patterns)
        self.machine.system = SystemValues.from_fields(system)
        self._has_tables = True


def put(key: bytes, value: bytes, lease: int = 0) -> dict[str, Any]:
    """Build an etcd transaction operation that writes a key."""
    return {
        "request_put": {
            "key": encode_base64(key),
            "value": encode_base64(value),
            "lease": str(lease),
        }
    }


def delete(prefix: bytes) -> dict[str, Any]:
    """Build an etcd transaction operation that deletes all keys with a prefix."""
    return {
        "request_delete_range": {
            "key": encode_base64(prefix),
            "range_end": encode_base64(end_of(prefix)),
        }
    }


def is_unchanged(key: bytes, revision: int) -> dict[str, Any]:
    """Build an etcd comparison that a key was last modified at `revision` (0: absent)."""
    return {
        "key": encode_base64(key),
        "target": "MOD",
        "result": "EQUAL",
        "mod_revision": str(revision),
    }


def has_lease(key: bytes, lease: int) -> dict[str, Any]:
    """Build an etcd comparison that a key exists and is attached to `lease`."""
    return {"key": encode_base64(key), "target": "LEASE", "result": "EQUAL", "lease": str(lease)}


def chunk_key(start: bytes, number: int) -> bytes:
    """Return the etcd key of a snapshot's chunk with index `number`, under the prefix `start`."""
    return start + b"%06d" % number


def _freeze(machine: MetadataStateMachine) -> Iterator[bytes]:
    """Capture the state now and return its chunks, which can be read while it changes."""
    fields = [machine.head_fields(), machine.patterns.to_fields(), machine.system.to_fields()]
    head: bytes = msgpack.packb(fields)
    framed = _SIZE.pack(len(head)) + head
    shards = machine.freeze_entries()
    objects = machine.objects.freeze()

    def drain() -> Iterator[bytes]:
        for at in range(0, len(framed), CHUNK_BYTES):
            yield framed[at : at + CHUNK_BYTES]
        yield from gather_shards(shards, CHUNK_BYTES)
        yield from objects

    return drain()


# -- Periodic snapshots and compaction, run by the node with the oldest lease.


class EtcdMaintenance(Service):
    """Background task that bounds the cluster's data in etcd by snapshots and compaction."""

    def __init__(
        self,
        client: EtcdClient,
        log: LogState,
        *,
        history_s: float,
        log_bytes_min: int = LOG_BYTES_MIN,
        round_s: float = ROUND_S,
    ) -> None:
        """Create the task. etcd keeps `history_s` seconds of history; 0 disables compaction."""
        self._client = client
        self._replicated_log = log
        self._history_s = history_s
        self._log_bytes_min = log_bytes_min
        self._round_s = round_s
        self._marked_s = time.monotonic()
        self._marked_revision = 0
        """The revision at `_marked_s`. The next compaction discards the history before it."""
        self.stored_count = 0

    async def _lifespan(self) -> AsyncIterator[None]:
        # The task can be canceled at any time, because a partial snapshot is never referenced.
        async with run_tasks(self._run):
            yield

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._round_s)
            if not self._replicated_log.is_maintainer:
                continue
            try:
                await self._store_state()
                await self._compact_history()
            except NeuroCacheError as error:
                _log.warning("etcd maintenance failed", extra={"reason": error.message})

    async def _store_state(self) -> None:
        log = self._replicated_log
        # Wait until the log is as large as the state, so snapshots at most double the writes.
        objects = log.machine.objects
        state_bytes = len(log.machine.entries) * 80 + len(objects) * 100 + objects.key_bytes
        limit = max(self._log_bytes_min, state_bytes + log.machine.system.size_bytes)
        if log.head is None or log.log_bytes < limit:
            return
        revision = log.revision
        if await store_state(self._client, log.layout, log.head, (log.machine, revision), log.node):
            self.stored_count += 1
            _log.info("cluster snapshot stored in etcd", extra={"revision": revision})

    async def _compact_history(self) -> None:
        """Compact history older than `history_s`, which etcd otherwise keeps indefinitely."""
        now_s = time.monotonic()
        if not self._history_s or now_s - self._marked_s < self._history_s:
            return
        log = self._replicated_log
        revision = self._marked_revision
        self._marked_s = now_s
        self._marked_revision = max(log.revision, log.server_revision)
        if revision:
            await self._client.compact(revision)
