"""Bounded history of the KV store's changes, by revision.

Watches and paginated scans read it. Every revision above `compacted` has exactly one `ChangeSet`. A
reader that tracks its next revision therefore cannot miss or repeat one, and can detect that it has
fallen behind compaction.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from neuro.kvstore.state_machine.limits import (
    HISTORY_BYTES_MAX,
    HISTORY_CHANGE_COUNT_MAX,
    RECORD_OVERHEAD_BYTES,
)
from neuro.util.invariants import check


class Record(NamedTuple):
    """The value and metadata of one key.

    Attributes:
        create_revision: Revision of the KV store at which the key was created.
        mod_revision: Revision at which it was last written.
        version: Number of writes since it was created, starting at 1.
        lease: ID of the lease that it is attached to, or 0.
    """

    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int


class Change(NamedTuple):
    """A write or deletion of one key.

    `record` is None if the key was deleted. `previous` is None if the key did not exist before.
    """

    key: str
    record: Record | None
    previous: Record | None


class ChangeSet(NamedTuple):
    """All changes of one revision, in order. Each key occurs at most once."""

    revision: int
    changes: tuple[Change, ...]
    size_bytes: int


def make_change_set(revision: int, changes: tuple[Change, ...]) -> ChangeSet:
    """Build the `ChangeSet` of a revision, computing its size for the history's byte limit."""
    size_bytes = 0
    for key, record, previous in changes:
        size_bytes += RECORD_OVERHEAD_BYTES + len(key)
        size_bytes += len(record.value) if record else 0
        size_bytes += len(previous.value) if previous else 0
    return ChangeSet(revision, changes, size_bytes)


class History:
    """The changes of the most recent revisions, limited by count and by bytes.

    `compacted` is the newest revision that has been discarded.
    """

    __slots__ = ("_change_count", "_change_sets", "_size_bytes", "compacted")

    def __init__(self, compacted: int = 0) -> None:
        self.compacted = compacted
        self._change_sets: deque[ChangeSet] = deque()
        self._change_count = 0
        self._size_bytes = 0

    @property
    def revision(self) -> int:
        """The newest revision."""
        return self.compacted + len(self._change_sets)

    def append(self, change_set: ChangeSet) -> None:
        """Add the next revision, and discard the oldest ones while a limit is exceeded.

        The newest revision is always kept.
        """
        check(change_set.revision == self.revision + 1, "revisions follow each other")
        self._change_sets.append(change_set)
        self._change_count += len(change_set.changes)
        self._size_bytes += change_set.size_bytes
        while len(self._change_sets) > 1 and (
            self._change_count > HISTORY_CHANGE_COUNT_MAX or self._size_bytes > HISTORY_BYTES_MAX
        ):
            self._drop_oldest()

    def restore(self, change_set: ChangeSet) -> None:
        """Add changes read from a snapshot, merging the parts of a revision that was split."""
        if self._change_sets and change_set.revision == self.revision:
            first_part = self._change_sets.pop()
            self._change_count -= len(first_part.changes)
            self._size_bytes -= first_part.size_bytes
            size_bytes = first_part.size_bytes + change_set.size_bytes
            change_set = ChangeSet(
                change_set.revision, first_part.changes + change_set.changes, size_bytes
            )
        self.append(change_set)

    def compact(self, revision: int) -> None:
        """Discard the changes of all revisions up to and including `revision`."""
        while self._change_sets and self.compacted < revision:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        change_set = self._change_sets.popleft()
        self.compacted = change_set.revision
        self._change_count -= len(change_set.changes)
        self._size_bytes -= change_set.size_bytes

    def get_change_set(self, revision: int) -> ChangeSet:
        """Return the changes of a revision above `compacted`. Recent revisions are the fastest."""
        check(self.compacted < revision <= self.revision, "the revision is remembered")
        return self._change_sets[revision - self.compacted - 1]

    def compute_previous_records(self, revision: int) -> dict[str, Record | None]:
        """Map each key that changed after `revision` to its record at that revision.

        The record is None if the key did not exist then.
        """
        before: dict[str, Record | None] = {}
        for at in range(self.revision, revision, -1):
            before.update((key, previous) for key, _, previous in self.get_change_set(at).changes)
        return before

    def snapshot(self) -> tuple[ChangeSet, ...]:
        """Return the retained revisions as a tuple that later changes do not affect."""
        return tuple(self._change_sets)
