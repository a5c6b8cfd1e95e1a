"""Watches, implemented as cursors into the revision history.

A watch has no queue. It stores only its next revision, so a slow watcher uses no additional memory.
It receives each revision once, complete and in order, and it ends if its next revision is
compacted.
"""

from __future__ import annotations

from typing import NamedTuple, Protocol

from neuro.kvstore.state_machine.revision_history import Change

SCAN_COUNT_MAX = 1_000
"""Most revisions examined per call, so that a watch with few matches cannot stall the event loop.
"""


class ChangeHistory(Protocol):
    """The revision history of the KV state machine, which a watch reads."""

    @property
    def revision(self) -> int:
        """The latest revision."""

    @property
    def compacted_revision(self) -> int:
        """The revision up to which the history has been discarded."""

    def changes_at(self, revision: int) -> tuple[Change, ...]:
        """Return the changes that one revision made."""


class WatchBatch(NamedTuple):
    """The `(revision, change)` pairs that one read of a watch returned.

    All revisions up to `revision` have been examined. `has_more` is true if newer ones exist.
    """

    changes: tuple[tuple[int, Change], ...]
    revision: int
    has_more: bool


class Watch:
    """Cursor over the changes to one key, or to all keys with the prefix `key`."""

    __slots__ = ("_state_machine", "is_prefix", "key", "next_revision")

    def __init__(
        self, state_machine: ChangeHistory, key: str, *, is_prefix: bool, next_revision: int
    ) -> None:
        """Start at `next_revision`, which may be in the future."""
        self._state_machine = state_machine
        self.key = key
        self.is_prefix = is_prefix
        self.next_revision = next_revision

    def matches(self, key: str) -> bool:
        """Whether this watch covers `key`."""
        return key.startswith(self.key) if self.is_prefix else key == self.key

    def find_compacted(self) -> int | None:
        """Return the newest compacted revision if this watch has missed it, or else None.

        A result other than None means that changes were discarded before the watch read them.
        """
        compacted = self._state_machine.compacted_revision
        return compacted if self.next_revision <= compacted else None

    def read_batch(self, count_max: int) -> WatchBatch | None:
        """Return the next matching changes and advance the cursor.

        A revision is never split, so the batch may exceed `count_max` changes. An empty batch still
        reports progress through its revision.

        Returns:
            The batch, or None if the watch has ended because its next revision was compacted.
        """
        if self.find_compacted() is not None:
            return None
        last = self._state_machine.revision
        changes: list[tuple[int, Change]] = []
        stop = min(last, self.next_revision + SCAN_COUNT_MAX - 1)
        while self.next_revision <= stop and len(changes) < count_max:
            revision_changes = self._state_machine.changes_at(self.next_revision)
            changes.extend(
                (self.next_revision, change)
                for change in revision_changes
                if self.matches(change.key)
            )
            self.next_revision += 1
        return WatchBatch(tuple(changes), self.next_revision - 1, self.next_revision <= last)
