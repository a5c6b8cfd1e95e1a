"""Purges of late: what was asked of an origin before a purge must not be stored after it.

Owns a bounded memory of purges in the order in which they came into force, and the marks by which a
fetch says since when it has been under way. Never forgets to the unsafe side: a fetch that is older
than the memory counts as purged.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cache.purge_rule import Selector

SELECTORS_MAX: Final = 16_384
"""Selectors remembered in all: more than an operator sends while the slowest origin answers."""


class PurgeWindow:
    """Purges by mark: number n is the mark that `mark` gives after the n-th purge."""

    def __init__(self, *, selectors_max: int = SELECTORS_MAX) -> None:
        self._purges: deque[tuple[Selector, ...]] = deque()
        self._selectors_max = selectors_max
        self._selector_count = 0
        self.mark = 0
        self.on_mark: Callable[[int], object] = lambda _mark: None
        """Is told of each new one, before anything is done about its purge."""
        self._pending: deque[int] = deque()
        self.on_pending: Callable[[bool], object] = lambda _is_so: None

    @property
    def settled_mark(self) -> int:
        """For what is found in the slab now: purges after it may not have struck there yet."""
        return self._pending[0] if self._pending else self.mark

    def begin_pending(self) -> None:
        """The next purge strikes in the slab only when it is on the disk."""
        self._pending.append(self.mark)
        self.on_pending(True)

    def end_pending(self, count: int) -> None:
        """So many of those, the oldest, strike now, or never will."""
        for _ in range(count):
            self._pending.popleft()
        self.on_pending(bool(self._pending))

    def add(self, selectors: tuple[Selector, ...]) -> None:
        """A purge comes into force."""
        self.mark += 1
        self.on_mark(self.mark)
        self._purges.append(selectors)
        self._selector_count += len(selectors)
        while self._selector_count > self._selectors_max and self._purges:
            self._selector_count -= len(self._purges.popleft())

    def is_struck(self, since: int, primary_key: bytes, tags: tuple[bytes, ...]) -> bool:
        """Whether a purge since that mark means a response with this key and these tags."""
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
