"""A site's budget of origin time, which pays for all of its background requests.

The budget is a token bucket of seconds. A site with checks gains a share of the time that passes,
can save a day of that, and starts full, so that it is warmed at once. Every site also gains a share
of the origin time that its clients cause. This module does no I/O and has no clock.
"""

from __future__ import annotations

from typing import Final

SAVED_S: Final = 86_400
"""The period whose income the bucket holds."""
CAPACITY_S_MIN: Final = 10.0
CLIENT_SHARE: Final = 0.25
"""Income for each second of origin time that clients cause."""
COST_S_MIN: Final = 0.005
"""What a faster response is charged, because it costs this node time too."""
MEAN_REQUESTS: Final = 32
"""Requests over which their cost is averaged."""


class OriginBudget:
    """The origin time that one node may spend on one site."""

    def __init__(self, share: float, now_s: float) -> None:
        self.share = share
        """The steady income, as a fraction of one origin worker. Only the watcher has one."""
        self.level_s = self.capacity_s
        self.mean_s = COST_S_MIN
        """The average cost of recent requests."""
        self.spent_s = 0.0
        self.request_count = 0
        self._refilled_s = now_s

    @property
    def capacity_s(self) -> float:
        """The most origin time that can be saved."""
        return max(CAPACITY_S_MIN, self.share * SAVED_S)

    @property
    def fill(self) -> float:
        """The unspent fraction, up to 1. It is negative after an unexpectedly slow response."""
        return self.level_s / self.capacity_s

    def set_share(self, share: float) -> None:
        """Change the steady income. The unspent fraction stays the same."""
        fill = self.fill
        self.share = share
        self.level_s = fill * self.capacity_s

    def refill(self, now_s: float) -> None:
        """Add the steady income until now."""
        self.deposit(max(0.0, now_s - self._refilled_s) * self.share)
        self._refilled_s = now_s

    def record_client_time(self, duration_s: float) -> None:
        """Add the income from an origin request that a client has caused."""
        self.deposit(CLIENT_SHARE * duration_s)

    def deposit(self, time_s: float) -> None:
        """Add origin time, up to the capacity."""
        self.level_s = min(self.capacity_s, self.level_s + time_s)

    def charge(self, duration_s: float) -> None:
        """Deduct the time of one background request."""
        cost_s = max(COST_S_MIN, duration_s)
        self.request_count += 1
        self.spent_s += duration_s
        self.level_s -= cost_s
        self.mean_s += (cost_s - self.mean_s) / min(self.request_count, MEAN_REQUESTS)
