"""On-disk format of WAL segments, and how a torn write is distinguished from corruption.

A segment is a sequence of batches followed by zeros. Each batch is one write and one sync. It
starts at a multiple of 32 bytes with a 32-byte header, so a header never spans two sectors:

    nonce u32 | header crc u32 | offset u64
    body bytes u32 | record count u32 | previous crc u32 | body crc u32

`body crc` is the CRC32C of the body, seeded with `previous crc`, the CRC of the previous batch,
even across segments. This chain detects stale sectors. `header crc` covers the rest of the header.
The batch's `offset` and the segment's `nonce` detect misdirected writes. The first batch holds a
SEGMENT record. Integers are little-endian, and a body ends with a nonzero byte:

    body = record ... 0xFF          record = body bytes u32 | kind u8 | body

A crash may tear the last batch, leaving its end or entire sectors as zeros. It was never
acknowledged and is discarded. Any other mismatch, or any error before a valid batch, is corruption,
which is reported and not repaired. So is a file that ends within its data: a segment has its full
size before the first write, so no crash can cause that, and any number of batches may be missing.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from neuro.errors import NeuroCacheError
from neuro.native import crc32c, encode_entries
from neuro.raft import Configuration, Entry, EntryKind, HardState, SnapshotMeta

FORMAT_VERSION: Final = 2
ALIGN_BYTES: Final = 32
SECTOR_BYTES: Final = 512
BATCH_BYTES_MAX: Final = 1 << 30
HEADER_BYTES: Final = 32
END_MARK: Final = b"\xff"
_ZERO_BLOCK: Final = bytes(16 << 10)
_HEADER: Final = struct.Struct("<IIQIIII")
_HEADER_REST: Final = struct.Struct("<QIIII")
_RECORD: Final = struct.Struct("<IB")
_ENTRY_BODY: Final = struct.Struct("<QQB")
_HARD_STATE: Final = struct.Struct("<QQQ")
_quote: Final = json.encoder.encode_basestring_ascii


class WalCorrupt(NeuroCacheError):
    """The WAL is corrupt in `file` at byte `offset`. Nothing was changed."""

    code = "wal_corrupt"
    file: str = ""
    offset: int = 0


class RecordKind(IntEnum):
    """Type of a WAL record. The values are stored on disk and must not change."""

    ENTRY = 1
    HARD_STATE = 2
    RESET = 3
    BASE = 4
    SEGMENT = 5


@dataclass(frozen=True, slots=True)
class Reset:
    """WAL record: a snapshot replaced the entire log, which continues after `base`."""

    base: SnapshotMeta


@dataclass(frozen=True, slots=True)
class Base:
    """WAL record: the log was compacted, so entries up to `base` are no longer needed."""

    base: SnapshotMeta


@dataclass(frozen=True, slots=True)
class SegmentHead:
    """First record of a WAL segment: its owner, its sequence number and the log state so far."""

    disk_id: str
    sequence: int
    base: SnapshotMeta
    hard_state: HardState


Record = Entry | HardState | Reset | Base | SegmentHead


@dataclass(frozen=True, slots=True)
class Batch:
    """A decoded WAL batch whose checksums are valid."""

    offset: int
    end: int
    crc: int
    previous_crc: int
    records: tuple[Record, ...]


def encode_records(records: list[Record]) -> bytes:
    """Encode WAL records as the body of a batch."""
    parts: list[bytes] = []
    at = 0
    while at < len(records):
        record = records[at]
        if isinstance(record, Entry):
            # Entries make up nearly all of a log, so encode a run of them in one native call.
            entries, count = encode_entries(records, at)
            parts.append(entries)
            at += count
            continue
        if isinstance(record, HardState):
            body = _HARD_STATE.pack(record.term, record.vote, record.commit)
            parts.append(_RECORD.pack(len(body), RecordKind.HARD_STATE) + body)
        else:
            kind, text = _encode_text(record)
            parts.append(_RECORD.pack(len(text), kind) + text)
        at += 1
    parts.append(END_MARK)
    return b"".join(parts)


def frame_batch(nonce: int, offset: int, count: int, previous_crc: int, body: bytes) -> bytes:
    """Return a WAL batch as written to disk: header, `body` and padding.

    Args:
        nonce: Random number that identifies the segment file.
        offset: Position in that file at which the batch will be written.
        count: Number of records in `body`.
        previous_crc: Body CRC of the preceding batch, which seeds this one's.
    """
    rest = _HEADER_REST.pack(offset, len(body), count, previous_crc, crc32c(body, previous_crc))
    mark = nonce.to_bytes(4, "little")
    header_crc = crc32c(rest, nonce).to_bytes(4, "little")
    return b"".join((mark, header_crc, rest, body, bytes(-len(body) % ALIGN_BYTES)))


def body_crc(batch: bytes) -> int:
    """Return the body CRC from a framed batch, which seeds the next batch's CRC."""
    return int.from_bytes(batch[28:32], "little")


def nonce_of(segment: bytes) -> int:
    """Return the random number that tags a WAL segment's batches, from its first header."""
    return int.from_bytes(segment[:4], "little")


def read_batch(segment: bytes, offset: int, nonce: int) -> Batch | None:
    """Decode the batch at `offset`, or return None if it is invalid. Ignores the CRC chain."""
    body_bytes = _body_bytes(segment, offset, nonce)
    start = offset + HEADER_BYTES
    stop = start + body_bytes
    if body_bytes == 0 or stop > len(segment):
        return None
    _, _, _, _, count, previous_crc, crc = _HEADER.unpack_from(segment, offset)
    if crc32c(memoryview(segment)[start:stop], previous_crc) != crc:
        return None
    records = tuple(_decode_records(segment, start, stop - len(END_MARK)))
    if len(records) != count:
        return None
    end = stop + -body_bytes % ALIGN_BYTES
    return Batch(offset, end, crc, previous_crc, records)


def _body_bytes(segment: bytes, offset: int, nonce: int) -> int:
    """Return the body length from the header at `offset`, or 0 if the header is invalid."""
    header = segment[offset : offset + HEADER_BYTES]
    if len(header) < HEADER_BYTES:
        return 0
    found, header_crc, at, body_bytes, _, _, _ = _HEADER.unpack(header)
    is_valid = found == nonce and at == offset and crc32c(header[8:], nonce) == header_crc
    return body_bytes if is_valid else 0


def find_data_end(segment: bytes) -> int:
    """Return the offset after the last byte that is not zero, or 0 if there is none."""
    # Most of a preallocated segment is zeros. Comparing blocks is far faster than `rstrip`.
    end = len(segment)
    while segment.endswith(_ZERO_BLOCK, 0, end):
        end -= len(_ZERO_BLOCK)
    start = max(0, end - len(_ZERO_BLOCK))
    return start + len(segment[start:end].rstrip(b"\0"))


def is_truncated(segment: bytes, offset: int) -> bool:
    """Whether the file ends at or within the batch at `offset`, which follows the last valid one.

    A writer leaves at least one zero after each batch.
    """
    rest = segment[offset : offset + HEADER_BYTES]
    if len(rest) < HEADER_BYTES:
        return not rest or any(rest)
    return offset + HEADER_BYTES + _body_bytes(segment, offset, nonce_of(segment)) > len(segment)


def is_torn(segment: bytes, offset: int) -> bool:
    """Whether the invalid batch at `offset` can be an incomplete final write.

    False means corruption: a valid batch follows, or no part of this one is missing.
    """
    data_end = find_data_end(segment)
    if data_end <= offset:
        return True
    nonce = nonce_of(segment)
    if _has_batch_after(segment, offset, nonce):
        return False
    header = segment[offset : offset + HEADER_BYTES]
    if data_end < offset + HEADER_BYTES or not any(header):
        return True
    body_bytes = _body_bytes(segment, offset, nonce)
    stop = offset + HEADER_BYTES + body_bytes
    if body_bytes == 0:
        return False
    return data_end < stop or _has_empty_sector(segment, offset, stop)


def _has_batch_after(segment: bytes, offset: int, nonce: int) -> bool:
    mark = nonce.to_bytes(4, "little")
    at = segment.find(mark, offset + 1)
    while at != -1:
        if at % ALIGN_BYTES == 0 and read_batch(segment, at, nonce) is not None:
            return True
        at = segment.find(mark, at + 1)
    return False


def _has_empty_sector(segment: bytes, start: int, stop: int) -> bool:
    first = -(-start // SECTOR_BYTES) * SECTOR_BYTES
    empty = bytes(SECTOR_BYTES)
    return any(
        segment[at : at + SECTOR_BYTES] == empty
        for at in range(first, stop - SECTOR_BYTES + 1, SECTOR_BYTES)
    )


def _decode_records(segment: bytes, start: int, stop: int) -> Iterator[Record]:
    """Decode the records of a verified body, stopping early at one that overruns it."""
    while start < stop:
        size, kind = _RECORD.unpack_from(segment, start)
        start += _RECORD.size
        if start + size > stop:
            return
        yield _decode_record(kind, segment[start : start + size])
        start += size


def _decode_record(kind: int, body: bytes) -> Record:
    if kind == RecordKind.ENTRY:
        index, term, entry_kind = _ENTRY_BODY.unpack_from(body)
        return Entry(index, term, EntryKind(entry_kind), body[_ENTRY_BODY.size :])
    if kind == RecordKind.HARD_STATE:
        return HardState(*_HARD_STATE.unpack(body))
    fields = json.loads(body)
    # Check the version first, because the other fields depend on it.
    if kind == RecordKind.SEGMENT and fields["format"] != FORMAT_VERSION:
        raise WalCorrupt(
            f"the WAL has format {fields['format']}, but this build supports format "
            f"{FORMAT_VERSION}"
        )
    base = decode_meta(fields["base"])
    if kind == RecordKind.RESET:
        return Reset(base)
    if kind == RecordKind.BASE:
        return Base(base)
    if kind != RecordKind.SEGMENT:
        raise WalCorrupt(f"unknown WAL record type {kind}")
    return SegmentHead(fields["disk"], fields["sequence"], base, HardState(*fields["hard_state"]))


def _encode_text(record: Reset | Base | SegmentHead) -> tuple[RecordKind, bytes]:
    """Encode a record as JSON by hand, which is 10 times as fast as the `json` module."""
    index, term, configuration = encode_meta(record.base)
    base = f'"base":[{index},{term},{_quote(configuration)}]'
    if isinstance(record, Reset):
        return RecordKind.RESET, f"{{{base}}}".encode()
    if isinstance(record, Base):
        return RecordKind.BASE, f"{{{base}}}".encode()
    state, disk = record.hard_state, _quote(record.disk_id)
    rest = f'"format":{FORMAT_VERSION},"disk":{disk},"sequence":{record.sequence}'
    hard_state = f'"hard_state":[{state.term},{state.vote},{state.commit}]'
    return RecordKind.SEGMENT, f"{{{base},{rest},{hard_state}}}".encode()


def encode_meta(meta: SnapshotMeta) -> tuple[int, int, str]:
    """Convert snapshot metadata to a JSON-compatible (index, term, configuration) tuple."""
    return meta.index, meta.term, meta.configuration.to_bytes().decode()


def decode_meta(fields: list[object]) -> SnapshotMeta:
    """Parse snapshot metadata from the JSON values produced by `encode_meta`."""
    index, term, configuration = fields
    return SnapshotMeta(
        int(str(index)), int(str(term)), Configuration.from_bytes(str(configuration).encode())
    )
