"""The state as bytes and back.

Owns the form: blocks of a 4-byte big-endian length and a msgpack array of rows, each row beginning
with its kind; then a block of length 0 and a BLAKE2b digest of all before it. Equal states give
equal bytes. Whether a disk changed them is the driver's care; the digest here answers whether the
whole way from one member's memory to another's was right.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import chain
from typing import Any, Final, Protocol

import msgpack

from neuro import native
from neuro.cluster.kv.command_result import Refusal
from neuro.cluster.kv.leases import Leases
from neuro.cluster.kv.ordered_keys import OrderedKeys
from neuro.cluster.kv.revision_history import ChangeGroup, History, Record
from neuro.cluster.kv.sessions import Sessions
from neuro.cluster.kv.state import State

FORM_VERSION: Final = 2
_FORMS_READ: Final = (1, 2)
"""The first wrote out what a key was before each change; both can be read alike."""
BLOCK_BYTES: Final = 256 << 10
"""A block is cut after the row that fills it, so that its length is bounded by the longest row:
`limits.HISTORY_BYTES_MAX`, or a session's results. No smaller bound is read than the 4 bytes of the
length have: earlier programs wrote rows of up to the whole state, and those must be read, too."""
_DIGEST_BYTES: Final = 16
_ROWS_OF_MANY: Final = (b"\x93\xa5group", b"\x97\xa3key")
"""How the rows begin that native code reads."""


class _Source(Protocol):
    """Rows that are written from the first to the last, a piece at a time."""

    def take(self, bytes_max: int) -> bytes:
        """The next rows, up to the one that fills `bytes_max`; empty at the end."""


class _PlainRows:
    """The rows that are few."""

    def __init__(self, rows: Iterator[list[Any]]) -> None:
        self._rows = rows
        self._pack = msgpack.Packer().pack

    def take(self, bytes_max: int) -> bytes:
        """See `_Source`."""
        packed: list[bytes] = []
        size_bytes = 0
        for row in self._rows:
            packed.append(self._pack(row))
            size_bytes += len(packed[-1])
            if size_bytes >= bytes_max:
                break
        return b"".join(packed)


def freeze(state: State) -> Iterator[bytes]:
    """The state as of now, in chunks; the iterator may be drained on another thread."""
    history = state.history
    rows = chain(
        [["state", FORM_VERSION, state.applied_index, state.chain, state.time_ms]],
        (["lease", *row] for row in state.leases.freeze()),
        (["session", *row] for row in state.sessions.freeze()),
        [["history", history.compacted]],
    )
    groups = native.GroupRows(history.freeze())
    keys = native.KeyRows(state.keys.freeze(), state.records.copy())
    return _write_blocks(_PlainRows(rows), groups, keys)


def _write_blocks(*sources: _Source) -> Iterator[bytes]:
    digest = blake2b(digest_size=_DIGEST_BYTES)
    block: list[bytes] = []
    size_bytes = 0
    for source in sources:
        while piece := source.take(BLOCK_BYTES - size_bytes):
            block.append(piece)
            size_bytes += len(piece)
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


def thaw(chunks: Iterable[bytes]) -> State:
    """The state in the bytes; no bytes at all are the empty state.

    Raises:
        ValueError: the bytes are no state.
    """
    state = State()
    keys: list[str] = []
    for _ in _thaw_blocks(chunks, state, keys):
        pass
    state.keys = OrderedKeys(keys)
    return state


def verify(chunks: Iterable[bytes]) -> None:
    """Reads a state as `thaw` does, and keeps none of its keys.

    Raises:
        ValueError: `thaw` would raise it.
    """
    state = State()
    keys: list[str] = []
    for _ in _thaw_blocks(chunks, state, keys):
        state.records.clear()
        keys.clear()


def _thaw_blocks(chunks: Iterable[bytes], state: State, keys: list[str]) -> Iterator[None]:
    """Brings state and keys up to date with one block after the other."""
    known: dict[str, Record | None] = {}
    is_begun = False
    try:
        for block in _read_blocks(chunks):
            at = 0
            while at < len(block):
                if not is_begun or not block.startswith(_ROWS_OF_MANY, at):
                    at = _thaw_few(state, block, at, is_begun=is_begun)
                    is_begun = True
                groups: list[ChangeGroup] = []
                at = native.read_groups(block, at, known, groups)
                for group in groups:
                    state.history.restore(group)
                at = native.read_keys(block, at, state, keys)
            yield
    except (TypeError, KeyError, AttributeError, AssertionError, Refusal) as error:
        raise ValueError("inconsistent rows in the KV snapshot") from error


def _thaw_few(state: State, block: bytes, at: int, *, is_begun: bool) -> int:
    """Takes the rows at `at` up to the first of those that are many; where that stands."""
    unpacker = msgpack.Unpacker(strict_map_key=True, max_buffer_size=0)
    unpacker.feed(memoryview(block)[at:])
    end = at
    while end < len(block) and not (is_begun and block.startswith(_ROWS_OF_MANY, end)):
        try:
            kind, *parts = unpacker.unpack()
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise ValueError("corrupt block in the KV snapshot") from error
        if not is_begun:
            _thaw_head(state, kind, parts)
            is_begun = True
        elif kind == "lease":
            state.leases.thaw(parts)
        elif kind == "session":
            state.sessions.thaw(parts)
        elif kind == "history":
            (compacted,) = parts
            state.history = History(int(compacted))
        else:
            raise ValueError(f"unknown row {kind!r} in the KV snapshot")
        end = at + unpacker.tell()
    return end


def _thaw_head(state: State, kind: object, parts: list[Any]) -> None:
    if kind != "state" or len(parts) != 4 or parts[0] not in _FORMS_READ:
        raise ValueError("unsupported KV snapshot version")
    _, index, chain, time_ms = parts
    if not type(index) is type(time_ms) is int or type(chain) is not bytes or len(chain) != 16:
        raise ValueError("corrupt KV snapshot header")
    state.applied_index, state.chain, state.time_ms = index, chain, time_ms
    state.leases = Leases()
    state.sessions = Sessions()


def _read_blocks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """The rows of each block; comes to its end only when the state is whole."""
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
