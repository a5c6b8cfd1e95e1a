"""A site's budget for background checks: a token bucket of the seconds that the origin may spend
responding to them.

It gains a share of the elapsed time: with 5%, that is 72 minutes a day. It can save one day of
this, and starts full, so that the site's pages are cached at once.

This module does no I/O and has no clock.
"""

from typing import Final

from neuro.util.scaled_clock import to_real_s

SAVED_S: Final = to_real_s(86_400)
"""The budget can save its income of this long."""
CAPACITY_S_MIN: Final = 10.0
"""Enough for a few checks, however small the share is."""
COST_S_MIN: Final = 0.005
"""The least that one background request is charged. Even a response that costs the origin almost
nothing takes time on this node.
"""


class OriginBudget:
    """The origin time that this node may spend on checking one site for changes."""

    def __init__(self, share: float, now_s: float) -> None:
        self.share = share
        """The seconds of origin time that the budget gains per second, so 0.05 is 5% of one origin
        worker. It is 0 except on the node that schedules the site's background checks.
        """
        self.level_s = self.capacity_s
        self.income_s = 0.0
        """The total income so far, including what was lost because the budget was full."""
        self.charged_s = 0.0
        """The total that checks have been charged so far, with at least `COST_S_MIN` for each."""
        self.spent_s = 0.0
        self.request_count = 0
        self._refilled_s = now_s

    @property
    def capacity_s(self) -> float:
        """The most origin time that can be saved."""
        return max(CAPACITY_S_MIN, self.share * SAVED_S)

    @property
    def fill(self) -> float:
        """The unspent fraction, up to 1. It is negative if an unexpectedly slow response has cost
        more than was left.
        """
        return self.level_s / self.capacity_s

    def set_share(self, share: float) -> None:
        """Change the income. The capacity changes with it, and the unspent fraction stays."""
        fill = self.fill
        self.share = share
        self.level_s = fill * self.capacity_s

    def refill(self, now_s: float) -> None:
        """Add the income since the last call."""
        income_s = self.share * max(0.0, now_s - self._refilled_s)
        self._refilled_s = now_s
        self.income_s += income_s
        self.level_s = min(self.capacity_s, self.level_s + income_s)

    def charge(self, duration_s: float) -> None:
        """Deduct the origin's response time for one check."""
        cost_s = max(COST_S_MIN, duration_s)
        self.request_count += 1
        self.spent_s += duration_s
        self.level_s -= cost_s
        self.charged_s += cost_s
