"""A site's budget of origin time, which pays for all of its background requests.

The budget is a token bucket of seconds. A site with checks gains a share of the time that passes,
can save a day of that, and starts full, so that it is warmed at once. Every site also gains a share
of the origin time that its clients cause, and can save `RECENT_S` of that.

A prefetch pays an estimate when it is admitted, and is refunded once it has replaced a client's
origin request. The limit therefore holds however wrong the predictions are. Prefetches never spend
a day's savings: their unrefunded cost stays within what a site without checks could save. This
module does no I/O and has no clock.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp
from typing import Final

SAVED_S: Final = 86_400
"""The period whose steady income the bucket holds."""
RECENT_S: Final = 60.0
"""The same for the income from clients. A busy site has many prefetches to pay in advance."""
CAPACITY_S_MIN: Final = 10.0
CLIENT_SHARE: Final = 0.4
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
        self.prefetch_reserve = 0.0
        """The share of a day's savings that prefetches leave unspent. The queue sets it."""
        self._recent_income_s = 0.0
        self._prefetch_debt_s = 0.0
        self._prefetch_mean_s = 0.0
        self.level_s = self.capacity_s
        self.mean_s = COST_S_MIN
        """The average cost of recent checks."""
        self.gap_s = 0.0
        """The least time between two checks. The watcher sets it."""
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

    @property
    def turn_s(self) -> float:
        """The usual time from one check of a sweep to the next."""
        return max(self.mean_s, self.gap_s)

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
        self.deposit(passed_s * self.share)

    def record_client_time(self, duration_s: float, count: int = 1) -> None:
        """Add the income from `count` origin requests that clients have caused."""
        income_s = CLIENT_SHARE * count * max(COST_S_MIN, duration_s)
        self._recent_income_s += income_s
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
        self.mean_s += (cost_s - self.mean_s) / min(self.request_count, MEAN_REQUESTS)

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
        """Charge for a miss that occurs because an object was fetched, and has expired, early."""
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
