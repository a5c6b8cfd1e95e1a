"""Admission of prefetches by expected benefit.

A prefetch costs origin time, and helps only if a client then requests the object. Each candidate
therefore has a *price*. It is admitted if its odds of use, `p / (1 - p)`, reach that price. The
price is a *threshold* for the request, plus `policy.origin_cost` for each multiple of the mean
object size. For example, with the default cost of 0.25 and a full budget, an object of the mean
size has a price of 0.5, and so needs a probability of 1/3.

An admitted prefetch is paid from its site's budget of origin time, which belongs to
`neuro.features.freshness`. The threshold rises as that budget drains: with half of it left, the
same object needs 62%. The threshold thus settles where spending equals income.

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
"""Threshold with a full budget, unless `policy.origin_cost` is higher."""
THRESHOLD_EMPTY: Final = 40.0
"""Threshold with an empty budget. Odds of 40 are a probability of 97.5%.

It is so high that few candidates reach it. Otherwise, the rest of the budget would go to the
candidates that arrive first, instead of the best ones.
"""
SAMPLES_MAX: Final = 4_096
"""Observations that an estimate remembers, so that it follows changes."""


@dataclass(slots=True)
class MovingMean:
    """The mean of about the last `SAMPLES_MAX` samples. The first replaces the initial value."""

    value: float = 0.0
    count: int = 0

    def add(self, sample: float, count: int = 1) -> None:
        """Record `count` samples with this mean."""
        self.count = min(self.count + count, max(SAMPLES_MAX, count))
        self.value += (sample - self.value) * count / self.count


@dataclass(slots=True)
class PrefetchRecord:
    """One admitted prefetch, until it is known whether a client has used the object."""

    p: float
    payment: Payment
    would_expire_s: float
    """Time until which clients would have had hits without this prefetch."""
    size_bytes: int = 0
    first_byte_s: float = 0.0
    """What a client would have waited for the same object."""
    was_used: bool = False
    saved: int = 0
    """Misses that this prefetch avoided."""
    on_saved: Callable[[], None] | None = None

    def record_hit(self, now_s: float, lifetime_s: float) -> None:
        """Record a hit on the prefetched object, whose TTL is `lifetime_s`.

        A hit after `would_expire_s` would have been a miss without the prefetch, so the prefetch
        is refunded. That miss would have cached the object for another TTL, in which further hits
        save nothing.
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
    """The price of a node's prefetches and refreshes."""

    def __init__(self, open_budget: Callable[[bytes], Budget | None]) -> None:
        """`open_budget` returns the budget of a key's site."""
        self.disabled: tuple[str, ...] = ()
        """The reasons for which nothing is admitted."""
        self.floor = THRESHOLD_MIN
        """Minimum threshold, which represents the configured cost of an origin request."""
        self.mean_bytes = MovingMean()
        """The size of the objects that clients request."""
        self.hits_lost = 0
        self.lost_s = 0.0
        """The waiting time that the lost hits have caused."""
        self._open_budget = open_budget

    def configure(self, parameters: PrefetchParameters) -> None:
        """Apply the configured cost of an origin request."""
        self.floor = parameters.origin_cost
        self.disabled = parameters.disabled

    @property
    def probability_min(self) -> float:
        """The probability that the smallest prefetch needs with a full budget."""
        return 1.0 if "prefetch" in self.disabled else self.floor / (1 + self.floor)

    def compute_threshold(self, fill: float) -> float:
        """Return the price of a request, which rises exponentially as a budget drains."""
        return max(self.floor, _compute_budget_price(fill))

    def compute_price(self, key: bytes, size_bytes: int, reason: Reason) -> float:
        """Return the odds of use that a transfer of this size needs, or infinity if not allowed."""
        if reason in self.disabled or (budget := self._open_budget(key)) is None:
            return inf
        return self.compute_threshold(budget.prefetch_fill) + self._price_size(size_bytes)

    def meets_price(self, key: bytes, p: float, size_bytes: int) -> bool:
        """Whether to prefetch an object that is used with probability `p` while it is fresh."""
        return _reaches(p, self.compute_price(key, size_bytes, "prefetch"))

    def meets_listed_price(self, key: bytes, p: float) -> bool:
        """Whether to prefetch a page of the sitemap that one visitor opens with probability `p`.

        Such a page is cheaper than other candidates. The background checks would fetch it anyway if
        they could, and it stays cached for later visitors even if this one does not open it. Its
        price is therefore 0 with a full budget, and rises like the threshold as the budget drains.
        """
        if "prefetch" in self.disabled or (budget := self._open_budget(key)) is None:
            return False
        return _reaches(p, _compute_budget_price(budget.prefetch_fill) - THRESHOLD_MIN)

    def meets_lowest_price(self, p: float, size_bytes: int) -> bool:
        """Whether a node with a full budget would admit a prefetch."""
        return _reaches(p, self.floor + self._price_size(size_bytes))

    def try_charge(self, key: bytes, p: float, would_expire_s: float = 0) -> PrefetchRecord | None:
        """Pay for a prefetch that a policy has chosen. Returns None if the budget is spent.

        Args:
            would_expire_s: When the cached copy expires without this prefetch, if there is one.
        """
        budget = self._open_budget(key)
        payment = None if budget is None else budget.prepay()
        return None if payment is None else PrefetchRecord(p, payment, would_expire_s)

    def record_lost_hit(self, key: bytes, first_byte_s: float) -> None:
        """Charge the budget for a miss that a prefetch has caused.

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
