"""Sorted set of keys, stored as a list of sorted runs of bounded length.

Inserting into a single sorted list moves all later keys, which takes milliseconds with a million
keys. Here an insertion moves keys only within one short run. Values are stored elsewhere.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from typing import Final

from neuro.util.invariants import check

RUN_LENGTH_MAX: Final = 1_024


class OrderedKeys:
    """Sorted set of strings, ordered by code point, which equals UTF-8 byte order."""

    __slots__ = ("_count", "_last_keys", "_runs", "_shared_run_ids")

    def __init__(self, keys: Iterable[str] = ()) -> None:
        """Build the set from distinct keys in any order."""
        ordered = sorted(keys)
        half = RUN_LENGTH_MAX // 2
        self._runs = [ordered[i : i + half] for i in range(0, len(ordered), half)]
        self._last_keys = [run[-1] for run in self._runs]
        self._shared_run_ids: set[int] = set()
        self._count = len(ordered)

    def __len__(self) -> int:
        return self._count

    def add(self, key: str) -> None:
        """Insert a key, which must not be in the set yet."""
        self._count += 1
        if not self._runs:
            self._runs.append([key])
            self._last_keys.append(key)
            return
        at = min(bisect_left(self._last_keys, key), len(self._runs) - 1)
        run = self._get_writable_run(at)
        insort(run, key)
        self._last_keys[at] = run[-1]
        if len(run) > RUN_LENGTH_MAX:
            half = len(run) // 2
            self._runs[at : at + 1] = [run[:half], run[half:]]
            self._last_keys[at : at + 1] = [run[half - 1], run[-1]]

    def remove(self, key: str) -> None:
        """Remove a key, which must be in the set."""
        at = bisect_left(self._last_keys, key)
        check(at < len(self._runs), "the key is there")
        run = self._runs[at]
        position = bisect_left(run, key)
        check(position < len(run) and run[position] == key, "the key is there")
        run = self._get_writable_run(at)
        del run[position]
        self._count -= 1
        if run:
            self._last_keys[at] = run[-1]
        else:
            del self._runs[at], self._last_keys[at]

    def snapshot(self) -> tuple[list[str], ...]:
        """Return a copy-on-write view of all keys as sorted runs, which the caller must not modify.

        A run is copied only when a later insertion or removal changes it. Copying a million keys at
        once would stall the event loop.
        """
        self._shared_run_ids = set(map(id, self._runs))
        return tuple(self._runs)

    def _get_writable_run(self, at: int) -> list[str]:
        """Return the run at position `at`, copying it first if a snapshot shares it.

        A new run may reuse the `id()` of a freed shared run. That only causes an unnecessary copy.
        """
        run = self._runs[at]
        if id(run) in self._shared_run_ids:
            run = self._runs[at] = run.copy()
        return run

    def iterate_from(self, first: str) -> Iterator[str]:
        """Yield the keys at or after `first`, in order. The set must not change meanwhile."""
        at = bisect_left(self._last_keys, first)
        if at == len(self._runs):
            return
        run = self._runs[at]
        yield from run[bisect_left(run, first) :]
        for run in self._runs[at + 1 :]:
            yield from run

    def iterate_prefix(self, prefix: str, after: str = "") -> Iterator[str]:
        """Yield the keys that start with `prefix` and sort after `after`, in order."""
        for key in self.iterate_from(max(prefix, after)):
            if not key.startswith(prefix):
                return
            if key > after:
                yield key
