"""The eviction decision: whether to retain an object after it expires, or to evict it first.

When the cache needs space, it first removes objects that have expired (an hour ago, if they have a
validator). That is the baseline policy, and it also removes the copies that a staleness budget
could serve. A *retained* object instead competes for space like a fresh one, for up to a day.

The agent decides when an object is fetched. Retaining succeeds if the next fetch of that URL comes
after the baseline would have removed the object, and the budget would have served it stale. It
fails if the budget would not, or if the URL is not fetched again within the horizon. This is known
whether or not the object is still cached. The price is the object's share of the cache, times the
successes that the whole cache has within the horizon.
"""

from __future__ import annotations

from array import array
from collections import OrderedDict
from math import log, log1p
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.learning.ppo.learner import Decision
from neuro.learning.stale.budget import STALE_S_MAX
from neuro.learning.stale.change_history import KINDS, describe_object

if TYPE_CHECKING:
    from neuro.learning.ppo.learner import Choice, Learner
    from neuro.learning.stale.budget import StalenessBudget
    from neuro.learning.stale.change_history import CachedCopy

EVICT: Final = Decision("evict", feature_count=12, price_min=0.01, price_max=10)
PENDING_MAX: Final = 16_384
"""Decisions that await their outcome (about 12 MB). The oldest one fails when the table is full."""
HORIZON_CAPACITIES: Final = 4
"""The horizon is a day, or until this many times the cache's size was fetched for other URLs."""
MARGINAL_VALUE: Final = 0.25
"""Value of the least useful byte in the cache, relative to the average one."""
VALIDATOR_GRACE_S: Final = 3_600
"""Mirrored in zig/src/slab/maintenance/eviction.zig."""
_RATE_SAMPLES: Final = 256


class Fetched(NamedTuple):
    """An object that was stored or revalidated. It must have a positive TTL."""

    key_hash: int
    cached: CachedCopy
    grace_s: float
    """The longer of its `stale-while-revalidate` and `stale-if-error` periods."""
    has_validator: bool


class _Pending(NamedTuple):
    choice: Choice
    cached: CachedCopy
    decided_s: float
    removable_s: float
    """When the baseline policy would evict the object first."""
    fetches: int
    successes: int
    """This URL's earlier fetches, and the successes among them."""
    gap_s: float
    """Moving average of the time between its fetches."""
    node_bytes: int
    node_successes: int
    """The node's counters at the time of the decision."""


class RetentionPolicy:
    """Decides which objects a node retains after they expire, and learns from the outcomes."""

    def __init__(self, learner: Learner, capacity_bytes: int) -> None:
        self._learner = learner
        self._capacity_bytes = capacity_bytes
        self._pending: OrderedDict[int, _Pending] = OrderedDict()
        self._success_rates = [0.5] * len(KINDS)
        self._new_bytes = self._successes = 0

    def __len__(self) -> int:
        return len(self._pending)

    def decide(self, fetched: Fetched, budget: StalenessBudget, now_s: float) -> bool:
        """Whether to retain an object that was just fetched. Resolves its previous decision."""
        key_hash, cached, grace_s, has_validator = fetched
        ttl_s = cached.expires_s - cached.born_s
        fetches, successes, gap_s, last_gap_s = 0, 0, 0.0, 0.0
        if (last := self._pending.pop(key_hash, None)) is None:
            self._new_bytes += cached.size_bytes
        else:
            is_success = now_s >= last.removable_s and budget.may_serve_stale(last.cached, now_s)
            self._resolve(last, now_s, is_success=is_success)
            last_gap_s = max(0.0, now_s - last.decided_s)
            fetches, successes = last.fetches + 1, last.successes + is_success
            gap_s = last.gap_s + (last_gap_s - last.gap_s) / min(4, fetches)
        self._expire(now_s)
        if has_validator:
            grace_s = max(grace_s, ttl_s, VALIDATOR_GRACE_S)
        rate = min(0.99, max(0.01, self._success_rates[cached.kind]))
        features = (
            *describe_object(cached),
            fetches == 0,
            log1p(fetches) / 2,
            log((successes + 1) / (fetches - successes + 1)) / 2,
            log1p(gap_s / (ttl_s + grace_s)) / 2,
            log1p(last_gap_s / (ttl_s + grace_s)) / 2,
            has_validator,
            budget.estimate_log_odds(cached, cached.expires_s + grace_s) / 4,
        )
        choice = self._learner.decide(
            array("f", features), log(rate / (1 - rate)), self._price(cached), baseline_acts=False
        )
        self._pending[key_hash] = _Pending(
            choice,
            cached,
            now_s,
            cached.expires_s + grace_s,
            fetches,
            successes,
            gap_s,
            self._new_bytes,
            self._successes,
        )
        return choice.acts

    def _price(self, cached: CachedCopy) -> float:
        oldest = next(iter(self._pending.values()), None)
        successes = 0 if oldest is None else self._successes - oldest.node_successes
        price = MARGINAL_VALUE * successes * cached.size_bytes / self._capacity_bytes
        return max(EVICT.price_min, price)

    def _expire(self, now_s: float) -> None:
        """Fail the decisions that have passed the horizon, at most 4 per call to bound the work."""
        for _ in range(min(4, len(self._pending))):
            oldest = next(iter(self._pending.values()))
            if (
                len(self._pending) < PENDING_MAX
                and now_s - oldest.decided_s < STALE_S_MAX
                and self._new_bytes - oldest.node_bytes < HORIZON_CAPACITIES * self._capacity_bytes
            ):
                return
            self._resolve(self._pending.popitem(last=False)[1], now_s, is_success=False)

    def _resolve(self, pending: _Pending, now_s: float, *, is_success: bool) -> None:
        if now_s < pending.removable_s:
            return  # Both actions have had the same effect.
        self._learner.observe(pending.choice, float(is_success))
        self._successes += is_success
        kind = pending.cached.kind
        self._success_rates[kind] += (is_success - self._success_rates[kind]) / _RATE_SAMPLES
