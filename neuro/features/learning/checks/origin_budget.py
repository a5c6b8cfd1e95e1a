"""A site's budget of origin time for background checks, and the pauses that protect its origin.

The budget is a token bucket of seconds. It holds one day's income and starts full, so that a new
site is fetched at once. This module does no I/O and has no clock.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

SAVED_S: Final = 86_400
"""The period whose income the bucket holds."""
BUSY_FACTOR: Final = 6
"""A share of 5% of one worker also allows 30% of the origin time that clients cause."""
RECENT_S: Final = 10.0
"""Origin time that `recent_s` holds."""
ROUNDS_SHARE: Final = 0.5
"""Share of the income for checks that any client can cause, once only the reserve is left."""
COST_S_MIN: Final = 0.005
"""What a faster response is charged, because it costs this node time too."""
SLOWER_THAN: Final = 4.0
SLOWER_BY_S: Final = 0.5
"""A response is slow if it takes this multiple of the mean, plus this time."""
TROUBLES_MAX: Final = 2
"""Consecutive slow responses or server errors that pause the checks."""
PAUSE_S_MIN: Final = 10.0
PAUSE_S_MAX: Final = 300.0
"""A pause doubles within this range while the first check after it has no better result."""
RETRY_AFTER_S_MAX: Final = 3_600
_MEAN_SAMPLES: Final = 32
_BUSY: Final = (0, HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)


class OriginBudget:
    """The origin time that one node may spend on one site."""

    def __init__(self, share: float, now_s: float) -> None:
        self.share = share
        """Fraction of one origin worker, for the whole cluster."""
        self.node_count = 1
        self.level_s = self.capacity_s
        self.recent_s = RECENT_S
        """Unspent recent income, for work that could use up any savings."""
        self.mean_s = 0.0
        """Moving average of the origin's response time for pages."""
        self.spent_s = 0.0
        self.request_count = 0
        self.paused_until_s = 0.0
        self._paid_s = now_s
        self._advance_s = 0.0  # Income by time that the income from clients has yet to exceed.
        self._pause_s = 0.0
        self._samples = self._troubles = 0

    @property
    def capacity_s(self) -> float:
        """The most origin time that this node can save."""
        return self.share * SAVED_S / self.node_count

    @property
    def has_surplus(self) -> bool:
        """Whether more is left than the half that is reserved for edits and first requests."""
        return self.level_s > self.capacity_s / 2

    def may_send(self, now_s: float) -> bool:
        """Add the income until now, and return whether an urgent request is allowed."""
        passed_s, self._paid_s = now_s - self._paid_s, now_s
        self.paused_until_s += min(0.0, passed_s)  # The clock may have been set back.
        income_s = max(0.0, passed_s) * self.share / self.node_count
        self._advance_s = min(self._advance_s + income_s, self.capacity_s)
        self.deposit(income_s)
        return self.level_s > self.mean_s and now_s >= self.paused_until_s

    def compute_interval_s(self, request_count: int) -> float:
        """Return the least time between rounds of requests that must not use up the reserve."""
        if self.has_surplus:
            return 0.0
        return request_count * self.mean_s * self.node_count / (ROUNDS_SHARE * self.share)

    def record_client_time(self, duration_s: float) -> None:
        """Add the income from an origin request that a client has caused."""
        self._advance_s -= BUSY_FACTOR * self.share * duration_s
        if self._advance_s < 0:
            self.deposit(-self._advance_s)
            self._advance_s = 0.0

    def deposit(self, time_s: float) -> None:
        """Add origin time, up to the capacity."""
        self.level_s = min(self.capacity_s, self.level_s + time_s)
        self.recent_s = min(RECENT_S, self.recent_s + time_s)

    def charge(self, duration_s: float) -> None:
        """Deduct the time of one background request."""
        self.request_count += 1
        self.spent_s += duration_s
        self.level_s -= max(COST_S_MIN, duration_s)
        self.recent_s = max(-RECENT_S, self.recent_s - max(COST_S_MIN, duration_s))

    def record_response(
        self, status: int, latency_s: float | None, now_s: float, retry_after_s: int = 0
    ) -> None:
        """Pause the checks if a response shows that the origin is in trouble.

        Args:
            status: 0 if there was no response.
            latency_s: The time to first byte of a page, or None for any other response.
        """
        is_trouble = status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _BUSY
        if not is_trouble:
            if latency_s is None:
                return
            is_trouble = self._record_latency(latency_s)
        self._troubles = self._troubles + 1 if is_trouble else 0
        if not is_trouble:
            self._pause_s = 0.0
        elif status in _BUSY or self._troubles >= TROUBLES_MAX:
            if now_s >= self.paused_until_s:
                self._pause_s = min(PAUSE_S_MAX, max(PAUSE_S_MIN, 2 * self._pause_s))
            self.pause(now_s + max(self._pause_s, min(retry_after_s, RETRY_AFTER_S_MAX)))

    def pause(self, until_s: float) -> None:
        """Allow no request before a time."""
        self.paused_until_s = max(self.paused_until_s, until_s)

    def _record_latency(self, latency_s: float) -> bool:
        """Update the mean, and return whether the response was slow."""
        if self.mean_s and latency_s > SLOWER_THAN * self.mean_s + SLOWER_BY_S:
            # A lasting change becomes the new mean, but only after many responses.
            self.mean_s += (latency_s - self.mean_s) / (8 * _MEAN_SAMPLES)
            return True
        self._samples = min(_MEAN_SAMPLES, self._samples + 1)
        self.mean_s += (latency_s - self.mean_s) / self._samples
        return False
