"""A site's budget for prefetches: a token bucket of the seconds that the origin may spend on them.

It gains 40% of the origin time that the site's clients cause, and can save about a minute of that.
A prefetch pays an estimate when it is admitted, and is refunded if it later replaces a client's
origin request. Only wrong predictions therefore spend the budget, and the limit holds however many
there are.

The background checks have a budget of their own, so that neither can stop the other. This module
does no I/O and has no clock.
"""

from dataclasses import dataclass
from math import exp
from typing import Final

from neuro.features.freshness.sending.budget import COST_S_MIN

CAPACITY_S_MIN: Final = 10.0
"""What a site may spend before its clients have caused any origin time."""
CLIENT_SHARE: Final = 0.4
"""The seconds that the budget gains for each second of origin time that clients have caused."""
RECENT_S: Final = 60.0
"""The income of about this period adds to the capacity. A busy site needs that, because it pays for
many prefetches before clients use them.
"""
MEAN_REQUESTS: Final = 32
"""The number of recent prefetches whose mean duration is the estimate for the next one."""


class PrefetchBudget:
    """The origin time that one site's unused prefetches may take on this node."""

    def __init__(self, now_s: float) -> None:
        self._recent_income_s = 0.0
        self._level_s = CAPACITY_S_MIN
        self._mean_s = 0.0
        self._advanced_s = now_s

    @property
    def capacity_s(self) -> float:
        """The most origin time that can be saved."""
        return CAPACITY_S_MIN + self._recent_income_s

    @property
    def fill(self) -> float:
        """The unspent fraction, up to 1. It is negative if prefetches cost more than was left."""
        return self._level_s / self.capacity_s

    @property
    def is_overdrawn(self) -> bool:
        """Whether more than one mean prefetch is overspent. Queued prefetches are then dropped."""
        return self._level_s < -self._mean_s

    def advance(self, now_s: float) -> None:
        """Let the capacity forget older income."""
        passed_s = max(0.0, now_s - self._advanced_s)
        self._advanced_s = now_s
        self._recent_income_s *= exp(-passed_s / RECENT_S)
        self._level_s = min(self._level_s, self.capacity_s)

    def record_client_time(self, duration_s: float, count: int = 1) -> None:
        """Add the income from `count` origin requests of clients, each of this duration."""
        income_s = CLIENT_SHARE * count * max(COST_S_MIN, duration_s)
        self._recent_income_s += income_s
        self.pay(-income_s)

    def prepay(self) -> Payment | None:
        """Deduct the estimate for one prefetch, or return None if the budget is spent."""
        if self.fill <= 0:
            return None
        cost_s = max(COST_S_MIN, self._mean_s)
        self.pay(cost_s)
        return Payment(self, cost_s)

    def pay(self, cost_s: float) -> None:
        """Deduct origin time. A negative cost is a refund or a credit."""
        self._level_s = min(self._level_s - cost_s, self.capacity_s)

    def record_cost(self, cost_s: float) -> None:
        """Add a finished prefetch to the estimate."""
        mean_s = self._mean_s or cost_s
        self._mean_s = mean_s + (cost_s - mean_s) / MEAN_REQUESTS

    def record_lost_hit(self) -> None:
        """Charge a miss that prefetching has caused: an early fetch also expires early."""
        # The miss has also credited the budget with `CLIENT_SHARE`, which is deducted again.
        self.pay((1 + CLIENT_SHARE) * self._mean_s)


@dataclass(slots=True)
class Payment:
    """What one prefetch has been charged. It starts as an estimate, and is corrected later."""

    budget: PrefetchBudget
    cost_s: float

    def record_duration(self, duration_s: float) -> None:
        """Replace the estimate with the time until the last byte of the response."""
        self._set_cost(max(COST_S_MIN, duration_s))
        self.budget.record_cost(self.cost_s)

    def cancel(self) -> None:
        """Refund a prefetch that was not sent."""
        self._set_cost(0)

    def record_use(self) -> None:
        """Refund a prefetch that has replaced a client's origin request, and add the income that
        this request would have given.
        """
        self.budget.record_client_time(self.cost_s)
        self._set_cost(0)

    def _set_cost(self, cost_s: float) -> None:
        self.budget.pay(cost_s - self.cost_s)
        self.cost_s = cost_s
