r"""Snapshot file format: a header, compressed chunks and a trailer that proves completeness.

    "NCSNAP\\0\\2" | header bytes u32 | header crc u32 | header: a JSON object
    chunk ...:   stored bytes u32 | raw bytes u32 | crc u32 | zstd frame
    trailer:     0 u32            | 0 u32         | crc u32 | raw bytes of all chunks u64

Integers are little-endian. Each CRC32C is seeded with the previous one, which detects reordered
chunks.
"""

from __future__ import annotations

import json
import secrets
import struct
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

import zstandard

from neuro.errors import NeuroCacheError
from neuro.kvstore.log.wal_format import decode_meta, encode_meta
from neuro.native import crc32c
from neuro.raft import SnapshotMeta

MAGIC: Final = b"NCSNAP\0\2"
CHUNK_BYTES_MAX: Final = 1 << 20
"""Raw chunk size: large enough to compress well, small enough not to stall the interpreter."""
HEAD_BYTES_MAX: Final = 1 << 20
ZSTD_LEVEL: Final = 1
"""Level 1 is faster than the disk. Higher levels save 10% for several times the CPU."""
ID_BYTES: Final = 16
_HEAD: Final = struct.Struct("<II")
_CHUNK: Final = struct.Struct("<III")
_TOTAL: Final = struct.Struct("<Q")


class SnapshotCorrupt(NeuroCacheError):
    """A snapshot file is corrupt or truncated at byte `offset`, and was not used."""

    code = "snapshot_corrupt"
    file: str = ""
    offset: int = 0


@dataclass(frozen=True, slots=True)
class SnapshotHead:
    """Header of a snapshot file.

    `id` is random, so equal IDs imply equal files. `control` holds the cluster's alarms and feature
    versions (`SystemState`) at the snapshot's log index. `taken_ms` is the Unix time at which
    writing began, or 0 if unknown.
    """

    meta: SnapshotMeta
    id: bytes
    control: dict[str, object]
    taken_ms: int = 0


def encode_snapshot(
    meta: SnapshotMeta, control: dict[str, object], chunks: Iterable[bytes]
) -> Iterator[bytes]:
    """Encode a snapshot file and yield its bytes in pieces."""
    fields = {
        "meta": encode_meta(meta),
        "id": secrets.token_bytes(ID_BYTES).hex(),
        "control": control,
        "taken_ms": time.time_ns() // 1_000_000,
    }
    head = json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()
    crc = crc32c(head)
    yield MAGIC + _HEAD.pack(len(head), crc) + head
    compress = zstandard.ZstdCompressor(level=ZSTD_LEVEL).compress
    total = 0
    for chunk in _regroup(chunks):
        stored = compress(chunk)
        crc = crc32c(stored, crc)
        total += len(chunk)
        yield _CHUNK.pack(len(stored), len(chunk), crc) + stored
    end = _TOTAL.pack(total)
    yield _CHUNK.pack(0, 0, crc32c(end, crc)) + end


class SnapshotReader:
    """Parser that reads a snapshot file through `read(offset, size)` and verifies checksums."""

    def __init__(self, name: str, read: Callable[[int, int], bytes]) -> None:
        self._name = name
        self._read = read
        self._offset = 0
        self._crc = 0

    def read_head(self) -> SnapshotHead:
        """Read and verify the header of the snapshot file.

        Raises:
            SnapshotCorrupt: The header is invalid or has an unsupported format version.
        """
        self._offset = 0
        magic = self._read_exact(len(MAGIC))
        if magic[:-1] == MAGIC[:-1] and magic != MAGIC:
            raise SnapshotCorrupt(
                f"`{self._name}` has snapshot format {magic[-1]}, but this build supports format "
                f"{MAGIC[-1]}",
                file=self._name,
            )
        if magic != MAGIC:
            raise self._make_error()
        size_bytes, crc = _HEAD.unpack(self._read_exact(_HEAD.size))
        if size_bytes > HEAD_BYTES_MAX:
            raise self._make_error()
        head = self._read_exact(size_bytes)
        self._crc = crc32c(head)
        if self._crc != crc:
            raise self._make_error()
        fields = json.loads(head)
        return SnapshotHead(
            decode_meta(fields["meta"]),
            bytes.fromhex(fields["id"]),
            fields["control"],
            int(fields.get("taken_ms", 0)),
        )

    def read_chunks(self) -> Iterator[bytes]:
        """Yield the decompressed chunks, then verify the trailer. Call `read_head` first.

        Raises:
            SnapshotCorrupt: The file is corrupt or truncated.
        """
        decompress = zstandard.ZstdDecompressor().decompress
        total = 0
        while True:
            stored_bytes, raw_bytes, crc = _CHUNK.unpack(self._read_exact(_CHUNK.size))
            if stored_bytes == 0:
                break
            if raw_bytes > CHUNK_BYTES_MAX or stored_bytes > 2 * CHUNK_BYTES_MAX:
                raise self._make_error()
            stored = self._read_exact(stored_bytes)
            self._crc = crc32c(stored, self._crc)
            if self._crc != crc:
                raise self._make_error()
            try:
                chunk = decompress(stored, max_output_size=CHUNK_BYTES_MAX)
            except zstandard.ZstdError:
                raise self._make_error() from None
            if len(chunk) != raw_bytes:
                raise self._make_error()
            total += raw_bytes
            yield chunk
        end = self._read_exact(_TOTAL.size)
        is_complete = crc32c(end, self._crc) == crc and _TOTAL.unpack(end)[0] == total
        if not is_complete or raw_bytes or self._read(self._offset, 1):
            raise self._make_error()

    def _read_exact(self, size_bytes: int) -> bytes:
        data = self._read(self._offset, size_bytes)
        if len(data) != size_bytes:
            raise self._make_error()
        self._offset += size_bytes
        return data

    def _make_error(self) -> SnapshotCorrupt:
        return SnapshotCorrupt(
            f"`{self._name}` is corrupt before byte {self._offset}",
            file=self._name,
            offset=self._offset,
        )


def _regroup(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Rechunk bytes so that every chunk except the last has the maximum size."""
    held = bytearray()
    for chunk in chunks:
        held += chunk
        while len(held) >= CHUNK_BYTES_MAX:
            yield bytes(held[:CHUNK_BYTES_MAX])
            del held[:CHUNK_BYTES_MAX]
    if held:
        yield bytes(held)
