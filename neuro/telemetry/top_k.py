"""Top-k rankings in bounded memory: over a sliding time window, and over a stream."""

from __future__ import annotations

import heapq
from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

WINDOW_S: Final = 60.0
WINDOWS: Final = 5
NAMES_MAX: Final = 4_096
"""Maximum names per window. Beyond it, the lower-ranked half is dropped."""

Counters = list[int]
CAPACITY: Final = 1_000
SAMPLES_MIN: Final = 8
"""Samples of equal, large weight that an estimate needs. Its standard error is then 35%."""


def estimate_variance(weight: int) -> int:
    """Return what a sample that stands for `weight` events adds to the variance of their count.

    Source: Horvitz and Thompson, "A Generalization of Sampling Without Replacement" (1952).
    """
    return weight * (weight - 1)


def is_reliable(count: int, variance: float) -> bool:
    """Whether a sum of sample weights may be shown as a count. An exact count always may."""
    return variance * SAMPLES_MIN <= count * count


def select_top(names: Mapping[str, Counters], count: int) -> dict[str, Counters]:
    """Return the `count` highest-ranked entries of `names`, in descending order.

    Each name, such as a URL, has a list of counters, and is ranked by the first of them.
    """
    return dict(heapq.nlargest(count, names.items(), key=lambda item: item[1][0]))


def sum_windows(
    windows: Iterable[Mapping[str, Counters]], is_wanted: Callable[[str], bool] | None = None
) -> dict[str, Counters]:
    """Add up the counters of each name, such as a URL, across several time windows.

    If `is_wanted` is given, only the names for which it returns True are included.
    """
    together: dict[str, Counters] = {}
    for names in windows:
        for name, values in names.items():
            known = together.setdefault(name, [0] * len(values))
            for index, value in enumerate(values):
                known[index] += value
    if is_wanted is None:
        return together
    return {name: values for name, values in together.items() if is_wanted(name)}


class Ranking:
    """Counters by name over a sliding 5-minute window, for top-k queries."""

    def __init__(self) -> None:
        self._windows: deque[dict[str, Counters]] = deque([{}], maxlen=WINDOWS)
        self._begun_s = 0.0

    def add(self, now_s: float, name: str, *values: int) -> None:
        """Add `values` to the counters of `name`. The first counter determines the rank."""
        if now_s - self._begun_s >= WINDOW_S:
            passed = int((now_s - self._begun_s) / WINDOW_S)
            self._windows.extend({} for _ in range(min(passed, WINDOWS)))
            self._begun_s = now_s
        window = self._windows[-1]
        known = window.setdefault(name, [0] * len(values))
        for index, value in enumerate(values):
            known[index] += value
        if len(window) > NAMES_MAX:
            self._windows[-1] = select_top(window, NAMES_MAX // 2)

    def rank(
        self,
        now_s: float,
        count: int,
        is_wanted: Callable[[str], bool] | None = None,
        has_enough_samples: Callable[[Counters], bool] = lambda _: True,
    ) -> dict[str, Counters]:
        """Return the `count` top-ranked names of the last `WINDOWS` windows, with counters."""
        left = max(0, WINDOWS - int((now_s - self._begun_s) / WINDOW_S))
        rows = sum_windows(list(self._windows)[-left:] if left else (), is_wanted)
        return select_top(
            {name: row for name, row in rows.items() if has_enough_samples(row)}, count
        )


# -- The Space-Saving algorithm. Source: Metwally, Agrawal, El Abbadi, "Efficient Computation of
# Frequent and Top-k Elements in Data Streams" (2005).


class FrequentKey(NamedTuple):
    """One of a stream's most frequent keys, with its estimated count.

    The true count is between `times - error` and `times`.
    """

    key: str
    times: int
    error: int


class HeavyHitters:
    """Approximate counter of a stream's most frequent keys (the Space-Saving algorithm).

    Adding a tracked key is O(1), and replacing one is O(capacity).
    """

    def __init__(self, capacity: int = CAPACITY) -> None:
        self._capacity = capacity
        self._counts: dict[str, tuple[int, int]] = {}

    def add(self, key: str) -> None:
        """Count one occurrence of `key`, replacing the least frequent key if the table is full."""
        known = self._counts.get(key)
        if known is not None:
            self._counts[key] = (known[0] + 1, known[1])
        elif len(self._counts) < self._capacity:
            self._counts[key] = (1, 0)
        else:
            least = min(self._counts, key=lambda other: self._counts[other][0])
            count, _ = self._counts.pop(least)
            self._counts[key] = (count + 1, count)

    def top(self, count: int) -> list[FrequentKey]:
        """Return the `count` most frequent keys, in descending order."""
        ranked = sorted(self._counts.items(), key=lambda item: (-item[1][0], item[0]))
        return [FrequentKey(key, *counts) for key, counts in ranked[:count]]
