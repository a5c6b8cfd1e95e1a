"""Discrete-event simulation of a cache with expiry, stale serving and prefetching.

It uses the production budget of origin time, admission, refresh-ahead and staleness budget, and
knows when each object really changes. Capacity is unlimited, so eviction is not modeled.
"""

from __future__ import annotations

import heapq
from bisect import bisect
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from bench.simulation.simulated_budget import SimulatedBudget
from bench.simulation.simulated_origin import BASELINE_LATENCY_S, SimulatedOrigin
from neuro.abi.records import Charges
from neuro.engine.cache.change_rates import PAGE, ChangeRates
from neuro.features.freshness.sending.prefetch_budget import PrefetchBudget
from neuro.features.learning.actions.admission import Admission, MovingMean, Outcomes
from neuro.features.learning.actions.expiry import ExpiryPolicy
from neuro.features.learning.actions.request_history import ObjectState

if TYPE_CHECKING:
    from collections.abc import Sequence

    from bench.simulation.prediction_annotated_trace import Request, TraceObject
    from neuro.engine.cache.change_rates import CachedCopy
    from neuro.features.learning.actions.admission import PrefetchRecord
    from neuro.features.learning.actions.expiry import DueRefresh

Changes = tuple[float, ...] | None
"""Sorted times at which an object changes, or None if it changes on every request."""
PREFETCH_DELAY_S: Final = 0.5
"""Delay between a request and the start of the prefetches that it triggers."""
TICK_REQUESTS: Final = 10
"""Requests per budget update, which models the node's bulk counting."""


@dataclass(slots=True)
class CacheCounters:
    """Cumulative request, wait and origin fetch counts of a simulated cache."""

    requests: int = 0
    pages: int = 0
    files: int = 0
    """The requests that refill the staleness budgets: anonymous ones for pages, and all others."""
    waits: int = 0
    fetches: int = 0
    """Origin requests, including background requests."""
    outdated: int = 0
    """Stale responses whose content had changed at the origin."""
    sent_bytes: int = 0
    page_waits: int = 0
    page_fetches: int = 0
    views: int = 0
    view_waits: int = 0
    outdated_views: int = 0
    """People's page views, those that waited, and the outdated ones, also within their TTL."""
    crawls: int = 0
    crawl_waits: int = 0


@dataclass(slots=True, eq=False)
class Stored:
    """A cached response."""

    number: int
    cached: CachedCopy
    handle: int
    hits: int = 0
    requested_s: float = 0.0
    is_tracked: bool = False


@dataclass(slots=True, eq=False)
class Fetch:
    """An origin request in progress."""

    number: int
    is_background: bool = False
    served_stale: int = 0
    served_checked: int = 0
    waited: int = 0
    due: DueRefresh | None = None
    record: PrefetchRecord | None = None
    is_check: bool = False
    """Whether the plan of a site with checks has sent it, and charges it."""


class SimulatedCache:
    """Simulated cache of one site, which also serves as the object view for refresh-ahead."""

    def __init__(
        self,
        objects: Sequence[TraceObject],
        lifetimes_s: Sequence[float],
        changes: Sequence[Changes],
    ) -> None:
        self.counters = CacheCounters()
        self.origin = SimulatedOrigin()
        self.rates = ChangeRates()
        self.prefetch_budget = PrefetchBudget(0)
        self.admission = Admission(lambda _: self.prefetch_budget)
        self.budget = SimulatedBudget(self.rates)
        self.refresh_ahead = ExpiryPolicy(self, self.admission, is_covered=self._is_covered)
        self.predicted = Outcomes()
        self._objects, self._lifetimes_s, self._changes = objects, lifetimes_s, changes
        self._stored: dict[int, Stored] = {}
        self._handles: dict[int, Stored] = {}
        self._fetches: dict[int, Fetch] = {}
        self._completions: list[tuple[float, int]] = []
        self._changed_share = MovingMean(1.0)
        self._sent_bytes = self._handle_count = self._page_count = self._file_count = 0
        self._wake_s = inf

    def handle_request(self, request: Request) -> None:
        """Simulate a client request and the prefetches that it triggers."""
        now_s, number, candidates = request.at_s, request.object_index, request.candidates
        self._catch_up(now_s)
        stored, size_bytes = self._stored.get(number), self._objects[number].size_bytes
        has_waited = False
        if stored is not None and (
            self._is_fresh(stored, now_s) or self._serve_stale(stored, request)
        ):
            self._count(stored, now_s)
        else:
            has_waited = True
            self.counters.page_waits += self._objects[number].kind == PAGE
            (self._fetches.get(number) or self._fetch(Fetch(number), now_s)).waited += 1
        if request.is_view:
            self.counters.views += 1
            self.counters.view_waits += has_waited
            if stored is not None and not has_waited:
                self.counters.outdated_views += self._has_changed(stored, now_s)
        if request.is_crawl:
            self.counters.crawls += 1
            self.counters.crawl_waits += has_waited
        self.counters.requests += 1
        self.counters.pages += self._objects[number].kind == PAGE and not request.has_session_cookie
        self.counters.files += self._objects[number].kind != PAGE
        self.counters.waits += has_waited
        self.counters.sent_bytes += size_bytes
        if self.counters.requests % TICK_REQUESTS == 0:
            self._tick(now_s)
        if candidates and not self.origin.is_busy:
            probability_min = self.admission.probability_min
            for offered, probability in candidates:
                if probability < probability_min:
                    break
                self._consider(offered, probability, now_s)

    def inspect(self, handle: int) -> ObjectState | None:
        """Return an object's current state, or None if it has been replaced."""
        stored = self._handles.get(handle)
        if stored is None or self._stored.get(stored.number) is not stored:
            return None
        number, cached = stored.number, stored.cached
        return ObjectState(
            b"%d" % number,
            cached.expires_s,
            self._estimate_transfer_bytes(number),
            ttl_s=self._lifetimes_s[number],
            is_page=cached.kind == PAGE,
        )

    def pop_hits(self, handle: int) -> int:
        """Return and reset an object's hit count."""
        stored = self._handles[handle]
        hits, stored.hits = stored.hits, 0
        return hits

    def get_requested_s(self, handle: int) -> float:
        """Return the time of an object's last request."""
        return self._handles[handle].requested_s

    def retain(self, handle: int) -> None:
        """Do nothing, because the capacity is unlimited."""

    def track(self, handle: int) -> bool:
        """Mark an object as tracked by refresh-ahead. Always succeeds."""
        self._handles[handle].is_tracked = True
        return True

    def forget(self, handle: int) -> None:
        """Do nothing, because the simulation always counts hits."""

    # ------------------------------------- what background checks override

    def _describe_new(self, number: int, now_s: float) -> CachedCopy:
        return self._objects[number].to_cached_copy(number, now_s, self._lifetimes_s[number])

    def _differs(self, stored: Stored, now_s: float) -> bool:
        """Whether a revalidation finds a difference."""
        return self._has_changed(stored, now_s)

    def _trains_on(self, _fetch: Fetch) -> bool:
        """Whether the learned cache duration gets the result of a revalidation."""
        return True

    def _wake(self, now_s: float) -> None:
        """Do the work that is due at `_wake_s`, and set the next time."""

    # ------------------------------------------------------------- helpers

    def _refresh(self, due: DueRefresh, now_s: float) -> None:
        if self.origin.is_busy or int(due.key) in self._fetches:
            self.refresh_ahead.record_cancelled(due)
        else:
            self._fetch(Fetch(int(due.key), due=due), now_s)

    def _is_fresh(self, stored: Stored, now_s: float) -> bool:
        return now_s < stored.cached.expires_s

    def _get_latency_s(self, number: int) -> float:
        is_page = self._objects[number].kind == PAGE
        return (self.origin.latency_s if is_page else BASELINE_LATENCY_S) * self.origin.factor

    def _estimate_transfer_bytes(self, number: int) -> int:
        return int(self._objects[number].size_bytes * self._changed_share.value)

    def _tick(self, now_s: float) -> None:
        """Refill the budgets."""
        counters = self.counters
        self.budget.record_responses(counters.pages - self._page_count, now_s, is_page=True)
        self.budget.record_responses(counters.files - self._file_count, now_s, is_page=False)
        self._page_count, self._file_count = counters.pages, counters.files
        self.prefetch_budget.advance(now_s)
        sent_bytes = self.counters.sent_bytes - self._sent_bytes
        self.admission.mean_bytes.add(sent_bytes / TICK_REQUESTS, TICK_REQUESTS)
        self._sent_bytes = self.counters.sent_bytes

    def _count(self, stored: Stored, now_s: float, count: int = 1) -> None:
        stored.hits += count
        stored.requested_s = now_s
        if not stored.is_tracked:
            stored.is_tracked = True
            self.refresh_ahead.track(stored.handle, now_s)

    def _may_serve_stale(self, stored: Stored, at_s: float) -> bool:
        return self.budget.may_serve_stale(stored.cached, at_s, self._get_latency_s(stored.number))

    def _is_covered(self, key: bytes) -> bool:
        stored = self._stored[int(key)]
        return self._may_serve_stale(stored, 2 * stored.cached.expires_s - stored.cached.born_s)

    def _serve_stale(self, stored: Stored, request: Request) -> bool:
        if request.has_session_cookie:
            return False
        now_s = request.at_s
        fetch = self._fetches.get(stored.number)
        if (fetch is not None and not fetch.is_background) or not self._may_serve_stale(
            stored, now_s
        ):
            return False
        (fetch or self._fetch(Fetch(stored.number, is_background=True), now_s)).served_stale += 1
        self.budget.prepay(stored.cached, self._get_latency_s(stored.number))
        self.counters.outdated += self._has_changed(stored, now_s)
        return True

    def _has_changed(self, stored: Stored, now_s: float) -> bool:
        times = self._changes[stored.number]
        return times is None or bisect(times, stored.cached.born_s) != bisect(times, now_s)

    def _consider(self, number: int, probability: float, now_s: float) -> None:
        """Prefetch a candidate that meets the threshold, as the node's scheduler does."""
        stored, item = self._stored.get(number), self._objects[number]
        is_needed = number not in self._fetches and (
            stored is None
            or (not self._is_fresh(stored, now_s) and not self._may_serve_stale(stored, now_s))
        )
        key = b"%d" % number
        is_worthwhile = is_needed and self.admission.meets_price(key, probability, item.size_bytes)
        if is_worthwhile and (record := self.admission.try_charge(key, probability)) is not None:
            self._fetch(Fetch(number, record=record), now_s + PREFETCH_DELAY_S)

    def _fetch(self, fetch: Fetch, now_s: float) -> Fetch:
        self.counters.fetches += 1
        self.counters.page_fetches += self._objects[fetch.number].kind == PAGE
        self._fetches[fetch.number] = fetch
        heapq.heappush(self._completions, (now_s + self._get_latency_s(fetch.number), fetch.number))
        return fetch

    def _catch_up(self, now_s: float) -> None:
        """Process all fetch completions and refreshes up to `now_s`, in time order."""
        while True:
            completes_s = self._completions[0][0] if self._completions else inf
            due_s = self.refresh_ahead.next_due_s
            if (next_s := min(completes_s, due_s, self._wake_s)) > now_s:
                return
            if next_s == completes_s:
                self._complete(self._fetches.pop(heapq.heappop(self._completions)[1]), next_s)
            elif next_s == due_s:
                for due in self.refresh_ahead.pop_due(next_s):
                    self._refresh(due, next_s)
            else:
                self._wake(next_s)

    def _account(self, fetch: Fetch) -> None:
        """Charge a prefetch to the budget of origin time, or add the income of a client's fetch."""
        latency_s = self._get_latency_s(fetch.number)
        record = fetch.record if fetch.due is None else fetch.due.record
        if record is not None:
            record.payment.record_duration(latency_s)
        elif not fetch.is_check:
            self.prefetch_budget.record_client_time(latency_s)

    def _complete(self, fetch: Fetch, now_s: float) -> bool:
        """Store a response, and return whether it is new or has changed."""
        number, item = fetch.number, self._objects[fetch.number]
        self._account(fetch)
        is_changed = True
        if (old := self._stored.get(number)) is not None:
            is_changed = self._differs(old, now_s)
            self.budget.settle(
                old.cached,
                now_s,
                self._get_latency_s(number),
                Charges(fetch.served_stale, fetch.served_checked),
                is_changed=is_changed,
                trains=self._trains_on(fetch),
            )
            if not old.is_tracked:
                del self._handles[old.handle]
        self._handle_count += 1
        cached = self._describe_new(number, now_s)
        stored = self._stored[number] = Stored(number, cached, self._handle_count)
        self._handles[stored.handle] = stored
        size_bytes = item.size_bytes * is_changed
        if fetch.due is not None:
            self._changed_share.add(1 if is_changed else 0)
            record = fetch.due.record
            self.refresh_ahead.outcomes.record_response(record, size_bytes, was_waited_for=False)
            self.refresh_ahead.track(stored.handle, now_s)
        elif fetch.record is not None:
            self.predicted.record_response(
                fetch.record, size_bytes, was_waited_for=fetch.waited > 0
            )
            self.refresh_ahead.adopt(stored.handle, fetch.record, self.predicted, now_s)
        if fetch.waited:
            self._count(stored, now_s, fetch.waited)
        return is_changed
