"""The purge journal: rules of removal that outlive the process and the machine.

Owns a small append-only file of numbered records. A record has a kind and a payload that only the
cache layer understands (a prefix, a surrogate key, "everything", with the generation from which
objects are newer). Single objects are not its business: the slab journals those by itself. Never
decides what a record removes, nor when it may be forgotten: `compact` is told what to keep.

Layout: a head of 20 bytes (magic, next sequence at the last compaction, CRC32C), then records of
payload length (u32), sequence (u64), kind (u16), CRC32C (u32) and payload, all little-endian.
"""

from __future__ import annotations

import asyncio
import os
import struct
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.errors import InvalidArgument, SlabFull
from neuro.storage.atomic_files import replace_file

if TYPE_CHECKING:
    from typing import Self

PAYLOAD_BYTES_MAX: Final = 1 << 20
"""A purge that names a thousand URLs, most of them long ones."""

FILE_BYTES_MAX: Final = 16 << 20
"""Read whole at the start; about 200,000 purges by tag."""

COMPACTION_BYTES: Final = 1 << 20
"""From here on `needs_compaction` says so."""

KIND_MAX: Final = 65_535

_MAGIC: Final = b"NCPURGE1"
_HEAD: Final = struct.Struct("<8sQI")
_RECORD: Final = struct.Struct("<IQHI")


@dataclass(frozen=True, slots=True)
class PurgeRecord:
    """One rule; `sequence` grows by one with each and is never used again."""

    sequence: int
    kind: int
    payload: bytes


class PurgeJournal:
    """One file, one process at a time (the data directory's lock sees to that).

    `is_damaged`: something before the end cannot be read, so rules may be missing and whatever they
    removed must not be served. The caller drops the cache, then calls `compact`.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._failure: OSError | None = None
        self.records: list[PurgeRecord] = []
        self.is_damaged = False
        content = path.read_bytes() if path.exists() else b""
        end = self._load(content)
        if end == 0:
            replace_file(path, _make_head(self._next_sequence))
            end = _HEAD.size
        self._file = path.open("r+b", buffering=0)
        self._file.truncate(end)
        self._file.seek(end)
        self._size_bytes = end
        self._synced_sequence = self._next_sequence - 1

    @classmethod
    def open(cls, path: Path) -> Self:
        """The journal at `path`, made when missing; a torn end is cut off.

        Raises:
            OSError: the file cannot be read or written.
        """
        return cls(path)

    def _load(self, content: bytes) -> int:
        """Takes in what is whole; the length of that, 0 for a file to be made anew."""
        self._next_sequence = 1
        if not content:
            return 0
        sequence = _read_head(content)
        if sequence is None:
            # The head was durable before the first record: without it, rules are lost.
            self.is_damaged = True
            return 0
        self._next_sequence = sequence
        end = _HEAD.size
        for record, end in _read_records(content, _HEAD.size):  # noqa: B007 (used below)
            self.records.append(record)
            self._next_sequence = record.sequence + 1
        if _has_later_record(content, end, self._next_sequence):
            self.is_damaged = True
        return end

    @property
    def size_bytes(self) -> int:
        """Of the file."""
        return self._size_bytes

    @property
    def has_failed(self) -> bool:
        """Whether the disk refused something: only a new file is to be trusted."""
        return self._failure is not None

    @property
    def needs_compaction(self) -> bool:
        """Whether the file has grown enough to be rewritten."""
        return self._size_bytes >= COMPACTION_BYTES

    def append(self, kind: int, payload: bytes) -> PurgeRecord:
        """Writes a rule; it is durable after the next `flush`.

        Raises:
            InvalidArgument: kind or payload are out of range.
            SlabFull: the file is as large as it may be; compact it.
            OSError: the disk refused, now or before.
        """
        if not 0 <= kind <= KIND_MAX:
            raise InvalidArgument(
                f"invalid record kind {kind}: expected 0 to {KIND_MAX}", argument="kind"
            )
        if len(payload) > PAYLOAD_BYTES_MAX:
            raise InvalidArgument(
                f"purge record too large: {len(payload)} bytes, the limit is {PAYLOAD_BYTES_MAX}",
                argument="payload",
            )
        with self._lock:
            if self._failure is not None:
                raise self._failure
            record = self._number(kind, payload)
            line = _encode(record)
            if self._size_bytes + len(line) > FILE_BYTES_MAX:
                raise SlabFull("the purge journal is full and must be compacted")
            try:
                self._write(line)
            except OSError as error:
                self._failure = error
                raise
            self._size_bytes += len(line)
            self.records.append(record)
            return record

    def number(self, kind: int, payload: bytes) -> PurgeRecord:
        """A rule for `compact` to write; the file does not change."""
        with self._lock:
            return self._number(kind, payload)

    def _number(self, kind: int, payload: bytes) -> PurgeRecord:
        self._next_sequence += 1
        return PurgeRecord(self._next_sequence - 1, kind, payload)

    def _write(self, line: bytes) -> None:
        rest = memoryview(line)
        while rest:
            rest = rest[self._file.write(rest) :]

    def flush(self) -> None:
        """Blocks until every record so far is durable. Callers at the same time share one write.

        Raises:
            OSError: the disk refused; until `compact` the journal takes nothing more, because what
                a later write would say of the lost pages is not known.
        """
        wanted = self._next_sequence - 1
        with self._lock:
            if self._failure is not None:
                raise self._failure
            if self._synced_sequence >= wanted:
                return
            reached = self._next_sequence - 1
            try:
                os.fdatasync(self._file.fileno())
            except OSError as error:
                self._failure = error
                raise
            self._synced_sequence = reached

    async def make_durable(self) -> None:
        """`flush`, beside the event loop. To be awaited before a purge is acknowledged."""
        await asyncio.to_thread(self.flush)

    def compact(self, kept: Iterable[PurgeRecord]) -> None:
        """Replaces the file, durably, by the records that still matter; clears `is_damaged` and
        `has_failed`.

        Raises:
            OSError: the new file cannot be written; the old one stays.
        """
        with self._lock:
            records = sorted(kept, key=lambda record: record.sequence)
            content = _make_head(self._next_sequence) + b"".join(map(_encode, records))
            replace_file(self._path, content)
            self._file.close()
            self._file = self._path.open("r+b", buffering=0)
            self._file.seek(len(content))
            self._size_bytes = len(content)
            self._synced_sequence = self._next_sequence - 1
            self.records = records
            self.is_damaged = False
            self._failure = None

    def close(self) -> None:
        """Closes the file; what was not flushed is left to the system. Idempotent."""
        self._file.close()


def _crc32c(content: bytes, value: int = 0) -> int:
    from neuro.native import crc32c  # noqa: PLC0415  (nothing native is loaded before it is used)

    return crc32c(content, value)


def _make_head(next_sequence: int) -> bytes:
    start = _HEAD.pack(_MAGIC, next_sequence, 0)[:-4]
    return start + _crc32c(start).to_bytes(4, "little")


def _read_head(content: bytes) -> int | None:
    if len(content) < _HEAD.size:
        return None
    magic, sequence, checksum = _HEAD.unpack_from(content)
    is_whole = magic == _MAGIC and checksum == _crc32c(content[: _HEAD.size - 4])
    return int(sequence) if is_whole else None


def _encode(record: PurgeRecord) -> bytes:
    start = _RECORD.pack(len(record.payload), record.sequence, record.kind, 0)[:-4]
    checksum = _crc32c(record.payload, _crc32c(start))
    return start + checksum.to_bytes(4, "little") + record.payload


def _decode(content: bytes, offset: int) -> PurgeRecord | None:
    """The record at an offset; None when there is no whole one."""
    if offset + _RECORD.size > len(content):
        return None
    length, sequence, kind, checksum = _RECORD.unpack_from(content, offset)
    start = offset + _RECORD.size
    if length > PAYLOAD_BYTES_MAX or start + length > len(content):
        return None
    payload = content[start : start + length]
    if checksum != _crc32c(payload, _crc32c(content[offset : start - 4])):
        return None
    return PurgeRecord(sequence, kind, payload)


def _read_records(content: bytes, offset: int) -> Iterator[tuple[PurgeRecord, int]]:
    """Whole records one after the other, each with the offset of its end."""
    sequence = 0
    while (record := _decode(content, offset)) is not None and record.sequence > sequence:
        sequence = record.sequence
        offset += _RECORD.size + len(record.payload)
        yield record, offset


def _has_later_record(content: bytes, offset: int, sequence: int) -> bool:
    """Whether a newer whole record lies behind something that cannot be read."""
    return any(
        (record := _decode(content, place)) is not None and record.sequence >= sequence
        for place in range(offset + 1, len(content) - _RECORD.size + 1)
    )
