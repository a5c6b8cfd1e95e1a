"""Staleness budget: decides when an expired object is served during its revalidation.

The budget is a token bucket. Each request adds the allowed fraction of outdated responses. Each
stale response takes one token, which is refunded if revalidation finds the object unchanged. The
limit therefore holds however wrong the estimates are; they only affect how many waits are avoided.
In a cluster, the bucket is the sum of the nodes' balances (`budget_pool`).

Two policies can spend the budget: the baseline, which estimates change rates per site, content kind
and object, and the PPO agent (`neuro.features.learning`), which observes `change_history`. Every
revalidation scores both, and the better one decides. Neither overrides the following rule.

An improbable change or a purge suggests a deployment or an edit. Older objects of that kind are
then revalidated before serving, until several turn out unchanged. For the pages of a site with
background checks, `neuro.features.learning.checks.site_plan` applies that rule and estimates the
risk.

Source: RFC 9111 section 4.2.4; docs/development/decisions/0291-adaptive-ttl.md.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import exp, expm1, inf
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.features.learning.ppo.learner import Learner
from neuro.features.learning.stale.change_history import (
    DATA,
    DURATION,
    KINDS,
    PAGE,
    PAGE_AGE_S_MAX,
    ChangeHistory,
    ChangeTables,
)
from neuro.util.record_table import RecordTable

if TYPE_CHECKING:
    from neuro.features.learning.stale.change_history import CachedCopy
    from neuro.features.learning.status.policy import StaleTally

PROJECTED_ONE_IN: Final = 1_000
"""Budget (1 in N responses) whose effect is projected when none is configured."""
RISK_SHARES: Final = 40
"""Risk accepted per response with a full bucket, as a multiple of the allowed fraction. Most
responses risk far less.
"""
RISK_MAX: Final = 0.25
CAPACITY_MIN: Final = 10.0
"""Minimum bucket capacity in responses: one page with its subresources."""
SPARE_TOKENS: Final = 32
CAPACITY_WINDOW_S: Final = 600.0
"""The bucket holds this period's income, so that savings cannot pay for a later burst."""
HISTORIES_MAX: Final = 32_768
"""Per-object histories kept (about 1.3 MB). Other objects use the rate of their kind."""

_KIND_WEIGHT: Final = 1.0
_OWN_WEIGHT: Final = 0.5
"""Prior weights, in changes: of the site's rate for a kind, and of a kind's rate for an object."""
_REMEMBERED: Final = 2_048
_OWN_REMEMBERED: Final = 64
"""Revalidations after which a rate's history is halved."""
_VOLATILE: Final = 2
"""Consecutive changes after which an object is not served stale until it is unchanged once."""
_UNLIKELY: Final = 0.25
_SUSPICION: Final = 3
"""Unchanged revalidations needed to clear the suspicion from an improbable change or a purge."""
_DEPLOY: Final = 10
"""Suspicion that indicates a deployment (about 4 improbable changes in a row). Older objects are
then never served stale.
"""
_LATENCY_FLOOR_S: Final = 0.05
"""Added to origin latencies before they are compared, since smaller differences do not matter."""
_LATENCY_RATIO_MAX: Final = 4.0
_LATENCY_SAMPLES: Final = 256
_TOUCH_REVALIDATIONS: Final = 30
_TOUCHES_MAX: Final = 10.0
"""Burst of purges or POSTs that raise suspicion; after that, one per 30 revalidations does."""
_BACKOFF_MAX: Final = 8
"""That interval grows up to this factor while constant edits leave the other objects unchanged."""


@dataclass(slots=True)
class Tally:
    """Counts of requests, of responses served stale, and of those found to be outdated."""

    requests: float = 0
    served_stale: int = 0
    """Responses served stale, each of which avoided a wait."""
    confirmed: int = 0
    outdated: int = 0
    """Stale responses found outdated. Pending and failed revalidations are in neither count."""

    def add(self, other: Tally) -> None:
        """Add the counters of `other` to this tally, in place."""
        self.requests += other.requests
        self.served_stale += other.served_stale
        self.confirmed += other.confirmed
        self.outdated += other.outdated

    def describe(self) -> StaleTally:
        """Return the stale response counters as JSON data."""
        return {
            "requests": round(self.requests),
            "served_stale": self.served_stale,
            "confirmed": self.confirmed,
            "outdated": self.outdated,
        }


class Balance(NamedTuple):
    """One node's part of a cluster's token bucket."""

    level: float
    recent_income: float
    granted: float = 0.0
    """Tokens that the node has just deducted from `level`, for the receiver."""


@dataclass(slots=True)
class _Rate:
    changes: float = 0.0
    watched_s: float = 0.0
    revalidations: int = 0
    in_a_row: int = 0

    def estimate(self, prior: float, weight: float) -> float:
        """Return the changes per second, as the mean of a gamma posterior."""
        return (self.changes + weight) / (self.watched_s + weight / prior)

    def record(self, age_s: float, remembered: int, *, is_changed: bool) -> None:
        if is_changed:
            self.changes += 1
            self.watched_s += age_s / 2
        else:
            self.watched_s += age_s
        self.revalidations += 1
        if self.revalidations >= remembered:
            self.changes /= 2
            self.watched_s /= 2
            self.revalidations //= 2


@dataclass(slots=True)
class _Suspicion:
    """Suspicion that the cached objects of one content kind have changed."""

    since_s: float = 0.0
    raised_s: float = 0.0
    """When `weight` last rose. Revalidations that ended earlier say nothing about the cause."""
    weight: int = 0
    deployed_s: float = -1.0


@dataclass(slots=True)
class _EditLimit:
    """Token bucket for the edits that raise suspicion. Revalidations refill it."""

    tokens: float = _TOUCHES_MAX
    backoff: int = 1
    taken_s: float = 0.0

    def refill(self) -> None:
        self.tokens = min(_TOUCHES_MAX, self.tokens + 1 / _TOUCH_REVALIDATIONS / self.backoff)

    def take(self, now_s: float) -> bool:
        if 0 <= now_s - self.taken_s < 1:  # Part of the same edit.
            return True
        if self.tokens < 1:
            return False
        self.tokens -= 1
        self.taken_s = now_s
        self.backoff = min(_BACKOFF_MAX, self.backoff + 1) if self.tokens < 1 else 1
        return True


class StalenessState:
    """State shared by a node's staleness budgets: the learned policy and the change histories."""

    def __init__(self, learner: Learner | None = None) -> None:
        self.learner = learner or Learner(DURATION)
        self.tables = ChangeTables()
        self.histories = RecordTable(_Rate, HISTORIES_MAX)
        self._latency_s = 0.0
        self._latency_count = 0
        self.last_tag_purge = (0, 0.0)
        """Its number and time. It may affect any site, so each budget reads it when it is used."""

    def record_tag_purge(self, now_s: float) -> None:
        """Record a purge that counts as an edit of every site."""
        number, _ = self.last_tag_purge
        self.last_tag_purge = (number + 1, now_s)

    def weigh_latency(self, latency_s: float) -> float:
        """Record an origin latency, and return its ratio to the node's mean, from 1/4 to 4."""
        self._latency_count = min(_LATENCY_SAMPLES, self._latency_count + 1)
        self._latency_s += (latency_s - self._latency_s) / self._latency_count
        ratio = (latency_s + _LATENCY_FLOOR_S) / (self._latency_s + _LATENCY_FLOOR_S)
        return min(_LATENCY_RATIO_MAX, max(1 / _LATENCY_RATIO_MAX, ratio))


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
        self._history = ChangeHistory(node.tables)
        self._site = _Rate()
        # Per kind, the rates of objects never revalidated, never changed, and changed.
        self._kinds = [(_Rate(), _Rate(), _Rate()) for _ in KINDS]
        self._suspicions = [_Suspicion() for _ in KINDS]
        self._purges = _EditLimit()
        self._writes = _EditLimit()
        self._last_tag_purge = node.last_tag_purge
        self._level = 0.0
        self._recent_income = 0.0
        self._paid_s = 0.0
        self.one_in = PROJECTED_ONE_IN
        self.is_active = False
        self.tally = Tally()

    def set_limit(self, one_in: int) -> None:
        """Allow 1 in `one_in` responses to be outdated; 0 deactivates the budget.

        A new value starts with `CAPACITY_MIN` tokens and resets the counters, but keeps the learned
        change rates.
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
        """Whether a late refund would hardly affect the next decisions."""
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
        is spent. The result is False if the budget is empty, the object expired too long ago, or it
        predates a suspected edit or deployment. The token may be at a peer; see `can_pay`.
        """
        price = self._price(cached, now_s, self._level + self._peer_level)
        if price == inf:
            return False
        if not self._node.learner.is_learned_active:
            return self._find_risk(cached, now_s) < 1 / price
        features, prior = self._history.describe(cached, now_s)
        return self._node.learner.decide(features, prior, price, baseline_acts=False).acts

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
        checked_s: float | None = None,
    ) -> None:
        """Settle the budget with the result of a revalidation, and score and train both policies.

        An inactive budget counts what it would have done for the clients that waited.

        Args:
            served_stale: Responses that were charged for this object.
            waited: Clients that waited, although their requests allow a stale response.
            latency_s: How long the revalidation took.
            checked_s: When it ended, if not at `now_s`.
        """
        if waited and not self.is_active and self.may_serve_stale(cached, now_s):
            served_stale = waited
            self.charge(waited)
        # Both policies are scored at the level that they saw, which does not depend on the result.
        # Without a client there was no decision, and the sample only serves for training.
        had_client = served_stale or waited
        level = self._level + self._peer_level + served_stale if had_client else 0
        price = self._price(cached, now_s, level)
        self._settle(served_stale, is_changed=is_changed)
        age_s = now_s - cached.born_s
        if age_s <= 0:
            return
        self._purges.refill()
        self._writes.refill()
        if cached.born_s <= self._suspicions[cached.kind].deployed_s and is_changed:
            return  # A deployment says nothing about this object's rate.
        self._observe(cached, now_s, price, latency_s, is_changed=is_changed)
        histories = self._node.histories
        own = histories.get(cached.url_hash)
        if own is None or not own.in_a_row:
            self._update_suspicion(cached, now_s, checked_s or now_s, is_changed=is_changed)
        if own is None or own.in_a_row < _VOLATILE:
            for rate in (self._site, self._find_kind(cached, own)):
                rate.record(age_s, _REMEMBERED, is_changed=is_changed)
        own = own or _Rate()
        own.record(age_s, _OWN_REMEMBERED, is_changed=is_changed)
        own.in_a_row = own.in_a_row + 1 if is_changed else 0
        histories[cached.url_hash] = own

    def record_edit(self, url_hash: int | None, now_s: float, *, is_purge: bool) -> None:
        """Record a purge or a write request such as POST, which suggests that the site was edited.

        Older pages and data responses are then not served stale until several revalidations find no
        change.

        Args:
            url_hash: Hash of the affected URL, or None if there is no single one.
            is_purge: Purges have their own limit, because any client can send write requests.
        """
        self._apply_tag_purge()
        if url_hash is not None:
            own = self._node.histories.get(url_hash)
            if own is not None:
                own.changes += 1
                self._node.histories[url_hash] = own
        limit = self._purges if is_purge else self._writes
        is_admitted = limit.take(now_s)
        if is_admitted:
            for suspicion in (self._suspicions[PAGE], self._suspicions[DATA]):
                suspicion.since_s = suspicion.raised_s = now_s
                suspicion.weight = max(suspicion.weight, _SUSPICION)

    # ------------------------------------------------------------- helpers

    @property
    def _limit(self) -> int:
        """The last argument of `set_limit`."""
        return self.one_in if self.is_active else 0

    @property
    def _capacity(self) -> float:
        return max(CAPACITY_MIN, self._recent_income + self._peer_income)

    def _apply_tag_purge(self) -> None:
        if self._last_tag_purge != self._node.last_tag_purge:
            self._last_tag_purge = self._node.last_tag_purge
            self.record_edit(None, self._last_tag_purge[1], is_purge=True)

    def _refill(self, tokens: float) -> None:
        room = self._capacity - self._peer_level - self._level
        self._level += min(tokens, max(0.0, room))

    def _settle(self, count: int, *, is_changed: bool) -> None:
        if is_changed:
            self.tally.outdated += count
        else:
            self.tally.confirmed += count
            self._refill(count)

    def _observe(
        self, cached: CachedCopy, now_s: float, price: float, latency_s: float, *, is_changed: bool
    ) -> None:
        learner = self._node.learner
        features, prior = self._history.describe(cached, now_s)
        baseline_acts = self._find_risk(cached, now_s) < 1 / price
        choice = learner.decide(features, prior, price, baseline_acts=baseline_acts)
        benefit = self._node.weigh_latency(latency_s)
        # The score uses the price at a full budget. Higher prices only ration the budget, and would
        # let a single outdated response decide which policy is in effect.
        learner.observe(
            choice._replace(price=1 / self.risk_max),
            0.0 if is_changed else benefit,
            latency_s if self.is_active else 0.0,
        )
        self._history.record(cached, now_s, prior, is_changed=is_changed)

    def _price(self, cached: CachedCopy, now_s: float, level: float) -> float:
        """Return the cost of an outdated response in waits; infinite if no policy may risk one."""
        self._apply_tag_purge()
        # Only pages have form tokens. The TTL of other objects does not count toward the limit.
        age_s = now_s - (cached.born_s if cached.kind == PAGE else cached.expires_s)
        if level < 1 or age_s > PAGE_AGE_S_MAX:
            return inf
        suspicion = self._suspicions[cached.kind]
        suspected_s = suspicion.since_s if suspicion.weight else suspicion.deployed_s
        is_suspected = cached.born_s <= suspected_s if cached.risk is None else cached.risk >= 1
        if is_suspected:
            return inf
        return max(1.0, self._capacity / level) / self.risk_max

    def _find_kind(self, cached: CachedCopy, own: _Rate | None) -> _Rate:
        never_revalidated, never_changed, changed = self._kinds[cached.kind]
        if own is None:
            return never_revalidated
        return changed if own.changes > 0 else never_changed

    def _find_risk(self, cached: CachedCopy, now_s: float) -> float:
        if cached.risk is not None:
            return cached.risk
        own = self._node.histories.get(cached.url_hash)
        if not self._site.watched_s or (own is not None and own.in_a_row >= _VOLATILE):
            return float("inf")
        rate = (self._site.changes + 1) / self._site.watched_s
        rate = self._find_kind(cached, own).estimate(rate, _KIND_WEIGHT)
        if own is not None:
            rate = own.estimate(rate, _OWN_WEIGHT)
        return -expm1(-rate * max(0.0, now_s - cached.born_s))

    def _update_suspicion(
        self, cached: CachedCopy, now_s: float, checked_s: float, *, is_changed: bool
    ) -> None:
        suspicion = self._suspicions[cached.kind]
        is_suspected = suspicion.weight > 0 and cached.born_s <= suspicion.since_s
        if not is_changed:
            if is_suspected and checked_s >= suspicion.raised_s:
                suspicion.weight -= 1
        elif self._find_risk(cached, now_s) < _UNLIKELY:
            if is_suspected:
                self._purges.backoff = self._writes.backoff = 1
            else:
                suspicion.since_s = now_s
            suspicion.raised_s = max(suspicion.raised_s, checked_s)
            suspicion.weight += _SUSPICION
            if suspicion.weight >= _DEPLOY:
                suspicion.deployed_s = now_s
                suspicion.weight = 0
