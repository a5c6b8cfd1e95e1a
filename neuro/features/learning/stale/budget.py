"""Staleness budget: decides when an expired object is served during its revalidation.

The budget limits the share of *outdated* responses: stale ones whose content has changed at the
origin. It is a token bucket. With a limit of 1 in 1,000, each request adds 1/1000 of a token. Each
stale response takes one token, which is refunded if revalidation finds the object unchanged. The
limit therefore holds however wrong the estimates are; they only affect how many waits are avoided.
In a cluster, the bucket is the sum of the nodes' balances (`budget_pool`).

Two policies can spend the budget. The hand-written baseline serves an object stale if `ChangeRates`
estimates a low probability of a change. The other is trained with PPO on the inputs from
`change_history`. Every revalidation scores both, and the better one decides.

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
"""If a site allows no outdated responses, the node still estimates how many waits it could avoid by
serving stale. That estimate assumes that 1 in this many responses may be outdated.
"""
RISK_SHARES: Final = 40
"""The highest probability of changed content at which an object is served stale, as a multiple of
the allowed share of outdated responses.

For example, if 1 in 1,000 responses may be outdated, an object may have up to 4% while none of that
allowance is spent. The limit still holds, because most responses are fresh or have a far lower
risk.
"""
RISK_MAX: Final = 0.25
CAPACITY_MIN: Final = 10.0
"""The smallest capacity of the token bucket that limits stale responses. Each takes one token, so
this suffices for one page with its subresources.
"""
SPARE_TOKENS: Final = 32
CAPACITY_WINDOW_S: Final = 600.0
"""The token bucket for stale responses holds at most the tokens that were added in about this time.
Otherwise, a long period without changes would save enough tokens for a burst of outdated responses.
"""
_LATENCY_FLOOR_S: Final = 0.05
"""Added to origin latencies before they are compared to weigh the benefit of a stale response,
because users do not notice smaller differences.
"""


@dataclass(slots=True)
class Tally:
    """Counts of requests, of responses served stale, and of those found to be outdated."""

    requests: float = 0
    served_stale: int = 0
    """Responses that were served stale, so that the client did not wait for the origin."""
    saved_s: float = 0.0
    """The total time that the revalidations of stale responses took. Their clients would otherwise
    have waited for it.
    """
    confirmed: int = 0
    outdated: int = 0
    """Stale responses whose revalidation found that the content had changed. If a revalidation is
    pending or has failed, its responses count neither here nor as `confirmed`.
    """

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
    """One node's part of the cluster-wide token bucket that limits stale responses: the tokens that
    it holds, and those that its recent requests have added.
    """

    level: float
    recent_income: float
    granted: float = 0.0
    """Tokens for stale responses that the node has just deducted from its own `level`, and hands
    over to the peer that receives this message.
    """


class StalenessState:
    """What all sites of a node share to decide on serving stale: the observed rates at which
    objects change, the learned policy, and the mean duration of a revalidation.
    """

    def __init__(self, rates: ChangeRates, learner: Learner | None = None) -> None:
        self.rates = rates
        self.learner = learner or Learner(DURATION)
        self._latency_sum_s = 0.0
        self._latency_count = 0

    def record_latency(self, latency_s: float) -> None:
        """Add the duration of a revalidation to the node's mean, with which the benefit of serving
        an object stale is compared.
        """
        self._latency_sum_s += latency_s
        self._latency_count += 1

    def weigh_latency(self, latency_s: float) -> float:
        """Return the benefit of serving stale instead of making a client wait for `latency_s`.

        The result is from 0 to 2, and is 1 for a revalidation of the node's mean duration.
        """
        mean_s = self._latency_sum_s / max(1, self._latency_count) + _LATENCY_FLOOR_S
        wait_s = latency_s + _LATENCY_FLOOR_S
        return 2 * wait_s / (wait_s + mean_s)


class StalenessBudget:
    """A token bucket that limits how many responses of a site, or of some of its paths, may be
    served stale although their content has changed.

    Until `set_limit` activates it, it serves nothing stale, and only estimates what it would
    achieve.
    """

    def __init__(self, node: StalenessState, scope: str = "") -> None:
        """Create a limit on outdated responses that is not yet in effect. `scope` names the site
        and the paths to which it applies.
        """
        self._node = node
        self._scope = scope
        self.peer_balances: dict[int, Balance] = {}
        """The tokens for stale responses that each peer held when it last reported, by node ID."""
        self._peer_level = self._peer_income = 0.0
        self._level = 0.0
        self._recent_income = 0.0
        self._paid_s = 0.0
        self.one_in = PROJECTED_ONE_IN
        self.is_active = False
        self.tally = Tally()

    def set_limit(self, one_in: int) -> None:
        """Allow 1 in `one_in` responses to be served stale with content that has changed.

        0 turns off serving stale under this budget. A new value resets the counters, and the token
        bucket starts with `CAPACITY_MIN` tokens.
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
        """The site, the paths and the limit of this budget for stale responses, as one string.
        Nodes exchange tokens only between budgets with the same name.
        """
        return f"{self._scope} 1/{self._limit}"

    @property
    def can_pay(self) -> bool:
        """Whether this node holds a whole token, which serving one stale response takes. If not, it
        must first get tokens from a peer.
        """
        return self._level >= 1

    @property
    def has_spare_tokens(self) -> bool:
        """Whether this node has so many tokens for stale responses that revalidation results can be
        reported later, in a batch. The delayed refund of a token then hardly affects any decision.
        """
        return self._level >= SPARE_TOKENS

    def get_balance(self) -> Balance:
        """Return this node's part of the cluster-wide token bucket for stale responses."""
        return Balance(max(0.0, self._level), self._recent_income)

    def set_peer_balance(self, node: int, balance: Balance | None) -> None:
        """Record how many tokens for stale responses a peer holds. None means that the peer is
        unavailable, so that its tokens no longer count.
        """
        if balance is None:
            self.peer_balances.pop(node, None)
        else:
            self.peer_balances[node] = balance
        self._peer_level = sum(each.level for each in self.peer_balances.values())
        self._peer_income = sum(each.recent_income for each in self.peer_balances.values())

    def withdraw(self) -> Balance:
        """Take half of this node's tokens for stale responses, to give them to a peer that has run
        out.

        If half is less than one token, take a whole one, or all that is left. The result has the
        amount in `granted`.
        """
        granted = max(0.0, min(1.0, self._level), self._level / 2)
        self._level -= granted
        return self.get_balance()._replace(granted=granted)

    def deposit(self, tokens: float) -> None:
        """Add the tokens for stale responses that a peer has handed over to this node."""
        self._level += tokens

    @property
    def risk_max(self) -> float:
        """The highest probability of changed content at which an object is still served stale.

        This applies while the token bucket for stale responses is full, and falls as that drains.
        """
        return min(RISK_MAX, RISK_SHARES / self.one_in)

    def record_requests(self, count: float, now_s: float) -> None:
        """Add the tokens for stale responses that `count` client requests bring. If 1 in 1,000
        responses may be outdated, each request adds 1/1000 of a token.
        """
        income = count / self.one_in
        elapsed_s = max(0.0, now_s - self._paid_s)
        self._recent_income = self._recent_income * exp(-elapsed_s / CAPACITY_WINDOW_S) + income
        self._paid_s = now_s
        self._level = min(self._capacity, self._level)
        self._refill(income)
        self.tally.requests += count

    def may_serve_stale(self, cached: CachedCopy, now_s: float) -> bool:
        """Whether an expired object may be served at once while it is revalidated.

        Each stale response takes a token from a bucket. The estimated probability that the object
        has changed must be below a limit that falls as the bucket drains. The result is False if
        the bucket is empty, or the object expired too long ago. The tokens of peers count too, so
        check `can_pay` before serving.
        """
        price = self._price(cached, now_s, self._level + self._peer_level)
        return price < inf and self._decide(cached, now_s, price).acts

    def charge(self, count: int = 1) -> None:
        """Take one token from the bucket for each of `count` responses that are served stale.

        This assumes that their content has changed. `learn` returns the tokens if revalidation
        finds it unchanged.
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
        """Process the result of revalidating an expired object.

        If the content is unchanged, the tokens for its stale responses are refunded. The result
        also scores the hand-written and the learned policy for serving stale, and trains the
        latter. An inactive budget counts what it would have done for the clients that waited. The
        caller records the result in the change rates afterward.

        Args:
            served_stale: Responses that were served stale from this object, each for one token.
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
        """The configured N of "1 in N responses may be outdated", or 0 if the budget is
        inactive.
        """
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
        """Return how many avoided client waits one outdated response is considered to cost.

        The cost rises as the token bucket for stale responses drains. If 1 in 1,000 responses may
        be outdated, it is 25 with a full bucket, and 50 with a half-empty one. It is infinite,
        which forbids serving stale, if there is no token or the object is too old.
        """
        # A page may contain a form token that expires, so its age counts from when it was fetched.
        # Other objects have none, and their age counts from the end of their TTL.
        age_s = now_s - (cached.born_s if cached.kind == PAGE else cached.expires_s)
        if level < 1 or age_s > PAGE_AGE_S_MAX:
            return inf
        return max(1.0, self._capacity / level) / self.risk_max
