"""`LogStore` in Python: the oracle of its differential test and the baseline of its benchmark."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence

from neuro.native import ENTRY_OVERHEAD_BYTES
from neuro.raft.types import Entry, LogIndex, Term
from neuro.util.invariants import check


class ReferenceLogStore:
    """Contiguous log entries after `base_index`, with prefix sums of their sizes.

    The last slice is cached, because the disk writer and each peer request the same one.
    """

    __slots__ = (
        "_base_term",
        "_entries",
        "_slice",
        "_slice_range",
        "_totals",
        "base_index",
        "last_index",
    )

    def __init__(
        self, entries: Iterable[Entry] = (), base_index: LogIndex = 0, base_term: Term = 0
    ) -> None:
        self.base_index: LogIndex = base_index
        self.last_index: LogIndex = base_index
        self._base_term = base_term
        self._entries: list[Entry] = []
        self._totals: list[int] = [0]
        self._slice: tuple[Entry, ...] = ()
        self._slice_range = (0, 0)
        self.append(tuple(entries))

    def term_at(self, index: LogIndex) -> Term | None:
        offset = index - self.base_index
        if 0 < offset <= len(self._entries):
            return self._entries[offset - 1].term
        return self._base_term if offset == 0 else None

    def append(self, entries: Sequence[Entry]) -> None:
        expected = self.last_index + 1
        term = self._entries[-1].term if self._entries else self._base_term
        total = self._totals[-1]
        held, totals = self._entries, self._totals
        for entry in entries:
            if entry.index != expected or entry.term < term:
                # This is a hot loop, so `check` is called only on failure.
                check(entry.index == expected, "entries follow each other without a gap")
                check(entry.term >= term, "terms never decrease along the log")
            expected += 1
            term = entry.term
            total += len(entry.data) + ENTRY_OVERHEAD_BYTES
            held.append(entry)
            totals.append(total)
        self.last_index = expected - 1

    def truncate_from(self, index: LogIndex) -> None:
        offset = index - self.base_index - 1
        check(0 <= offset <= len(self._entries), "truncation lies within the log")
        del self._entries[offset:]
        del self._totals[offset + 1 :]
        self.last_index = index - 1
        self._forget_slice()

    def compact(self, index: LogIndex) -> None:
        term = self.term_at(index)
        check(term is not None, "compaction lies within the log")
        offset = index - self.base_index
        del self._entries[:offset]
        del self._totals[:offset]
        self.base_index = index
        self._base_term = term or 0
        self._forget_slice()

    def reset(self, index: LogIndex, term: Term) -> None:
        self._entries.clear()
        self._totals = [0]
        self.base_index = self.last_index = index
        self._base_term = term
        self._forget_slice()

    def entries(self, low: LogIndex, high: LogIndex, bytes_max: int) -> tuple[Entry, ...]:
        check(low > self.base_index and high <= self.last_index, "slice lies within the log")
        start = low - self.base_index - 1
        stop = high - self.base_index
        if start >= stop:
            return ()
        totals = self._totals
        if totals[stop] - totals[start] > bytes_max:
            cut = bisect_right(totals, totals[start] + bytes_max, start, stop + 1) - 1
            stop = max(cut, start + 1)
        if self._slice_range != (start, stop):
            self._slice, self._slice_range = tuple(self._entries[start:stop]), (start, stop)
        return self._slice

    def _forget_slice(self) -> None:
        self._slice, self._slice_range = (), (0, 0)

    def size_bytes(self, low: LogIndex, high: LogIndex) -> int:
        check(low > self.base_index and high <= self.last_index, "range lies within the log")
        if low > high:
            return 0
        base = self.base_index
        return self._totals[high - base] - self._totals[low - base - 1]

    def count_ending_at(self, high: LogIndex, bytes_max: int) -> int:
        check(self.base_index <= high <= self.last_index, "range lies within the log")
        stop = high - self.base_index
        return stop - bisect_left(self._totals, self._totals[stop] - bytes_max)

    def last_with_term_at_most(self, index: LogIndex, term: Term) -> LogIndex:
        stop = max(0, min(index - self.base_index, len(self._entries)))
        offset = bisect_right(self._entries, term, 0, stop, key=lambda entry: entry.term)
        return self.base_index + offset
