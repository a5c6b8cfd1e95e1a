"""Rule 1: when a site's sitemap and front page are fetched. No I/O and no clock."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.features.freshness.rules.pages import State
from neuro.features.freshness.rules.site_wide import SAMPLE_CHECKS
from neuro.features.freshness.rules.sweeps import SHORT_SWEEP_S
from neuro.features.freshness.sending.budget import SAVED_S
from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from neuro.features.freshness.rules.pages import Pages
    from neuro.features.freshness.sending.budget import OriginBudget

PROBE_INTERVAL_S_MIN: Final = 10.0
PROBE_INTERVAL_S_MAX: Final = 50.0
"""This leaves 10 s of the promised minute for replacing the pages, and for a slow response."""
IDLE_INTERVAL_S: Final = 600.0
"""The interval while no page has a copy. In such an application, each request may start a
session.
"""
USUAL_SHARE: Final = 0.25
"""The share of the budget's income for probes that come sooner than the minute requires."""
INCOME_SHARE_MAX: Final = 0.5
"""The share that probes may take in the long run."""
SAVINGS_SHARE: Final = 0.1
"""The share of the budget's capacity that a slow origin's probes may spend beyond that. Once it is
spent, they are too far apart for the minute.
"""
AFTER_HINT_S: Final = (0, 5, 15, 60)
"""The delays of the probes after a hint, because an edit can take effect late."""
TIME_SHARE_MAX: Final = 1 / 3
"""The share of the time that slow probes may take from a sweep, which then takes 50% longer."""
HINT_TIME_SHARE: Final = 0.1
"""The share of the time that probes for hints may take from the sweep for the same hints."""
MISSED_MAX: Final = 3
"""Consecutive probes that must be missed before the last one is no longer recent."""
COSTS_MAX: Final = 3
"""Consecutive probes that must be slow before the interval grows. One may meet a cold origin."""


class Probes:
    """The schedule of one site's probes."""

    def __init__(self, pages: Pages, budget: OriginBudget) -> None:
        self._pages = pages
        self._budget = budget
        self.started_s = -inf
        self.succeeded_s = -inf
        self.failure_count = 0
        """The last probes in a row that have got no usable response."""
        self.has_savings = True
        self.duration_s = 0.0
        """The time that the last regular probe took."""
        self._is_running = False
        self._is_idle = False
        self._costs_s = deque([0.0], maxlen=COSTS_MAX)
        self._income = TokenBucket(INCOME_SHARE_MAX * budget.share)

    @property
    def time_s_max(self) -> float:
        """The origin time that a regular probe can afford without savings."""
        return USUAL_SHARE * self._budget.share * PROBE_INTERVAL_S_MAX

    @property
    def is_first_running(self) -> bool:
        """Whether a probe is in progress, and none has succeeded yet."""
        return self._is_running and self.succeeded_s == -inf

    @property
    def recent_until_s(self) -> float:
        """The time until which the last successful probe counts as recent."""
        return self.succeeded_s + MISSED_MAX * max(PROBE_INTERVAL_S_MAX, self.interval_s)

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
        gap_s = max(gap_s, min(self._costs_s) / HINT_TIME_SHARE)
        for delay_s in AFTER_HINT_S:
            if hint_s + delay_s > self.started_s:
                return min(due_s, max(hint_s + delay_s, self.started_s + gap_s))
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
        self.failure_count = 0 if has_succeeded else self.failure_count + 1
        pages = self._pages.by_key.values()
        self._is_idle = has_succeeded and all(page.state == State.MISSING for page in pages)
        if has_succeeded:
            self.succeeded_s = now_s
            self._pages.is_unpublished = True
        if has_succeeded and cost_s is not None:
            self._costs_s.append(cost_s)
            self._income.charge(cost_s, now_s)
            self.duration_s = now_s - self.started_s
        debt_s = self._income.compute_debt_s(now_s)
        self.has_savings = INCOME_SHARE_MAX * debt_s < SAVINGS_SHARE * SAVED_S

    @property
    def interval_s(self) -> float:
        """The time between regular probes."""
        paying_s = min(self._costs_s) / self._budget.share  # The whole income pays for one in this.
        # After the longest useful interval, a probe and a short sweep still end within the minute.
        useful_s = PROBE_INTERVAL_S_MAX - self.duration_s
        sweep_s = self._pages.sweep_s
        if sweep_s >= useful_s:  # Only the checks that show a change of all pages can end in time.
            sweep_s = SAMPLE_CHECKS * self._pages.turn_s
        useful_s -= min(sweep_s, SHORT_SWEEP_S)  # More probes would delay a longer one.
        least_s = max(PROBE_INTERVAL_S_MIN, min(self._costs_s) / TIME_SHARE_MAX)
        interval_s = max(least_s, min(useful_s, paying_s / USUAL_SHARE))
        return interval_s if self.has_savings else max(interval_s, paying_s / INCOME_SHARE_MAX)
