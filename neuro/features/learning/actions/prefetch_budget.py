"""Admission of prefetches by expected benefit, under request and byte budgets.

An object is admitted if its odds of use, `p / (1 - p)`, reach its price: the threshold for the
request, plus that of the byte budget for each multiple of the mean object size.

The budgets are token buckets, which client traffic refills. A prefetch pays its full cost in
advance, and is refunded once it has replaced a client's origin request. The limits therefore hold
at any time, however wrong the probabilities are. The threshold rises as the emptiest bucket drains,
so it settles where spending equals income. Expected refunds do not lower it: in dense traffic, the
bucket would then stay empty and reject good and poor candidates alike.

Refresh-ahead and prefetch estimate their probabilities in different ways, so each is compared with
the misses that it really avoids. A mechanism that does worse than the recent average pays a higher
price, and one that does better a lower one. A refresh does not get credit for an object that would
have been prefetched anyway.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass
from math import exp, inf, log
from typing import TYPE_CHECKING, Final, Literal, get_args

from neuro.features.learning.status.prediction import Outcomes as OutcomesDocument
from neuro.telemetry.stat_declarations import copy_stats

if TYPE_CHECKING:
    from neuro.engine.settings import PrefetchParameters

Reason = Literal["refresh", "prefetch"]
"""Reason for a background fetch: the object is about to expire, or is predicted to be requested."""
THRESHOLD_MIN: Final = 0.05
"""Threshold with full buckets: an object of mean size is admitted from a probability of 1/11."""
THRESHOLD_EMPTY: Final = 40.0
"""Threshold with an empty bucket: a probability of 97.5%. If many candidates exceeded it, the last
tokens would go to the first ones instead of the best.
"""
_THRESHOLD_RANGE: Final = log(THRESHOLD_EMPTY / THRESHOLD_MIN)
HORIZON: Final = 2_048
HORIZON_S: Final = 300.0
"""A bucket holds the income from `HORIZON` client requests or from this time, whichever is more.
That bounds bursts, and lets a busy site prepay the prefetches whose outcome is not known yet.
"""
STARTING_TOKENS: Final = 25.0
"""Tokens of a new bucket. The documented burst is twice this, because refunds are estimates."""
RESERVE_SHARE: Final = 0.2
"""Share of its income so far at which a young bucket counts as full. Without this, a node would
hardly prefetch until it had saved a whole capacity.
"""
BIAS_STEP: Final = 0.1
BIAS_MAX: Final = 2.0
AVERAGE_STEP: Final = 0.05
"""Weight of one outcome in the moving averages of the measured benefit."""
OVERLAP_MAX: Final = 0.9
_MEAN_WINDOW: Final = 10_000


@dataclass(frozen=True, slots=True)
class Budgets:
    """Limits on the cost of prefetching, as fractions of client traffic."""

    extra_requests: float = 0.10
    """Additional origin requests per client request."""
    origin_growth: float = 0.2
    """Additional origin requests per origin request without prefetching. This protects the origins
    of sites with a very high hit ratio.
    """
    wasted_bytes: float = 0.15
    """Wasted prefetch bytes per byte that clients requested."""


@dataclass(slots=True)
class PrefetchRecord:
    """Cost record of one prefetch, kept until it is known whether a client used the object."""

    p: float
    size: float
    """Transfer size, in units of the mean object size."""
    size_bytes: int
    would_expire_s: float
    """Time until which clients would have had hits without this prefetch."""
    was_used: bool = False
    saved: int = 0
    """Misses that this prefetch avoided."""
    reason: Reason = "refresh"
    is_page: bool = False

    def record_hit(self, now_s: float, lifetime_s: float) -> None:
        """Record a hit on the prefetched object, whose TTL is `lifetime_s`.

        It counts as an avoided miss if the object would have expired without the prefetch.
        """
        self.was_used = True
        if now_s >= self.would_expire_s:
            self.saved += 1
            self.would_expire_s = now_s + lifetime_s


@dataclass(slots=True)
class _TokenBucket:
    """Token bucket that holds requests, or bytes in units of the mean object size."""

    share: float
    level: float = STARTING_TOKENS
    income: float = 0.0
    recent: float = 0.0
    """The traffic that has refilled it, decayed over `HORIZON_S`."""

    @property
    def capacity(self) -> float:
        return self.share * max(HORIZON, self.recent)

    @property
    def fill(self) -> float:
        full = min(self.capacity, STARTING_TOKENS + RESERVE_SHARE * self.income)
        return max(0.0, min(1.0, self.level / full)) if full else 0.0

    def refill(self, amount: float) -> None:
        self.recent += amount
        self.income += self.share * amount
        self.level = min(self.capacity, self.level + self.share * amount)

    def may_pay(self, amount: float) -> bool:
        return amount <= min(self.capacity, self.level)

    def pay(self, amount: float) -> None:
        self.level -= amount

    def settle(self, amount: float, cost: float) -> None:
        """Refund the difference between the prepaid `amount` and the actual `cost`."""
        self.level = min(self.capacity, self.level + amount - cost)


@dataclass(slots=True)
class _Benefit:
    """The measured benefit of one mechanism, either for pages or for other objects."""

    bias: float = 0.0
    """Correction of its log odds, which is fitted to the avoided misses by gradient descent."""
    overlap: float = 0.0
    """Share of its objects that the other mechanism fetches anyway."""

    @property
    def log_factor(self) -> float:
        """Logarithm of the factor by which its odds of avoiding a miss differ from the estimate."""
        return self.bias + log(1 - min(OVERLAP_MAX, self.overlap))

    def learn(self, record: PrefetchRecord) -> None:
        odds = _to_odds(record.p) * exp(self.bias)
        self.bias += BIAS_STEP * ((record.saved > 0) - odds / (1 + odds))
        self.bias = max(-BIAS_MAX, min(BIAS_MAX, self.bias))


class PrefetchBudget:
    """Admission controller for prefetches, whose threshold rises as the budgets are spent."""

    def __init__(self, budgets: Budgets | None = None) -> None:
        budgets = budgets or Budgets()
        self.disabled: tuple[str, ...] = ()
        """The reasons for which nothing is admitted."""
        self.floor = THRESHOLD_MIN
        """Minimum threshold, which represents the configured cost of an origin request."""
        self._requests = _TokenBucket(budgets.extra_requests)
        self._growth = _TokenBucket(budgets.origin_growth)
        self._bytes = _TokenBucket(budgets.wasted_bytes)
        self._mean_bytes = 0.0
        self._mean_count = 0
        self._refilled_s = 0.0
        self.hits_lost = 0
        self._mean_log_factor = 0.0
        self._benefits = {
            (reason, is_page): _Benefit()
            for reason in get_args(Reason)
            for is_page in (False, True)
        }

    @property
    def threshold(self) -> float:
        """The benefit-to-cost ratio that a prefetch must currently reach to be performed.

        It rises exponentially as the emptiest budget drains, and is never below `floor`.
        """
        return self._compute_threshold(min(self.fills))

    def _compute_threshold(self, fill: float) -> float:
        return max(self.floor, THRESHOLD_MIN * exp(_THRESHOLD_RANGE * (1 - fill)))

    @property
    def mean_bytes(self) -> float:
        """Moving average of the size of the objects that clients request."""
        return self._mean_bytes

    @property
    def fills(self) -> tuple[float, float, float]:
        """The unspent fractions of the three prefetch budgets, where 1 means full.

        In order, they limit extra origin requests per client request, extra origin requests per
        miss, and wasted bytes.
        """
        return self._requests.fill, self._growth.fill, self._bytes.fill

    def record_requests(self, count: int, size_bytes: int, miss_count: int, now_s: float) -> None:
        """Refill the budgets for `count` cacheable client requests of `size_bytes` in total.

        Args:
            miss_count: Origin requests that clients have caused in the same time.
        """
        kept, self._refilled_s = exp(-abs(now_s - self._refilled_s) / HORIZON_S), now_s
        for bucket in (self._requests, self._growth, self._bytes):
            bucket.recent *= kept
        self._growth.refill(miss_count)
        if count <= 0:
            return
        self._mean_count = min(self._mean_count + count, max(_MEAN_WINDOW, count))
        self._mean_bytes += (size_bytes / count - self._mean_bytes) * count / self._mean_count
        self._requests.refill(count)
        self._bytes.refill(size_bytes / self._mean_bytes if self._mean_bytes else 0)

    def compute_probability_min(self, *, is_for_peers: bool) -> float:
        """Return the probability that the smallest prefetch needs, here or at any peer."""
        odds = self.floor
        if not is_for_peers:
            odds = min(self.compute_price(0, "prefetch", is_page=each) for each in (False, True))
        return 1 - 1 / (1 + odds)

    def meets_lowest_threshold(self, p: float, size_bytes: int) -> bool:
        """Whether a node with full budgets would admit a prefetch."""
        return _to_odds(p) >= self.floor * (1 + self._to_relative(size_bytes))

    def _to_relative(self, size_bytes: int) -> float:
        return size_bytes / self._mean_bytes if self._mean_bytes else 1.0

    def configure(self, limits: PrefetchParameters) -> None:
        """Apply the configured cost of an origin request, and the budgets that follow from it."""
        self.floor, self.disabled = limits.origin_cost, limits.disabled
        self.set_budgets(Budgets(limits.extra_requests, wasted_bytes=limits.wasted_bytes))

    def set_budgets(self, budgets: Budgets) -> None:
        """Change the budget sizes. This adds no tokens."""
        self._requests.share = budgets.extra_requests
        self._growth.share = budgets.origin_growth
        self._bytes.share = budgets.wasted_bytes

    def meets_threshold(
        self, p: float, size_bytes: int, reason: Reason, *, is_page: bool = False
    ) -> bool:
        """Whether a prefetch's expected benefit-to-cost ratio is high enough to perform it.

        This neither checks nor charges the remaining budgets.

        Args:
            p: Probability, 0 to 1, that a client requests the object while it is fresh.
            size_bytes: Expected transfer size.
            reason: Whether this is a refresh or a predicted request.
            is_page: Whether the URL looks like a page, whose benefit is measured separately.
        """
        return _to_odds(p) >= self.compute_price(size_bytes, reason, is_page=is_page)

    def compute_price(self, size_bytes: int, reason: Reason, *, is_page: bool = False) -> float:
        """Return the odds of use from which a prefetch of this size meets the threshold."""
        if reason in self.disabled:
            return inf
        fills = self.fills
        factor = exp(self._mean_log_factor - self._benefits[reason, is_page].log_factor)
        threshold = max(self.floor, factor * self._compute_threshold(min(fills)))
        return threshold + self._to_relative(size_bytes) * self._compute_threshold(fills[2])

    def record_expiry(self, *, is_page: bool, was_prefetched: bool) -> None:
        """Record whether a prefetch or a miss replaced a tracked object that was not refreshed."""
        benefit = self._benefits["refresh", is_page]
        benefit.overlap += AVERAGE_STEP * (was_prefetched - benefit.overlap)

    def try_charge(
        self,
        p: float,
        size_bytes: int,
        would_expire_s: float,
        reason: Reason = "refresh",
        *,
        is_page: bool = False,
    ) -> PrefetchRecord | None:
        """Admit a prefetch that a policy has chosen, if the budgets can pay for it.

        Args:
            p: Probability, 0 to 1, that the object is requested while it is fresh.
            size_bytes: Expected transfer size.
            would_expire_s: When the cached copy expires without this prefetch; in the past if there
                is none.

        Returns:
            A record to pass to `settle` or `cancel`, or None if the prefetch is rejected.
        """
        size = self._to_relative(size_bytes)
        if not (
            self._requests.may_pay(1) and self._growth.may_pay(1) and self._bytes.may_pay(size)
        ):
            return None
        self._requests.pay(1)
        self._growth.pay(1)
        self._bytes.pay(size)
        return PrefetchRecord(p, size, size_bytes, would_expire_s, reason=reason, is_page=is_page)

    def record_lost_hits(self, count: int = 1) -> None:
        """Charge the prefetch budgets for `count` misses that would have been hits without
        prefetching.

        Such a miss occurs because an object that was fetched early also expires early.
        """
        self.hits_lost += count
        self._requests.level -= count
        self._growth.level -= count * (1 + self._growth.share)  # These misses are no income.

    def cancel(self, record: PrefetchRecord) -> None:
        """Refund an admitted prefetch that was never sent."""
        self._requests.settle(1, 0)
        self._growth.settle(1, 0)
        self._bytes.settle(record.size, 0)

    def settle(self, record: PrefetchRecord) -> None:
        """Refund what a prefetch was charged at admission, less its actual cost.

        Call this once per record, when the object expires, is evicted or is refreshed. The record's
        `would_expire_s` stays valid for the next refresh or for `record_lost_hits`.
        """
        self._growth.refill(record.saved)
        self._requests.settle(1, 1 - record.saved)
        self._growth.settle(1, 1 - record.saved)
        benefit = self._benefits[record.reason, record.is_page]
        benefit.learn(record)
        self._mean_log_factor += AVERAGE_STEP * (benefit.log_factor - self._mean_log_factor)
        # The response may have been much larger than the estimate, which leaves a debt.
        size = record.size_bytes / self._mean_bytes if self._mean_bytes else record.size
        self._bytes.settle(record.size, 0 if record.was_used else size)


def _to_odds(p: float) -> float:
    return p / max(1 - p, 1e-3)


# Prefetch statistics for the status API.


@dataclass(slots=True)
class Outcomes:
    """Cumulative prefetch results. Objects that are still fresh may be neither used nor wasted."""

    fetched: int = 0
    """Usable responses, including 304s."""
    confirmed: int = 0
    """Responses that were 304s."""
    late: int = 0
    """Responses for which a client was already waiting."""
    failed: int = 0
    """Origin requests without a usable response."""
    used: int = 0
    wasted: int = 0
    saved: int = 0
    """Client misses avoided."""
    fetched_bytes: int = 0
    used_bytes: int = 0
    wasted_bytes: int = 0

    def record_response(
        self, record: PrefetchRecord | None, size_bytes: int, *, was_waited_for: bool
    ) -> None:
        """Count a usable prefetch response. `size_bytes` is 0 for a 304."""
        self.fetched += 1
        self.confirmed += not size_bytes
        self.late += was_waited_for
        self.fetched_bytes += size_bytes
        if record is not None:
            record.size_bytes = size_bytes

    def record_end(self, record: PrefetchRecord) -> None:
        """Count a prefetch as used or wasted once its object is expired, evicted or refreshed."""
        self.saved += record.saved
        if record.was_used:
            self.used += 1
            self.used_bytes += record.size_bytes
        else:
            self.wasted += 1
            self.wasted_bytes += record.size_bytes

    def describe(self, *others: Outcomes) -> OutcomesDocument:
        """Return the prefetch counters by name, with those of `others` added."""
        counts = {
            name: count + sum(getattr(other, name) for other in others)
            for name, count in asdict(self).items()
        }
        return copy_stats(OutcomesDocument, counts)
