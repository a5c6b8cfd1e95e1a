"""The Raft write-ahead log (WAL): entries and votes, made durable before they are acknowledged.

A failed write or sync is never retried, because the kernel may have dropped the pages and cleared
the error. The WAL then rejects all writes and the member stops. `DiskFull` is the exception: space
is allocated before writing, so the same records can be retried.

One `commit` is one write and one sync, however many Readies it covers.

Source: Rebello et al., "Can Applications Recover from fsync Failures?" (ATC 2020).
"""

from __future__ import annotations

import re
import secrets
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from neuro.errors import NeuroCacheError
from neuro.kvstore.log.filesystem_interface import Disk, DiskFile, DiskFull
from neuro.kvstore.log.wal_format import (
    HEADER_BYTES,
    Base,
    Batch,
    Record,
    Reset,
    SegmentHead,
    WalCorrupt,
    body_crc,
    encode_records,
    find_data_end,
    frame_batch,
    is_torn,
    is_truncated,
    nonce_of,
    read_batch,
)
from neuro.raft import EMPTY_BASE, Entry, HardState, LogIndex, SnapshotMeta

SEGMENT_BYTES: Final = 16 << 20
"""Segment file size. Zeroing one takes tens of milliseconds, off the write path."""
SPARE_NAME: Final = "wal-spare"
TEMPORARY_NAME: Final = "wal-draft"
SYNC_SAMPLE_COUNT: Final = 1_024
SYNC_BUCKET_COUNT: Final = 26
"""Sync latency buckets: powers of two in microseconds up to about 30 s, plus an overflow bucket."""
_NAME: Final = re.compile(r"wal-(\d{12})\.log")


class WalFailed(NeuroCacheError):
    """An earlier WAL write or sync failed, so the disk contents are unknown until a restart."""

    code = "wal_failed"


@dataclass(frozen=True, slots=True)
class WalStatus:
    """WAL size and sync statistics. Percentiles cover the last `SYNC_SAMPLE_COUNT` syncs."""

    segment_count: int
    size_bytes: int
    sync_count: int
    sync_us_p50: int
    sync_us_p99: int
    sync_us_sum: int
    sync_us_counts: tuple[int, ...]
    """Histogram of syncs since startup. Bucket i is below 2^i us; the last one is unbounded."""


@dataclass(frozen=True, slots=True)
class WritePlan:
    """An encoded WAL batch, with the file descriptor and offset at which to write and sync it."""

    descriptor: int
    offset: int
    data: bytes


class Wal:
    """A member's write-ahead log. Only `prepare_spare` and `status` may be called concurrently."""

    def __init__(
        self, disk: Disk, found: Recovered, segment_bytes: int, file: DiskFile | None
    ) -> None:
        self._disk = disk
        self._disk_id = found.disk_id
        self._base = found.base
        self._hard_state = found.hard_state
        self._segments = found.segments
        self._previous_crc = found.previous_crc
        self._segment_bytes = segment_bytes
        self._file = file
        self._spare: DiskFile | None = None
        self._failure: OSError | None = None
        self._sync_count = 0
        self._sync_us: deque[int] = deque(maxlen=SYNC_SAMPLE_COUNT)
        self._sync_us_sum = 0
        self._sync_us_counts = [0] * SYNC_BUCKET_COUNT

    @classmethod
    def create(
        cls, disk: Disk, disk_id: str, base: SnapshotMeta, segment_bytes: int = SEGMENT_BYTES
    ) -> Wal:
        """Create an empty WAL that starts after the snapshot `base`.

        Raises:
            OSError, DiskFull: The WAL was not created.
        """
        wal = cls(disk, Recovered(disk_id=disk_id, base=base), segment_bytes, None)
        wal._roll(0)
        return wal

    @classmethod
    def open(cls, disk: Disk, segment_bytes: int = SEGMENT_BYTES) -> tuple[Wal, Recovered]:
        """Recover the WAL for appending: discard a torn tail and make the rest durable.

        Raises:
            WalCorrupt: The log is corrupt. Nothing was changed.
            OSError: The log cannot be read or repaired.
        """
        found = recover(disk)
        # The last writer may have been killed just after it renamed a segment or a snapshot.
        disk.sync_directory()
        disk.remove(SPARE_NAME)
        disk.remove(TEMPORARY_NAME)
        last = found.segments[-1]
        file = disk.open(last.name)
        # The last batch may exist only in the page cache: its writer was killed before the sync, or
        # the sync failed and the kernel marked the pages clean. So write it again. Erase a torn
        # tail with zeros instead of truncating, because only zeros may follow the next write.
        again = file.read(found.last_offset, last.used_bytes - found.last_offset)
        file.write(found.last_offset, again + bytes(found.torn_bytes))
        file.sync()
        return cls(disk, found, segment_bytes, file), found

    @property
    def needs_spare(self) -> bool:
        """Whether no preallocated segment is ready, so the next rollover would have to wait."""
        return self._spare is None and self._failure is None

    def prepare_spare(self) -> None:
        """Preallocate the next segment file. Call from another thread, one call at a time.

        The spare also reserves space for deletes and votes when the disk is full.

        Raises:
            DiskFull: There is no space for the file.
            OSError: The file cannot be created.
        """
        if self._spare is not None:
            return
        file = self._disk.create(SPARE_NAME)
        try:
            file.allocate(self._segment_bytes)
        except BaseException:
            file.close()
            self._disk.remove(SPARE_NAME)
            raise
        self._spare = file

    def commit(self, records: list[Record]) -> None:
        """Append records as one batch and sync it.

        Every write is synced, so an intact batch proves that all earlier ones were durable.
        Recovery relies on this to distinguish corruption from a torn write.

        Raises:
            DiskFull: Nothing was written, and the call may be retried.
            OSError, WalFailed: The WAL is unusable until the process restarts.
        """
        if self._failure is not None:
            raise WalFailed("the WAL is unusable after an earlier write error") from self._failure
        body = encode_records(records)
        size_bytes = HEADER_BYTES + len(body) + HEADER_BYTES
        try:
            if not self._has_space(size_bytes):
                self._roll(size_bytes)
            self._write(body, len(records))
            self._sync()
        except OSError as error:
            self._failure = error
            raise
        self._track_records(records)

    def plan(self, records: list[Record]) -> WritePlan | None:
        """Encode records as a batch that the caller writes and syncs itself, in native code.

        The caller then passes the plan to `record_written`. No other commit may run in between.

        Returns:
            The write to perform, or None if `commit` must be used instead: a new segment is needed,
            the file has no raw descriptor, or the WAL has failed or is closed.
        """
        if self._failure is not None or self._file is None:
            return None
        descriptor = self._file.descriptor()
        if descriptor is None:
            return None
        body = encode_records(records)
        if not self._has_space(HEADER_BYTES + len(body) + HEADER_BYTES):
            return None
        return WritePlan(descriptor, self._segments[-1].used_bytes, self._frame(body, len(records)))

    def record_written(self, plan: WritePlan, records: list[Record], sync_us: int) -> None:
        """Advance the WAL's position after the caller wrote and synced the batch from `plan`.

        `sync_us` is the duration of the sync in microseconds, for the statistics.
        """
        self._record_batch(plan.data)
        self._record_sync(sync_us)
        self._track_records(records)

    def record_failure(self, error: OSError) -> None:
        """Mark the WAL as unusable after the caller failed to write or sync a batch from `plan`."""
        self._failure = error

    def remove_unneeded(self) -> int:
        """Delete the WAL segment files that hold only compacted entries, and return how many.

        Call after committing a `Base` or `Reset`. The oldest is deleted first, so that a crash
        leaves no gap.

        Raises:
            OSError: A file cannot be deleted.
        """
        count = 0
        while len(self._segments) > 1 and self._segments[0].last_index <= self._base.index:
            self._disk.remove(self._segments[0].name)
            del self._segments[0]
            count += 1
        return count

    def status(self) -> WalStatus:
        """Return the WAL's size and sync latency statistics."""
        times = sorted(self._sync_us) or [0]
        return WalStatus(
            segment_count=len(self._segments),
            size_bytes=sum(segment.size_bytes for segment in tuple(self._segments)),
            sync_count=self._sync_count,
            sync_us_p50=times[len(times) // 2],
            sync_us_p99=times[len(times) * 99 // 100],
            sync_us_sum=self._sync_us_sum,
            sync_us_counts=tuple(self._sync_us_counts),
        )

    def close(self) -> None:
        """Close the files without syncing. The next start deletes the spare segment."""
        for file in (self._file, self._spare):
            if file is not None:
                file.close()
        self._file = self._spare = None

    def _has_space(self, size_bytes: int) -> bool:
        return self._segments[-1].used_bytes + size_bytes <= self._segments[-1].size_bytes

    def _frame(self, body: bytes, count: int) -> bytes:
        segment = self._segments[-1]
        return frame_batch(segment.nonce, segment.used_bytes, count, self._previous_crc, body)

    def _write(self, body: bytes, count: int) -> None:
        batch = self._frame(body, count)
        if self._file is None:
            raise WalFailed("the WAL is closed")
        self._file.write(self._segments[-1].used_bytes, batch)
        self._record_batch(batch)

    def _record_batch(self, batch: bytes) -> None:
        self._segments[-1].used_bytes += len(batch)
        self._previous_crc = body_crc(batch)

    def _sync(self) -> None:
        if self._file is None:
            raise WalFailed("the WAL is closed")
        started_ns = time.perf_counter_ns()
        self._file.sync()
        self._record_sync((time.perf_counter_ns() - started_ns) // 1_000)

    def _record_sync(self, taken_us: int) -> None:
        self._sync_count += 1
        self._sync_us.append(taken_us)
        self._sync_us_sum += taken_us
        self._sync_us_counts[min(taken_us.bit_length(), SYNC_BUCKET_COUNT - 1)] += 1

    def _roll(self, batch_bytes: int) -> None:
        """Start a new segment, syncing its header before giving it its final name."""
        sequence = self._segments[-1].sequence + 1 if self._segments else 1
        head = SegmentHead(self._disk_id, sequence, self._base, self._hard_state)
        body = encode_records([head])
        needed_bytes = batch_bytes + len(body) + 2 * HEADER_BYTES
        size_bytes = max(self._segment_bytes, needed_bytes)
        file = self._allocate_file(size_bytes)
        if self._file is not None:
            self._file.close()
        self._file = file
        self._segments.append(Segment(sequence, _new_nonce(), size_bytes, 0))
        self._write(body, 1)
        self._sync()
        self._disk.rename(TEMPORARY_NAME, segment_name(sequence))
        self._disk.sync_directory()

    def _allocate_file(self, size_bytes: int) -> DiskFile:
        spare, self._spare = self._spare, None
        if spare is not None:
            self._disk.rename(SPARE_NAME, TEMPORARY_NAME)
            file = spare
        else:
            file = self._disk.create(TEMPORARY_NAME)
        try:
            file.allocate(size_bytes)
        except DiskFull:
            file.close()
            self._disk.remove(TEMPORARY_NAME)
            raise
        return file

    def _track_records(self, records: list[Record]) -> None:
        highest = 0
        for record in records:
            if isinstance(record, Entry):
                highest = max(highest, record.index)
            elif isinstance(record, HardState):
                self._hard_state = record
            elif isinstance(record, Base):
                self._base = record.base
            elif isinstance(record, Reset):
                self._base = record.base
                highest = 0
                for segment in self._segments:
                    segment.last_index = 0
        self._segments[-1].last_index = max(self._segments[-1].last_index, highest)


def _new_nonce() -> int:
    """Return a random nonzero nonce, so that zeros never form a valid header."""
    return secrets.randbits(32) | 1


# -- Recovery: reads all segments up to the last intact batch, at startup and in offline tools.


def segment_name(sequence: int) -> str:
    """Return the file name of a WAL segment. Sequence numbers start at 1."""
    return f"wal-{sequence:012d}.log"


@dataclass(slots=True)
class Segment:
    """Size and write position of one WAL segment file."""

    sequence: int
    nonce: int
    size_bytes: int
    used_bytes: int
    last_index: LogIndex = 0
    """The highest entry index in the segment that may still be needed."""

    @property
    def name(self) -> str:
        """File name of the segment."""
        return segment_name(self.sequence)


@dataclass(slots=True)
class Recovered:
    """The Raft state read from the WAL, and the position at which to append."""

    disk_id: str = ""
    base: SnapshotMeta = EMPTY_BASE
    hard_state: HardState = field(default_factory=HardState)
    entries: list[Entry] = field(default_factory=list)
    segments: list[Segment] = field(default_factory=list)
    previous_crc: int = 0
    last_offset: int = 0
    """Offset of the last batch in the last segment."""
    torn_bytes: int = 0
    """Size of the partial write that a crash left at the end of the last segment."""


def segment_sequences(disk: Disk) -> list[int]:
    """Return the sequence numbers of the WAL segments on disk, in ascending order."""
    matches = (_NAME.fullmatch(name) for name in disk.names())
    return sorted(int(match[1]) for match in matches if match)


def recover(disk: Disk) -> Recovered:
    """Replay the WAL without modifying it, and return the recovered state.

    Raises:
        WalCorrupt: The log is corrupt before its torn tail.
    """
    found = Recovered()
    for _, batch in walk(disk, found):
        for record in batch.records:
            _replay(found, record, batch.offset)
    if not found.segments:
        raise WalCorrupt("the Raft log is missing: no `wal-*.log` file found", file=segment_name(1))
    if found.entries and found.entries[0].index > found.base.index + 1:
        raise WalCorrupt(
            f"entries {found.base.index + 1} to {found.entries[0].index - 1} are missing",
            file=found.segments[0].name,
        )
    return found


def walk(disk: Disk, found: Recovered) -> Iterator[tuple[Segment, Batch]]:
    """Yield every intact WAL batch in order, recording segments and checksums in `found`.

    Raises:
        WalCorrupt: The log is corrupt before its torn tail.
    """
    sequences = segment_sequences(disk)
    for position, sequence in enumerate(sequences):
        name = segment_name(sequence)
        if sequence != sequences[0] + position:
            raise WalCorrupt(
                f"the segment before `{name}` is missing", file=segment_name(sequence - 1)
            )
        content = _read_all(disk, name)
        segment = Segment(sequence, nonce_of(content), len(content), 0)
        found.segments.append(segment)
        yield from _walk_segment(content, segment, found, is_last=sequence == sequences[-1])


def _walk_segment(
    content: bytes, segment: Segment, found: Recovered, *, is_last: bool
) -> Iterator[tuple[Segment, Batch]]:
    is_first = len(found.segments) == 1
    while True:
        offset = segment.used_bytes
        batch = read_batch(content, offset, segment.nonce)
        if batch is None:
            break
        if batch.previous_crc != found.previous_crc and not (is_first and offset == 0):
            raise WalCorrupt(
                f"`{segment.name}` at byte {offset}: checksum chain broken, the batch does not "
                "follow the previous one",
                file=segment.name,
                offset=offset,
            )
        if offset == 0:
            _check_head(batch, segment, found)
        found.previous_crc = batch.crc
        found.last_offset = offset
        segment.used_bytes = batch.end
        yield segment, batch
    if is_truncated(content, segment.used_bytes):
        raise WalCorrupt(
            f"`{segment.name}` is truncated at byte {len(content)}, so writes may be missing",
            file=segment.name,
            offset=segment.used_bytes,
        )
    rest_bytes = max(0, find_data_end(content) - segment.used_bytes)
    if segment.used_bytes and not rest_bytes:
        return
    if is_last and segment.used_bytes and is_torn(content, segment.used_bytes):
        found.torn_bytes = rest_bytes
        return
    raise WalCorrupt(
        f"`{segment.name}` is corrupt at byte {segment.used_bytes}",
        file=segment.name,
        offset=segment.used_bytes,
    )


def _check_head(batch: Batch, segment: Segment, found: Recovered) -> None:
    head = batch.records[0] if batch.records else None
    if isinstance(head, SegmentHead) and head.sequence == segment.sequence:
        if not found.disk_id:
            found.disk_id, found.base, found.hard_state = head.disk_id, head.base, head.hard_state
        if head.disk_id == found.disk_id:
            return
    raise WalCorrupt(f"`{segment.name}` belongs to another log", file=segment.name)


def _replay(found: Recovered, record: Record, offset: int) -> None:
    segment = found.segments[-1]
    if isinstance(record, Entry):
        _replay_entry(found, record, offset)
        segment.last_index = max(segment.last_index, record.index)
    elif isinstance(record, HardState):
        found.hard_state = record
    elif isinstance(record, Reset):
        found.base = record.base
        found.entries.clear()
        for known in found.segments:
            known.last_index = 0
    elif isinstance(record, Base):
        entries = found.entries
        found.base = record.base
        if entries:
            del entries[: max(0, record.base.index + 1 - entries[0].index)]


def _replay_entry(found: Recovered, entry: Entry, offset: int) -> None:
    entries = found.entries
    if entries and entry.index <= entries[-1].index:
        del entries[max(0, entry.index - entries[0].index) :]
    if entry.index <= found.base.index or (entries and entry.index != entries[-1].index + 1):
        name = found.segments[-1].name
        raise WalCorrupt(
            f"`{name}` at byte {offset}: entry {entry.index} is out of sequence",
            file=name,
            offset=offset,
        )
    entries.append(entry)


def _read_all(disk: Disk, name: str) -> bytes:
    file = disk.open(name)
    try:
        return file.read(0, file.size_bytes)
    finally:
        file.close()
