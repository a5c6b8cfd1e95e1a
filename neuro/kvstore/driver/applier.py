"""Applies committed entries and snapshots to the state machine, in log order.

It tracks the applied index and records state hashes for corruption checks. It does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby
from operator import attrgetter

from neuro.kvstore.replica.feature_versions import VERSION
from neuro.kvstore.replica.interfaces import CONTROL_MARK, StateMachine
from neuro.kvstore.replica.system_state import HASH_INTERVAL, HashCheck, SystemState
from neuro.raft import Configuration, Entry, EntryKind, LogIndex, Term
from neuro.util.invariants import check


class Applier[ResultT]:
    """Applies committed entries to a member's state machine and its `SystemState`."""

    def __init__(self, machine: StateMachine[ResultT], known_version: int = VERSION) -> None:
        self.machine = machine
        self.control = SystemState(known_version)
        self.applied_index: LogIndex = 0
        self.bytes_since_snapshot = 0

    def apply(self, entry: Entry) -> tuple[ResultT | None, HashCheck | None]:
        """Apply the next committed Raft entry.

        Returns:
            The state machine's result, or None if the entry is not a client command; and the state
            hash if one is due at this index for corruption detection, or else None.
        """
        index, kind, data = entry.index, entry.kind, entry.data
        check(index == self.applied_index + 1, "entries are applied in order")
        self.applied_index = index
        self.bytes_since_snapshot += entry.size_bytes
        result: ResultT | None = None
        is_due = index % HASH_INTERVAL == 0
        if kind is EntryKind.COMMAND:
            if data.startswith(_MARK):
                is_due = self.control.apply(data) or is_due
            else:
                result = self.machine.apply(entry.index, entry.term, entry.data)
        elif kind is EntryKind.CONFIGURATION:
            self.control.update_members(Configuration.from_bytes(data))
        due: HashCheck | None = None
        if is_due:
            due = self.control.record_hash(index, self.machine.state_hash)
        return result, due

    def apply_all(
        self,
        entries: tuple[Entry, ...],
        on_applied: Callable[[LogIndex, Term, Sequence[ResultT | None]], None],
    ) -> HashCheck | None:
        """Apply committed Raft entries in order.

        Args:
            on_applied: Called once for each run of entries of one term, with its first index, its
                term and its results.

        Returns:
            The last state hash recorded for corruption detection, or None if none was due.
        """
        due: HashCheck | None = None
        for term, run in groupby(entries, attrgetter("term")):
            first = self.applied_index + 1
            results = []
            for entry in run:
                result, hash_check = self.apply(entry)
                results.append(result)
                due = hash_check or due
            on_applied(first, term, results)
        return due

    def freeze(self) -> tuple[dict[str, object], Iterator[bytes]]:
        """Capture the current system state and state machine chunks for a snapshot."""
        self.bytes_since_snapshot = 0
        return self.control.to_fields(), self.machine.snapshot()

    def restore(self, index: LogIndex, control: dict[str, object], chunks: Iterable[bytes]) -> None:
        """Replace the state with that of a snapshot at log index `index`.

        Raises:
            ValueError, SnapshotCorrupt: The snapshot is invalid.
        """
        self.machine.restore(chunks)
        self.record_restored(index, control)

    def record_restored(self, index: LogIndex, control: dict[str, object]) -> None:
        """Update the applier after the state machine has loaded a snapshot at `index`."""
        self.control.restore(control)
        self.applied_index = index
        self.bytes_since_snapshot = 0


_MARK = bytes([CONTROL_MARK])
