"""Snapshot format of the KV state machine.

A snapshot is a sequence of blocks. Each block is a 4-byte big-endian length followed by rows, and
each row is a msgpack array whose first item names its kind. A block of length 0 and a BLAKE2b
digest of all preceding bytes end the snapshot. Equal states produce equal bytes.

The storage layer detects disk corruption separately. This digest is an end-to-end check, from one
member's memory to another's.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import chain
from typing import Any, Final

import msgpack

from neuro.kvstore.state_machine.command_result import CommandRejected
from neuro.kvstore.state_machine.leases import Leases
from neuro.kvstore.state_machine.limits import HISTORY_BYTES_MAX, INTEGER_MAX, RECORD_OVERHEAD_BYTES
from neuro.kvstore.state_machine.ordered_keys import OrderedKeys
from neuro.kvstore.state_machine.revision_history import (
    Change,
    ChangeSet,
    History,
    Record,
    make_change_set,
)
from neuro.kvstore.state_machine.sessions import Sessions
from neuro.kvstore.state_machine.state import State, measure_record

FORMAT_VERSION: Final = 3
BLOCK_BYTES: Final = 256 << 10
"""Target block size. A block ends after the row that reaches it, so it exceeds the target by at
most one row: about `HISTORY_BYTES_MAX`, or one session's results.
"""
_DIGEST_BYTES: Final = 16
_CORRUPT_ROW: Final = "corrupt row in the KV snapshot"


def encode_snapshot(state: State) -> Iterator[bytes]:
    """Capture the current state and return an iterator over the chunks of its snapshot.

    Another thread may consume the iterator while further commands are applied.
    """
    history = state.history
    rows = chain(
        [["state", FORMAT_VERSION, state.applied_index, state.chain, state.time_ms]],
        [["id_offset", state.id_offset]] if state.id_offset else [],
        (["lease", *row] for row in state.leases.to_rows()),
        (["session", *row] for row in state.sessions.to_rows()),
        [["history", history.compacted]],
    )
    change_sets = _make_history_rows(history.snapshot())
    records = state.records.copy()
    keys = (["key", key, *records[key]] for key in chain.from_iterable(state.keys.snapshot()))
    return _write_blocks(chain(rows, change_sets, keys))


def _make_history_rows(change_sets: Iterable[ChangeSet]) -> Iterator[list[Any]]:
    """Yield the `["changes", revision, changes]` rows of the revision history.

    Only the first change of a key includes the previous record. For later changes the reader takes
    it from the preceding change, so the history stores each value once.
    """
    seen: set[str] = set()
    for change_set in change_sets:
        for changes in _split_change_set(change_set):
            yield ["changes", change_set.revision, [c[:2] if c.key in seen else c for c in changes]]
            seen.update(change.key for change in changes)


def _split_change_set(change_set: ChangeSet) -> Iterator[Sequence[Change]]:
    """Yield the changes of one revision in parts of about `HISTORY_BYTES_MAX`.

    One revision can hold most of the state, for example when a lease with many keys expires.
    """
    if change_set.size_bytes <= HISTORY_BYTES_MAX:
        yield change_set.changes
        return
    part: list[Change] = []
    size_bytes = 0
    for change in change_set.changes:
        part.append(change)
        size_bytes += RECORD_OVERHEAD_BYTES + 4 * len(change.key)  # UTF-8: 4 bytes at most.
        size_bytes += sum(len(record.value) for record in change[1:] if record)
        if size_bytes >= HISTORY_BYTES_MAX:
            yield part
            part, size_bytes = [], 0
    if part:
        yield part


def _write_blocks(rows: Iterable[list[Any]]) -> Iterator[bytes]:
    pack = msgpack.Packer().pack
    digest = blake2b(digest_size=_DIGEST_BYTES)
    block: list[bytes] = []
    size_bytes = 0
    for row in rows:
        block.append(pack(row))
        size_bytes += len(block[-1])
        if size_bytes >= BLOCK_BYTES:
            yield _close_block(block, digest)
            block, size_bytes = [], 0
    if block:
        yield _close_block(block, digest)
    end = bytes(4)
    digest.update(end)
    yield end + digest.digest()


def _close_block(block: list[bytes], digest: blake2b) -> bytes:
    data = b"".join((sum(map(len, block)).to_bytes(4, "big"), *block))
    digest.update(data)
    return data


def decode_snapshot(chunks: Iterable[bytes]) -> State:
    """Rebuild the KV state from the chunks of a snapshot. Empty input gives the empty state.

    Raises:
        ValueError: The snapshot is corrupt, truncated or of an unsupported version.
    """
    state = State()
    keys: list[str] = []
    for _ in _decode_blocks(chunks, state, keys):
        pass
    state.keys = OrderedKeys(keys)
    return state


def verify_snapshot(chunks: Iterable[bytes]) -> None:
    """Check that a snapshot can be decoded, without keeping its keys in memory.

    Raises:
        ValueError: The snapshot is corrupt, truncated or of an unsupported version.
    """
    state = State()
    keys: list[str] = []
    for _ in _decode_blocks(chunks, state, keys):
        state.records.clear()
        keys.clear()


def _decode_blocks(chunks: Iterable[bytes], state: State, keys: list[str]) -> Iterator[None]:
    """Load the snapshot into `state` and append its keys to `keys`, yielding after each block."""
    latest: dict[str, Record | None] = {}
    has_header = False
    try:
        for block in _read_blocks(chunks):
            for kind, *parts in _read_rows(block):
                if not has_header:
                    _restore_header(state, kind, parts)
                    has_header = True
                elif kind == "key":
                    keys.append(_restore_key(state, parts))
                elif kind == "changes":
                    state.history.restore(_parse_change_set(parts, latest))
                elif kind == "lease":
                    state.leases.restore_row(parts)
                elif kind == "session":
                    state.sessions.restore_row(parts)
                elif kind == "id_offset":
                    (state.id_offset,) = parts
                    if not _is_uint63(state.id_offset):
                        raise ValueError(_CORRUPT_ROW)
                elif kind == "history":
                    (compacted,) = parts
                    state.history = History(int(compacted))
                else:
                    raise ValueError(f"unknown row {kind!r} in the KV snapshot")
            yield
    except (TypeError, KeyError, AttributeError, AssertionError, CommandRejected) as error:
        raise ValueError("inconsistent rows in the KV snapshot") from error


def _read_rows(block: bytes) -> Iterator[Any]:
    # The buffer size also bounds the array lengths that a corrupt row can declare.
    unpacker = msgpack.Unpacker(strict_map_key=True, max_buffer_size=len(block))
    unpacker.feed(block)
    while unpacker.tell() < len(block):
        try:
            row = unpacker.unpack()
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise ValueError("corrupt block in the KV snapshot") from error
        yield row


def _restore_key(state: State, parts: list[Any]) -> str:
    """Add the record of a `key` row to the state, whose leases are already restored."""
    key, record = _parse_key(parts[0] if parts else None), _parse_record(parts[1:])
    state.records[key] = record
    state.leases.attach(record.lease, key)
    state.size_bytes += measure_record(key, record)
    return key


def _parse_change_set(parts: list[Any], latest: dict[str, Record | None]) -> ChangeSet:
    """Parse a `changes` row, and update `latest`, each key's record after the preceding rows."""
    revision, items = parts
    if not _is_uint63(revision) or type(items) is not list:
        raise ValueError(_CORRUPT_ROW)
    changes = []
    for key, *values in items:
        records = [None if value is None else _parse_record(value) for value in values]
        record, previous = (records[0], latest[key]) if len(records) == 1 else records
        changes.append(Change(_parse_key(key), record, previous))
        latest[key] = record
    return make_change_set(revision, tuple(changes))


def _parse_key(key: object) -> str:
    if type(key) is not str:
        raise ValueError(_CORRUPT_ROW)
    return key


def _parse_record(values: list[Any]) -> Record:
    record = Record(*values)
    if type(record.value) is not bytes or not all(map(_is_uint63, record[1:])):
        raise ValueError(_CORRUPT_ROW)
    return record


def _is_uint63(number: object) -> bool:
    return type(number) is int and 0 <= number <= INTEGER_MAX


def _restore_header(state: State, kind: object, parts: list[Any]) -> None:
    if kind != "state" or len(parts) != 4 or parts[0] != FORMAT_VERSION:
        raise ValueError("unsupported KV snapshot version")
    _, index, chain, time_ms = parts
    if not type(index) is type(time_ms) is int or type(chain) is not bytes or len(chain) != 16:
        raise ValueError("corrupt KV snapshot header")
    state.applied_index, state.chain, state.time_ms = index, chain, time_ms
    state.leases = Leases()
    state.sessions = Sessions()


def _read_blocks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the payload of each block, and verify the digest after the last one."""
    digest = blake2b(digest_size=_DIGEST_BYTES)
    pending = bytearray()
    ended = False
    for chunk in chunks:
        pending += chunk
        while not ended and len(pending) >= 4:
            length = int.from_bytes(pending[:4], "big")
            if len(pending) < 4 + length:
                break
            block = bytes(pending[: 4 + length])
            del pending[: 4 + length]
            digest.update(block)
            ended = length == 0
            yield block[4:]
    if not ended and not pending and digest.digest() == blake2b(digest_size=16).digest():
        return
    if not ended or bytes(pending) != digest.digest():
        raise ValueError("the KV snapshot is truncated or fails its checksum")
