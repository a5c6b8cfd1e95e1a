"""Type stubs for the in-memory Raft log and its index."""

from collections.abc import Iterable, Sequence
from typing import Final, final

from neuro.raft.types import Entry, LogIndex, Term

ENTRY_OVERHEAD_BYTES: Final[int]
"""Size added to each entry's data in all limits, so that empty entries are bounded too."""

@final
class LogStore:
    """Contiguous log entries after `base_index`. Indexes, terms and sizes have at most 63 bits.

    A range outside the log raises `InvariantError`.
    """

    def __init__(
        self, entries: Iterable[Entry] = (), base_index: LogIndex = 0, base_term: Term = 0
    ) -> None: ...
    @property
    def base_index(self) -> LogIndex: ...
    @property
    def last_index(self) -> LogIndex: ...
    def term_at(self, index: LogIndex) -> Term | None:
        """Return the term at a log index, or None if it is before the base or past the end."""
    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, which must continue the log without a gap or a decreasing term."""
    def truncate_from(self, index: LogIndex) -> None:
        """Remove the entry at `index` and all later entries."""
    def compact(self, index: LogIndex) -> None:
        """Discard all entries up to and including `index`, which becomes the new base."""
    def reset(self, index: LogIndex, term: Term) -> None:
        """Discard all entries, and make (`index`, `term`) the new base of the log."""
    def entries(self, low: LogIndex, high: LogIndex, bytes_max: int) -> tuple[Entry, ...]:
        """Return entries `low` to `high` inclusive, limited to `bytes_max` but at least one."""
    def size_bytes(self, low: LogIndex, high: LogIndex) -> int:
        """Return the total size in bytes of entries `low` to `high` inclusive."""
    def count_ending_at(self, high: LogIndex, bytes_max: int) -> int:
        """Return how many consecutive entries that end at `high` fit in `bytes_max`."""
    def last_with_term_at_most(self, index: LogIndex, term: Term) -> LogIndex:
        """Return the largest index <= `index` whose term is <= `term`, or else the base index.

        Used to skip a whole conflicting term when an append is rejected.
        """
