"""Rule 1: the schedule of a site's probes. This module does no I/O and has no clock.

A *probe* fetches the sitemap and the front page to see whether the site has changed. It normally
runs every 10 to 50 s: as often as the budget of origin time allows, and early enough for a change
to appear within a minute. A hint, such as an editor's save, causes additional probes.
"""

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
"""The time between probes while none of the site's pages is cached. There is then nothing to keep
current, and such an application may start a session for each request.
"""
USUAL_SHARE: Final = 0.25
"""The share of the budget's income that probes normally spend. They spend more only if a change
could otherwise not appear within a minute.
"""
INCOME_SHARE_MAX: Final = 0.5
"""The largest share of the budget's income that probes may spend in the long run."""
SAVINGS_SHARE: Final = 0.1
"""The share of the budget's capacity that probes may spend in addition to `INCOME_SHARE_MAX`. This
lets a slow origin be probed often enough for a while. Once it is spent, the interval grows, and a
change can take more than a minute.
"""
AFTER_HINT_S: Final = (0, 5, 15, 60)
"""The delays of the probes after a hint, because an edit can take effect late."""
TIME_SHARE_MAX: Final = 1 / 3
"""The largest share of the elapsed time that probes may occupy. Checks run one at a time, so a
sweep takes 50% longer at this limit.
"""
HINT_TIME_SHARE: Final = 0.1
"""The largest share of the elapsed time that the additional probes after hints may occupy. They
would otherwise delay the sweep that the same hints have started.
"""
MISSED_MAX: Final = 3
"""Consecutive probes that must be missed before the last one is no longer recent."""
COSTS_MAX: Final = 3
"""The number of recent probes whose lowest cost determines the interval. A single slow probe, as at
an origin with cold caches, therefore does not make probes rarer.
"""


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
        """The origin time that one regular probe may take, if probes are to stay within their usual
        share of the income at the longest interval.
        """
        return USUAL_SHARE * self._budget.share * PROBE_INTERVAL_S_MAX

    @property
    def is_first_running(self) -> bool:
        """Whether a probe is in progress, and none has succeeded yet."""
        return self._is_running and self.succeeded_s == -inf

    @property
    def recent_until_s(self) -> float:
        """The time until which the last successful probe counts as recent.

        After that, the site is no longer considered watched, and only the staleness budget can
        allow serving its expired pages.
        """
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
        """Record that a page is cached, which ends the long interval of an uncached site."""
        self._is_idle = False

    def begin(self, now_s: float) -> None:
        """Record that a probe is queued."""
        self.started_s = now_s
        self._is_running = True

    def end(self, now_s: float, cost_s: float | None, *, has_succeeded: bool) -> None:
        """Record a probe's result.

        `cost_s` is its origin time. It is None if the probe has read the whole sitemap, because
        that unusual cost must not lengthen the interval.
        """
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
