"""Append-only file of numbered purge records that survives process and host crashes.

Payloads are opaque here, and the caller decides which records `compact` keeps. The slab journals
removals of single objects itself.

Layout (little-endian): a 20-byte header (magic, next sequence number at the last compaction,
CRC32C), followed by records of payload length (u32), sequence (u64), kind (u16), CRC32C (u32) and
payload.
"""

from __future__ import annotations

import asyncio
import errno
import os
import struct
import threading
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.errors import InvalidArgument, SlabFull
from neuro.util import file_status
from neuro.util.atomic_files import replace_file, sync_directory
from neuro.util.stored_format import set_aside

if TYPE_CHECKING:
    from typing import Self

PAYLOAD_BYTES_MAX: Final = 1 << 20
"""Maximum record payload: enough for a purge of 1,000 long URLs."""

FILE_BYTES_MAX: Final = 16 << 20
"""Maximum file size, about 200,000 tag purges. The file is read completely at startup."""

COMPACTION_BYTES: Final = 1 << 20
"""File size from which `needs_compaction` is true."""

KIND_MAX: Final = 65_535

_MAGIC: Final = b"NCPURGE1"
_HEAD: Final = struct.Struct("<8sQI")
_RECORD: Final = struct.Struct("<IQHI")


@dataclass(frozen=True, slots=True)
class PurgeRecord:
    """One record of the purge journal. Sequence numbers increase by 1 and are never reused."""

    sequence: int
    kind: int
    payload: bytes


class PurgeJournal:
    """Checksummed append-only file of purge records, used by one process at a time.

    If `is_damaged` is set, records before the end are unreadable and purges may be missing. The
    caller must then drop the cache and call `compact`. On a read-only file system, the journal is
    empty, and every write fails.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        self._failure: OSError | None = None
        self.records: list[PurgeRecord] = []
        """The records that the file had when it was opened, until the first compaction."""
        self.is_damaged = False
        self._size_bytes = self._load(path.read_bytes() if file_status.exists(path) else b"")
        self._synced_sequence = self._next_sequence - 1
        try:
            if self._size_bytes == 0 and not self.is_damaged:
                replace_file(path, _make_head(self._next_sequence))
                self._size_bytes = _HEAD.size
            self._file = path.open("r+b", buffering=0)
        except OSError as error:
            if error.errno != errno.EROFS:
                raise
            self._file = Path(os.devnull).open("rb", buffering=0)  # noqa: SIM115
            self.records, self.is_damaged, self._failure = [], False, error
            return
        if self.is_damaged:  # Until `compact`, only the corruption shows that purges are missing.
            self._failure = OSError(errno.EIO, "the purge journal is corrupt")
            set_aside(path, "the purge journal is corrupt", keeps_name=True)
            return
        sync_directory(path.parent)  # A kill may have interrupted a compaction after its rename.
        self._file.truncate(self._size_bytes)
        self._file.seek(self._size_bytes)

    @classmethod
    def open(cls, path: Path) -> Self:
        """Open or create the purge journal at `path`, truncating a torn final record.

        Raises:
            OSError: The file cannot be read or written.
        """
        return cls(path)

    def _load(self, content: bytes) -> int:
        """Load the intact records and return their end offset; 0 means recreate the file."""
        self._next_sequence = 1
        if not content:
            return 0
        sequence = _read_head(content)
        if sequence is None:
            # The header is synced before any record, so a bad header means lost records.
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
        """Current size of the journal file in bytes."""
        return self._size_bytes

    @property
    def has_failed(self) -> bool:
        """Whether a write has failed or the file is corrupt, so that `compact` must replace it."""
        return self._failure is not None

    @property
    def needs_compaction(self) -> bool:
        """Whether the file has grown enough to be rewritten."""
        return self._size_bytes >= COMPACTION_BYTES

    def append(self, kind: int, payload: bytes) -> PurgeRecord:
        """Append a record to the journal and return it. It is durable after the next `flush`.

        Raises:
            InvalidArgument: The kind or the payload size is out of range.
            SlabFull: The file has reached its maximum size and must be compacted.
            OSError: This or an earlier disk write failed.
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
            record = self._make_record(kind, payload)
            encoded = _encode(record)
            if self._size_bytes + len(encoded) > FILE_BYTES_MAX:
                raise SlabFull("the purge journal is full and must be compacted")
            try:
                self._write(encoded)
            except OSError as error:
                self._failure = error
                raise
            self._size_bytes += len(encoded)
            return record

    def make_record(self, kind: int, payload: bytes) -> PurgeRecord:
        """Create a record with the next sequence number for `compact`, without writing it."""
        with self._lock:
            return self._make_record(kind, payload)

    def _make_record(self, kind: int, payload: bytes) -> PurgeRecord:
        self._next_sequence += 1
        return PurgeRecord(self._next_sequence - 1, kind, payload)

    def _write(self, encoded: bytes) -> None:
        rest = memoryview(encoded)
        while rest:
            rest = rest[self._file.write(rest) :]

    def flush(self) -> None:
        """Block until all appended records are on disk. Concurrent callers share one sync.

        Raises:
            OSError: The sync failed. The journal then rejects writes until `compact`, because a
                later sync might not report the lost pages.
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
        """Sync the journal on a worker thread. Await this before acknowledging a purge."""
        await asyncio.to_thread(self.flush)

    def compact(self, kept: Iterable[PurgeRecord]) -> None:
        """Durably rewrite the journal with only `kept`, clearing `is_damaged` and `has_failed`.

        Raises:
            OSError: The new file cannot be written. It may have replaced the old one, so the
                journal rejects writes until the next `compact`.
        """
        with self._lock:
            records = sorted(kept, key=lambda record: record.sequence)
            content = _make_head(self._next_sequence) + b"".join(map(_encode, records))
            try:
                replace_file(self._path, content)
                self._file.close()
                self._file = self._path.open("r+b", buffering=0)
            except OSError as error:
                self._failure = error
                raise
            self._file.seek(len(content))
            self._size_bytes = len(content)
            self._synced_sequence = self._next_sequence - 1
            self.records = []
            self.is_damaged = False
            self._failure = None

    def close(self) -> None:
        """Close the file without syncing it. Idempotent."""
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
    is_intact = magic == _MAGIC and checksum == _crc32c(content[: _HEAD.size - 4])
    return int(sequence) if is_intact else None


def _encode(record: PurgeRecord) -> bytes:
    start = _RECORD.pack(len(record.payload), record.sequence, record.kind, 0)[:-4]
    checksum = _crc32c(record.payload, _crc32c(start))
    return start + checksum.to_bytes(4, "little") + record.payload


def _decode(content: bytes, offset: int) -> PurgeRecord | None:
    """Decode the record at `offset`, or return None if it is incomplete or corrupt."""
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
    """Yield consecutive intact records, each with its end offset."""
    sequence = 0
    while (record := _decode(content, offset)) is not None and record.sequence > sequence:
        sequence = record.sequence
        offset += _RECORD.size + len(record.payload)
        yield record, offset


def _has_later_record(content: bytes, offset: int, sequence: int) -> bool:
    """Whether an intact newer record follows the unreadable data at `offset`."""
    return any(
        (record := _decode(content, position)) is not None and record.sequence >= sequence
        for position in range(offset + 1, len(content) - _RECORD.size + 1)
    )
