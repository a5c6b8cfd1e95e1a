"""Raft log of one node, with its stable (durable), commit and applied indexes.

Invariants, except that a newly installed snapshot is committed before it is stable:

    base <= applied <= min(commit, stable)     stable <= last     commit <= last

A configuration takes effect when its entry is appended, and is reverted if that entry is truncated
(dissertation section 4.1), so the log also keeps the history of configurations.

Writes are acknowledged by Ready number, not by index: an index may be truncated and rewritten, even
with the same term, while the first write is still in progress.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from neuro.native import LogStore
from neuro.raft.configuration import Configuration
from neuro.raft.types import Entry, EntryKind, LogIndex, SnapshotMeta, Term
from neuro.util.invariants import check


class RaftLog:
    """Log entries plus the stable, commit and applied indexes, like `raftLog` in etcd."""

    def __init__(
        self, store: LogStore, base: Configuration, commit: LogIndex, applied: LogIndex
    ) -> None:
        check(store.base_index <= applied <= commit, "what is applied is committed")
        check(commit <= store.last_index, "a committed entry was lost from the log")
        self.store = store
        self.commit_index = commit
        self.applied_index = applied
        self.stable_index = store.last_index
        self.snapshot: SnapshotMeta | None = None
        self._taken_index = store.last_index
        self._writes: deque[tuple[int, LogIndex]] = deque()
        self._configurations: list[tuple[LogIndex, Configuration]] = [(store.base_index, base)]
        if store.last_index > store.base_index:
            held = store.entries(store.base_index + 1, store.last_index, 1 << 62)
            self._track_configurations(held)

    @property
    def last_index(self) -> LogIndex:
        """Index of the last entry, whether or not it is durable."""
        return self.store.last_index

    @property
    def first_index(self) -> LogIndex:
        """Index of the first entry that has not been compacted."""
        return self.store.base_index + 1

    @property
    def last_term(self) -> Term:
        """Term of the entry at `last_index`."""
        return self.store.term_at(self.store.last_index) or 0

    @property
    def configuration(self) -> Configuration:
        """The active membership configuration: the latest in the log, committed or not."""
        return self._configurations[-1][1]

    @property
    def configuration_index(self) -> LogIndex:
        """Log index of the active membership configuration."""
        return self._configurations[-1][0]

    def configuration_at(self, index: LogIndex) -> Configuration:
        """Return the membership configuration as of `index`, which must not be compacted."""
        return next(held for at, held in reversed(self._configurations) if at <= index)

    def matches(self, index: LogIndex, term: Term) -> bool:
        """Whether the log has an entry at `index` with the given term."""
        return self.store.term_at(index) == term

    def is_up_to_date(self, index: LogIndex, term: Term) -> bool:
        """Whether a candidate's log ending at (`index`, `term`) is at least as up to date as this.

        Source: dissertation section 3.6.1.
        """
        return (term, index) >= (self.last_term, self.last_index)

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries to the log, activating any membership configuration among them."""
        self.store.append(entries)
        self._track_configurations(entries)

    def merge(self, entries: Sequence[Entry]) -> LogIndex:
        """Merge the leader's entries into the log, and return the last one's index (0 if empty).

        Matching entries are kept, so a stale append truncates nothing. A conflict truncates the
        log, and never occurs among committed entries.

        Source: dissertation section 3.5, AppendEntries steps 3 and 4.
        """
        if not entries:
            return 0
        position = 0
        for entry in entries:
            if self.store.term_at(entry.index) != entry.term:
                break
            position += 1
        if position < len(entries):
            first = entries[position].index
            if first <= self.last_index:
                self.truncate_from(first)
            self.append(entries[position:])
        return entries[-1].index

    def truncate_from(self, index: LogIndex) -> None:
        """Remove the uncommitted entries from `index` on, and revert their configurations."""
        check(index > self.commit_index, "a committed entry is never truncated")
        self.store.truncate_from(index)
        while self._configurations[-1][0] >= index:
            self._configurations.pop()
        self.stable_index = min(self.stable_index, index - 1)
        self._taken_index = min(self._taken_index, index - 1)
        self._writes = deque((number, min(last, index - 1)) for number, last in self._writes)

    def commit_to(self, index: LogIndex) -> bool:
        """Advance the commit index to `index`, and return whether it increased."""
        if index <= self.commit_index:
            return False
        check(index <= self.last_index, "what is committed is held")
        self.commit_index = index
        return True

    def install(self, snapshot: SnapshotMeta) -> None:
        """Replace the entire log and the configuration with a snapshot from the leader.

        Source: dissertation section 5.1, InstallSnapshot steps 6 to 8.
        """
        check(snapshot.index > self.commit_index, "a snapshot never takes back a commit")
        self.store.reset(snapshot.index, snapshot.term)
        self._configurations = [(snapshot.index, snapshot.configuration)]
        self.commit_index = snapshot.index
        self.applied_index = snapshot.index
        self.stable_index = 0
        self._taken_index = snapshot.index
        self._writes = deque((number, 0) for number, _ in self._writes)
        self.snapshot = snapshot

    def compact(self, index: LogIndex) -> None:
        """Discard entries up to and including `index`, which a durable snapshot must cover."""
        if index <= self.store.base_index:
            return
        check(index <= min(self.applied_index, self.stable_index), "only applied entries go")
        active = self.configuration_at(index)
        later = [item for item in self._configurations if item[0] > index]
        self._configurations = [(index, active), *later]
        self.store.compact(index)

    def next_unstable_entries(self) -> tuple[Entry, ...]:
        """Return the entries to persist that no Ready has carried yet, and mark them handed out."""
        last = self.store.last_index
        if self._taken_index >= last:
            return ()
        first = max(self._taken_index + 1, self.first_index)
        self._taken_index = last
        return self.store.entries(first, last, 1 << 62)

    def next_committed_entries(self, bytes_max: int) -> tuple[Entry, ...]:
        """Return the next durable, committed entries, and advance the applied index past them.

        They total at most `bytes_max`, unless a single entry is larger.
        """
        high = min(self.commit_index, self.stable_index)
        if high <= self.applied_index:
            return ()
        entries = self.store.entries(self.applied_index + 1, high, bytes_max)
        self.applied_index = entries[-1].index
        return entries

    def has_output(self) -> bool:
        """Whether there are entries or a snapshot to persist, or committed entries to apply."""
        return (
            self._taken_index < self.store.last_index
            or self.snapshot is not None
            or min(self.commit_index, self.stable_index) > self.applied_index
        )

    def begin_write(self, number: int) -> None:
        """Record that a disk write has begun for all entries from `next_unstable_entries` so far.

        `number` is the sequence number of the `Ready` that carries the write; see `end_write`.
        """
        self._writes.append((number, self._taken_index))

    def end_write(self, number: int) -> None:
        """Mark entries as durable, now that the writes of all Readies up to `number` are done."""
        while self._writes and self._writes[0][0] <= number:
            _, last = self._writes.popleft()
            self.stable_index = max(self.stable_index, last)

    def uncommitted_size_bytes(self) -> int:
        """Return the total size of the uncommitted entries, in bytes."""
        return self.store.size_bytes(self.commit_index + 1, self.last_index)

    def _track_configurations(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            if entry.kind is EntryKind.CONFIGURATION:
                decoded = Configuration.from_bytes(entry.data)
                self._configurations.append((entry.index, decoded))
