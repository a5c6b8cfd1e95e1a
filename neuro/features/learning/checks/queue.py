"""The queue of a site's background checks, ordered by their reason and then by their value."""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field
from enum import IntEnum
from math import inf
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from neuro.features.learning.checks.expiry import DueRefresh

_SLACK: Final = 256
"""Replaced entries that the heap may hold in addition to one per check."""


class Reason(IntEnum):
    """Why a URL is checked, most urgent first."""

    SAMPLE = 0
    """Its result shows whether other pages have changed, or which of its regions are random."""
    EXPIRY = 1
    """The object is about to expire, and the policy in effect expects another request."""
    EDIT = 2
    """An edit or a purge has invalidated its copy."""
    LINK = 3
    """It is listed but not cached, and a page that is being viewed links to it."""
    FIRST = 4
    """It has no copy."""
    UNCONFIRMED_EDIT = 5
    """A write request that invalidated nothing may have changed it."""
    AGE = 6
    """Its copy is old enough to have changed."""


@dataclass(order=True, slots=True)
class Check:
    """One queued origin request."""

    reason: Reason
    rank: float
    """Lower ranks go first."""
    key: bytes = field(compare=False)
    deadline_s: float = field(default=inf, compare=False)
    refresh: DueRefresh | None = field(default=None, compare=False)
    """The decision behind a check for `Reason.EXPIRY`, which needs its result."""


class CheckQueue:
    """A priority queue with at most one check for each key and reason."""

    def __init__(self) -> None:
        self._heap: list[Check] = []
        self._checks: dict[Reason, dict[bytes, Check]] = {reason: {} for reason in Reason}

    def __len__(self) -> int:
        return sum(map(len, self._checks.values()))

    def count(self, reason: Reason) -> int:
        """Return the number of queued checks with a reason."""
        return len(self._checks[reason])

    def add(self, check: Check) -> bool:
        """Queue a check. Returns False if its key is already queued for that reason."""
        is_new = self._checks[check.reason].setdefault(check.key, check) is check
        if is_new:
            heapq.heappush(self._heap, check)
        return is_new

    def peek(self) -> Check | None:
        """Return the most urgent check, or None if the queue is empty."""
        while self._heap and not self._contains(self._heap[0]):
            heapq.heappop(self._heap)
        return self._heap[0] if self._heap else None

    def remove(self, key: bytes, reason: Reason) -> None:
        """Remove a check, if it is queued."""
        if self._checks[reason].pop(key, None) and len(self._heap) > 2 * len(self) + _SLACK:
            self._heap = [*filter(self._contains, self._heap)]
            heapq.heapify(self._heap)

    def truncate(self, reason: Reason, count_max: int) -> None:
        """Keep only the most urgent checks with a reason."""
        for check in sorted(self._checks[reason].values(), key=lambda each: each.rank)[count_max:]:
            self.remove(check.key, reason)

    def pop_late(self, now_s: float) -> list[Check]:
        """Remove and return the checks whose deadline has passed."""
        timed = (*self._checks[Reason.EXPIRY].values(), *self._checks[Reason.LINK].values())
        late = [check for check in timed if check.deadline_s <= now_s]
        for check in late:
            self.remove(check.key, check.reason)
        return late

    def _contains(self, check: Check) -> bool:
        return self._checks[check.reason].get(check.key) is check
