"""Names with figures, of a few windows of time: what came most lately, in bounded memory.

Owns the sum over windows and the choice of the largest. Never reads a clock.
"""

from __future__ import annotations

import heapq
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

WINDOW_S: Final = 60.0
WINDOWS: Final = 5
NAMES_MAX: Final = 4_096
"""Of one window; beyond, the smaller half is forgotten."""

Figures = list[int]
CAPACITY: Final = 1_000


def find_largest(names: Mapping[str, Figures], count: int) -> dict[str, Figures]:
    """Those with the largest first figure, the largest first."""
    return dict(heapq.nlargest(count, names.items(), key=lambda item: item[1][0]))


def add_up(
    windows: Iterable[Mapping[str, Figures]], is_wanted: Callable[[str], bool] | None = None
) -> dict[str, Figures]:
    """The figures of each name, or of those that are wanted, in all windows together."""
    together: dict[str, Figures] = {}
    for names in windows:
        for name, figures in names.items():
            known = together.setdefault(name, [0] * len(figures))
            for index, value in enumerate(figures):
                known[index] += value
    if is_wanted is None:
        return together
    return {name: figures for name, figures in together.items() if is_wanted(name)}


class Ranking:
    """Figures by name for the last minutes."""

    def __init__(self) -> None:
        self._windows: deque[dict[str, Figures]] = deque([{}], maxlen=WINDOWS)
        self._begun_s = 0.0

    def add(self, now_s: float, name: str, *figures: int) -> None:
        """Adds to a name; by the first figure it is ranked."""
        if now_s - self._begun_s >= WINDOW_S:
            passed = int((now_s - self._begun_s) / WINDOW_S)
            self._windows.extend({} for _ in range(min(passed, WINDOWS)))
            self._begun_s = now_s
        window = self._windows[-1]
        known = window.setdefault(name, [0] * len(figures))
        for index, value in enumerate(figures):
            known[index] += value
        if len(window) > NAMES_MAX:
            self._windows[-1] = find_largest(window, NAMES_MAX // 2)

    def rank(
        self, now_s: float, count: int, is_wanted: Callable[[str], bool] | None = None
    ) -> dict[str, Figures]:
        """The largest, as far as they are of the last WINDOWS windows."""
        left = max(0, WINDOWS - int((now_s - self._begun_s) / WINDOW_S))
        return find_largest(add_up(list(self._windows)[-left:] if left else (), is_wanted), count)


# -- Which keys come most often in a stream, in bounded memory. Source: Metwally, Agrawal, El
# Abbadi, "Efficient Computation of Frequent and Top-k Elements in Data Streams" (2005).


class Hitter(NamedTuple):
    """A key, how often it came at most, and by how much that may be too high."""

    key: str
    times: int
    error: int


class HeavyHitters:
    """Counts keys; O(1) for a known one, O(capacity) for one that displaces another."""

    def __init__(self, capacity: int = CAPACITY) -> None:
        self._capacity = capacity
        self._counts: dict[str, tuple[int, int]] = {}

    def add(self, key: str) -> None:
        """Counts one."""
        known = self._counts.get(key)
        if known is not None:
            self._counts[key] = (known[0] + 1, known[1])
        elif len(self._counts) < self._capacity:
            self._counts[key] = (1, 0)
        else:
            least = min(self._counts, key=lambda other: self._counts[other][0])
            count, _ = self._counts.pop(least)
            self._counts[key] = (count + 1, count)

    def top(self, count: int) -> list[Hitter]:
        """The keys that came most often, most first."""
        ranked = sorted(self._counts.items(), key=lambda item: (-item[1][0], item[0]))
        return [Hitter(key, *counts) for key, counts in ranked[:count]]
