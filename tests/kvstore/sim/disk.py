"""Model of one process's disk: the durable image and the batch that is being written.

The caller decides when to write.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from neuro.kvstore.log import wal_format
from neuro.kvstore.log.filesystem_interface import DiskFull
from neuro.kvstore.log.storage import InitialState
from neuro.kvstore.log.wal import WalFailed
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import Entry, HardState, Ready, SnapshotMeta
from tests.kvstore.log.fault_disk import SECTOR_BYTES
from tests.kvstore.sim.global_state import Violation
from tests.kvstore.sim.rng import Rng
from tests.kvstore.sim.simulated_storage import BIG_SECTOR_COUNT, PowerCut, SimulatedStorage

STEP_COUNT: Final = 12
"""A commit takes two steps, with a new segment or a snapshot up to ten more."""


@dataclass(frozen=True)
class SnapshotFile:
    """A snapshot and its bytes, complete or absent."""

    meta: SnapshotMeta
    data: bytes
    control: dict[str, object] = field(default_factory=dict)


@dataclass(frozen=True)
class ResetLog:
    """The log now starts after a snapshot, empty unless it matches."""

    base: SnapshotMeta


@dataclass(frozen=True)
class CompactLog:
    """The log now starts after that position; the rest stays."""

    base: SnapshotMeta


@dataclass(frozen=True)
class TakeSnapshot:
    """A snapshot of the own state machine on its way to the disk."""

    file: SnapshotFile


type Take = Callable[[SnapshotMeta], tuple[SnapshotFile, SnapshotOffer]]
Record = SnapshotFile | ResetLog | CompactLog | Entry | HardState


@dataclass
class Image:
    """The durable contents of the disk."""

    base: SnapshotMeta
    hard_state: HardState = field(default_factory=HardState)
    entries: list[Entry] = field(default_factory=list)
    snapshot: SnapshotFile | None = None

    @property
    def last_entry(self) -> tuple[int, int]:
        """The index and term at the end of the log."""
        last = self.entries[-1] if self.entries else self.base
        return last.index, last.term

    def term_at(self, index: int) -> int | None:
        """The term of the entry at that index, if it is here."""
        offset = index - self.base.index
        if 0 < offset <= len(self.entries):
            return self.entries[offset - 1].term
        return self.base.term if offset == 0 else None

    def holds(self, index: int, term: int) -> bool:
        """True when that committed position is here, as an entry or within a snapshot."""
        if self.snapshot is not None and self.snapshot.meta.index >= index:
            return True
        if index < self.base.index:
            return True
        return self.term_at(index) == term

    def finish_install(self) -> None:
        """Ends what a crash interrupted: a snapshot the log does not meet replaces the log."""
        if self.snapshot is None:
            return
        meta = self.snapshot.meta
        if meta.index > self.base.index and self.term_at(meta.index) != meta.term:
            self.base = meta
            self.entries.clear()

    def apply(self, record: Record) -> None:
        """Makes one record durable."""
        if isinstance(record, Entry):
            offset = record.index - self.base.index - 1
            if not 0 <= offset <= len(self.entries):
                raise AssertionError(f"entry {record.index} leaves a gap on the disk")
            del self.entries[offset:]
            self.entries.append(record)
        elif isinstance(record, HardState):
            self.hard_state = record
        elif isinstance(record, SnapshotFile):
            if self.snapshot is None or self.snapshot.meta.index < record.meta.index:
                self.snapshot = record
        elif isinstance(record, ResetLog):
            self.base = record.base
            self.entries.clear()
        else:
            count = record.base.index - self.base.index
            if 0 < count <= len(self.entries):
                del self.entries[:count]
                self.base = record.base

    def position(self) -> tuple[object, ...]:
        """Everything a restart begins with, to be compared."""
        snapshot = self.snapshot.meta if self.snapshot else None
        return (self.base, tuple(self.entries), self.hard_state, snapshot)

    def copy(self) -> Image:
        """Return an independent copy."""
        return Image(self.base, self.hard_state, list(self.entries), self.snapshot)


@dataclass
class Batch:
    """A batch for one sync: local snapshots, received snapshots and log records."""

    snapshots: list[SnapshotFile] = field(default_factory=list)
    installs: list[tuple[SnapshotFile, SnapshotOffer]] = field(default_factory=list)
    records: list[Record] = field(default_factory=list)

    @property
    def is_empty(self) -> bool:
        """True when nothing has to reach the disk."""
        return not (self.snapshots or self.installs or self.records)

    @property
    def has_big_entry(self) -> bool:
        """True when the write has sectors in its middle, which may be missing from it."""
        return any(
            isinstance(record, Entry) and len(record.data) >= BIG_SECTOR_COUNT * SECTOR_BYTES
            for record in self.records
        )


class Disk:
    """What should be durable, the bytes that are, and the batch that is being written.

    `image` is kept by simple rules of its own: whatever the storage recovers from its bytes
    must be that image, with or without the batch that was under way.
    """

    def __init__(self, image: Image, sim_storage: SimulatedStorage) -> None:
        self.image = image
        self.sim_storage = sim_storage
        self.batch = Batch()
        self.hung_until = 0
        self.slow_until = 0
        self.is_full = False
        self._has_failed = False
        self._hint: HardState | None = None
        self._base: SnapshotMeta | None = None

    def sync(self) -> list[SnapshotMeta]:
        """Make the batch durable, and return the local snapshots that fit on the disk.

        Raises:
            DiskFull: Nothing was written to the log; the caller may retry.
            OSError: The member must stop.
        """
        try:
            stored = self._write()
        except OSError:
            self._has_failed = True
            raise
        batch, self.batch = self.batch, Batch()
        for file in batch.snapshots:
            if file.meta in stored:
                self.image.apply(file)
        for file, _ in batch.installs:
            self.image.apply(file)
        for record in batch.records:
            self.image.apply(record)
        return stored

    def _write(self) -> list[SnapshotMeta]:
        batch, sim_storage = self.batch, self.sim_storage
        stored = []
        for file in batch.snapshots:
            try:
                sim_storage.keep_snapshot(file.meta, file.control, file.data)
            except DiskFull:
                continue
            stored.append(file.meta)
        sim_storage.commit(
            [_log_record(record) for record in batch.records],
            [offer for _, offer in batch.installs],
        )
        return stored

    def lose_power(self, chance: Rng) -> Counter[str]:
        """The power goes, perhaps in the middle of the commit under way.

        Returns:
            How many files lost, or were left with a torn part of, what was not synced.
        """
        files = self.sim_storage.files
        self._stop_within_commit(chance)
        before = files.counts.copy()
        files.lose_power(chance.source)
        return files.counts - before

    def stop(self, chance: Rng) -> None:
        """The process is killed; the kernel keeps what it was given."""
        self._stop_within_commit(chance)

    def _stop_within_commit(self, chance: Rng) -> None:
        self._hint = self._base = None
        self.is_full = False
        if not self.batch.is_empty and not self._has_failed:
            files = self.sim_storage.files
            if self.batch.has_big_entry and chance.randrange(2):
                files.is_cut_at_big_sync = True
            else:
                files.steps_left = chance.choice((0, 1, 1, 1, 2, chance.randrange(STEP_COUNT)))
            with suppress(PowerCut, OSError, DiskFull, WalFailed):
                self._write()
        self.sim_storage.close()

    def boot(self) -> InitialState:
        """Recovers, and settles what became of the batch that was under way.

        Raises:
            Violation: something else came back than was written.
            WalCorrupt, SnapshotCorrupt, IdentityError: the disk is damaged.
        """
        self._has_failed = False
        opened = self.sim_storage.open()
        found = (opened.base, tuple(opened.entries), opened.hard_state, self.sim_storage.latest)
        for image in self._possible_images():
            image.finish_install()
            if image.position() == found:
                self.image, self.batch = image, Batch()
                return opened
        raise Violation("recovery_exact", f"recovered {found}, durable was {self.image.position()}")

    def _possible_images(self) -> Iterator[Image]:
        """The durable image, then with more and more of the batch that was under way."""
        batch = self.batch
        files = [*batch.snapshots, *(file for file, _ in batch.installs)]
        # A local snapshot that does not fit is skipped, and the log continues without it.
        for count in range(len(files) + 1):
            image = self.image.copy()
            for file in files[:count]:
                image.apply(file)
            yield image.copy()
            for record in batch.records:
                image.apply(record)
            yield image

    def collect(
        self, items: Sequence[Ready | TakeSnapshot | CompactLog], take: Take
    ) -> Batch | None:
        """The next group commit; None when nothing needs a sync.

        A commit hint and the log's new beginning wait for the next one that does, as in
        `neuro.kvstore.log.wal_writer`. `take` gives a snapshot that came from the leader.
        """
        batch = Batch()
        must_sync = False
        for item in items:
            if isinstance(item, TakeSnapshot):
                batch.snapshots.append(item.file)
                must_sync = True
            elif isinstance(item, CompactLog):
                self._base = item.base
            else:
                self._collect_ready(item, batch, take)
                must_sync = must_sync or item.must_sync
        if not must_sync:
            return None
        if self._hint is not None:
            batch.records.append(self._hint)
        if self._base is not None:
            batch.records.append(CompactLog(self._base))
        self._hint = self._base = None
        return batch

    def keep_hint(self, ready: Ready) -> None:
        """The commit hint of a Ready that has nothing to sync goes with the next one that does."""
        self._hint = ready.hard_state or self._hint

    def _collect_ready(self, ready: Ready, batch: Batch, take: Take) -> None:
        if ready.snapshot is not None:
            batch.installs.append(take(ready.snapshot))
            batch.records.append(ResetLog(ready.snapshot))
            self._base = None
        batch.records.extend(ready.entries)
        self._hint = ready.hard_state or self._hint


def _log_record(record: Record) -> wal_format.Record:
    if isinstance(record, ResetLog):
        return wal_format.Reset(record.base)
    if isinstance(record, CompactLog):
        return wal_format.Base(record.base)
    assert isinstance(record, (Entry, HardState))
    return record
