"""The log of purges: each one in order, durable before it is acknowledged.

Owns sequence numbers, and how far purges were carried out in this node's slab. Never decides what a
purge means.

Where the journal is damaged before its end, any purge may be missing: then everything counts as
purged.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import struct
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Final

from neuro.cache.purge_rule import Kind, Purge, PurgeInvalid, Selector
from neuro.errors import SlabFull
from neuro.storage import PurgeJournal, PurgeRecord

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

_log = logging.getLogger("neuro.edge")

RETAINED_MAX: Final = 4_096
"""Purges kept for the case that the machine crashes; with more the arena is synced first."""
_REACH: Final = struct.Struct("<I")  # the generation, before the message
_SEQUENCE: Final = struct.Struct("<Q")
_POSITION: Final = struct.Struct("<16sQ")
_PURGE, _APPLIED, _SHARED = 1, 2, 3
PURGE_LOG_NAME: Final = "purges"
"""Below the data directory."""
GENERATION_ANY: Final = 0
"""Reach of a purge that strikes whatever was there before this start."""


@dataclass(frozen=True, slots=True)
class LoggedPurge:
    """A purge, and the generation up to which it reaches in this node's slab."""

    purge: Purge
    generation: int


@dataclass(slots=True)
class PurgeJob:
    """A purge on its way; `shared` is where it stands in the log that nodes share."""

    entry: LoggedPurge
    in_force: asyncio.Future[LoggedPurge]
    shared: tuple[bytes, int] | None
    swept: asyncio.Future[tuple[int, int, list[bytes]]] = field(init=False)

    def __post_init__(self) -> None:
        self.swept = asyncio.get_running_loop().create_future()


class LocalPurgeLog:
    """Purges in order, in the node's journal. Its calls block; one thread at a time makes them."""

    def __init__(self, path: Path) -> None:
        """Opens or creates it.

        Raises:
            OSError: it cannot be read or written.
        """
        self._journal = PurgeJournal.open(path)
        self._purges: list[LoggedPurge] = []
        self._records: dict[int, PurgeRecord] = {}
        self._last = self._applied = 0
        self._shared = (bytes(16), 0)
        is_damaged = self._journal.is_damaged
        for record in self._journal.records:
            try:
                self._take(record)
            except (PurgeInvalid, struct.error):
                is_damaged = True
        if is_damaged:
            self._distrust()

    @property
    def last_sequence(self) -> int:
        """Of the newest purge."""
        return self._last

    @property
    def applied_sequence(self) -> int:
        """Up to here every purge was carried out."""
        return self._applied

    @property
    def is_long(self) -> bool:
        """Whether the slab's file should be synced, so that purges can be forgotten."""
        return len(self._purges) > RETAINED_MAX or self._journal.needs_compaction

    def position_in(self, identity: bytes) -> int:
        """How far a shared log of that name was taken over; 0: not at all."""
        return self._shared[1] if self._shared[0] == identity else 0

    def append(
        self, purges: Sequence[LoggedPurge], shared: tuple[bytes, int] | None = None
    ) -> list[LoggedPurge]:
        """Gives purges their sequence numbers; durable when it returns.

        `shared` names a log of several nodes that is taken over up to a sequence number with this.
        """
        self.mend()
        numbered = [
            replace(entry, purge=replace(entry.purge, sequence=self._last + number))
            for number, entry in enumerate(purges, 1)
        ]
        try:
            for entry in numbered:
                record = self._journal.append(_PURGE, _payload(entry))
                self._records[entry.purge.sequence] = record
            if shared is not None:
                # Behind the purges: a torn end takes it along with them, never without them.
                self._journal.append(_SHARED, _POSITION.pack(*shared))
            self._journal.flush()
        except SlabFull as error:
            raise OSError(errno.ENOSPC, "the purge journal is full") from error
        self._purges += numbered
        self._shared = shared or self._shared
        self._last += len(numbered)
        return numbered

    def purge_all(self, why: str) -> None:
        """Strikes whatever was stored before this start, or before the next one; durable.

        Raises:
            OSError: the disk refused.
        """
        everything = Purge(0, 0, False, why, (Selector(Kind.ALL, b""),))
        self.append([LoggedPurge(everything, GENERATION_ANY)])

    def mend(self) -> None:
        """Begins a new file where the disk has refused the old one.

        Raises:
            OSError: it still refuses.
        """
        if self._journal.has_failed:
            self._compact()
            _log.info("purge log writable again")

    def replay(self, after: int) -> list[LoggedPurge]:
        """Purges with a greater sequence number that are still known, in order."""
        return [entry for entry in self._purges if entry.purge.sequence > after]

    def mark_applied(self, sequence: int) -> None:
        """Everything up to here was carried out; survives the process, not the machine."""
        if sequence > self._applied:
            self._applied = sequence
            self._journal.append(_APPLIED, _SEQUENCE.pack(sequence))

    def forget(self, sequence: int) -> None:
        """Drops purges up to here from the file."""
        self._purges = self.replay(sequence)
        self._applied = max(self._applied, sequence)
        self._compact()

    def close(self) -> None:
        """Idempotent."""
        self._journal.close()

    # ------------------------------------------------------------- helpers

    def _take(self, record: PurgeRecord) -> None:
        if record.kind == _PURGE:
            purge = Purge.from_bytes(record.payload[_REACH.size :])
            self._purges.append(LoggedPurge(purge, *_REACH.unpack_from(record.payload)))
            self._records[purge.sequence] = record
            self._last = max(self._last, purge.sequence)
        elif record.kind == _APPLIED:
            self._applied = max(self._applied, *_SEQUENCE.unpack(record.payload))
            self._last = max(self._last, self._applied)
        elif record.kind == _SHARED:
            identity, position = _POSITION.unpack(record.payload)
            self._shared = (identity, position)
        else:
            raise PurgeInvalid(f"unknown record kind {record.kind} in the purge log")

    def _distrust(self) -> None:
        """What cannot be read may have named anything.

        Raises:
            OSError: that cannot be written down.
        """
        _log.error("purge log corrupt, entire cache purged")
        self._shared = (bytes(16), 0)  # what is missing may be of the shared log
        self._compact()
        self.purge_all("damaged log")

    def _compact(self) -> None:
        """The file holds what is still to be known, and nothing else."""
        applied = self._journal.number(_APPLIED, _SEQUENCE.pack(self._applied))
        kept = {entry.purge.sequence for entry in self._purges}
        self._records = {
            sequence: record for sequence, record in self._records.items() if sequence in kept
        }
        shared = self._journal.number(_SHARED, _POSITION.pack(*self._shared))
        self._journal.compact([*self._records.values(), applied, shared])


def _payload(entry: LoggedPurge) -> bytes:
    return _REACH.pack(entry.generation) + entry.purge.to_bytes()
