"""The schedule of a site's probes, which is rule 1 of the package. This module does no I/O and has
no clock.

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
"""The longest normal interval at which a site's sitemap and front page are polled for changes. A
change must reach visitors within 60 s, so this leaves 10 s for replacing the pages and for a slow
response.
"""
IDLE_INTERVAL_S: Final = 600.0
"""The interval at which a site's sitemap and front page are polled for changes while none of its
pages is cached. It is long, because there is nothing to keep current, and such an application may
start a session for each request.
"""
USUAL_SHARE: Final = 0.25
"""The share of a site's steady allowance of origin time for background requests that is normally
spent on polling its sitemap and front page. Polling takes more only if a change could otherwise not
appear within a minute.
"""
INCOME_SHARE_MAX: Final = 0.5
"""The largest share of a site's steady allowance of origin time for background requests that
polling its sitemap and front page may use in the long run.
"""
SAVINGS_SHARE: Final = 0.1
"""The share of a site's full budget of origin time that polling its sitemap and front page may
spend, in addition to the long-run limit `INCOME_SHARE_MAX`.

This lets a slow origin be polled often enough for a while. Once it is spent, the interval grows,
and a change can take more than a minute to appear.
"""
AFTER_HINT_S: Final = (0, 5, 15, 60)
"""The seconds after an editor's save at which the site's sitemap and front page are polled for
changes. There are several, because an edit can take effect late.
"""
TIME_SHARE_MAX: Final = 1 / 3
"""The largest share of the elapsed time that polling a site's sitemap and front page may occupy.
Background checks run one at a time, so fetching all other pages takes 50% longer at this limit.
"""
HINT_TIME_SHARE: Final = 0.1
"""The largest share of the elapsed time that the additional polls of the sitemap and the front page
after editors' saves may occupy. More would delay the checks of the other pages, which the same
saves have started.
"""
MISSED_MAX: Final = 3
"""If this many consecutive polls of a site's sitemap and front page fail or do not happen, the node
no longer assumes that it would notice a change of the site.
"""
COSTS_MAX: Final = 3
"""The number of recent polls of the sitemap and the front page whose shortest duration determines
the polling interval. A single slow poll, as at an origin with cold caches, therefore does not make
polling rarer.
"""


class Probes:
    """The schedule of one site's probes, which poll its sitemap and front page for changes."""

    def __init__(self, pages: Pages, budget: OriginBudget) -> None:
        self._pages = pages
        self._budget = budget
        self.started_s = -inf
        self.succeeded_s = -inf
        self.failure_count = 0
        """The number of consecutive polls of the sitemap and the front page that have got no usable
        response. A success resets it.
        """
        self.has_savings = True
        self.duration_s = 0.0
        """The elapsed time of the last regular poll of the site's sitemap and front page."""
        self._is_running = False
        self._is_idle = False
        self._costs_s = deque([0.0], maxlen=COSTS_MAX)
        self._income = TokenBucket(INCOME_SHARE_MAX * budget.share)

    @property
    def time_s_max(self) -> float:
        """The origin time that one regular poll of the sitemap and the front page may take. At the
        longest polling interval, that keeps the polls within `USUAL_SHARE` of the site's allowance
        for background requests.
        """
        return USUAL_SHARE * self._budget.share * PROBE_INTERVAL_S_MAX

    @property
    def is_first_running(self) -> bool:
        """Whether the site's sitemap and front page are being polled now, and no such poll has
        succeeded yet.
        """
        return self._is_running and self.succeeded_s == -inf

    @property
    def recent_until_s(self) -> float:
        """The time until which the last successful poll of the sitemap and the front page allows
        serving the site's pages after their TTL.

        After that, the node could have missed a change. An expired page is then served only within
        the site's limit on the share of outdated responses (its staleness budget).
        """
        return self.succeeded_s + MISSED_MAX * max(PROBE_INTERVAL_S_MAX, self.interval_s)

    def find_due_s(self, hint_s: float, gap_s: float) -> float:
        """Return the time at which the site's sitemap and front page are next polled for changes.

        Args:
            hint_s: The time of the last request that suggests an edit, such as an editor's save. It
                causes additional polls.
            gap_s: The least time between the previous poll and such an additional one.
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
        """Record that a page of the site is cached, so that its sitemap and front page are polled
        at the normal interval again. A site without cached pages is polled only rarely.
        """
        self._is_idle = False

    def begin(self, now_s: float) -> None:
        """Record that a poll of the sitemap and the front page has been queued. No other one is due
        until `end` is called.
        """
        self.started_s = now_s
        self._is_running = True

    def end(self, now_s: float, cost_s: float | None, *, has_succeeded: bool) -> None:
        """Record the result of a poll of the site's sitemap and front page.

        `cost_s` is the time that the origin has spent on it, which determines the polling interval.
        It is None if the poll has read the whole sitemap, because that unusual cost must not
        lengthen the interval.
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
        """The current time between regular polls of the site's sitemap and front page. It is longer
        if the origin is slow, so that they stay within the site's budget of origin time.
        """
        # The time in which the budget gains the cost of one probe.
        paying_s = min(self._costs_s) / self._budget.share
        # After the longest useful interval, a probe and a short sweep still end within the minute.
        useful_s = PROBE_INTERVAL_S_MAX - self.duration_s
        sweep_s = self._pages.sweep_s
        # No sweep can end within the minute. Leave time only for the sample that detects a change
        # of all pages.
        if sweep_s >= useful_s:
            sweep_s = SAMPLE_CHECKS * self._pages.turn_s
        # Subtract at most a short sweep, because more frequent probes would delay a longer one.
        useful_s -= min(sweep_s, SHORT_SWEEP_S)
        least_s = max(PROBE_INTERVAL_S_MIN, min(self._costs_s) / TIME_SHARE_MAX)
        interval_s = max(least_s, min(useful_s, paying_s / USUAL_SHARE))
        return interval_s if self.has_savings else max(interval_s, paying_s / INCOME_SHARE_MAX)
