"""Window-by-window simulation of a cache, its origin and its tuning policy.

Cost is measured in client waits for an unloaded origin. Each wait is weighted by its duration, each
origin request by the configured origin cost, and each outdated response by the waits for which the
baseline policy would risk it (25 with a budget of 1 in 1,000).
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
"""Requests after which a node notices that its origin is slow."""
NOT_AHEAD: Final = Action(refresh_threshold=inf, prefetch_threshold=inf)
OFF: Final = replace(NOT_AHEAD, darings=(0.0,) * len(KINDS))
"""Action that disables both prefetching and serving stale."""


class Conditions(NamedTuple):
    """Configuration and origin load in a simulation, independent of the client traffic."""

    origin_work: str = "normal"
    one_in: int = 0
    """Staleness budget: 1 in this many responses may be outdated; 0 disables it."""
    origin_load: float = 0.0
    """Origin utilization caused by other traffic, 0 to 1."""
    origin_capacity: float = inf
    """Requests per second that the otherwise idle origin can serve."""


class Window(NamedTuple):
    """Observation, cost and counts of one simulated window of 250 requests."""

    observation: Observation
    cost: float
    """Cost per request, in client waits."""
    waits: int
    fetches: int
    outdated: int


@dataclass(slots=True)
class Scenario:
    """Deterministic simulation input: traffic, TTLs, content changes and conditions."""

    name: str
    traffic: Traffic
    lifetimes_s: Sequence[float]
    """TTL of each object."""
    changes: Sequence[Changes]
    conditions: dict[int, Conditions]
    """Conditions keyed by the window in which they take effect, starting with 0."""
    _windows: dict[Action, list[Window]] = field(default_factory=dict, init=False)

    @property
    def window_count(self) -> int:
        """Number of complete windows in the traffic."""
        return len(self.traffic.requests) // WINDOW

    def play(self, action: Action = RULE) -> list[Window]:
        """Simulate all windows with the same action, caching the result."""
        if action not in self._windows:
            play = Play(self)
            self._windows[action] = [play.step(action) for _ in range(self.window_count)]
        return self._windows[action]


class Play:
    """One run of a scenario, stepped window by window. The guardrail can override actions."""

    def __init__(self, scenario: Scenario, advisers: Sequence[Adviser] = ()) -> None:
        """Start a run. `learned_policies` are those that the simulated node tests by itself."""
        self.cache = SimulatedCache(scenario.traffic.things, scenario.lifetimes_s, scenario.changes)
        self.policy = Policy(Said(), 0, advisers)
        self.cache.price.ledger = self.policy.account
        self._scenario = scenario
        self._conditions = scenario.conditions[0]
        self._at = 0
        self._passed_s = 0.0
        self._fetches = deque[int](maxlen=LOOKS)
        """Origin requests in each of the most recent intervals."""

    def step(self, action: Action = RULE) -> Window:
        """Simulate the next window with this action, and return its observation and cost."""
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
        """Apply the knobs to the simulated cache, as `neuro.tuning.service` does."""
        knobs, price = self.policy.knobs, self.cache.price
        price.floor = knobs["origin_cost"]
        extra, wasted = knobs["extra_requests"] / 100, knobs["wasted_bytes"] / 100
        price.set_budgets(Budgets(extra, wasted_bytes=wasted))
        price.cautions["refresh"] = knobs["refresh_threshold"]
        price.cautions["prefetch"] = knobs["prefetch_threshold"]
        self.cache.staleness.darings = tuple(knobs[f"{kind}_stale_risk"] for kind in KINDS)

    def _look(self) -> float:
        """Simulate one interval, and return the waiting time in waits for an unloaded origin."""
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
