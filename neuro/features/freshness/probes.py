"""Rule 1: when a site's sitemap and front page are revalidated. No I/O and no clock."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.features.freshness.pages import State
from neuro.features.freshness.queue import HINT_RESERVE

if TYPE_CHECKING:
    from neuro.features.freshness.budget import OriginBudget
    from neuro.features.freshness.pages import Pages

RECHECK_S: Final = 10.0
"""The least time between two routine requests for one page, by probes or for its visitors."""
INTERVAL_S_MAX: Final = 50.0
"""This leaves 10 s of the promised minute for the checks that follow a probe."""
IDLE_INTERVAL_S: Final = 600.0
"""The interval while no page has a copy. In such an application, each request may start a
session.
"""
INCOME_SHARE: Final = 0.25
"""The share of the budget's income that decides the interval. A slow origin's probes may take twice
as much, and beyond that they exceed `INTERVAL_S_MAX`.
"""
AFTER_HINT_S: Final = (0, 5, 15, 60)
"""The delays of the probes after a hint, because an edit can take effect late."""
MISSED_MAX: Final = 3
"""Consecutive probes that must be missed before the last one is no longer recent, or slow before
the interval grows. A single one may meet a cold origin.
"""


class Probes:
    """The schedule of one site's probes."""

    def __init__(self, pages: Pages, budget: OriginBudget) -> None:
        self._pages = pages
        self._budget = budget
        self.started_s = -inf
        self.succeeded_s = -inf
        self._is_running = False
        self._is_idle = False
        self._costs_s = deque([0.0], maxlen=MISSED_MAX)

    @property
    def interval_s(self) -> float:
        """The time between regular probes."""
        affordable_s = min(self._costs_s) / (INCOME_SHARE * self._budget.share)
        return max(RECHECK_S, min(self._useful_s, affordable_s), affordable_s / 2)

    @property
    def _useful_s(self) -> float:
        """The longest interval after which a sweep of a small site still ends within a minute."""
        sweep_s = len(self._pages.by_key) * self._budget.turn_s
        return INTERVAL_S_MAX - sweep_s if sweep_s < INTERVAL_S_MAX else INTERVAL_S_MAX

    @property
    def time_s_max(self) -> float:
        """The origin time that a regular probe can afford."""
        return INCOME_SHARE * self._budget.share * INTERVAL_S_MAX

    @property
    def is_first_running(self) -> bool:
        """Whether a probe is in progress, and none has succeeded yet."""
        return self._is_running and self.succeeded_s == -inf

    def is_recent(self, now_s: float) -> bool:
        """Whether a change of the front page or the sitemap would have been found by now."""
        return now_s - self.succeeded_s <= MISSED_MAX * max(INTERVAL_S_MAX, self.interval_s)

    def find_due_s(self, hint_s: float, gap_s: float) -> float:
        """Return the time of the next probe.

        Args:
            hint_s: The time of the last hint.
            gap_s: The least time from the last probe to one for a hint.
        """
        if self._is_running:
            return inf
        due_s = self.started_s + self.interval_s
        if self._is_idle:
            due_s = max(due_s, self.started_s + IDLE_INTERVAL_S)
        times = [hint_s + delay_s for delay_s in AFTER_HINT_S if hint_s + delay_s > self.started_s]
        if times and self._budget.fill >= HINT_RESERVE:
            return min(due_s, max(times[0], self.started_s + gap_s))
        return due_s

    def record_copy(self) -> None:
        """Record that a page has a copy, so that there is something to compare."""
        self._is_idle = False

    def begin(self, now_s: float) -> None:
        """Record that a probe is queued."""
        self.started_s = now_s
        self._is_running = True

    def end(self, now_s: float, cost_s: float | None, *, has_succeeded: bool) -> None:
        """Record a probe's result. `cost_s` is None if it has read more than a regular one."""
        self._is_running = False
        pages = self._pages.by_key.values()
        self._is_idle = has_succeeded and all(page.state == State.MISSING for page in pages)
        if cost_s is not None:
            self._costs_s.append(cost_s)
        if has_succeeded:
            self.succeeded_s = now_s
