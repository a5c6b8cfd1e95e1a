"""Bounded history of recent purges, which keeps in-flight fetches from storing purged content.

A fetch records the current mark (a purge counter) when it starts, and checks for matching purges
since then before it stores the response. A fetch that is older than the history counts as purged.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache.purge_rule import Selector

SELECTORS_MAX: Final = 16_384
"""Total selectors retained: more than an operator sends during the slowest origin fetch."""


class RecentPurges:
    """Bounded history of recent purges, against which a fetch checks its response before storing.

    `mark` is the number of purges so far, and serves as a position in the history.
    """

    def __init__(self, *, selectors_max: int = SELECTORS_MAX) -> None:
        self._purges: deque[tuple[Selector, ...]] = deque()
        self._selectors_max = selectors_max
        self._selector_count = 0
        self.mark = 0
        self.on_mark: Callable[[int], object] = lambda _mark: None
        """Called with each new mark, before its purge is applied."""
        self._pending: deque[int] = deque()
        self.on_pending: Callable[[bool], object] = lambda _is_pending: None

    @property
    def settled_mark(self) -> int:
        """The number of purges before the first one that the slab does not enforce yet.

        It equals `mark`, the total number of purges, if none is pending.
        """
        return self._pending[0] if self._pending else self.mark

    def begin_pending(self) -> None:
        """Record that the next purge applies to the slab only after it is written to disk."""
        self._pending.append(self.mark)
        self.on_pending(True)

    def end_pending(self, count: int) -> None:
        """Record that the `count` oldest pending purges have been applied or abandoned."""
        for _ in range(count):
            self._pending.popleft()
        self.on_pending(bool(self._pending))

    def add(self, selectors: tuple[Selector, ...]) -> None:
        """Record the selectors of a purge that takes effect now, and advance the mark."""
        self.mark += 1
        self.on_mark(self.mark)
        self._purges.append(selectors)
        self._selector_count += len(selectors)
        while self._selector_count > self._selectors_max and self._purges:
            self._selector_count -= len(self._purges.popleft())

    def is_purged(self, since: int, primary_key: bytes, tags: tuple[bytes, ...]) -> bool:
        """Whether a response with this key and these tags was purged while it was being fetched.

        `since` is the value of the purge counter `mark` when the fetch began. The result is also
        True if the history no longer reaches back that far.
        """
        count = self.mark - since
        if count == 0:
            return False
        if count > len(self._purges):
            return True
        return any(
            selector.matches(primary_key, tags)
            for number in range(len(self._purges) - count, len(self._purges))
            for selector in self._purges[number]
        )
