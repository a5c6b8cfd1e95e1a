"""Decides whether a URL is likely enough to be requested to justify a prefetch from the origin.

A prefetch costs origin time, and helps only if a client then requests the object. Each candidate
therefore has a *price*. It is admitted if its odds of use, `p / (1 - p)`, reach that price. The
price is a *threshold* for the request, plus `policy.origin_cost` for each multiple of the mean
object size. For example, with the default cost of 0.25 and a full budget, an object of the mean
size has a price of 0.5, and so needs a probability of 1/3.

An admitted prefetch is charged to its site's budget, a token bucket of origin response time in
`neuro.features.freshness`. The threshold rises as that budget drains: with half of it left, the
same object needs 62%. The threshold thus settles where prefetches spend the budget as fast as it
refills.

A prefetch that avoids a miss is refunded, but the threshold does not anticipate such refunds. If it
did, the budget would stay empty in dense traffic, and reject good and poor candidates alike.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass
from math import inf
from typing import TYPE_CHECKING, Final, Literal

from neuro.features.learning.status.prediction import Outcomes as OutcomesDocument
from neuro.telemetry.stat_declarations import copy_stats

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.settings import PrefetchParameters
    from neuro.features.learning.freshness_interface import Budget, Payment

Reason = Literal["refresh", "prefetch"]
"""Reason for a background fetch: the object is about to expire, or is predicted to be requested."""
THRESHOLD_MIN: Final = 0.05
"""The odds of use, `p / (1 - p)`, that a prefetch needs while its site's prefetch budget is full.

A higher `policy.origin_cost` replaces this value. The object's size adds to the required odds.
"""
THRESHOLD_EMPTY: Final = 40.0
"""The odds of use, `p / (1 - p)`, that a prefetch needs once its site's prefetch budget is empty.

Odds of 40 are a probability of 97.5%, which few URLs reach. With a lower value, the rest of the
budget would go to the URLs that are predicted first, instead of the likeliest ones.
"""
SAMPLES_MAX: Final = 4_096
"""The number of recent samples that a running estimate covers. Older samples lose their weight, so
that the estimate follows changes in the traffic.
"""


@dataclass(slots=True)
class MovingMean:
    """A moving average of about the last `SAMPLES_MAX` samples.

    The initial `value` applies only until the first sample arrives.
    """

    value: float = 0.0
    count: int = 0

    def add(self, sample: float, count: int = 1) -> None:
        """Update the moving average with `count` new samples, whose own mean is `sample`."""
        self.count = min(self.count + count, max(SAMPLES_MAX, count))
        self.value += (sample - self.value) * count / self.count


@dataclass(slots=True)
class PrefetchRecord:
    """The cost and the benefit of one prefetch, kept until it is known whether a client has
    requested the prefetched object.
    """

    p: float
    payment: Payment
    would_expire_s: float
    """The Unix time at which the object would have expired without this prefetch. Only a later hit
    counts as a miss that the prefetch has avoided.
    """
    size_bytes: int = 0
    first_byte_s: float = 0.0
    """The origin's time to first byte for the prefetch. A client would have waited as long on a
    miss, so each avoided miss saves this time.
    """
    was_used: bool = False
    saved: int = 0
    """Misses that this prefetch avoided."""
    on_saved: Callable[[], None] | None = None

    def record_hit(self, now_s: float, lifetime_s: float) -> None:
        """Record a hit on the prefetched object, whose TTL is `lifetime_s`.

        Without the prefetch, a hit after `would_expire_s` would have been a miss. The origin time
        of the prefetch is then refunded to the site's prefetch budget. That miss would have cached
        the object for another TTL, so further hits within that TTL do not count as avoided misses.
        """
        self.was_used = True
        if now_s < self.would_expire_s:
            return
        self.saved += 1
        self.would_expire_s = now_s + lifetime_s
        self.payment.record_use()
        if self.on_saved is not None:
            self.on_saved()


class Admission:
    """Decides which prefetches and early revalidations are worth an origin request.

    Each has a *price*: the odds, `p / (1 - p)`, with which a client must request the object. The
    price rises with the object's size, and as the site's budget of origin time drains.
    """

    def __init__(self, open_budget: Callable[[bytes], Budget | None]) -> None:
        """Create the admission check for prefetches.

        Args:
            open_budget: Returns the origin time that the site of a cache key may spend on
                prefetches, as a budget. If it returns None, the key is not prefetched.
        """
        self.disabled: tuple[str, ...] = ()
        """The kinds of background fetches that are turned off, "prefetch" or "refresh". Benchmarks
        use this to measure the other kind alone.
        """
        self.floor = THRESHOLD_MIN
        """The lowest odds of use that a prefetch needs, even with a full budget. This is the
        configured cost of an origin request (`policy.origin_cost`).
        """
        self.mean_bytes = MovingMean()
        """The mean size of the objects that clients request. A prefetch of a larger object needs a
        higher probability of use.
        """
        self.hits_lost = 0
        self.lost_s = 0.0
        """The total time that clients have waited for misses that prefetching has caused: an object
        that is fetched early also expires early.
        """
        self._open_budget = open_budget

    def configure(self, parameters: PrefetchParameters) -> None:
        """Apply the configured cost of an origin request, and which background fetches are off."""
        self.floor = parameters.origin_cost
        self.disabled = parameters.disabled

    @property
    def probability_min(self) -> float:
        """The probability of use below which a URL is not prefetched, even if the object is tiny
        and the prefetch budget is full. It is 1 if prefetching is off.
        """
        return 1.0 if "prefetch" in self.disabled else self.floor / (1 + self.floor)

    def compute_threshold(self, fill: float) -> float:
        """Return the odds of use, `p / (1 - p)`, that a prefetch needs before its size is
        considered.

        They rise exponentially as the unspent fraction of the site's prefetch budget, `fill`, falls
        from 1 to 0.
        """
        return max(self.floor, _compute_budget_price(fill))

    def compute_price(self, key: bytes, size_bytes: int, reason: Reason) -> float:
        """Return the odds of use, `p / (1 - p)`, that justify fetching an object in the background.

        They rise with the object's size, and as its site's prefetch budget drains. The result is
        infinity if such fetches are turned off, or the site has no budget.
        """
        if reason in self.disabled or (budget := self._open_budget(key)) is None:
            return inf
        return self.compute_threshold(budget.fill) + self._price_size(size_bytes)

    def meets_price(self, key: bytes, p: float, size_bytes: int) -> bool:
        """Whether to prefetch an object that is used with probability `p` while it is fresh."""
        return _reaches(p, self.compute_price(key, size_bytes, "prefetch"))

    def compute_listed_p_min(self, key: bytes, *, fills_unused_space: bool) -> float:
        """Return the probability of use from which a page of this key's sitemap is prefetched.

        The node would fetch all of those pages anyway if it could. One that fills unused space
        stays cached for later visitors, so any probability suffices while the site's prefetch
        budget is full. The required odds rise exponentially as that budget drains.
        """
        if "prefetch" in self.disabled or (budget := self._open_budget(key)) is None:
            return inf
        odds = self.compute_threshold(budget.fill)
        if fills_unused_space:
            odds = _compute_budget_price(budget.fill) - THRESHOLD_MIN
        return odds / (1 + odds)

    def meets_lowest_price(self, p: float, size_bytes: int) -> bool:
        """Whether an object that is used with probability `p` would be prefetched if the prefetch
        budget were full. If not, no node of the cluster needs to consider it.
        """
        return _reaches(p, self.floor + self._price_size(size_bytes))

    def try_charge(self, key: bytes, p: float, would_expire_s: float = 0) -> PrefetchRecord | None:
        """Deduct the estimated origin time of a prefetch from its site's prefetch budget.

        Args:
            p: The probability that a client requests the object.
            would_expire_s: When the cached copy expires without this prefetch, if there is one.

        Returns:
            A record in which to track the use of the object, or None if the budget is spent.
        """
        budget = self._open_budget(key)
        payment = None if budget is None else budget.prepay()
        return None if payment is None else PrefetchRecord(p, payment, would_expire_s)

    def record_lost_hit(self, key: bytes, first_byte_s: float) -> None:
        """Charge the site's prefetch budget for a cache miss that a prefetch has caused.

        An object that is fetched early also expires early. A client can then have a miss at a time
        when the copy from an ordinary miss would still have been fresh.
        """
        self.hits_lost += 1
        self.lost_s += first_byte_s
        if (budget := self._open_budget(key)) is not None:
            budget.record_lost_hit()

    def _price_size(self, size_bytes: int) -> float:
        mean_bytes = self.mean_bytes.value
        return self.floor * (size_bytes / mean_bytes if mean_bytes else 1)


def _compute_budget_price(fill: float) -> float:
    growth: float = (THRESHOLD_EMPTY / THRESHOLD_MIN) ** (1 - max(0.0, fill))
    return THRESHOLD_MIN * growth


def _reaches(p: float, price: float) -> bool:
    return price < inf and p >= price * (1 - p)


# Prefetch statistics for the status API.


@dataclass(slots=True)
class Outcomes:
    """Counters of the prefetches that were sent, used by a client or wasted.

    A prefetched object that is still fresh and has had no request is neither used nor wasted yet.
    """

    fetched: int = 0
    """Prefetches that got a usable response from the origin, including 304 Not Modified."""
    confirmed: int = 0
    """Prefetches to which the origin responded with 304 Not Modified."""
    late: int = 0
    """Prefetches that ended too late: a client was already waiting for the same response."""
    failed: int = 0
    """Prefetches that got no usable response from the origin."""
    used: int = 0
    wasted: int = 0
    saved: int = 0
    """Client requests that were hits, and would have been misses without a prefetch."""
    saved_s: float = 0.0
    fetched_bytes: int = 0
    used_bytes: int = 0
    wasted_bytes: int = 0

    def record_response(
        self, record: PrefetchRecord | None, size_bytes: int, *, was_waited_for: bool
    ) -> None:
        """Count a usable prefetch response. `size_bytes` is 0 for a 304."""
        self.fetched += 1
        if not size_bytes:
            self.confirmed += 1
        if was_waited_for:
            self.late += 1
        self.fetched_bytes += size_bytes
        if record is not None:
            record.size_bytes = size_bytes

    def record_end(self, record: PrefetchRecord) -> None:
        """Count a prefetch as used or wasted once its object is expired, evicted or refreshed."""
        self.saved += record.saved
        self.saved_s += record.saved * record.first_byte_s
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
