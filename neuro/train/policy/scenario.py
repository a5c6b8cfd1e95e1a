"""A stretch of traffic with an operator, an origin and a node's policy, played window by window.

Owns what a window costs, in waits of visitors for a quiet origin: each wait counts as long as it
is, each request to the origin the operator's price, and each outdated answer as many waits as the
rule would risk it for (25 with a budget of 1 in 1,000).
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field, replace
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.prefetch.predictors.prefetch_budget import Budgets
from neuro.stale.budget import KINDS
from neuro.train.policy.simulated_cache import Bill, SimulatedCache
from neuro.tuning.core.controller import WINDOW_REQUESTS, WINDOW_S, Fetches, Figures, Policy, Said
from neuro.tuning.core.policy_api import RULE, Action
from neuro.tuning.core.presets import price_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.prefetch.predictors.prefetch_budget import Outcomes
    from neuro.train.policy.annotated_trace import Traffic
    from neuro.train.policy.simulated_cache import Changes
    from neuro.tuning.core.policy_api import Adviser, Observation

WINDOW: Final = WINDOW_REQUESTS
LOOKS: Final = 5
LOOK: Final = WINDOW // LOOKS
"""Requests after which a node has noticed that its origin is slow."""
NOT_AHEAD: Final = Action(refresh_threshold=inf, prefetch_threshold=inf)
OFF: Final = replace(NOT_AHEAD, darings=(0.0,) * len(KINDS))
"""Nothing is fetched ahead, and nothing given stale."""


class Conditions(NamedTuple):
    """What does not come from the clients."""

    origin_work: str = "normal"
    one_in: int = 0
    """Answers of which one may be outdated; 0: none."""
    origin_load: float = 0.0
    """Share of the origin's time that others take."""
    origin_capacity: float = inf
    """Requests a second that it could answer if it had nothing else to do."""


class Window(NamedTuple):
    """What came of 250 requests."""

    observation: Observation
    cost: float
    """For each request."""
    waits: int
    fetches: int
    outdated: int


@dataclass(slots=True)
class Scenario:
    """Plays of it are alike for the same actions."""

    name: str
    traffic: Traffic
    lifetimes_s: Sequence[float]
    """Of each object."""
    changes: Sequence[Changes]
    conditions: dict[int, Conditions]
    """By the window from which on they hold; the first is 0."""
    _windows: dict[Action, list[Window]] = field(default_factory=dict, init=False)

    @property
    def window_count(self) -> int:
        """A last one that is not full is left out."""
        return len(self.traffic.requests) // WINDOW

    def play(self, action: Action = RULE) -> list[Window]:
        """All windows when the same is done in each; remembered."""
        if action not in self._windows:
            play = Play(self)
            self._windows[action] = [play.step(action) for _ in range(self.window_count)]
        return self._windows[action]


class Play:
    """One way through a scenario. Whoever acts, the guard may overrule him for a while."""

    def __init__(self, scenario: Scenario, advisers: Sequence[Adviser] = ()) -> None:
        """`advisers`: those that the node tries by itself."""
        self.cache = SimulatedCache(scenario.traffic.things, scenario.lifetimes_s, scenario.changes)
        self.policy = Policy(Said(), 0, advisers)
        self.cache.price.ledger = self.policy.account
        self._scenario = scenario
        self._conditions = scenario.conditions[0]
        self._at = 0
        self._passed_s = 0.0
        self._fetches = deque[int](maxlen=LOOKS)
        """Requests to the origin, in each of the last looks."""

    def step(self, action: Action = RULE) -> Window:
        """Does so for a window."""
        cache, policy = self.cache, self.policy
        if (conditions := self._scenario.conditions.get(self._at // WINDOW)) is not None:
            self._conditions = conditions
            policy.configure(Said(origin_work=conditions.origin_work), 0)
            cache.budget.allow(conditions.one_in)
        policy.impose(action, 0)
        self._steer()
        before = replace(cache.bill)
        waited = sum(self._look() for _ in range(LOOKS))
        requests = self._scenario.traffic.requests
        passed_s = requests[self._at - 1].at_s - requests[max(0, self._at - WINDOW - 1)].at_s
        self._passed_s += max(WINDOW_S + 1, passed_s)
        policy.observe(self._read(cache.bill), self._passed_s, 0)
        assert policy.seen is not None
        fetches = cache.bill.fetches - before.fetches
        outdated = cache.bill.outdated - before.outdated
        work = price_of(self._conditions.origin_work) * fetches
        cost = (waited + work + outdated / cache.budget.risk_max) / WINDOW
        return Window(policy.seen, cost, cache.bill.waits - before.waits, fetches, outdated)

    def _steer(self) -> None:
        """As neuro.tuning.service does it."""
        knobs, price = self.policy.knobs, self.cache.price
        price.floor = knobs["origin_cost"]
        extra, wasted = knobs["extra_requests"] / 100, knobs["wasted_bytes"] / 100
        price.set_budgets(Budgets(extra, wasted_bytes=wasted))
        price.cautions["refresh"] = knobs["refresh_threshold"]
        price.cautions["prefetch"] = knobs["prefetch_threshold"]
        self.cache.staleness.darings = tuple(knobs[f"{kind}_stale_risk"] for kind in KINDS)

    def _look(self) -> float:
        """A part of the window; how long visitors waited in it, in waits for a quiet origin."""
        cache, requests = self.cache, self._scenario.traffic.requests
        waits, fetches = cache.bill.waits, cache.bill.fetches
        for request in requests[self._at : self._at + LOOK]:
            cache.ask(request)
        self._at += LOOK
        self._fetches.append(cache.bill.fetches - fetches)
        passed_s = requests[self._at - 1].at_s - requests[max(0, self._at - WINDOW)].at_s
        ours = sum(self._fetches) / max(1.0, passed_s) / self._conditions.origin_capacity
        others = self._conditions.origin_load
        cache.origin.answer(self._fetches[-1], others + (1 - others) * ours)
        return (cache.bill.waits - waits) * cache.origin.factor

    def _read(self, bill: Bill) -> Figures:
        def count(outcomes: Outcomes) -> Fetches:
            return Fetches(outcomes.fetched, outcomes.used, outcomes.wasted)

        return Figures(
            requests=bill.requests,
            hits=bill.requests - bill.waits,
            sent_bytes=bill.sent_bytes,
            first_bytes={"": tuple(self.cache.origin.answers)},
            renewed=count(self.cache.lifetimes.outcomes),
            foreseen=count(self.cache.foreseen),
            purse=min(self.cache.price.fills),
            stale=self.cache.staleness.read(),
        )
