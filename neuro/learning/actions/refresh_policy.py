"""The node's side of the refresh policy that PPO trains: object histories, recording and actor.

`refresh_ahead` requests the decisions and carries them out. This module does no I/O and has no
clock, so the simulator runs it too. See docs/development/internals/ppo.md.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass
from math import isfinite
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.learning.actions.prefetch_budget import Outcomes
from neuro.learning.ppo.observation import (
    IDLE_TTLS_MAX,
    VISIT_TTLS,
    VISITS_MIN,
    Action,
    Costs,
    History,
    compute_space_cost,
    compute_wait_cost,
    observe,
)
from neuro.learning.ppo.recording import Recording, Visit

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.learning.actions.prefetch_budget import PrefetchBudget
    from neuro.learning.ppo.actor import Actor

HISTORIES_MAX: Final = 16_384
"""Objects whose history is kept (about 14 MB), evicted in LRU order."""
_LATENCY_WEIGHT: Final = 0.3
_MEAN_LATENCY_WEIGHT: Final = 0.01


class ObjectState(NamedTuple):
    """Snapshot of a cached object's key, expiry time and refresh cost."""

    key: bytes
    expires_s: float
    size_bytes: int
    """Expected bytes transferred by a refresh; 0 if the origin will return 304."""
    grace_s: float = 0.0
    """The stale-while-revalidate window, during which no client waits."""
    ttl_s: float = 0.0
    body_bytes: int = 0
    is_page: bool = False


@dataclass(slots=True)
class _Object:
    history: History
    handle: int
    repeats: int = 0
    latency_s: float = 0.0


class RefreshPolicy:
    """Records the visits to objects, and chooses their actions once it has an actor."""

    def __init__(self, budget: PrefetchBudget) -> None:
        self.actor: Actor | None = None
        self.is_enabled = True
        self.may_train = True
        self.recording = Recording()
        self.outcomes = Outcomes()
        """Results of the prefetches that the actor chose."""
        self.turnover_per_s = 0.0
        """Share of the cache that is evicted per second; 0 while it has free space."""
        self.is_observed: Callable[[bytes], bool] = lambda _: True
        """Whether the requests for a key are being recorded. If not, the baseline decides."""
        self.states: dict[int, ObjectState] = {}
        """The last requested copy of each object, by handle. It may have been replaced since."""
        self.budget = budget
        self._objects: OrderedDict[bytes, _Object] = OrderedDict()
        self._mean_latency_s = 0.0

    @property
    def needs_requests(self) -> bool:
        """Whether an actor or a future training job uses the recorded requests."""
        return self.is_enabled and (self.may_train or self.actor is not None)

    def record_requests(
        self, handle: int, state: ObjectState, count: int, latency_s: float, now_s: float
    ) -> bool:
        """Record requests for an object, and return whether they begin a visit.

        Args:
            latency_s: The time that one of them waited for the origin, or 0.
        """
        if (known := self._objects.get(state.key)) is None:
            known = self._objects[state.key] = _Object(History(), handle)
            if len(self._objects) > HISTORIES_MAX:
                self.states.pop(self._objects.popitem(last=False)[1].handle, None)
        self.states.pop(known.handle, None)
        self.states[handle], known.handle = state, handle
        if latency_s:
            known.latency_s = _average(known.latency_s, latency_s, _LATENCY_WEIGHT)
            self._mean_latency_s = _average(self._mean_latency_s, latency_s, _MEAN_LATENCY_WEIGHT)
        gap = abs(now_s - known.history.visited_s) / state.ttl_s
        if gap < VISIT_TTLS:
            known.repeats += count
            return False
        self._objects.move_to_end(state.key)
        known.history.add_visit(now_s, state.ttl_s)
        visit = Visit(
            now_s,
            hash(state.key) & 0xFFFF_FFFF,
            state.ttl_s,
            state.body_bytes,
            state.size_bytes,
            compute_wait_cost(known.latency_s, self._mean_latency_s),
            known.repeats,
        )
        self.recording.add(visit, is_return=1 <= gap <= IDLE_TTLS_MAX)
        known.repeats = count - 1
        return True

    def decide(self, state: ObjectState, now_s: float) -> Action | None:
        """Return the action for an expiring or expired object, or None if the baseline decides."""
        if self.actor is None or not self.is_enabled or not self.is_observed(state.key):
            return None
        known, budget = self._objects.get(state.key), self.budget
        if known is None or known.history.visits < VISITS_MIN:
            return None
        idle = max(0.0, now_s - known.history.visited_s) / state.ttl_s
        relative_size = state.body_bytes / max(1.0, budget.mean_bytes)
        costs = Costs(
            compute_wait_cost(known.latency_s, self._mean_latency_s),
            budget.compute_price(state.size_bytes, "refresh"),
            budget.compute_price(state.body_bytes, "refresh"),
            compute_space_cost(relative_size, state.ttl_s, self.turnover_per_s),
        )
        if idle > IDLE_TTLS_MAX or not isfinite(costs.revalidation):  # Infinite if turned off.
            return None
        fresh = max(0.0, state.expires_s - now_s) / state.ttl_s
        features = observe(known.history.summarize(), idle, fresh, costs)
        return self.actor.choose(features, may_evict=not fresh and costs.space > 0)


def _average(mean: float, value: float, weight: float) -> float:
    return mean + (value - mean) * weight if mean else value
