"""Selects the popular objects to revalidate shortly before they expire (refresh-ahead).

For each tracked object, this module counts the hits per *lifetime*, that is, per TTL period. Near
expiry, a table of observed rates gives the probability `p` of another request. The hand-written
baseline policy refreshes the object if the odds, `p / (1 - p)`, reach the *price* that `admission`
sets. A policy that is trained with PPO corrects the odds from the object's `request_history`. If a
client polls the object at regular intervals, that policy decides a second time, after the expiry
and shortly before the next poll. The caller counts hits and performs the fetches.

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
"""An object with less than this left of its TTL is not revalidated ahead of its expiry, because it
would be revalidated constantly.
"""
LIFETIME_S_MAX: Final = 86_400.0
"""An object with more than this left of its TTL is not tracked for revalidation ahead of its
expiry. That is rarely worth it, so the object expires normally.
"""
HIGH_LOAD_LIFETIME_S_MAX: Final = 3_600.0
"""Under high load, an object with more than this left of its TTL is not tracked for revalidation
ahead of its expiry. A busy cache evicts most such objects before they expire.
"""
USAGE_CHECK_S: Final = 5.0
"""The time after a prefetch at which the node first checks whether a client has requested the
object. Later checks follow at growing intervals. The cost of a prefetch returns to the prefetch
budget only once its use is known.
"""
CERTAIN_PROBABILITY: Final = 0.9
"""From this probability of another request, an object is revalidated before it expires, even if it
could be served stale afterward.

Normally, an object that may be served stale needs no early revalidation, because no client would
wait for it. If a request is almost certain, however, the origin gets the revalidation either way.
Sending it early then adds almost no requests, and avoids the risk of serving outdated content.
"""
LEAD_SHARE: Final = 1 / 32
LEAD_S_MIN: Final = 1.0
LEAD_S_MAX: Final = 5.0
"""Upper bound of the *lead time*: how long before its expiry an object is refreshed.

The lead time lets the origin respond while the old copy is still fresh. Each object's lead time is
multiplied by 1 to 2, so that objects that were stored together are not refreshed together.
"""
LEAD_S_LEAST: Final = 0.2
"""The least time before its expiry at which an object is refreshed. This matters when a log is
replayed at high speed, which shortens all other intervals but does not make the origin faster.
"""
_EXAMINED_MAX: Final = 4
"""When refresh-ahead starts tracking an object, it examines at most this many tracked ones to find
one that it can drop. This bounds the work per object.
"""
HITS_BUCKETS: Final = 8
ACTIVITY_BOUNDS: Final = (0.5, 1.5, 3.0, 5.0, 8.0, 12.0)
BEFORE_BUCKETS: Final = len(ACTIVITY_BOUNDS) + 1
EXPIRY_CELLS: Final = HITS_BUCKETS * BEFORE_BUCKETS
"""The number of cells for decisions at expiry in the table of request probabilities: one for each
combination of an object's recent hits and its earlier popularity.

The cells after these are for polled objects, by how often the polling interval has repeated.
"""
_PRIOR_WEIGHT: Final = 2.0
"""The built-in initial estimate of a request probability counts as this many observations, so real
observations soon outweigh it.
"""


class Objects(Protocol):
    """What refresh-ahead, which revalidates popular objects before they expire, needs from the
    cache.

    A *handle* identifies one cached object, and is valid until that is replaced or evicted.
    """

    def inspect(self, handle: int) -> ObjectState | None:
        """Return a cached object's key, expiry time and revalidation cost, or None if it is gone or
        must not be revalidated in the background.
        """
        ...

    def pop_hits(self, handle: int) -> int:
        """Return and reset an object's hit count."""
        ...

    def get_requested_s(self, handle: int) -> float:
        """Return the time of an object's last request, or 0 if it is not known."""
        ...

    def retain(self, handle: int) -> None:
        """Keep the cache from evicting an object first just because it has expired. It then
        competes for space like a fresh object.
        """
        ...

    def track(self, handle: int) -> bool:
        """Start counting an object's hits. Return False if the counter table is full."""
        ...

    def forget(self, handle: int) -> None:
        """Stop counting an object's hits. At its next request, the object is reported as new, and
        passed to `ExpiryPolicy.track` again.
        """
        ...


class _Forecast(NamedTuple):
    """A pending prediction of whether a client requests an expiring object by `until_s`.

    Once the outcome is known, it updates `cell` in the table of request probabilities. It also
    trains the learned policy, if that has made a `choice` about refreshing the object.
    """

    cell: int
    until_s: float
    choice: Choice | None = None
    benefit: float = 1.0


@dataclass(slots=True, eq=False)
class TrackedObject:
    """The hits and the pending decisions for one cached object that may be revalidated shortly
    before it expires.
    """

    state: ObjectState
    handle: int
    begins_s: float
    due_s: float
    hits: int = 0
    """The object's hits in its current TTL period that have already been read from the hit
    counters, which reset when they are read.
    """
    forecasts: tuple[_Forecast, ...] = ()
    would_expire_s: float = 0.0
    """The Unix time at which the object would have expired if it had never been fetched early. A
    miss before that time is one that the early fetch has caused.
    """
    first_byte_s: float = 0.0
    """The time to first byte of the last prefetch."""
    record: PrefetchRecord | None = None
    outcomes: Outcomes | None = None
    """The statistics in which the object's pending prefetch is counted as used or wasted. None
    selects those for revalidations ahead of expiry.
    """
    is_over: bool = False
    """Whether the object's TTL period has been evaluated, shortly before its expiry, and no
    revalidation has started a new period since.
    """
    is_watched: bool = False
    """Whether the object was prefetched, and its next timer only checks whether a client has used
    it. Otherwise, the next timer is for its expiry.
    """
    is_fixed: bool = False
    """Whether the origin sets a fixed expiry time that revalidation does not extend."""
    periodic_s: float = 0.0
    """For an object that a client polls regularly, the Unix time at which to decide whether to
    refresh it for the next poll. It is 0 if no such decision is planned.
    """


@dataclass(frozen=True, slots=True)
class DueRefresh:
    """A cached object that was selected for revalidation now, before a client has to wait for it.

    Report the result with `record_refreshed`, `record_failed` or `record_cancelled`.
    """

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
        """Create a tracker that selects cached objects for revalidation before they expire.

        Args:
            is_covered: Whether the object with a key would be served stale after its expiry, so
                that no client would wait for it.
            on_hit_count: Receives a key, its hits, and the start and end of the TTL period that is
                about to end. It also receives 0 hits when the key is no longer tracked.
            find_load: Returns how short of CPU time learning is for the site of a key.
        """
        self.table = RefreshTable()
        self.learner = learner or Learner(REFRESH)
        self._objects_max = objects_max
        self.outcomes = Outcomes()
        self._find_load = find_load
        self.delay_s = 0.0
        """How late the timers of expiring objects may be processed, because work is batched under
        load. Refreshes are scheduled earlier by this time, so that they still precede the expiry.
        """
        self._is_covered, self._on_hit_count = is_covered, on_hit_count
        self._objects = objects
        self._admission = admission
        self._tracked: OrderedDict[bytes, TrackedObject] = OrderedDict()
        self._order: list[tuple[float, int, TrackedObject]] = []
        self._histories = RecordTable(RequestHistory, objects_max)
        """A summary of the past requests for each cache key, by key hash. It remains after the
        object is no longer tracked, so that its popularity is known when it is cached again.
        """
        self._mean_latency_s = MovingMean()
        self._entered = self._swept = 0
        self._random = Random(0)

    def __len__(self) -> int:
        return len(self._tracked)

    def limit_histories(self, count_max: int) -> None:
        """Limit the number of cache keys whose past requests are remembered.

        These histories outlast the cached objects, so the size of the cache does not limit them.
        """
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
        """Track a prefetched object until it is known whether a client has used it.

        The prefetch is then counted as used or wasted in `outcomes`. If it has avoided a miss, its
        cost returns to the prefetch budget. Returns False if the object is already gone or cannot
        be tracked.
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
        """The Unix time of the earliest timer of any tracked object, such as that for its expiry.
        Call `examine_next` then. It is infinity if nothing is tracked.
        """
        return self._order[0][0] if self._order else inf

    def pop_due(self, now_s: float) -> list[DueRefresh]:
        """Process all tracked objects whose timer is due, and return those to revalidate now."""
        found = []
        while self.next_due_s <= now_s:
            found.append(self.examine_next(now_s))
        return [due for due in found if due is not None]

    def examine_next(self, now_s: float) -> DueRefresh | None:
        """Process the tracked object with the earliest timer, and return it if it is about to
        expire and is popular enough to revalidate now.

        This also stops tracking an object that is gone or no longer requested. Call it within about
        0.5 s of `next_due_s`, the time of that timer.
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
        """Record that the origin has responded to the early revalidation of an object, and schedule
        the decision about the next one.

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
        """Record how long the origin took to revalidate an object in the background. A client would
        otherwise have waited that long, so this is the benefit of the next refresh.
        """
        self._mean_latency_s.add(latency_s)
        if (history := self._histories.get(hash(key))) is not None:
            history.latency_s = latency_s
            self._histories[hash(key)] = history

    def record_failed(self, due: DueRefresh) -> None:
        """Record that a background revalidation got no usable response. Its cost does not return to
        the prefetch budget, because the origin has had the work.
        """
        due.tracked.record = None
        self.outcomes.failed += 1

    def record_cancelled(self, due: DueRefresh) -> None:
        """Record that a queued revalidation was not sent, and return its cost to the prefetch
        budget.
        """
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
        """Examine the next few tracked objects, and stop tracking those that have left the cache.

        An object stays tracked while a prediction or a prefetch for it still awaits its outcome.
        """
        for _ in range(min(_EXAMINED_MAX, len(self._order))):
            self._swept = (self._swept + 1) % len(self._order)
            due_s, _, tracked = self._order[self._swept]
            if tracked.forecasts or tracked.record or tracked.would_expire_s:
                continue
            if self._is_current(due_s, tracked) and self._objects.inspect(tracked.handle) is None:
                self._drop(tracked)

    def _watch(self, tracked: TrackedObject, now_s: float) -> None:
        """Check whether a client has requested a prefetched object, and schedule the next check.

        If no copy was cached before the prefetch, the first hit is the only miss that it can avoid,
        so the prefetch is counted as used at once. The intervals between checks double until the
        expiry.
        """
        state, age_s = tracked.state, now_s - tracked.begins_s
        tracked.hits = self._pop_hits(tracked)
        # A hit before the previous copy would have expired avoids no miss, but a later one still
        # may.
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
        """Evaluate an object shortly before its TTL ends: record its hits, and decide on a refresh.

        Returns:
            Whether the object is to be revalidated now. The prefetch budget has then been charged.
        """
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
        """Decide whether to refresh an expired object just before a client is expected to poll it.

        If it is too early for that, only schedule another call. Returns whether the object is to be
        revalidated now.
        """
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
        """Decide whether to revalidate an object now, with the learned or the hand-written policy.

        If so, charge the site's prefetch budget, and set `tracked.record`. That stays None if the
        budget is spent.

        Returns:
            `forecast`, with the choices of both policies if a refresh was considered. They are
            scored once it is known whether a client has requested the object.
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
        """Start tracking a new TTL period of an object that was revalidated for a client or a peer,
        and not by refresh-ahead.
        """
        if tracked.is_over:
            self._learn(tracked, state.expires_s - state.ttl_s)
            self._record_miss(tracked, now_s)
        self._enter_lifetime(tracked, state, now_s)

    def _replace(
        self, tracked: TrackedObject, handle: int, state: ObjectState, now_s: float
    ) -> None:
        """Continue tracking a cache key with the new object that a miss or a refresh has stored."""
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
        """Compare the pending predictions for an expiring object with what has happened, and update
        the request probabilities and the learned policy.

        `requested_s` is the Unix time at which the object was requested again, or infinity if it
        was not.
        """
        for cell, until_s, choice, benefit in tracked.forecasts:
            self.table.record_outcome(cell, was_requested=requested_s <= until_s)
            if choice is not None:
                history = self._histories.get(hash(tracked.state.key))
                latency_s = (history and history.latency_s) or self._mean_latency_s.value
                self.learner.observe(choice, benefit * (requested_s <= until_s), latency_s)
        tracked.forecasts = ()

    def _settle(self, tracked: TrackedObject, hits: int, now_s: float) -> None:
        """Count an object's pending prefetch as used or wasted. If it has avoided a miss, return
        its cost to the prefetch budget.

        Only a hit after the previous copy would have expired is an avoided miss. The times of the
        hits are not known, only their number, so they are assumed to have come at random times.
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
        """Charge the prefetch budget for a client's miss if an early refresh has caused it. An
        object that is refreshed early also expires early.
        """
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
        """Whether learning has enough CPU time to do all its work for the site of a cache key."""
        return self._find_load(key).level == Level.LOW

    def _find_hits_min(self, key: bytes) -> int:
        """Return how many hits an object needs within one TTL to be considered for revalidation
        before it expires. The number rises with the load, to save CPU time.
        """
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
        """Stop tracking one object, to make room for another (second-chance eviction).

        This drops the oldest object without recent hits. If the few oldest all have hits, it drops
        the next one anyway.
        """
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
        hits: Requests in the TTL period that is ending, including the one that stored the object.
        activity: The number of earlier TTL periods that had requests, with older ones weighted
            less.
    """
    row = min(HITS_BUCKETS - 1, int(1.5 * log2(1 + hits)))
    return row * BEFORE_BUCKETS + bisect(ACTIVITY_BOUNDS, activity)


class RefreshTable:
    """Learned probabilities that an expiring object is requested again within one more TTL.

    Similar objects share a cell of the table. 56 cells are selected by past hit counts. 4 more are
    for objects that a client polls, by how often the polling interval has repeated. Call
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
        """Return the learned probabilities that an expiring object is requested again, for display.

        Rows are by the hits in its last TTL period, and columns by how many earlier periods had
        requests.
        """
        return [
            [
                round(self.probability(row * BEFORE_BUCKETS + column), 3)
                for column in range(BEFORE_BUCKETS)
            ]
            for row in range(HITS_BUCKETS)
        ]


def count_requests_min(load: Load) -> int:
    """Return how many requests an object needs before it is tracked for revalidation ahead of
    expiry.

    One suffices at low load. The number rises with the load, so that an overloaded node spends CPU
    time only on the most popular objects.
    """
    if load.level == Level.LOW:
        return 1
    return max(REQUESTS_MIN, round(1 / load.share))
