"""Selects the popular objects to check shortly before they expire (refresh-ahead).

For each tracked object, this module records the hits per freshness lifetime. Near expiry, a table
of observed rates gives the probability of another request. The baseline policy refreshes the object
if those odds reach the price that `admission` sets. The PPO agent corrects the odds from the
object's `request_history`. If the requests are periodic, it gets a second decision for the expired
object, shortly before the next one is due. The caller counts hits and performs the fetches.

A limited number of objects is tracked, with second-chance (CLOCK) eviction.
"""

from __future__ import annotations

import heapq
from bisect import bisect
from collections import OrderedDict
from dataclasses import dataclass, field
from math import inf, log, log2
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple, Protocol
from zlib import crc32

from neuro.engine.cache.change_rates import RECORDS_MAX
from neuro.engine.cpu_budget import Level, Load
from neuro.features.learning.actions.admission import SAMPLES_MAX, MovingMean, Outcomes
from neuro.features.learning.actions.request_history import (
    REFRESH,
    REPEATS_MAX,
    REQUESTS_MIN,
    RequestHistory,
)
from neuro.features.learning.ppo.learner import Learner
from neuro.util.record_table import RecordTable
from neuro.util.scaled_clock import to_real_s

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.features.learning.actions.admission import Admission, PrefetchRecord
    from neuro.features.learning.actions.request_history import ObjectState
    from neuro.features.learning.ppo.learner import Choice

LIFETIME_S_MIN: Final = 1.5
"""Shortest TTL that is tracked. Shorter ones would be refreshed constantly."""
LIFETIME_S_MAX: Final = 86_400.0
"""Longest TTL that is tracked. Longer ones are rarely worth it and expire normally."""
HIGH_LOAD_LIFETIME_S_MAX: Final = 3_600.0
"""Longest TTL that is tracked under load. A busy cache evicts most objects with a longer one before
they expire.
"""
USAGE_CHECK_S: Final = 5.0
"""A prefetched object is checked for use after this time, then at growing intervals. Until its
use is known, it counts as wasted and ties up budget.
"""
CERTAIN_PROBABILITY: Final = 0.9
"""Probability of a request from which an object is refreshed although it could be served stale.

Normally, an object that the staleness budget covers needs no refresh, because no client would wait
for it. If a request is almost certain, however, the origin gets the revalidation either way. A
refresh then adds almost no requests, and avoids the risk of an outdated response.
"""
LEAD_SHARE: Final = 1 / 32
LEAD_S_MIN: Final = 1.0
LEAD_S_MAX: Final = 5.0
"""Upper bound of the *lead time*: how long before its expiry an object is refreshed.

The lead time lets the origin respond while the old copy is still fresh. Each object's lead time is
multiplied by 1 to 2, so that objects that were stored together are not refreshed together.
"""
LEAD_S_LEAST: Final = 0.2
"""Minimum lead time when a log is replayed at high speed, since the origin is no faster."""
_EXAMINED_MAX: Final = 4
"""Objects that are examined for removal when one is added."""
HITS_BUCKETS: Final = 8
ACTIVITY_BOUNDS: Final = (0.5, 1.5, 3.0, 5.0, 8.0, 12.0)
BEFORE_BUCKETS: Final = len(ACTIVITY_BOUNDS) + 1
EXPIRY_CELLS: Final = HITS_BUCKETS * BEFORE_BUCKETS
"""Table cells for decisions at expiry. One cell for each number of repeated gaps follows."""
_PRIOR_WEIGHT: Final = 2.0
"""Weight of the prior, in observations."""


class Objects(Protocol):
    """Cache interface for refresh-ahead. A handle is valid until replacement or eviction."""

    def inspect(self, handle: int) -> ObjectState | None:
        """Return an object's current state, or None if it is gone or must not be refreshed."""
        ...

    def pop_hits(self, handle: int) -> int:
        """Return and reset an object's hit count."""
        ...

    def get_requested_s(self, handle: int) -> float:
        """Return the time of an object's last request, or 0 if it is not known."""
        ...

    def retain(self, handle: int) -> None:
        """Let an object compete for space like a fresh one after it has expired."""
        ...

    def track(self, handle: int) -> bool:
        """Start counting an object's hits. Return False if the counter table is full."""
        ...

    def forget(self, handle: int) -> None:
        """Stop counting an object's hits. Its next request leads to `ExpiryPolicy.track` again."""
        ...


class _Forecast(NamedTuple):
    """An estimate of whether an object is requested until `until_s`, whose outcome is not known."""

    cell: int
    until_s: float
    choice: Choice | None = None
    benefit: float = 1.0


@dataclass(slots=True, eq=False)
class TrackedObject:
    """Refresh-ahead state of one cached object."""

    state: ObjectState
    handle: int
    begins_s: float
    due_s: float
    hits: int = 0
    """Hits already collected from the caller's counters."""
    forecasts: tuple[_Forecast, ...] = ()
    would_expire_s: float = 0.0
    """Time until which clients would have had hits without refresh-ahead."""
    first_byte_s: float = 0.0
    """The time to first byte of the last prefetch."""
    record: PrefetchRecord | None = None
    outcomes: Outcomes | None = None
    """Counters that receive this prefetch's result, or None for the refresh counters."""
    is_over: bool = False
    """Whether the tracked lifetime has ended and no new one has begun."""
    is_watched: bool = False
    """Whether the next scheduled event is a usage check rather than the expiry."""
    is_fixed: bool = False
    """Whether the origin sets a fixed expiry time that revalidation does not extend."""
    periodic_s: float = 0.0
    """Time of the decision before the next periodic request, or 0 if none is planned."""


@dataclass(frozen=True, slots=True)
class DueRefresh:
    """An object to refresh now. Report the result with `record_refreshed` or `record_failed`."""

    key: bytes
    handle: int
    tracked: TrackedObject = field(repr=False)
    deadline_s: float
    """Time after which the refresh is no longer worth starting."""
    record: PrefetchRecord


class ExpiryPolicy:
    """Tracker of popular cached objects that decides which to refresh before they expire."""

    def __init__(
        self,
        objects: Objects,
        admission: Admission,
        learner: Learner | None = None,
        *,
        objects_max: int = RECORDS_MAX,
        is_covered: Callable[[bytes], bool] = lambda _: False,
        on_hit_count: Callable[[bytes, int, float, float], None] = lambda *_: None,
        find_load: Callable[[bytes], Load] = lambda _: Load(),
    ) -> None:
        """Create an empty tracker.

        Args:
            is_covered: Whether the staleness budget would serve a key without a wait.
            on_hit_count: Receives a key, its hits, and the start and end of the lifetime that is
                about to end. It also receives 0 hits when the key is no longer tracked.
            find_load: Returns the load of a key's site.
        """
        self.table = RefreshTable()
        self.learner = learner or Learner(REFRESH)
        self._objects_max = objects_max
        self.outcomes = Outcomes()
        self._find_load = find_load
        self.delay_s = 0.0
        """How much later than usual `examine_next` may be called. It adds to the lead time."""
        self._is_covered, self._on_hit_count = is_covered, on_hit_count
        self._objects = objects
        self._admission = admission
        self._tracked: OrderedDict[bytes, TrackedObject] = OrderedDict()
        self._order: list[tuple[float, int, TrackedObject]] = []
        self._histories = RecordTable(RequestHistory, objects_max)
        """The request histories by key hash. They remain after an object is no longer tracked."""
        self._mean_latency_s = MovingMean()
        self._entered = self._swept = 0
        self._random = Random(0)

    def __len__(self) -> int:
        return len(self._tracked)

    def limit_histories(self, count_max: int) -> None:
        """Stop adding request histories at this number. They outlast the cached objects."""
        self._histories.limit_growth(count_max)

    def track(self, handle: int, now_s: float) -> None:
        """Start tracking a cached object that a client requested, to consider refreshing it at
        expiry.

        If an older object with the same key is tracked, this one takes its place. Objects with a
        very short or very long remaining TTL are ignored.
        """
        state = self._objects.inspect(handle)
        if state is None:
            return
        is_low = self._find_load(state.key).level == Level.LOW
        if state.expires_s - now_s > (LIFETIME_S_MAX if is_low else HIGH_LOAD_LIFETIME_S_MAX):
            return
        known = self._tracked.get(state.key)
        if state.expires_s - now_s < LIFETIME_S_MIN:
            if known is None and state.ttl_s >= LIFETIME_S_MIN:
                self._objects.forget(handle)  # A 304 response may extend it under the same handle.
            return
        if known is not None:
            if known.handle != handle:
                self._replace(known, handle, state, now_s)
            return
        if not self._objects.track(handle):
            return
        self._sweep()
        if len(self._tracked) >= self._objects_max:
            self._evict_one()
        self._tracked[state.key] = tracked = TrackedObject(state, handle, now_s, 0)
        self._schedule(tracked, state.expires_s - self._lead_s(state, now_s))

    def adopt(self, handle: int, record: PrefetchRecord, outcomes: Outcomes, now_s: float) -> bool:
        """Track a prefetched object until it is known whether a client used it.

        The result is then counted in `outcomes`, and a use is refunded. Returns False if the object
        is already gone or cannot be tracked.
        """
        state = self._objects.inspect(handle)
        if state is None or state.expires_s <= now_s or not self._objects.track(handle):
            return False
        known = self._tracked.get(state.key)
        if known is not None:
            self._drop(known, keeps_handle=known.handle == handle)
            record.would_expire_s = known.would_expire_s
        elif len(self._tracked) >= self._objects_max:
            self._evict_one()
        tracked = TrackedObject(state, handle, now_s, 0, record=record, outcomes=outcomes)
        self._tracked[state.key] = tracked
        self._watch(tracked, now_s)
        return True

    @property
    def next_due_s(self) -> float:
        """Earliest time at which `examine_next` has work to do; infinity if nothing is tracked."""
        return self._order[0][0] if self._order else inf

    def pop_due(self, now_s: float) -> list[DueRefresh]:
        """Return the results of `examine_next` for all objects that are due."""
        found = []
        while self.next_due_s <= now_s:
            found.append(self.examine_next(now_s))
        return [due for due in found if due is not None]

    def examine_next(self, now_s: float) -> DueRefresh | None:
        """Return the object at `next_due_s` if it is popular enough to revalidate now.

        This also stops tracking an object that is gone or no longer requested. Call it within about
        0.5 s of `next_due_s`.
        """
        due_s, _, tracked = heapq.heappop(self._order)
        if not self._is_current(due_s, tracked):
            return None
        state = self._objects.inspect(tracked.handle)
        if state is not None and state.expires_s > tracked.state.expires_s:
            self._begin_again(tracked, state, now_s)
            if tracked.record is None and not self._is_load_low(state.key):
                self._drop(tracked)  # It was not refreshed, and the tracked set must not grow.
        elif state is None or (tracked.is_over and not tracked.periodic_s):
            self._drop(tracked)
        elif tracked.is_watched:
            self._watch(tracked, now_s)
        elif tracked.is_over:
            if self._await_period(tracked, now_s):
                return _make_due(tracked, now_s + state.ttl_s / 2)
        elif self._end_lifetime(tracked, now_s):
            return _make_due(tracked, state.expires_s)
        return None

    def record_refreshed(self, due: DueRefresh, now_s: float) -> None:
        """Record that the origin responded to a refresh, and schedule the object's next one.

        A response that did not extend the expiry time counts as a failure. If the response replaced
        the object, call `track` for the new one instead.
        """
        tracked = due.tracked
        state = self._objects.inspect(tracked.handle)
        if state is None:
            return  # The object has been replaced or removed.
        if state.expires_s > tracked.state.expires_s:
            self._enter_lifetime(tracked, state, now_s)
        else:
            tracked.is_fixed = True
            self.record_failed(due)

    def record_latency(self, key: bytes, latency_s: float) -> None:
        """Record the duration of a refresh, for which a client would otherwise have waited."""
        self._mean_latency_s.add(latency_s)
        if (history := self._histories.get(hash(key))) is not None:
            history.latency_s = latency_s
            self._histories[hash(key)] = history

    def record_failed(self, due: DueRefresh) -> None:
        """Record a refresh without a usable response, which is never refunded."""
        due.tracked.record = None
        self.outcomes.failed += 1

    def record_cancelled(self, due: DueRefresh) -> None:
        """Record that a refresh was not sent, and refund its cost."""
        due.tracked.record = None
        due.record.payment.cancel()

    # ------------------------------------------------------------- helpers

    def _schedule(self, tracked: TrackedObject, due_s: float) -> None:
        tracked.due_s = due_s
        self._entered += 1
        heapq.heappush(self._order, (due_s, self._entered, tracked))
        # Rescheduling or dropping an object leaves its old entry in the heap. Remove such entries,
        # because each would keep its object in memory for up to a day.
        if len(self._order) > len(self._tracked) * 5 // 4 + _EXAMINED_MAX:
            self._order = [each for each in self._order if self._is_current(each[0], each[2])]
            self._order = [*{each[2]: each for each in self._order}.values()]  # One per object.
            heapq.heapify(self._order)

    def _is_current(self, due_s: float, tracked: TrackedObject) -> bool:
        return tracked.due_s == due_s and self._tracked.get(tracked.state.key) is tracked

    def _sweep(self) -> None:
        """Drop a few objects that have left the cache, and from which nothing can be learned."""
        for _ in range(min(_EXAMINED_MAX, len(self._order))):
            self._swept = (self._swept + 1) % len(self._order)
            due_s, _, tracked = self._order[self._swept]
            if tracked.forecasts or tracked.record or tracked.would_expire_s:
                continue
            if self._is_current(due_s, tracked) and self._objects.inspect(tracked.handle) is None:
                self._drop(tracked)

    def _watch(self, tracked: TrackedObject, now_s: float) -> None:
        """Settle a prefetch at its first hit, which is its full benefit, or check again later."""
        state, age_s = tracked.state, now_s - tracked.begins_s
        tracked.hits = self._pop_hits(tracked)
        # An earlier hit avoids no miss, but a later one still may.
        is_decided = (
            tracked.record is not None and tracked.record.would_expire_s <= tracked.begins_s
        )
        if tracked.hits and age_s and is_decided:
            self._settle(tracked, tracked.hits, now_s)
        end_s = min(state.expires_s, tracked.begins_s + LIFETIME_S_MAX) - self._lead_s(state, now_s)
        check_s = now_s + max(to_real_s(USAGE_CHECK_S), age_s)
        tracked.is_watched = tracked.record is not None and check_s < end_s
        self._schedule(tracked, check_s if tracked.is_watched else end_s)

    def _end_lifetime(self, tracked: TrackedObject, now_s: float) -> bool:
        """Close the current lifetime, and return whether a refresh was admitted."""
        state, hits = tracked.state, self._pop_hits(tracked)
        requested_s = self._find_requested_s(tracked, hits)
        self._learn(tracked, requested_s)
        would_expire_s = max(state.expires_s + state.grace_s, tracked.would_expire_s)
        if tracked.record is not None:
            self._settle(tracked, hits, now_s)
            would_expire_s = tracked.would_expire_s
        history = self._histories.get(hash(state.key)) or RequestHistory()
        activity = history.compute_activity(state)
        is_popular = history.is_popular(state, hits, activity)
        if hits:
            history.add_lifetime(state, hits, requested_s)
            self._histories[hash(state.key)] = history
        tracked.is_over = True
        self._on_hit_count(state.key, hits, tracked.begins_s, state.expires_s)
        # Requests within the stale window would not wait, so they add no benefit.
        share = max(0.0, 1 - state.grace_s / (state.expires_s - tracked.begins_s))
        forecast = _Forecast(cell_of(hits, activity), state.expires_s + state.ttl_s, None, share)
        is_ending = state.expires_s - now_s <= 2 * LEAD_S_MAX
        has_hits = hits >= self._find_hits_min(state.key)
        may_refresh = has_hits and share and is_ending and not tracked.is_fixed
        if may_refresh and is_popular:
            features = history.describe(state, hits, now_s)
            forecast = self._decide(tracked, forecast, features, would_expire_s)
        tracked.forecasts = (forecast,)
        # One lifetime later, it is known whether the object was requested again.
        due_s = forecast.until_s - 2 * self._lead_s(state, now_s)
        if may_refresh and history.repeats and tracked.record is None:
            self._plan_period(tracked, history, forecast.choice, now_s)
        self._schedule(tracked, min(due_s, tracked.periodic_s or inf))
        return tracked.record is not None

    def _plan_period(
        self, tracked: TrackedObject, history: RequestHistory, choice: Choice | None, now_s: float
    ) -> None:
        """Plan a second decision for an object that a client polls less often than once per TTL.

        A refresh at expiry would be wasted, because that copy would also expire before the next
        poll. The decision is therefore made about half a TTL before the poll is expected. For
        example, with a TTL of 60 s and a poll every 300 s, it is made about 270 s after the last
        poll.
        """
        state = tracked.state
        expected_s = history.requested_s + history.gap * state.ttl_s
        at_s = expected_s - (state.ttl_s - self._lead_s(state, now_s)) / 2
        is_decided = choice is not None and (choice.learned_acts or at_s <= now_s)
        is_after_expiry = expected_s > state.expires_s + state.grace_s
        if is_after_expiry and not is_decided and self.learner.mode != "baseline":
            tracked.periodic_s = at_s
            self._objects.retain(tracked.handle)

    def _await_period(self, tracked: TrackedObject, now_s: float) -> bool:
        """Make the planned decision once it is due, and return whether a refresh was admitted."""
        state = tracked.state
        if now_s < tracked.periodic_s:
            # If a client revalidates the object in the meantime, its handle stays the same and
            # nothing reports that. The object is therefore inspected every half TTL.
            self._schedule(tracked, min(tracked.periodic_s, now_s + state.ttl_s / 2))
            return False
        tracked.periodic_s = 0
        history = self._histories.get(hash(state.key))
        if history is not None and history.repeats and self._is_load_low(state.key):
            forecast = _Forecast(EXPIRY_CELLS + history.repeats - 1, now_s + state.ttl_s)
            would_expire_s = max(state.expires_s + state.grace_s, tracked.would_expire_s)
            features = history.describe(state, 0, now_s)
            tracked.forecasts += (self._decide(tracked, forecast, features, would_expire_s),)
        self._schedule(tracked, now_s + state.ttl_s)
        return tracked.record is not None

    def _decide(
        self,
        tracked: TrackedObject,
        forecast: _Forecast,
        features: Sequence[float],
        would_expire_s: float,
    ) -> _Forecast:
        """Let the policy in effect decide, and set `tracked.record` if the budget admits a refresh.

        Returns:
            `forecast`, with the choice if there was one.
        """
        state, p = tracked.state, self.table.probability(forecast.cell) * forecast.benefit
        price = self._admission.compute_price(state.key, state.size_bytes, "refresh")
        if price == inf or (p < CERTAIN_PROBABILITY and self._is_covered(state.key)):
            return forecast
        odds = p / (1 - p)
        baseline_acts = forecast.cell < EXPIRY_CELLS and odds >= price
        choice = self.learner.decide(features, log(odds), price, baseline_acts=baseline_acts)
        if choice.acts:
            p = max(p, price / (1 + price))  # The policy expects at least to break even.
            tracked.record = self._admission.try_charge(state.key, p, would_expire_s)
            if tracked.record is None:  # The budget would have stopped the other policy too.
                choice = choice._replace(baseline_acts=False, learned_acts=False, acts=False)
        return _Forecast(forecast.cell, forecast.until_s, choice, forecast.benefit)

    def _find_requested_s(self, tracked: TrackedObject, hits: int) -> float:
        """Return the time of the last of an object's `hits`, or infinity if there were none."""
        return (self._objects.get_requested_s(tracked.handle) or tracked.begins_s) if hits else inf

    def _enter_lifetime(self, tracked: TrackedObject, state: ObjectState, now_s: float) -> None:
        tracked.state = state
        tracked.begins_s = now_s
        tracked.is_over = tracked.is_watched = False
        tracked.periodic_s = 0
        self._schedule(tracked, state.expires_s - self._lead_s(state, now_s))

    def _begin_again(self, tracked: TrackedObject, state: ObjectState, now_s: float) -> None:
        """Start a new lifetime after a client request or a peer revalidated the object."""
        if tracked.is_over:
            self._learn(tracked, state.expires_s - state.ttl_s)
            self._record_miss(tracked, now_s)
        self._enter_lifetime(tracked, state, now_s)

    def _replace(
        self, tracked: TrackedObject, handle: int, state: ObjectState, now_s: float
    ) -> None:
        """Switch to the object that replaced the tracked one after a miss or a refresh."""
        old, tracked.handle = tracked.handle, handle
        is_late = tracked.is_over and tracked.record is None
        if is_late:
            self._learn(tracked, now_s)
            self._record_miss(tracked, now_s)
        self._objects.forget(old)
        if self._objects.track(handle):
            self._enter_lifetime(tracked, state, now_s)
        else:
            self._drop(tracked)

    def _learn(self, tracked: TrackedObject, requested_s: float) -> None:
        """Resolve an object's forecasts with the time of a request, or infinity for none."""
        for cell, until_s, choice, benefit in tracked.forecasts:
            self.table.record_outcome(cell, was_requested=requested_s <= until_s)
            if choice is not None:
                history = self._histories.get(hash(tracked.state.key))
                latency_s = (history and history.latency_s) or self._mean_latency_s.value
                self.learner.observe(choice, benefit * (requested_s <= until_s), latency_s)
        tracked.forecasts = ()

    def _settle(self, tracked: TrackedObject, hits: int, now_s: float) -> None:
        """Count the current prefetch as used or wasted, and refund it if it has avoided a miss.

        That depends on when its hits came, but only their number is known. They are therefore
        assumed to have come at random times.
        """
        record, tracked.record = tracked.record, None
        if record is None:
            return
        lifetime_s = tracked.state.expires_s - tracked.begins_s
        if hits:
            # Draw the time of the first hit after the copy would have expired without prefetching.
            gap_s = (now_s - tracked.begins_s) * (1 - self._random.random() ** (1 / hits))
            at_s = max(tracked.begins_s, record.would_expire_s) + gap_s
            record.record_hit(at_s if at_s <= now_s else tracked.begins_s, lifetime_s)
        tracked.would_expire_s = record.would_expire_s
        tracked.first_byte_s = record.first_byte_s
        (tracked.outcomes or self.outcomes).record_end(record)
        tracked.outcomes = None

    def _record_miss(self, tracked: TrackedObject, now_s: float) -> None:
        """Charge a client miss that would have been a hit without refresh-ahead."""
        if tracked.would_expire_s > now_s:
            self._admission.record_lost_hit(tracked.state.key, tracked.first_byte_s)
        tracked.would_expire_s = 0

    def _lead_s(self, state: ObjectState, now_s: float) -> float:
        jitter = crc32(state.key) % 256 / 256
        least_s = max(LEAD_S_LEAST, to_real_s(LEAD_S_MIN))
        lead_s = min(to_real_s(LEAD_S_MAX), (state.expires_s - now_s) * LEAD_SHARE)
        lead_s = least_s if lead_s <= least_s else lead_s * (1 + jitter)
        return max(lead_s, least_s + min(self.delay_s, state.ttl_s / 4))

    def _is_load_low(self, key: bytes) -> bool:
        """Whether the load of learning is low for the site of an object."""
        return self._find_load(key).level == Level.LOW

    def _find_hits_min(self, key: bytes) -> int:
        """Return how many hits an object needs within one TTL to be considered for a refresh."""
        load = self._find_load(key)
        return 0 if load.level == Level.LOW else count_requests_min(load)

    def _pop_hits(self, tracked: TrackedObject) -> int:
        hits = tracked.hits + self._objects.pop_hits(tracked.handle)
        tracked.hits = 0
        return hits

    def _drop(self, tracked: TrackedObject, *, keeps_handle: bool = False) -> None:
        hits = self._pop_hits(tracked)
        self._learn(tracked, self._find_requested_s(tracked, hits))
        self._settle(tracked, hits, tracked.due_s)
        if not keeps_handle:
            self._objects.forget(tracked.handle)
        self._tracked.pop(tracked.state.key, None)
        self._on_hit_count(tracked.state.key, 0, 0, 0)

    def _evict_one(self) -> None:
        """Evict the oldest object without recent hits, or the last one examined."""
        key, tracked = next(iter(self._tracked.items()))
        for _ in range(_EXAMINED_MAX):
            hits = self._objects.pop_hits(tracked.handle)
            if not hits:
                break
            tracked.hits += hits
            self._tracked.move_to_end(key)
            key, tracked = next(iter(self._tracked.items()))
        self._drop(tracked)


def _make_due(tracked: TrackedObject, deadline_s: float) -> DueRefresh:
    assert tracked.record is not None
    return DueRefresh(tracked.state.key, tracked.handle, tracked, deadline_s, tracked.record)


# The probability of another request is learned from observation. It needs no client history and
# adapts to the site: a news page and an archive get different rates.


def cell_of(hits: int, activity: float) -> int:
    """Map an expiring object's request counts to an index into `RefreshTable`.

    The counts are bucketed logarithmically, so that similarly popular objects share one learned
    probability of being requested again.

    Args:
        hits: Requests in the ending freshness lifetime, including the one that stored the object.
        activity: Decayed count of the earlier lifetimes that had requests.
    """
    row = min(HITS_BUCKETS - 1, int(1.5 * log2(1 + hits)))
    return row * BEFORE_BUCKETS + bisect(ACTIVITY_BOUNDS, activity)


class RefreshTable:
    """Learned probabilities that an expiring object is requested within its next lifetime.

    56 cells are indexed by past hit counts, and 4 by how often a gap has repeated. Call
    `probability` at a decision and `record_outcome` once the outcome is known, whether or not the
    object was refreshed.
    """

    def __init__(self) -> None:
        self._seen = [0.0] * (EXPIRY_CELLS + REPEATS_MAX)
        self._requested = [0.0] * (EXPIRY_CELLS + REPEATS_MAX)

    def probability(self, cell: int) -> float:
        """Estimate the probability that an expiring object is requested again within one more TTL.

        `cell` is the object's popularity bucket from `cell_of`. The result is strictly between 0
        and 1.
        """
        # The prior: one request is weak evidence, and requests in many lifetimes are strong.
        row, column = divmod(cell, BEFORE_BUCKETS)
        odds = 2 ** (row / 1.5) * (1 + column) / 4 if cell < EXPIRY_CELLS else 3**column / 2
        prior = odds / (odds + 1)
        return (self._requested[cell] + prior * _PRIOR_WEIGHT) / (self._seen[cell] + _PRIOR_WEIGHT)

    def record_outcome(self, cell: int, *, was_requested: bool) -> None:
        """Record whether an expired object was requested again within one more TTL.

        `cell` is the popularity bucket (`cell_of`) that the object had at expiry.
        """
        self._seen[cell] += 1
        self._requested[cell] += was_requested
        if self._seen[cell] >= SAMPLES_MAX:
            self._seen[cell] /= 2
            self._requested[cell] /= 2

    def rows(self) -> list[list[float]]:
        """Return all probabilities for display: rows by recent hits, columns by activity."""
        return [
            [
                round(self.probability(row * BEFORE_BUCKETS + column), 3)
                for column in range(BEFORE_BUCKETS)
            ]
            for row in range(HITS_BUCKETS)
        ]


def count_requests_min(load: Load) -> int:
    """Return the requests that an object needs to be tracked. Overload leaves the most popular."""
    if load.level == Level.LOW:
        return 1
    return max(REQUESTS_MIN, round(1 / load.share))
