"""A site's budget of origin time: the seconds that the origin may spend responding to the site's
background requests, which are checks for changed pages and prefetches.

The budget is a token bucket of seconds, with two kinds of income. A site with checks gains a share
of the elapsed time: with 5%, that is 72 minutes a day. It can save one day of this, and starts
full, so that its pages are cached at once. Every site also gains 40% of the origin time that its
clients cause, and can save about a minute of that.

A prefetch pays an estimate when it is admitted, and is refunded if it later replaces a client's
origin request. Only wrong predictions therefore spend the budget, and the limit holds however many
there are. Prefetches cannot spend the day's savings, which the checks need: their unrefunded cost
stays within what a site without checks could save.

This module does no I/O and has no clock.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp
from typing import Final

from neuro.util.scaled_clock import to_real_s

SAVED_S: Final = to_real_s(86_400)
"""A site's budget of origin time for background requests can accumulate its steady refill for this
long, which is one day.
"""
RECENT_S: Final = 60.0
"""Clients' misses add to a site's budget of origin time for background requests. What they have
added within about this period also raises the budget's capacity.

A busy site needs more capacity, because it pays for many prefetches before clients use them and
they are refunded.
"""
CAPACITY_S_MIN: Final = 10.0
CLIENT_SHARE: Final = 0.4
"""The seconds that a site's budget for background requests gains for each second that the origin
spends on requests that clients have caused.
"""
COST_S_MIN: Final = 0.005
"""The least that one background request is charged to its site's budget of origin time. Even a
response that costs the origin almost nothing takes time on this node.
"""
MEAN_REQUESTS: Final = 32
"""The number of recent prefetches whose durations are averaged to estimate the origin time of the
next one.
"""


class OriginBudget:
    """A token bucket of the seconds that a site's origin may spend responding to this node's
    background requests.
    """

    def __init__(self, share: float, now_s: float) -> None:
        self.share = share
        """The seconds of origin time that the budget gains per second, so 0.05 is 5% of one origin
        worker. It is 0 except on the node that schedules the site's background checks.
        """
        self.prefetch_reserve = 0.0
        """Prefetches stop when the budget has fallen to this share of its daily allowance of origin
        time, so that checks for changed pages can continue. `RequestQueue` sets it.
        """
        self._recent_income_s = 0.0
        self._prefetch_debt_s = 0.0
        self._prefetch_mean_s = 0.0
        self.level_s = self.capacity_s
        self.income_s = 0.0
        """The total origin time that has been added to this budget so far, including what was lost
        because the budget was full.
        """
        self.charged_s = 0.0
        """The total origin time that checks for changed pages have been charged so far, with at
        least `COST_S_MIN` for each.
        """
        self.spent_s = 0.0
        self.request_count = 0
        self._refilled_s = now_s

    @property
    def capacity_s(self) -> float:
        """The size of the token bucket: the most origin time that the site can accumulate for
        background requests.
        """
        return max(self._prefetch_capacity_s, self.share * SAVED_S)

    @property
    def fill(self) -> float:
        """The unspent fraction of the site's budget of origin time, up to 1. It is negative if an
        unexpectedly slow response has cost more than was left.
        """
        return self.level_s / self.capacity_s

    def set_share(self, share: float) -> None:
        """Change the rate at which the budget of origin time refills. Its capacity depends on that
        rate, so the balance is scaled to keep the same unspent fraction.
        """
        fill = self.fill
        self.share = share
        self.level_s = fill * self.capacity_s

    def refill(self, now_s: float) -> None:
        """Add the origin time that the budget has gained at its steady rate since the last call."""
        passed_s = max(0.0, now_s - self._refilled_s)
        self._refilled_s = now_s
        self._recent_income_s *= exp(-passed_s / RECENT_S)
        self.income_s += passed_s * self.share
        self.deposit(passed_s * self.share)

    def record_client_time(self, duration_s: float, count: int = 1) -> None:
        """Credit the budget for background requests with `CLIENT_SHARE` of the origin time of
        `count` requests that clients have caused, each of which took `duration_s`.
        """
        income_s = CLIENT_SHARE * count * max(COST_S_MIN, duration_s)
        self._recent_income_s += income_s
        self.income_s += income_s
        self.pay_for_prefetch(-income_s)

    def deposit(self, time_s: float) -> None:
        """Add seconds of origin time to the budget's balance, up to its capacity. A negative value
        deducts them.
        """
        self.level_s = min(self.capacity_s, self.level_s + time_s)

    def charge(self, duration_s: float) -> None:
        """Deduct from the budget the origin's response time for one background request that has
        checked a page for changes.
        """
        cost_s = max(COST_S_MIN, duration_s)
        self.request_count += 1
        self.spent_s += duration_s
        self.level_s -= cost_s
        self.charged_s += cost_s

    # ------------------------------------------------------------ prefetches

    @property
    def prefetch_fill(self) -> float:
        """The unspent fraction of the origin time that the site's prefetches may use, up to 1. It
        is negative if they have cost more than was left.
        """
        spare_s = min(
            self._prefetch_capacity_s - self._prefetch_debt_s,
            self.level_s - self.prefetch_reserve * self.share * SAVED_S,
        )
        return spare_s / self._prefetch_capacity_s

    @property
    def is_overdrawn(self) -> bool:
        """Whether the site's prefetches have overspent their budget of origin time by more than one
        average prefetch. Queued prefetches are then dropped, although they have paid an estimate.
        """
        return self.prefetch_fill * self._prefetch_capacity_s < -self._prefetch_mean_s

    @property
    def _prefetch_capacity_s(self) -> float:
        return CAPACITY_S_MIN + self._recent_income_s

    def prepay(self) -> Payment | None:
        """Deduct the average origin time of a prefetch before one is queued, and return a `Payment`
        with which that estimate is corrected later. Returns None if the site's prefetches have
        spent their budget.
        """
        if self.prefetch_fill <= 0:
            return None
        cost_s = max(COST_S_MIN, self._prefetch_mean_s)
        self.pay_for_prefetch(cost_s)
        return Payment(self, cost_s)

    def pay_for_prefetch(self, cost_s: float) -> None:
        """Deduct seconds from the origin time that the site's prefetches may use. A negative cost
        is a refund or a credit.
        """
        self._prefetch_debt_s = max(0.0, self._prefetch_debt_s + cost_s)
        self.deposit(-cost_s)

    def record_prefetch_cost(self, cost_s: float) -> None:
        """Add a finished prefetch's origin time to the moving average that `prepay` charges for
        each new prefetch.
        """
        mean_s = self._prefetch_mean_s or cost_s
        self._prefetch_mean_s = mean_s + (cost_s - mean_s) / MEAN_REQUESTS

    def record_lost_hit(self) -> None:
        """Charge the site's prefetch budget for a miss that prefetching has caused: an object was
        prefetched early, so it also expired early, and a client then had to wait.
        """
        # The miss has also credited the budget with `CLIENT_SHARE`, which is deducted again.
        self.pay_for_prefetch((1 + CLIENT_SHARE) * self._prefetch_mean_s)


@dataclass(slots=True)
class Payment:
    """The origin time that one prefetch has been charged to its site's budget. It starts as an
    estimate, and is corrected or refunded later.
    """

    budget: OriginBudget
    cost_s: float

    def record_duration(self, duration_s: float) -> None:
        """Correct the charge for a finished prefetch from the estimate to its real duration, which
        is the time until the last byte of the response.
        """
        self._set_cost(max(COST_S_MIN, duration_s))
        self.budget.record_prefetch_cost(self.cost_s)

    def cancel(self) -> None:
        """Return a prefetch's estimated origin time to the site's budget, because the prefetch was
        not sent.
        """
        self._set_cost(0)

    def record_use(self) -> None:
        """Return a prefetch's origin time to the site's budget, because a client has used the
        prefetched object. The budget also gets the credit that this client's miss would have given
        it.
        """
        self.budget.record_client_time(self.cost_s)
        self._set_cost(0)

    def _set_cost(self, cost_s: float) -> None:
        self.budget.pay_for_prefetch(cost_s - self.cost_s)
        self.cost_s = cost_s
