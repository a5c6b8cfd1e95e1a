"""The combined state machine of a cluster: the KV store plus the cache metadata.

It routes each command to one of the two, and gives them a shared hash and snapshot.

A snapshot is `NCS1`, then frames of kind (1 byte), length (4 bytes, big-endian) and data, then a
frame of kind 0 with a BLAKE2b digest of everything before it. Access patterns and system values
each have a frame after the shards, and the object table has several. They are omitted if
never used. Empty input restores the empty state.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b
from typing import Any, Final

import msgpack

from neuro.cluster.metadata import COMMAND_MARK, MetadataStateMachine
from neuro.cluster.metadata.node_registry import SHARD_COUNT
from neuro.cluster.metadata.object_directory_snapshot import gather_shards, load_chunk
from neuro.cluster.metadata.system_table import SystemValues
from neuro.cluster.metadata.tables import PatternTable
from neuro.kvstore.state_machine import CommandResult, KvStateMachine

MAGIC: Final = b"NCS1"
HEAD_VERSION: Final = 2
PATTERNS_VERSION: Final = 1
SYSTEM_VERSION: Final = 1
_END, _KEYS, _HEAD, _SHARDS, _PATTERNS, _SYSTEM, _OBJECTS = range(7)
FRAME_BYTES: Final = 64 << 10
"""Minimum frame size into which shards are grouped, because small writes cost more."""
_DIGEST_BYTES: Final = 16
_FRAME_HEAD_BYTES: Final = 5


class ReplicatedState:
    """Deterministic `StateMachine` that combines the KV store and the cache metadata."""

    __slots__ = ("keys", "metadata")

    def __init__(self) -> None:
        self.keys = KvStateMachine()
        self.metadata = MetadataStateMachine()

    @property
    def state_hash(self) -> bytes:
        """16-byte hash of all applied commands and their results."""
        chain = self.metadata.chain
        return blake2b(self.keys.state_hash + chain, digest_size=_DIGEST_BYTES).digest()

    def apply(self, index: int, term: int, payload: bytes) -> CommandResult:
        """Apply a committed command to the KV store or the metadata, and return its result."""
        if payload and payload[0] == COMMAND_MARK:
            return self.metadata.apply(index, term, payload)
        return self.keys.apply(index, term, payload)

    def snapshot(self) -> Iterator[bytes]:
        """Capture the current state and return its chunks, which another thread may read."""
        keys = self.keys.snapshot()
        metadata = self.metadata
        head: bytes = msgpack.packb([HEAD_VERSION, *metadata.head_fields()])
        patterns = metadata.patterns.to_fields() if metadata.patterns.last_sequence else None
        system = metadata.system.to_fields() if metadata.system.revision else None
        objects = metadata.objects.freeze()
        return _write(keys, head, metadata.freeze_entries(), patterns, system, objects)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with that of a snapshot.

        Raises:
            ValueError: The snapshot is invalid. The state is unchanged.
        """
        keys = KvStateMachine()
        metadata = MetadataStateMachine()
        _read(chunks, keys.restore, metadata)
        self.keys.adopt_state(keys)
        self.metadata = metadata

    def verify(self, chunks: Iterable[bytes]) -> None:
        """Raise `ValueError` if `restore` would, using little memory and changing nothing."""
        _read(chunks, self.keys.verify, MetadataStateMachine(), keeps_entries=False)


def _write(
    keys: Iterator[bytes],
    head: bytes,
    shards: Iterator[bytes],
    patterns: list[Any] | None,
    system: list[Any] | None,
    objects: Iterator[bytes],
) -> Iterator[bytes]:
    digest = blake2b(MAGIC, digest_size=_DIGEST_BYTES)

    def frame(kind: int, data: bytes) -> bytes:
        framed = bytes([kind]) + len(data).to_bytes(4, "big") + data
        digest.update(framed)
        return framed

    yield MAGIC
    for piece in keys:
        yield frame(_KEYS, piece)
    yield frame(_HEAD, head)
    for piece in gather_shards(shards, FRAME_BYTES):
        yield frame(_SHARDS, piece)
    if patterns is not None:
        yield frame(_PATTERNS, msgpack.packb([PATTERNS_VERSION, *patterns]))
    if system is not None:
        yield frame(_SYSTEM, msgpack.packb([SYSTEM_VERSION, *system]))
    for piece in objects:
        yield frame(_OBJECTS, piece)
    yield frame(_END, digest.digest())


def _read(
    chunks: Iterable[bytes],
    read_keys: Callable[[Iterable[bytes]], None],
    metadata: MetadataStateMachine,
    *,
    keeps_entries: bool = True,
) -> None:
    stream = iter(chunks)
    start = b""
    for piece in stream:
        start += piece
        if len(start) >= len(MAGIC):
            break
    if not start:
        return
    if not start.startswith(MAGIC):
        raise ValueError("unsupported snapshot format")
    frames = _frames(itertools.chain([start.removeprefix(MAGIC)], stream))
    try:
        _read_frames(frames, read_keys, metadata, keeps_entries=keeps_entries)
    except (TypeError, KeyError, IndexError, AttributeError, MemoryError) as error:
        raise ValueError("inconsistent sections in the snapshot") from error


def _read_frames(
    frames: Iterator[tuple[int, bytes]],
    read_keys: Callable[[Iterable[bytes]], None],
    metadata: MetadataStateMachine,
    *,
    keeps_entries: bool,
) -> None:
    following: list[tuple[int, bytes]] = []

    def key_pieces() -> Iterator[bytes]:
        for kind, data in frames:
            if kind != _KEYS:
                following.append((kind, data))
                return
            yield data

    read_keys(key_pieces())
    if not following or following[0][0] != _HEAD:
        raise ValueError("the snapshot has no metadata header")
    version, *fields = msgpack.unpackb(following[0][1], strict_map_key=True)
    if version != HEAD_VERSION:
        raise ValueError(f"unsupported metadata version {version} in the snapshot")
    metadata.restore_head(fields)
    number = 0
    for kind, data in frames:
        if kind == _PATTERNS and number == SHARD_COUNT:
            _load_patterns(metadata, data)
        elif kind == _SYSTEM and number == SHARD_COUNT:
            _load_system(metadata, data)
        elif kind == _OBJECTS and number == SHARD_COUNT:
            metadata.objects.load(data)
        elif kind == _SHARDS:
            number = load_chunk(metadata.entries, number, data)
            if not keeps_entries:
                metadata.clear_entries()
        else:
            raise ValueError("snapshot frames are out of order")
    if number != SHARD_COUNT:
        raise ValueError("the snapshot lacks some metadata shards")


def _load_patterns(metadata: MetadataStateMachine, data: bytes) -> None:
    version, *fields = msgpack.unpackb(data)
    if version != PATTERNS_VERSION:
        raise ValueError(f"unsupported access pattern version {version} in the snapshot")
    metadata.patterns = PatternTable.from_fields(fields)


def _load_system(metadata: MetadataStateMachine, data: bytes) -> None:
    version, *fields = msgpack.unpackb(data)
    if version != SYSTEM_VERSION:
        raise ValueError(f"unsupported system table version {version} in the snapshot")
    metadata.system = SystemValues.from_fields(fields)


def _frames(chunks: Iterator[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield the kind and data of each frame, and verify the digest in the final one."""
    digest: Any = blake2b(MAGIC, digest_size=_DIGEST_BYTES)
    pending = bytearray()
    for chunk in chunks:
        pending += chunk
        while len(pending) >= _FRAME_HEAD_BYTES:
            kind = pending[0]
            length = int.from_bytes(pending[1:_FRAME_HEAD_BYTES], "big")
            end = _FRAME_HEAD_BYTES + length
            if len(pending) < end:
                break
            framed = bytes(pending[:end])
            del pending[:end]
            if kind == _END:
                is_right = framed[_FRAME_HEAD_BYTES:] == digest.digest() and not pending
                if not is_right or next(chunks, None) is not None:
                    raise ValueError("snapshot checksum mismatch")
                return
            digest.update(framed)
            yield kind, framed[_FRAME_HEAD_BYTES:]
    raise ValueError("the snapshot is truncated")
