"""The state of a group in etcd: written by one node, so that the log before it can go.

Owns the form of a stored state, and the order in which it is written: pieces first, then the head
that names them, and only then is deleted what nobody needs any more. A writer that dies on the way
leaves pieces that no head names; the next one deletes them.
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

from neuro.cluster.etcd.client import text
from neuro.cluster.etcd.key_layout import EtcdStateWrong, end_of
from neuro.cluster.metadata import MetadataMachine
from neuro.cluster.metadata.auxiliary_tables import PatternRecord, SecretRecord
from neuro.cluster.metadata.node_registry import SHARD_COUNT
from neuro.cluster.metadata.snapshot_chunks import gather_shards, load_piece
from neuro.errors import NeuroCacheError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.cluster.etcd.client import EtcdClient
    from neuro.cluster.etcd.key_layout import Head, Layout

PIECE_BYTES: Final = 256 << 10
"""Some 25 ms of work for etcd. With one shard more, far below its limit of 1.5 MiB a request."""
_SIZE: Final = struct.Struct("<I")
_log = logging.getLogger("neuro.cluster")

ROUND_S: Final = 1.0
LOG_BYTES_MIN: Final = 8 << 20
"""A node that starts reads as much in a fraction of a second."""


class LogState(Protocol):
    """The state of the etcd-backed log that snapshots and compaction depend on."""

    layout: Layout
    node: int
    machine: MetadataMachine
    head: tuple[Head, int] | None
    revision: int
    log_bytes: int

    @property
    def is_keeper(self) -> bool:
        """Whether this node is the one that maintains the log."""


async def store_state(
    client: EtcdClient,
    layout: Layout,
    head: tuple[Head, int],
    state: tuple[MetadataMachine, int],
    writer: int,
) -> bool:
    """Stores a state, with the revision that it covers; whether it is the group's now.

    Args:
        head: as it is known, with its own revision; somebody else's newer one wins.

    Raises:
        ReplicaError: etcd failed; the old state and the log are as they were.
    """
    (known, known_revision), (machine, revision) = head, state
    pieces = _freeze(machine)  # before anything is awaited: the state goes on changing
    generation = known.generation + 1
    start = layout.state_of(generation, writer)
    # What lies there is of an attempt that was cut off, or the group's state already: this writer's
    # own success, of which its watch has not told it yet.
    is_due, _ = await client.txn([is_unchanged(layout.head, known_revision)], [delete(start)])
    if not is_due:
        return False
    digest, revisions = blake2b(digest_size=16), list[int]()
    for piece in pieces:
        revisions.append(await client.put(_piece(start, len(revisions)), piece))
        digest.update(piece)
    made = replace(
        known,
        generation=generation,
        revision=revision,
        writer=writer,
        piece_count=len(revisions),
        digest=digest.hexdigest(),
    )
    # With its first piece: an exchange that was given up, and comes late, names no other's pieces.
    is_same = is_unchanged(_piece(start, 0), revisions[0])
    is_ours, _ = await client.txn(
        [is_unchanged(layout.head, known_revision), is_same], [put(layout.head, made.to_bytes())]
    )
    if is_ours:
        await client.delete(layout.states, layout.state_of(generation))
        await client.delete(layout.log, layout.log_of(generation - 1))
    return is_ours


async def load_state(
    client: EtcdClient, layout: Layout, head: Head, revision: int
) -> MetadataMachine:
    """The state that the head names, as of a revision; empty where it names none.

    Raises:
        EtcdStateWrong: it is damaged.
        ReplicaError: etcd failed, or has forgotten the revision.
    """
    machine = MetadataMachine()
    if not head.revision:
        return machine
    start, digest = layout.state_of(head.generation, head.writer), blake2b(digest_size=16)
    beginning, number = b"", -1
    try:
        for count in range(head.piece_count):
            page = await client.read(_piece(start, count), revision=revision)
            piece = page.items[0].value
            digest.update(piece)
            if number >= 0:
                number = load_piece(machine.entries, number, piece)
                continue
            beginning += piece
            size_bytes = _SIZE.size + _SIZE.unpack_from(beginning)[0]
            if len(beginning) >= size_bytes:
                whole = msgpack.unpackb(beginning[_SIZE.size :], strict_map_key=True)
                fields, patterns, *secrets = whole
                machine.restore_head(fields)
                machine.patterns = PatternRecord.from_fields(patterns)
                if secrets:
                    machine.secrets = SecretRecord.from_fields(*secrets)
                number = 0
    except (ValueError, TypeError, IndexError, struct.error) as error:
        raise EtcdStateWrong("cannot parse the cluster state in etcd") from error
    if number != SHARD_COUNT or digest.hexdigest() != head.digest:
        raise EtcdStateWrong("the cluster state in etcd is corrupt")
    return machine


def put(key: bytes, value: bytes, lease: int = 0) -> dict[str, Any]:
    """A write, for a txn."""
    return {"request_put": {"key": text(key), "value": text(value), "lease": str(lease)}}


def delete(prefix: bytes) -> dict[str, Any]:
    """Deletes all keys with the prefix, for a txn."""
    return {"request_delete_range": {"key": text(prefix), "range_end": text(end_of(prefix))}}


def is_unchanged(key: bytes, revision: int) -> dict[str, Any]:
    """Whether a key is as of its revision, for a txn; 0: there is none."""
    return {"key": text(key), "target": "MOD", "result": "EQUAL", "mod_revision": str(revision)}


def has_lease(key: bytes, lease: int) -> dict[str, Any]:
    """Whether a key is there and hangs on that lease, for a txn."""
    return {"key": text(key), "target": "LEASE", "result": "EQUAL", "lease": str(lease)}


def _piece(start: bytes, number: int) -> bytes:
    return start + b"%06d" % number


def _freeze(machine: MetadataMachine) -> Iterator[bytes]:
    """The state as of now in pieces of bounded size, to be drained while it changes."""
    # Up to 8 MiB of purges, and as much of access patterns.
    fields = [machine.head_fields(), machine.patterns.to_fields()]
    if machine.secrets.revision:  # nodes of before knew none
        fields.append(machine.secrets.to_fields())
    head: bytes = msgpack.packb(fields)
    framed, shards = _SIZE.pack(len(head)) + head, machine.freeze_entries()

    def drain() -> Iterator[bytes]:
        for at in range(0, len(framed), PIECE_BYTES):
            yield framed[at : at + PIECE_BYTES]
        yield from gather_shards(shards, PIECE_BYTES)

    return drain()


# -- Keeps what a group has in etcd small: stores the state when the log is long, forgets history.
# One node does it, the one with the lowest id that is there.


class EtcdUpkeep:
    """The rounds of one node; `start`, then `stop`."""

    def __init__(
        self,
        client: EtcdClient,
        log: LogState,
        *,
        history_s: float,
        log_bytes_min: int = LOG_BYTES_MIN,
        round_s: float = ROUND_S,
    ) -> None:
        """Begins nothing yet; `history_s` is how much etcd remembers, 0 leaves that to it."""
        self._client = client
        self._group_log = log
        self._history_s = history_s
        self._log_bytes_min = log_bytes_min
        self._round_s = round_s
        self._mark = (time.monotonic(), 0)
        self._task: asyncio.Task[None] | None = None
        self.stored_count = 0

    def start(self) -> None:
        """Begins."""
        self._task = keep_running(self._run, "etcd maintenance")

    async def stop(self) -> None:
        """Ends; a state that is half stored is nobody's."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(self._round_s)
            if not self._group_log.is_keeper:
                continue
            try:
                await self._store_state()
                await self._forget_history()
            except NeuroCacheError as error:
                _log.warning("etcd maintenance failed", extra={"reason": error.message})

    async def _store_state(self) -> None:
        log = self._group_log
        # As much log as state: what is written for it is at most as much again.
        limit = max(self._log_bytes_min, len(log.machine.entries) * 80)
        if log.head is None or log.log_bytes < limit:
            return
        state = log.machine, log.revision
        if await store_state(self._client, log.layout, log.head, state, log.node):
            self.stored_count += 1
            _log.info("cluster snapshot stored in etcd", extra={"revision": state[1]})

    async def _forget_history(self) -> None:
        """What was `history_s` ago and is not any more: etcd keeps it until somebody says so."""
        now_s, (marked_s, revision) = time.monotonic(), self._mark
        if not self._history_s or now_s - marked_s < self._history_s:
            return
        self._mark = now_s, self._group_log.revision
        if revision:
            await self._client.compact(revision)
