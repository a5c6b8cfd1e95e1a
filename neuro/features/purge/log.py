"""The node's local purge log, in which each purge is durable before it is acknowledged.

The log assigns sequence numbers and records how far purges have been applied to the slab. If the
journal is corrupt before its end, any purge may be missing, so the entire cache is purged.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import struct
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.purge_rule import Purge, PurgeInvalid, PurgePosition, Selector, SelectorKind
from neuro.engine.storage import PurgeJournal, PurgeRecord
from neuro.errors import SlabFull

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

_log = logging.getLogger("neuro.edge")

RETAINED_MAX: Final = 16_384
"""Purges retained for replay at the next start. Beyond this, the arena is synced to drop them."""
_GENERATION: Final = struct.Struct("<I")  # The generation, which precedes the purge message.
_SEQUENCE: Final = struct.Struct("<Q")
_POSITION: Final = struct.Struct("<16sQ16s")
_PURGE, _LAST, _SHARED = 1, 2, 3
PURGE_LOG_NAME: Final = "purges"
"""Name of the purge log inside the data directory."""
GENERATION_ANY: Final = 0
"""Generation of a purge that matches every object stored before this start."""


@dataclass(frozen=True, slots=True)
class LoggedPurge:
    """A purge, with the newest local slab generation to which it applies."""

    purge: Purge
    generation: int


@dataclass(slots=True)
class PurgeJob:
    """A purge in progress. `shared` is its position in the cluster's log, if any."""

    entry: LoggedPurge
    in_effect: asyncio.Future[LoggedPurge]
    shared: PurgePosition | None
    swept: asyncio.Future[tuple[int, int, list[bytes]]] = field(init=False)

    def __post_init__(self) -> None:
        self.swept = asyncio.get_running_loop().create_future()


class LocalPurgeLog:
    """Durable, ordered log of this node's purges. Calls block and are not thread-safe."""

    def __init__(self, path: Path) -> None:
        """Open or create the log at `path`.

        Raises:
            OSError: The file cannot be read or written.
        """
        self._journal = PurgeJournal.open(path)
        self._records: dict[int, PurgeRecord] = {}
        self._last = self._applied = 0
        self._shared = PurgePosition()
        is_damaged = self._journal.is_damaged
        for record in self._journal.records:
            try:
                self._load_record(record)
            except PurgeInvalid, struct.error:
                is_damaged = True
        if is_damaged:
            self._recover_from_corruption()

    @property
    def last_sequence(self) -> int:
        """Sequence number of the newest purge."""
        return self._last

    @property
    def applied_sequence(self) -> int:
        """Sequence number up to which this process has applied all purges."""
        return self._applied

    @property
    def needs_compaction(self) -> bool:
        """Whether the log needs compaction, which requires syncing the slab's file first."""
        return len(self._records) > RETAINED_MAX or self._journal.needs_compaction

    @property
    def shared_position(self) -> PurgePosition:
        """The position in the cluster's log up to which purges have been copied here."""
        return self._shared

    def append(
        self, purges: Sequence[LoggedPurge], shared: PurgePosition | None = None
    ) -> list[LoggedPurge]:
        """Durably append purges, and return them with their new local sequence numbers.

        Args:
            shared: For purges replicated from the cluster, the position of the last one. It is
                saved for resuming after a restart.
        """
        self.repair()
        numbered = [
            replace(entry, purge=replace(entry.purge, sequence=self._last + number))
            for number, entry in enumerate(purges, 1)
        ]
        try:
            records = {
                entry.purge.sequence: self._journal.append(_PURGE, _payload(entry))
                for entry in numbered
            }
            if shared is not None:
                # Written last, so that a torn write never keeps the position without the purges.
                self._journal.append(_SHARED, _POSITION.pack(*shared))
            self._journal.flush()
        except SlabFull as error:
            raise OSError(errno.ENOSPC, "the purge journal is full") from error
        self._records |= records
        self._shared = shared or self._shared
        self._last += len(numbered)
        return numbered

    def forget_shared_log(self) -> None:
        """Accept the next cluster log as a continuation of the last, instead of purging everything.

        Raises:
            OSError: The disk write failed.
        """
        self.append((), PurgePosition())

    def purge_all(self, reason: str) -> None:
        """Durably log a purge of the entire cache, with `reason` recorded as its requester.

        When it is applied, at this start of the node or the next, it matches all objects stored
        before that start.

        Raises:
            OSError: The disk write failed.
        """
        self.append([_make_full_purge(0, reason)])

    def repair(self) -> None:
        """Rewrite the journal to a new file if an earlier write failed.

        Raises:
            OSError: The disk still fails.
        """
        if self._journal.has_failed:
            self._compact()
            _log.info("purge log writable again")

    def replay(self, after: int) -> list[LoggedPurge]:
        """Return the retained purges with a sequence number above `after`, in order."""
        return [_decode(record) for number, record in self._records.items() if number > after]

    def has_purges(self, *, up_to: int) -> bool:
        """Whether a purge with a sequence number of at most `up_to` is retained. Thread-safe."""
        return any(number <= up_to for number in self._records.copy())

    def mark_applied(self, sequence: int) -> None:
        """Record, only in memory, that purges up to `sequence` are applied."""
        self._applied = max(self._applied, sequence)

    def forget(self, sequence: int) -> None:
        """Drop the purges up to `sequence` and compact the file."""
        self._records = {n: record for n, record in self._records.items() if n > sequence}
        self._applied = max(self._applied, sequence)
        self._compact()

    def close(self) -> None:
        """Close the journal file. Idempotent."""
        self._journal.close()

    # ------------------------------------------------------------- helpers

    def _load_record(self, record: PurgeRecord) -> None:
        if record.kind == _PURGE:
            purge = _decode(record).purge
            self._records[purge.sequence] = record
            self._last = max(self._last, purge.sequence)
        elif record.kind == _LAST:
            self._last = max(self._last, *_SEQUENCE.unpack(record.payload))
        elif record.kind == _SHARED:
            self._shared = PurgePosition(*_POSITION.unpack(record.payload))
        else:
            raise PurgeInvalid(f"unknown record kind {record.kind} in the purge log")

    def _recover_from_corruption(self) -> None:
        """Purge the entire cache, because unreadable records could have matched anything.

        Raises:
            OSError: The purge cannot be written.
        """
        _log.error("purge log corrupt, entire cache purged")
        self._shared = PurgePosition()  # The lost records may be from the cluster log.
        # The file that replaces the corrupt one must already contain the purge.
        payload = _payload(_make_full_purge(self._last + 1, "damaged log"))
        self._load_record(self._journal.make_record(_PURGE, payload))
        self._compact()

    def _compact(self) -> None:
        """Rewrite the file with only the retained purges and the current positions."""
        last = self._journal.make_record(_LAST, _SEQUENCE.pack(self._last))
        shared = self._journal.make_record(_SHARED, _POSITION.pack(*self._shared))
        self._journal.compact([*self._records.values(), last, shared])


def _make_full_purge(sequence: int, reason: str) -> LoggedPurge:
    purge = Purge(sequence, 0, False, reason, (Selector(SelectorKind.ALL, b""),))
    return LoggedPurge(purge, GENERATION_ANY)


def _decode(record: PurgeRecord) -> LoggedPurge:
    purge = Purge.from_bytes(record.payload[_GENERATION.size :])
    return LoggedPurge(purge, *_GENERATION.unpack_from(record.payload))


def _payload(entry: LoggedPurge) -> bytes:
    return _GENERATION.pack(entry.generation) + entry.purge.to_bytes()
