"""Compares a trained actor with the baseline rule on held-out traffic.

The training environment treats objects as independent. The evaluation instead runs the node's own
refresh-ahead code, actor and prefetch budgets in the simulated cache, so a policy cannot win by
exploiting that simplification.
"""

from __future__ import annotations

from itertools import pairwise
from math import inf
from statistics import fmean
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.learning.ppo.observation import compute_space_cost
from neuro.learning.stale.change_history import DATA
from neuro.learning.train.confidence_interval import find_bounds
from neuro.learning.train.service import TrainingResult
from neuro.learning.train.simulation.prediction_annotated_trace import Request, TraceObject
from neuro.learning.train.simulation.simulated_cache import SimulatedCache

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.learning.ppo.actor import Actor
    from neuro.learning.ppo.recording import Visit
    from neuro.learning.train.simulation.simulated_cache import Fetch

BLOCKS: Final = 12
"""Consecutive parts of the held-out traffic, whose paired rewards give the confidence interval."""
HIT_LOSS_MAX: Final = 0.005
"""Hit ratio that a winner may trade for fewer origin requests or less space."""
VALIDATOR_GRACE_S: Final = 3_600
"""Mirrored in zig/src/slab/maintenance/eviction.zig."""


class Prices(NamedTuple):
    """The node's state, from which the costs of origin requests and of space follow."""

    origin_cost: float
    turnover_per_s: float = 0.0


class _Totals(NamedTuple):
    requests: float
    waits: float
    fetches: float
    cost: float


def compare(actor: Actor, visits: Sequence[Visit], first: int, prices: Prices) -> TrainingResult:
    """Return whether an actor has a significantly higher reward on the visits from `first` on."""
    ours, theirs = (_Replay(visits, prices).run(each, first) for each in (actor, None))
    requests = ours[-1].requests - ours[0].requests
    leads = [baseline.cost - trained.cost for trained, baseline in zip(ours, theirs, strict=True)]
    gains = [100 * BLOCKS * (after - before) / requests for before, after in pairwise(leads)]
    lower, upper = find_bounds(gains)
    hits = [1 - (run[-1].waits - run[0].waits) / requests for run in (ours, theirs)]
    fetches = [run[-1].fetches - run[0].fetches for run in (ours, theirs)]
    return TrainingResult(
        lower > 0 and hits[0] >= hits[1] - HIT_LOSS_MAX,
        f"hit ratio {hits[0]:.1%} vs. {hits[1]:.1%} for the baseline on {requests:,} held-out "
        f"requests; origin requests {fetches[0]:,} vs. {fetches[1]:,}; reward per 100 requests "
        f"{fmean(gains):+.1f}, 95% CI {lower:+.1f} to {upper:+.1f}",
    )


class _Replay(SimulatedCache):
    """A simulated cache that serves recorded visits, and sums the costs that define the reward."""

    def __init__(self, visits: Sequence[Visit], prices: Prices) -> None:
        self._latest = latest = [*{visit.object_id: visit for visit in visits}.values()]
        objects = [TraceObject("", int(visit.body_bytes), DATA) for visit in latest]
        super().__init__(objects, [visit.ttl_s for visit in latest], [()] * len(latest))
        self.latencies_s = dict(enumerate(2 * visit.wait_cost - 1 for visit in latest))
        self.prefetch_budget.floor = prices.origin_cost
        self.refresh_ahead.policy.turnover_per_s = prices.turnover_per_s
        self._visits, self._prices = visits, prices
        self._numbers = {visit.object_id: number for number, visit in enumerate(latest)}
        self._mean_bytes = max(1.0, fmean(visit.body_bytes for visit in visits))
        self._occupied: dict[int, tuple[float, float]] = {}
        """For each object, the time up to which its space is paid, and when it is removed."""
        self._cost = self._now_s = 0.0
        self._repeats = 0

    def run(self, actor: Actor | None, first: int) -> list[_Totals]:
        """Replay with the actor from visit `first` on. Return the totals at each block boundary."""
        held_out, totals, counters = len(self._visits) - first, [], self.counters
        ends = [first + held_out * block // BLOCKS for block in range(BLOCKS + 1)]
        repeats, following = [], dict[int, float]()
        for visit in reversed(self._visits):
            repeats.append(int(following.get(visit.object_id, 0)))
            following[visit.object_id] = visit.repeats
        for start, end in pairwise([0, *ends]):
            for visit in self._visits[start:end]:
                self._serve(visit, repeats.pop())
            for number, (_, removed_s) in self._occupied.items():
                self._occupy(number, self._now_s, removed_s)
            requests = counters.requests + self._repeats
            totals.append(_Totals(requests, counters.waits, counters.fetches, self._cost))
            self.refresh_ahead.policy.actor = actor
        return totals

    def set_retained(self, handle: int, *, is_retained: bool) -> None:
        stored = self._handles[handle]
        removed_s = (
            inf if is_retained else self._find_removal_s(stored.number, stored.cached.born_s)
        )
        self._occupy(stored.number, self._now_s, removed_s)

    def evict(self, handle: int, now_s: float) -> None:
        super().evict(handle, now_s)
        self._occupy(self._handles[handle].number, now_s, now_s)

    def _serve(self, visit: Visit, repeats: int) -> None:
        number, waits = self._numbers[visit.object_id], self.counters.waits
        self.handle_request(Request(visit.at_s, number, has_session_cookie=False, candidates=()))
        self._now_s = visit.at_s
        self._repeats += repeats
        self.prefetch_budget.record_requests(
            repeats, int(repeats * visit.body_bytes), 0, visit.at_s
        )
        if self.counters.waits > waits:
            self._cost += visit.wait_cost
            self._fetches[number].waited += repeats
        else:
            self._stored[number].hits += repeats

    def _estimate_transfer_bytes(self, number: int) -> int:
        return int(self._latest[number].transfer_bytes)

    def _fetch(self, fetch: Fetch, now_s: float) -> Fetch:
        number, visit = fetch.number, self._latest[fetch.number]
        is_cached = number in self._occupied and now_s < self._occupied[number][1]
        size_bytes = visit.transfer_bytes if is_cached else visit.body_bytes
        self._cost += self._prices.origin_cost * (1 + size_bytes / self._mean_bytes)
        self._occupy(number, now_s, self._find_removal_s(number, now_s))
        return super()._fetch(fetch, now_s)

    def _find_removal_s(self, number: int, born_s: float) -> float:
        """Return when the slab would remove an object that is not retained."""
        visit = self._latest[number]
        has_validator = visit.transfer_bytes < visit.body_bytes
        grace_s = has_validator * max(visit.ttl_s, VALIDATOR_GRACE_S)
        return born_s + visit.ttl_s + grace_s if self._prices.turnover_per_s else inf

    def _occupy(self, number: int, now_s: float, removed_s: float) -> None:
        """Pay for an object's space until now, and set the time of its removal."""
        paid_s, until_s = self._occupied.get(number, (now_s, now_s))
        size = self._latest[number].body_bytes / self._mean_bytes
        duration_s = max(0.0, min(now_s, until_s) - paid_s)
        self._cost += compute_space_cost(size, duration_s, self._prices.turnover_per_s)
        self._occupied[number] = max(now_s, paid_s), removed_s
