"""Discrete-event simulation of a cache with expiry, stale serving and prefetching.

It uses the production prefetch budget, refresh-ahead and staleness budget, and knows when each
object really changes. Capacity is unlimited, so the effects of eviction are not modeled.
"""

from __future__ import annotations

import heapq
from bisect import bisect
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.prefetch.predictors.prefetch_budget import Outcomes, Price
from neuro.prefetch.predictors.refresh_ahead import Life, Lifetimes
from neuro.stale.budget import Budget, Held, Staleness
from neuro.train.policy.simulated_origin import QUIET_S, SlowOrigin

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.prefetch.predictors.prefetch_budget import Copy
    from neuro.prefetch.predictors.refresh_ahead import Due
    from neuro.train.policy.annotated_trace import Request, Thing

Changes = tuple[float, ...] | None
"""Sorted times at which an object changes, or None if it changes on every request."""
NOTICED_S: Final = 0.5
"""Delay between a request and the start of the prefetches that it triggers."""
TURN: Final = 10
"""Requests per budget update, which models the node's bulk counting."""
_CHANGED_WEIGHT: Final = 0.02


@dataclass(slots=True)
class Bill:
    """Cumulative request, wait and origin fetch counts of a simulated cache."""

    requests: int = 0
    waits: int = 0
    fetches: int = 0
    """Origin requests, including background requests."""
    outdated: int = 0
    """Stale responses whose content had changed at the origin."""
    sent_bytes: int = 0


@dataclass(slots=True, eq=False)
class _Stored:
    number: int
    held: Held
    handle: int
    hits: int = 0
    is_met: bool = False


@dataclass(slots=True, eq=False)
class _Flight:
    number: int
    is_loan: bool = False
    lent: int = 0
    waited: int = 0
    due: Due | None = None
    copy: Copy | None = None


class SimulatedCache:
    """Simulated cache of one site, which also serves as the object view for refresh-ahead."""

    def __init__(
        self, things: Sequence[Thing], lifetimes_s: Sequence[float], changes: Sequence[Changes]
    ) -> None:
        self.bill = Bill()
        self.origin = SlowOrigin()
        self.price = Price()
        self.staleness = Staleness()
        self.budget = Budget(self.staleness)
        self.lifetimes = Lifetimes(self, self.price)
        self.lifetimes.is_covered = self._is_covered
        self.foreseen = Outcomes()
        self._things, self._lifetimes_s, self._changes = things, lifetimes_s, changes
        self._stored: dict[int, _Stored] = {}
        self._handles: dict[int, _Stored] = {}
        self._flights: dict[int, _Flight] = {}
        self._landings: list[tuple[float, int]] = []
        self._changed_share = 0.25
        self._sent_bytes = self._misses = 0
        self._worth_min, self._chance_min = inf, 1.0

    def ask(self, request: Request) -> None:
        """Simulate a client request and the prefetches that it triggers."""
        now_s, number, is_person, offers = request
        self._catch_up(now_s)
        stored, size_bytes = self._stored.get(number), self._things[number].size_bytes
        fetches, has_waited = self.bill.fetches, False
        if stored is not None and (
            now_s < stored.held.expires_s or (not is_person and self._lend(stored, now_s))
        ):
            self._count(stored, now_s)
        else:
            has_waited = True
            (self._flights.get(number) or self._fetch(_Flight(number), now_s)).waited += 1
        self.bill.requests += 1
        self.bill.waits += has_waited
        self.bill.sent_bytes += size_bytes
        self._misses += has_waited and self.bill.fetches > fetches
        if self.bill.requests % TURN == 0:
            self._take_turn(now_s)
        for offered, chance in offers:
            if chance < self._chance_min:
                break
            stored = self._stored.get(offered)
            if (stored is None or now_s >= stored.held.expires_s) and offered not in self._flights:
                self._consider(offered, chance, now_s)

    def look(self, handle: int) -> Life | None:
        """Return an object's current state, or None if it has been replaced."""
        stored = self._handles.get(handle)
        if stored is None or self._stored[stored.number] is not stored:
            return None
        size_bytes = int(self._things[stored.number].size_bytes * self._changed_share)
        return Life(b"%d" % stored.number, stored.held.expires_s, size_bytes)

    def take_hits(self, handle: int) -> int:
        """Return and reset an object's hit count."""
        stored = self._handles[handle]
        hits, stored.hits = stored.hits, 0
        return hits

    def follow(self, handle: int) -> bool:
        """Mark an object as tracked by refresh-ahead. Always succeeds."""
        self._handles[handle].is_met = True
        return True

    def forget(self, handle: int) -> None:
        """Do nothing, because the simulation always counts hits."""

    # ------------------------------------------------------------- helpers

    def _take_turn(self, now_s: float) -> None:
        """Refill the budgets, and compute the lowest probability that could be admitted."""
        self.budget.note_requests(TURN, now_s)
        self.price.note_requests(TURN, self.bill.sent_bytes - self._sent_bytes, self._misses)
        self._sent_bytes, self._misses = self.bill.sent_bytes, 0
        odds = inf if self.origin.is_busy else self.price.value * self.price.cautions["prefetch"]
        self._worth_min, self._chance_min = odds, 1 - 1 / (1 + odds)

    def _count(self, stored: _Stored, now_s: float, count: int = 1) -> None:
        stored.hits += count
        if not stored.is_met:
            stored.is_met = True
            self.lifetimes.meet(stored.handle, now_s)

    def _may_lend(self, stored: _Stored, at_s: float) -> bool:
        return self.budget.is_in_force and self.budget.may_lend(stored.held, at_s)

    def _is_covered(self, key: bytes) -> bool:
        stored = self._stored[int(key)]
        return self._may_lend(stored, 2 * stored.held.expires_s - stored.held.born_s)

    def _lend(self, stored: _Stored, now_s: float) -> bool:
        flight = self._flights.get(stored.number)
        if (flight is not None and not flight.is_loan) or not self._may_lend(stored, now_s):
            return False
        (flight or self._fetch(_Flight(stored.number, is_loan=True), now_s)).lent += 1
        self.budget.lend()
        self.bill.outdated += self._has_changed(stored, now_s)
        return True

    def _has_changed(self, stored: _Stored, now_s: float) -> bool:
        times = self._changes[stored.number]
        return times is None or bisect(times, stored.held.born_s) != bisect(times, now_s)

    def _consider(self, number: int, chance: float, now_s: float) -> None:
        stored, size_bytes = self._stored.get(number), self._things[number].size_bytes
        if self.price.worth(chance, size_bytes) < self._worth_min:
            return
        if stored is not None:
            if self._may_lend(stored, now_s):
                return
            size_bytes = round(size_bytes * self._changed_share)
        if (copy := self.price.buy(chance, size_bytes, 0, "prefetch")) is not None:
            self._fetch(_Flight(number, copy=copy), now_s + NOTICED_S)

    def _fetch(self, flight: _Flight, now_s: float) -> _Flight:
        self.bill.fetches += 1
        self._flights[flight.number] = flight
        heapq.heappush(self._landings, (now_s + QUIET_S * self.origin.factor, flight.number))
        return flight

    def _catch_up(self, now_s: float) -> None:
        """Process all fetch completions and refreshes up to `now_s`, in time order."""
        while True:
            lands_s = self._landings[0][0] if self._landings else inf
            due_s = self.lifetimes.next_due_s
            if min(lands_s, due_s) > now_s:
                return
            if lands_s <= due_s:
                self._land(self._flights.pop(heapq.heappop(self._landings)[1]), lands_s)
                continue
            for due in self.lifetimes.take_due(due_s):
                if self.origin.is_busy or int(due.key) in self._flights:
                    self.lifetimes.cancelled(due)
                else:
                    self._fetch(_Flight(int(due.key), due=due), due_s)

    def _land(self, flight: _Flight, now_s: float) -> None:
        number, thing = flight.number, self._things[flight.number]
        is_changed = True
        if (old := self._stored.get(number)) is not None:
            is_changed = self._has_changed(old, now_s)
            self.budget.settle(flight.lent, is_changed=is_changed)
            if flight.waited and not self.budget.is_in_force:
                self.budget.rehearse(old.held, now_s, 1, is_changed=is_changed)
            self.budget.learn(old.held, now_s, is_changed=is_changed)
        held = Held(number, thing.kind, now_s, now_s + self._lifetimes_s[number])
        stored = self._stored[number] = _Stored(number, held, len(self._handles) + 1)
        self._handles[stored.handle] = stored
        size_bytes = thing.size_bytes * is_changed
        if flight.due is not None:
            self._changed_share += (is_changed - self._changed_share) * _CHANGED_WEIGHT
            copy = flight.due.followed.copy
            self.lifetimes.outcomes.note_answer(copy, size_bytes, was_waited_for=False)
        elif flight.copy is not None:
            self.foreseen.note_answer(flight.copy, size_bytes, was_waited_for=flight.waited > 0)
            self.lifetimes.adopt(stored.handle, flight.copy, self.foreseen, now_s)
        if flight.waited:
            self._count(stored, now_s, flight.waited)
