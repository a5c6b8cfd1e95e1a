"""Staleness budget: decides when an expired object is served during its revalidation.

The budget is a token bucket. Each request adds the allowed fraction of outdated responses. Each
stale response takes one token, which is refunded if revalidation finds the object unchanged. The
limit therefore holds however wrong the estimates are; they only affect how many waits are avoided.
In a cluster, the bucket is the sum of the nodes' balances (`budget_pool`).

Two policies can spend the budget: the baseline, which is a threshold on the estimate of
`ChangeRates`, and the PPO agent (`neuro.features.learning`), which observes `change_history`. Every
revalidation scores both, and the better one decides.

Source: RFC 9111 section 4.2.4; docs/development/decisions/0291-adaptive-ttl.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp, expm1, inf
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.engine.cache.change_rates import PAGE, PAGE_AGE_S_MAX
from neuro.features.learning.ppo.learner import Learner
from neuro.features.learning.stale.change_history import DURATION, describe_history

if TYPE_CHECKING:
    from neuro.engine.cache.change_rates import CachedCopy, ChangeRates
    from neuro.features.learning.ppo.learner import Choice
    from neuro.features.learning.status.policy import StaleTally

PROJECTED_ONE_IN: Final = 1_000
"""Budget (1 in N responses) whose effect is projected when none is configured."""
RISK_SHARES: Final = 40
"""The accepted probability that one stale response is outdated, as a multiple of the budget.

For example, a budget of 1/1000 with a full bucket accepts up to 4%. That can exceed the budget's
fraction, because most responses are fresh or have a far lower risk.
"""
RISK_MAX: Final = 0.25
CAPACITY_MIN: Final = 10.0
"""Minimum bucket capacity in responses: one page with its subresources."""
SPARE_TOKENS: Final = 32
CAPACITY_WINDOW_S: Final = 600.0
"""The bucket holds at most the tokens that were added in about this time. Otherwise, a long period
without changes would save enough tokens for a burst of outdated responses.
"""
_LATENCY_FLOOR_S: Final = 0.05
"""Added to origin latencies before they are compared, since smaller differences do not matter."""


@dataclass(slots=True)
class Tally:
    """Counts of requests, of responses served stale, and of those found to be outdated."""

    requests: float = 0
    served_stale: int = 0
    """Responses served stale, each of which avoided a wait."""
    saved_s: float = 0.0
    """The time that their revalidations took, which their clients did not wait."""
    confirmed: int = 0
    outdated: int = 0
    """Stale responses found outdated. Pending and failed revalidations are in neither count."""

    def add(self, other: Tally) -> None:
        """Add the counters of `other` to this tally, in place."""
        self.requests += other.requests
        self.served_stale += other.served_stale
        self.saved_s += other.saved_s
        self.confirmed += other.confirmed
        self.outdated += other.outdated

    def describe(self) -> StaleTally:
        """Return the stale response counters as JSON data."""
        return {
            "requests": round(self.requests),
            "served_stale": self.served_stale,
            "saved_s": round(self.saved_s, 3),
            "confirmed": self.confirmed,
            "outdated": self.outdated,
        }


class Balance(NamedTuple):
    """One node's part of a cluster's token bucket."""

    level: float
    recent_income: float
    granted: float = 0.0
    """Tokens that the node has just deducted from `level`, for the receiver."""


class StalenessState:
    """State shared by a node's staleness budgets: the learned policy and the change rates."""

    def __init__(self, rates: ChangeRates, learner: Learner | None = None) -> None:
        self.rates = rates
        self.learner = learner or Learner(DURATION)
        self._latency_sum_s = 0.0
        self._latency_count = 0

    def record_latency(self, latency_s: float) -> None:
        """Record the duration of a revalidation."""
        self._latency_sum_s += latency_s
        self._latency_count += 1

    def weigh_latency(self, latency_s: float) -> float:
        """Return the benefit of avoiding a wait, from 0 to 2. It is 1 at the node's mean."""
        mean_s = self._latency_sum_s / max(1, self._latency_count) + _LATENCY_FLOOR_S
        wait_s = latency_s + _LATENCY_FLOOR_S
        return 2 * wait_s / (wait_s + mean_s)


class StalenessBudget:
    """Limit on the share of outdated responses for a site or some of its paths.

    Until `set_limit` activates it, it only projects what a budget would achieve.
    """

    def __init__(self, node: StalenessState, scope: str = "") -> None:
        """Create an inactive budget. `scope` names its site and paths."""
        self._node = node
        self._scope = scope
        self.peer_balances: dict[int, Balance] = {}
        """The last known balance of each peer."""
        self._peer_level = self._peer_income = 0.0
        self._level = 0.0
        self._recent_income = 0.0
        self._paid_s = 0.0
        self.one_in = PROJECTED_ONE_IN
        self.is_active = False
        self.tally = Tally()

    def set_limit(self, one_in: int) -> None:
        """Allow 1 in `one_in` responses to be outdated; 0 deactivates the budget.

        A new value starts with `CAPACITY_MIN` tokens and resets the counters.
        """
        if one_in == self._limit:
            return
        self.is_active = one_in > 0
        self.one_in = one_in or PROJECTED_ONE_IN
        self._level = CAPACITY_MIN if self.is_active else 0.0
        self._recent_income = 0.0
        self._peer_level = self._peer_income = 0.0
        self.peer_balances.clear()
        self.tally = Tally()

    @property
    def name(self) -> str:
        """The scope and the limit. Only budgets with the same name may exchange tokens."""
        return f"{self._scope} 1/{self._limit}"

    @property
    def can_pay(self) -> bool:
        """Whether this node itself holds the token for a stale response."""
        return self._level >= 1

    @property
    def has_spare_tokens(self) -> bool:
        """Whether the bucket has so many tokens that a late refund hardly affects any decision."""
        return self._level >= SPARE_TOKENS

    def get_balance(self) -> Balance:
        """Return this node's part of the bucket."""
        return Balance(max(0.0, self._level), self._recent_income)

    def set_peer_balance(self, node: int, balance: Balance | None) -> None:
        """Record a peer's part of the bucket, or with None that it is not available."""
        if balance is None:
            self.peer_balances.pop(node, None)
        else:
            self.peer_balances[node] = balance
        self._peer_level = sum(each.level for each in self.peer_balances.values())
        self._peer_income = sum(each.recent_income for each in self.peer_balances.values())

    def withdraw(self) -> Balance:
        """Deduct half of this node's tokens for a peer, but at least one if it has as many."""
        granted = max(0.0, min(1.0, self._level), self._level / 2)
        self._level -= granted
        return self.get_balance()._replace(granted=granted)

    def deposit(self, tokens: float) -> None:
        """Add the tokens that a peer has withdrawn."""
        self._level += tokens

    @property
    def risk_max(self) -> float:
        """The highest probability of changed content at which an object is still served stale.

        This applies while the budget is unspent; the limit falls as the budget is used.
        """
        return min(RISK_MAX, RISK_SHARES / self.one_in)

    def record_requests(self, count: float, now_s: float) -> None:
        """Refill the budget for `count` client requests."""
        income = count / self.one_in
        elapsed_s = max(0.0, now_s - self._paid_s)
        self._recent_income = self._recent_income * exp(-elapsed_s / CAPACITY_WINDOW_S) + income
        self._paid_s = now_s
        self._level = min(self._capacity, self._level)
        self._refill(income)
        self.tally.requests += count

    def may_serve_stale(self, cached: CachedCopy, now_s: float) -> bool:
        """Whether an expired object may be served at once while it is revalidated.

        The estimated probability that it has changed must be below a limit that falls as the budget
        is spent. The result is False if the budget is empty, or the object expired too long ago.
        The token may be at a peer; see `can_pay`.
        """
        price = self._price(cached, now_s, self._level + self._peer_level)
        return price < inf and self._decide(cached, now_s, price).acts

    def charge(self, count: int = 1) -> None:
        """Deduct `count` responses served stale from the budget, assuming that they were outdated.

        `learn` refunds them if revalidation finds the content unchanged.
        """
        self._level -= count
        self.tally.served_stale += count

    def learn(
        self,
        cached: CachedCopy,
        now_s: float,
        *,
        is_changed: bool,
        served_stale: int = 0,
        waited: int = 0,
        latency_s: float = 0.0,
    ) -> None:
        """Settle the budget with the result of a revalidation, and score and train both policies.

        An inactive budget counts what it would have done for the clients that waited. The caller
        records the result in the change rates afterward.

        Args:
            served_stale: Responses that were charged for this object.
            waited: Clients that waited, although their requests allow a stale response.
            latency_s: How long the revalidation took.
        """
        if waited and not self.is_active and self.may_serve_stale(cached, now_s):
            served_stale = waited
            self.charge(waited)
        # Score both policies with the tokens that the bucket had before this object was charged.
        # The level after the refund would reveal the result to them. If no client was involved,
        # there was no decision: a level of 0 forbids acting, and the sample only trains.
        had_client = served_stale or waited
        level = self._level + self._peer_level + served_stale if had_client else 0
        price = self._price(cached, now_s, level)
        self._settle(served_stale, is_changed=is_changed)
        self.tally.saved_s += served_stale * latency_s
        if now_s > cached.born_s:
            self._observe(self._decide(cached, now_s, price), latency_s, is_changed=is_changed)

    # ------------------------------------------------------------- helpers

    @property
    def _limit(self) -> int:
        """The last argument of `set_limit`."""
        return self.one_in if self.is_active else 0

    @property
    def _capacity(self) -> float:
        return max(CAPACITY_MIN, self._recent_income + self._peer_income)

    def _refill(self, tokens: float) -> None:
        free = self._capacity - self._peer_level - self._level
        self._level += min(tokens, max(0.0, free))

    def _settle(self, count: int, *, is_changed: bool) -> None:
        if is_changed:
            self.tally.outdated += count
        else:
            self.tally.confirmed += count
            self._refill(count)

    def _decide(self, cached: CachedCopy, now_s: float, price: float) -> Choice:
        levels = self._node.rates.list_levels(cached)
        risk = -expm1(-levels[-1].rate * max(0.0, now_s - cached.born_s))
        is_known = levels[0].counts.revalidations > 0
        features, prior = describe_history(cached, levels, now_s)
        baseline_acts = is_known and risk < 1 / price
        return self._node.learner.decide(features, prior, price, baseline_acts=baseline_acts)

    def _observe(self, choice: Choice, latency_s: float, *, is_changed: bool) -> None:
        self._node.record_latency(latency_s)
        benefit = self._node.weigh_latency(latency_s)
        # The score uses the price at a full budget. Higher prices only ration the budget, and would
        # let a single outdated response decide which policy is in effect.
        self._node.learner.observe(
            choice._replace(price=1 / self.risk_max),
            0.0 if is_changed else benefit,
            latency_s if self.is_active else 0.0,
        )

    def _price(self, cached: CachedCopy, now_s: float, level: float) -> float:
        """Return the cost of an outdated response in waits; infinite if no policy may risk one.

        With a budget of 1/1000, it is 25 while the bucket is full, and 50 when it is half empty.
        """
        # A page may contain a form token that expires, so its age counts from when it was fetched.
        # Other objects have none, and their age counts from the end of their TTL.
        age_s = now_s - (cached.born_s if cached.kind == PAGE else cached.expires_s)
        if level < 1 or age_s > PAGE_AGE_S_MAX:
            return inf
        return max(1.0, self._capacity / level) / self.risk_max
