"""A site's budget of origin time, which pays for all of its background requests.

The budget is a token bucket of seconds, with two kinds of income. A site with checks gains a share
of the elapsed time: with 5%, that is 72 minutes a day. It can save one day of this, and starts
full, so that it is warmed at once. Every site also gains 40% of the origin time that its clients
cause, and can save about a minute of that.

A prefetch pays an estimate when it is admitted, and is refunded if it later replaces a client's
origin request. Wrong predictions are therefore what spends the budget, and the limit holds however
many there are. Prefetches cannot spend the day's savings, which the checks need: their unrefunded
cost stays within what a site without checks could save.

This module does no I/O and has no clock.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp
from typing import Final

SAVED_S: Final = 86_400
"""The budget can save the steady income of this period, which is one day."""
RECENT_S: Final = 60.0
"""The period for which the income from clients' requests raises the budget's capacity. A busy site
needs more capacity, because it pays for many prefetches before they are refunded.
"""
CAPACITY_S_MIN: Final = 10.0
CLIENT_SHARE: Final = 0.4
"""Income for each second of origin time that clients cause."""
COST_S_MIN: Final = 0.005
"""The least that a request is charged. Even a response that costs the origin almost nothing takes
time on this node.
"""
MEAN_REQUESTS: Final = 32
"""The number of recent prefetches over which the cost of a prefetch is averaged."""


class OriginBudget:
    """The origin time that one node may spend on one site."""

    def __init__(self, share: float, now_s: float) -> None:
        self.share = share
        """The steady income, as a fraction of one origin worker. Only the watcher has one."""
        self.prefetch_reserve = 0.0
        """The share of a day's savings that prefetches leave unspent. The queue sets it."""
        self._recent_income_s = 0.0
        self._prefetch_debt_s = 0.0
        self._prefetch_mean_s = 0.0
        self.level_s = self.capacity_s
        self.income_s = 0.0
        """All income so far, including what has exceeded the capacity."""
        self.charged_s = 0.0
        """What all checks so far were charged."""
        self.spent_s = 0.0
        self.request_count = 0
        self._refilled_s = now_s

    @property
    def capacity_s(self) -> float:
        """The most origin time that can be saved."""
        return max(self._prefetch_capacity_s, self.share * SAVED_S)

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
        passed_s = max(0.0, now_s - self._refilled_s)
        self._refilled_s = now_s
        self._recent_income_s *= exp(-passed_s / RECENT_S)
        self.income_s += passed_s * self.share
        self.deposit(passed_s * self.share)

    def record_client_time(self, duration_s: float, count: int = 1) -> None:
        """Add the income from `count` origin requests that clients have caused."""
        income_s = CLIENT_SHARE * count * max(COST_S_MIN, duration_s)
        self._recent_income_s += income_s
        self.income_s += income_s
        self.pay_for_prefetch(-income_s)

    def deposit(self, time_s: float) -> None:
        """Add origin time, up to the capacity."""
        self.level_s = min(self.capacity_s, self.level_s + time_s)

    def charge(self, duration_s: float) -> None:
        """Deduct the time of one check."""
        cost_s = max(COST_S_MIN, duration_s)
        self.request_count += 1
        self.spent_s += duration_s
        self.level_s -= cost_s
        self.charged_s += cost_s

    # ------------------------------------------------------------ prefetches

    @property
    def prefetch_fill(self) -> float:
        """The unspent fraction of what prefetches may spend, up to 1. It can be negative."""
        spare_s = min(
            self._prefetch_capacity_s - self._prefetch_debt_s,
            self.level_s - self.prefetch_reserve * self.share * SAVED_S,
        )
        return spare_s / self._prefetch_capacity_s

    @property
    def is_overdrawn(self) -> bool:
        """Whether prefetches have cost so much more than estimated that no other may start."""
        return self.prefetch_fill * self._prefetch_capacity_s < -self._prefetch_mean_s

    @property
    def _prefetch_capacity_s(self) -> float:
        return CAPACITY_S_MIN + self._recent_income_s

    def prepay(self) -> Payment | None:
        """Deduct the usual cost of a prefetch. Returns None if the budget is spent."""
        if self.prefetch_fill <= 0:
            return None
        cost_s = max(COST_S_MIN, self._prefetch_mean_s)
        self.pay_for_prefetch(cost_s)
        return Payment(self, cost_s)

    def pay_for_prefetch(self, cost_s: float) -> None:
        """Deduct origin time from what prefetches may spend. A negative cost adds to it."""
        self._prefetch_debt_s = max(0.0, self._prefetch_debt_s + cost_s)
        self.deposit(-cost_s)

    def record_prefetch_cost(self, cost_s: float) -> None:
        """Update the estimate that `prepay` deducts."""
        mean_s = self._prefetch_mean_s or cost_s
        self._prefetch_mean_s = mean_s + (cost_s - mean_s) / MEAN_REQUESTS

    def record_lost_hit(self) -> None:
        """Charge the prefetches for a miss that they have caused: an object was prefetched early,
        so it also expired early, and a client then had to wait.
        """
        self.pay_for_prefetch((1 + CLIENT_SHARE) * self._prefetch_mean_s)  # It is no income either.


@dataclass(slots=True)
class Payment:
    """What one prefetch has cost its site so far."""

    budget: OriginBudget
    cost_s: float

    def record_duration(self, duration_s: float) -> None:
        """Replace the estimate with the time until the last byte of the response."""
        self._set_cost(max(COST_S_MIN, duration_s))
        self.budget.record_prefetch_cost(self.cost_s)

    def cancel(self) -> None:
        """Refund a prefetch that was not sent."""
        self._set_cost(0)

    def record_use(self) -> None:
        """Refund a prefetch that has avoided a miss, and add the income of that miss."""
        self.budget.record_client_time(self.cost_s)
        self._set_cost(0)

    def _set_cost(self, cost_s: float) -> None:
        self.budget.pay_for_prefetch(cost_s - self.cost_s)
        self.cost_s = cost_s
