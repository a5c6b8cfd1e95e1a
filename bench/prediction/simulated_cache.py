"""A simulated cache with TTLs and prefetching, used as one cell of the benchmark grid.

It uses NeuroCache's own eviction policy. All cells of a trace get the same requests and the same
candidates from one predictor, because cache contents do not affect what clients request.

A prefetch completes after 1 s. A request that arrives earlier is a miss but causes no second origin
request, as with request collapsing. Prefetched bytes are wasted if the copy expires or is evicted
unused. Refreshes count as full fetches, although an origin with validators would send only a 304.

As in a node, refresh-ahead happens a few seconds before expiry, and only for objects that were
requested more than once.
"""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import NamedTuple

from neuro._core.slab import Simulator
from neuro.learning.prefetch.predictors.prefetch_budget import (
    Budgets,
    PrefetchBudget,
    PrefetchRecord,
)
from neuro.learning.prefetch.predictors.refresh_ahead import REQUESTS_MIN, RefreshTable, cell_of

ARRIVES_AFTER_S = 1
REFRESH_LEAD_S = 7
"""A node's average lead time for TTLs of minutes or more; see
neuro.learning.prefetch.predictors.refresh_ahead.
"""
WITHOUT_LIMIT = 1e9
"""Placeholder for the budget that this comparison does not limit."""


class Candidate(NamedTuple):
    """A candidate object for prefetching."""

    url: int
    p: float
    size_bytes: int


class Method(NamedTuple):
    """The prefetch method and budget of one simulated cache."""

    name: str
    budget: float | None = None
    """Extra origin requests per client request, enforced by the controller."""
    refreshes: bool = False
    fetches: bool = False
    threshold: float | None = None
    """If set, prefetch every successor with at least this probability, without a controller."""


@dataclass(slots=True)
class Counters:
    """Cumulative request, hit, byte and prefetch counters of one simulated cache."""

    requests: int = 0
    hits: int = 0
    bytes: int = 0
    fetched: int = 0
    used: int = 0
    late: int = 0
    wasted_bytes: int = 0

    def since(self, before: Counters) -> Counters:
        """Return the change in the counters since the snapshot `before`."""
        return Counters(
            *(getattr(self, name) - getattr(before, name) for name in self.__dataclass_fields__)
        )


@dataclass(slots=True)
class _Lifetime:
    """The state of a cached object during its current TTL."""

    expires_s: int
    hits: int
    hits_before: int


class Cell:
    """A simulated cache with one capacity, TTL and prefetch method."""

    def __init__(
        self, method: Method, capacity_bytes: int, lifetime_s: int, sizes: list[int]
    ) -> None:
        """Create an empty cache. URLs are integers, and `sizes` gives each one's size in bytes."""
        self.method = method
        self.counters = Counters()
        self.budget = PrefetchBudget(Budgets(method.budget or 0.0, WITHOUT_LIMIT, 0.15))
        self._cache = Simulator([({"policy": "adaptive"}, capacity_bytes)], object_count=len(sizes))
        self._capacity_bytes = capacity_bytes
        self._sizes = sizes
        self._lifetime_s = lifetime_s
        self._lives: dict[int, _Lifetime] = {}
        self._copies: dict[int, PrefetchRecord] = {}
        self._would_expire: dict[int, float] = {}
        self._expiries: list[tuple[int, int]] = []
        self._on_their_way: deque[tuple[int, Candidate, PrefetchRecord]] = deque()
        self._refresh = RefreshTable()
        self._pending_outcomes: dict[int, tuple[int, int]] = {}
        self._one = [array("Q", [0]) for _ in range(4)]

    def request(self, url: int, now_s: int) -> None:
        """Process a client request for `url` at time `now_s`."""
        size_bytes = self._sizes[url]
        self._catch_up(now_s)
        is_hit = self._holds(url, now_s)
        self.counters.requests += 1
        self.counters.hits += is_hit
        self.counters.bytes += size_bytes
        self.budget.record_requests(1, size_bytes, int(not is_hit))
        if outcome := self._pending_outcomes.pop(url, None):
            index, ended_s = outcome
            self._refresh.record_outcome(index, was_requested=now_s - ended_s <= self._lifetime_s)
        copy = self._copies.get(url)
        if is_hit:
            self._lives[url].hits += 1
            if copy is not None:
                self.counters.used += not copy.was_used
                copy.record_hit(now_s, self._lifetime_s)
        else:
            if copy is not None:
                self._settle(url)
            self._join(url, now_s)
            if now_s < self._would_expire.pop(url, 0):
                self.budget.record_lost_hits()
        self._touch(url, now_s)
        if not is_hit:
            self._begin_lifetime(url, now_s, 1)

    def offer(self, offers: Iterable[tuple[float, Candidate]], now_s: int) -> None:
        """Consider prefetch candidates after a request, as (benefit, candidate), best first."""
        value = self.budget.threshold
        for worth, each in offers:
            if self.method.threshold is None and worth < value:
                return
            if each.size_bytes > self._capacity_bytes or self._holds(each.url, now_s):
                continue
            if any(other.url == each.url for _, other, _ in self._on_their_way):
                continue
            copy: PrefetchRecord | None = PrefetchRecord(each.p, 0, each.size_bytes, 0)
            if self.method.threshold is None:
                copy = self.budget.try_admit(
                    each.p, each.size_bytes, self._would_expire.get(each.url, 0)
                )
            if copy is None:
                return
            self.counters.fetched += 1
            self._on_their_way.append((now_s + ARRIVES_AFTER_S, each, copy))

    def _catch_up(self, now_s: int) -> None:
        """Process the prefetch arrivals and expiries that are due by `now_s`, in time order."""
        while True:
            arrives = self._on_their_way[0][0] if self._on_their_way else now_s + 1
            expires = self._expiries[0][0] if self._expiries else now_s + 1
            if min(arrives, expires) > now_s:
                return
            if expires <= arrives:
                self._expire(*heappop(self._expiries))
            else:
                at_s, offer, copy = self._on_their_way.popleft()
                self._arrive(offer, copy, at_s)

    def _join(self, url: int, now_s: int) -> None:
        """Collapse the request into an in-flight prefetch of `url`, if there is one."""
        for flight in self._on_their_way:
            if flight[1].url == url:
                self._on_their_way.remove(flight)
                flight[2].record_hit(now_s, self._lifetime_s)
                self.budget.settle(flight[2])
                self.counters.late += 1
                return

    def _arrive(self, offer: Candidate, copy: PrefetchRecord, now_s: int) -> None:
        if offer.url in self._copies:
            self._settle(offer.url)
        self._copies[offer.url] = copy
        self._touch(offer.url, now_s)
        self._begin_lifetime(offer.url, now_s, 0)

    def _expire(self, expires_s: int, url: int) -> None:
        """Handle the expiry of an object, or the end of the period in which reuse is tracked."""
        outcome = self._pending_outcomes.get(url)
        if outcome is not None and outcome[1] + self._lifetime_s <= expires_s:
            self._refresh.record_outcome(outcome[0], was_requested=False)
            del self._pending_outcomes[url]
        life = self._lives.get(url)
        if life is None or life.expires_s != expires_s:
            return
        was_held = self._holds(url, expires_s - 1)
        if url in self._copies:
            self._settle(url)
        index = cell_of(max(life.hits, 1), life.hits_before)
        self._pending_outcomes[url] = index, expires_s
        heappush(self._expiries, (expires_s + self._lifetime_s, url))
        is_popular = life.hits > 0 and life.hits + life.hits_before >= REQUESTS_MIN
        if not (self.method.refreshes and was_held and is_popular):
            return
        would_expire_s = max(expires_s, self._would_expire.get(url, 0))
        copy = self.budget.try_admit(
            self._refresh.probability(index), self._sizes[url], would_expire_s
        )
        if copy is not None:
            self.counters.fetched += 1
            self._copies[url] = copy
            self._touch(url, expires_s, REFRESH_LEAD_S)
            self._begin_lifetime(url, expires_s, 0, REFRESH_LEAD_S)

    def _settle(self, url: int) -> None:
        """Account for a prefetched copy that has expired or been evicted."""
        copy = self._copies.pop(url)
        self._would_expire[url] = copy.would_expire_s
        self.budget.settle(copy)
        if not copy.was_used:
            self.counters.wasted_bytes += copy.size_bytes

    def _begin_lifetime(self, url: int, now_s: int, hits: int, age_s: int = 0) -> None:
        before = self._lives.get(url)
        hits_before = before.hits if before and before.expires_s == now_s else 0
        expires_s = now_s - age_s + self._lifetime_s
        self._lives[url] = _Lifetime(expires_s, hits, hits_before)
        heappush(self._expiries, (expires_s, url))

    def _holds(self, url: int, now_s: int) -> bool:
        return self._cache.holds(0, _hash_of(url), now_s)

    def _touch(self, url: int, now_s: int, age_s: int = 0) -> None:
        """Record a hit if the object is cached, and otherwise store it."""
        hashes, sizes, times, lifetimes = self._one
        hashes[0], sizes[0] = _hash_of(url), self._sizes[url]
        times[0], lifetimes[0] = now_s, self._lifetime_s - age_s
        self._cache.run(hashes, sizes, times=times, ttls=lifetimes)


def _hash_of(url: int) -> int:
    return (url + 1) * 0x9E3779B97F4A7C15 & 0xFFFFFFFFFFFFFFFF
