"""Window-by-window simulation of a cache and its origin.

Cost is measured in client waits for an unloaded origin. Each wait is weighted by its duration, each
origin request by the configured origin cost, and each outdated response by `OUTDATED_WAITS`.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field, replace
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.simulation.simulated_cache import SimulatedCache
from bench.simulation.simulated_checks import CheckedCache, Edit
from neuro.config.sections.policy import PolicyConfig
from neuro.engine.settings import PrefetchParameters

if TYPE_CHECKING:
    from collections.abc import Sequence

    from bench.simulation.prediction_annotated_trace import Traffic
    from bench.simulation.simulated_cache import Changes

WINDOW: Final = 250
OUTDATED_WAITS: Final = 25
_WINDOW_S_MIN: Final = 6.0
INTERVALS: Final = 5
INTERVAL_REQUESTS: Final = WINDOW // INTERVALS
"""Requests after which a node notices that its origin is slow."""


class Features(NamedTuple):
    """The features that are enabled in a simulation."""

    prefetch: bool = True
    """Prefetching and refresh-ahead."""
    stale: bool = True
    """Serving stale, if the conditions include a staleness budget."""
    checks: bool = False
    """Background checks, as with a content recipe."""


ALL: Final = Features()
OFF: Final = Features(prefetch=False, stale=False)


class Conditions(NamedTuple):
    """Configuration and origin load in a simulation, independent of the client traffic."""

    origin_cost: str = "normal"
    one_in: int = 0
    """Staleness budget: 1 in this many responses may be outdated; 0 disables it."""
    origin_load: float = 0.0
    """Origin utilization caused by other traffic, 0 to 1."""
    origin_capacity: float = inf
    """Requests per second that the otherwise idle origin can serve."""


class Window(NamedTuple):
    """Result of simulating 250 requests: duration, cost and event counts."""

    duration_s: float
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
    edits: Sequence[Edit] = ()
    has_hourly_text: bool = False
    """Whether pages have a text such as "3 hours ago". Only background checks notice it."""
    _windows: dict[Features, list[Window]] = field(default_factory=dict, init=False)

    @property
    def window_count(self) -> int:
        """Number of complete windows in the traffic."""
        return len(self.traffic.requests) // WINDOW

    def simulate(self, features: Features = ALL) -> list[Window]:
        """Simulate the whole scenario, and return each window's result. Results are cached."""
        if features not in self._windows:
            simulation = Simulation(self, features)
            self._windows[features] = [simulation.step() for _ in range(self.window_count)]
        return self._windows[features]


class Simulation:
    """One run of a scenario, stepped window by window."""

    def __init__(self, scenario: Scenario, features: Features = ALL) -> None:
        traffic, ttls_s, changes = scenario.traffic, scenario.lifetimes_s, scenario.changes
        self.cache = (
            CheckedCache(
                traffic, ttls_s, changes, scenario.edits, has_hourly_text=scenario.has_hourly_text
            )
            if features.checks
            else SimulatedCache(traffic.objects, ttls_s, changes)
        )
        self._disabled = () if features.prefetch else ("refresh", "prefetch")
        self._features = features
        self._scenario = scenario
        self._conditions = scenario.conditions[0]
        self._at = 0
        self._fetches = deque[int](maxlen=INTERVALS)
        """Origin requests in each of the most recent intervals."""

    def step(self) -> Window:
        """Simulate the next window, and return its result."""
        cache = self.cache
        if (conditions := self._scenario.conditions.get(self._at // WINDOW)) is not None:
            self._conditions = conditions
            limits = PrefetchParameters.from_policy(
                PolicyConfig(origin_cost=conditions.origin_cost)
            )
            cache.admission.configure(replace(limits, disabled=self._disabled))
            cache.budget.set_limit(conditions.one_in if self._features.stale else 0)
        before = replace(cache.counters)
        waited = sum(self._run_interval() for _ in range(INTERVALS))
        requests = self._scenario.traffic.requests
        passed_s = requests[self._at - 1].at_s - requests[max(0, self._at - WINDOW - 1)].at_s
        fetches = cache.counters.fetches - before.fetches
        outdated = cache.counters.outdated - before.outdated
        work = cache.admission.floor * fetches
        cost = (waited + work + OUTDATED_WAITS * outdated) / WINDOW
        return Window(
            max(_WINDOW_S_MIN, passed_s),
            cost,
            cache.counters.waits - before.waits,
            fetches,
            outdated,
        )

    def _run_interval(self) -> float:
        """Simulate one interval, and return the waiting time in waits for an unloaded origin."""
        cache, requests = self.cache, self._scenario.traffic.requests
        waits, fetches = cache.counters.waits, cache.counters.fetches
        for request in requests[self._at : self._at + INTERVAL_REQUESTS]:
            cache.handle_request(request)
        self._at += INTERVAL_REQUESTS
        self._fetches.append(cache.counters.fetches - fetches)
        passed_s = requests[self._at - 1].at_s - requests[max(0, self._at - WINDOW)].at_s
        ours = sum(self._fetches) / max(1.0, passed_s) / self._conditions.origin_capacity
        others = self._conditions.origin_load
        cache.origin.set_load(others + (1 - others) * ours)
        return (cache.counters.waits - waits) * cache.origin.factor
