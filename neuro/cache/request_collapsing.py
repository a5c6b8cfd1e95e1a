"""Request collapsing: one request to the origin for many that ask for the same key.

Owns who leads, who waits, and for how long, as a table without I/O: it is told what happens and
says whom to wake. The engine's threads lead flights too, and nobody waits there: who does, waits
here (neuro.proxy.collapsed_requests).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from itertools import islice
from typing import TYPE_CHECKING, Final

from neuro.cache.key import primary_of
from neuro.invariants import check
from neuro.record_decorator import record

if TYPE_CHECKING:
    from collections.abc import Callable

WAITERS_PER_KEY_MAX: Final = 10_000
WAITERS_TOTAL_MAX: Final = 65_536
WAIT_TIMEOUT_MS: Final = 10_000

COLD_WAIT_MS: Final = 3_000
"""Nobody knows of a key that was never stored whether its answer can be shared. Until its leader
has taken this long all others wait; then, each second, some ask too, twice as many as before."""
COLD_STEP_MS: Final = 1_000
COLD_COUNT: Final = 4


class Role(Enum):
    """What a request does: fetch for all, wait, or fetch for itself."""

    LEADER = "leader"
    FOLLOWER = "follower"
    ALONE = "alone"


class WakeAction(Enum):
    """What a woken follower does: use the leader's response, fetch for itself at once, or lead."""

    USE = "use"
    FETCH = "fetch"
    LEAD = "lead"


@record(frozen=True, slots=True)
class Wake:
    """A follower to wake and what it shall do."""

    waiter: int
    action: WakeAction


@dataclass(slots=True)
class _Flight:
    leader: int
    # waiter -> deadline in monotonic milliseconds; insertion order is order of arrival.
    waiters: dict[int, int] = field(default_factory=dict)
    is_streaming: bool = False
    # Further requests that ask the origin beside the leader, and when the next ones will.
    deputies: set[int] = field(default_factory=set)
    deputize_ms: int | None = None
    deputize_count: int = COLD_COUNT


class CollapseTable:
    """The flights of one node. Waiters and leaders are numbers chosen by the caller, never reused.

    Times are monotonic milliseconds, given by the caller. Every call is O(1) amortised, except
    `expire`, which is linear in the waiters of the flights it visits.
    """

    def __init__(
        self,
        *,
        waiters_per_key_max: int = WAITERS_PER_KEY_MAX,
        waiters_total_max: int = WAITERS_TOTAL_MAX,
        wait_timeout_ms: int = WAIT_TIMEOUT_MS,
    ) -> None:
        self._waiters_per_key_max = waiters_per_key_max
        self._waiters_total_max = waiters_total_max
        self._wait_timeout_ms = wait_timeout_ms
        self._flights: dict[bytes, _Flight] = {}
        self._kin: dict[bytes, set[bytes]] = {}  # flights of a page that have keys of their own
        self._waiter_count = 0

    def join(self, key: bytes, request: int, now_ms: int, *, is_cold: bool = False) -> Role:
        """Enters a request: first of its key leads, later ones wait until told by a Wake.

        With `is_cold` nothing says that the answer will be one for all: see COLD_WAIT_MS.
        ALONE: a bound on waiters is reached.
        """
        flight = self._flights.get(key)
        if flight is None:
            flight = self._flights[key] = _Flight(request)
            if (primary := primary_of(key)) != key:
                self._kin.setdefault(primary, set()).add(key)
            if is_cold:
                flight.deputize_ms = now_ms + COLD_WAIT_MS
            return Role.LEADER
        if (
            len(flight.waiters) >= self._waiters_per_key_max
            or self._waiter_count >= self._waiters_total_max
        ):
            return Role.ALONE
        check(
            request not in flight.waiters and request != flight.leader,
            "a request must not join a collapsed fetch twice",
        )
        flight.waiters[request] = now_ms + self._wait_timeout_ms
        self._waiter_count += 1
        return Role.FOLLOWER

    def share(self, key: bytes, leader: int) -> list[Wake]:
        """The leader's response is stored (or its fill began) and may be used by everybody.

        The flight ends: whoever comes now finds the fill or the stored response.
        """
        return self._land(key, leader, WakeAction.USE)

    def restart(self, is_meant: Callable[[bytes], bool]) -> list[Wake]:
        """Flights whose answer is of no use to others any more: who waits looks again, and who
        comes later does not join. Linear in the flights."""
        return self._land_all([key for key in self._flights if is_meant(key)])

    def strike(self, primary: bytes) -> list[Wake] | None:
        """The same for all flights of one primary key; None: there are none."""
        keys = [*self._kin.get(primary, ()), *([primary] if primary in self._flights else [])]
        return self._land_all(keys) if keys else None

    def release(self, key: bytes, leader: int) -> list[Wake]:
        """The leader's response is of no use to others: all fetch for themselves, in parallel."""
        return self._land(key, leader, WakeAction.FETCH)

    def leave(self, key: bytes, waiter: int) -> bool:
        """A follower's client has gone; False when it was not waiting."""
        flight = self._flights.get(key)
        if flight is None or waiter not in flight.waiters:
            return False
        del flight.waiters[waiter]
        self._waiter_count -= 1
        return True

    def expire(self, now_ms: int) -> list[Wake]:
        """Followers that have waited too long: they fetch for themselves, or lead too."""
        woken: list[Wake] = []
        for flight in self._flights.values():
            if flight.deputize_ms is not None and flight.deputize_ms <= now_ms:
                woken += self._deputize(flight, now_ms)
            while flight.waiters:
                waiter, deadline_ms = next(iter(flight.waiters.items()))
                if deadline_ms > now_ms:
                    break
                del flight.waiters[waiter]
                self._waiter_count -= 1
                woken.append(Wake(waiter, WakeAction.FETCH))
        return woken

    def _deputize(self, flight: _Flight, now_ms: int) -> list[Wake]:
        chosen = list(islice(flight.waiters, flight.deputize_count))
        for waiter in chosen:
            del flight.waiters[waiter]
        self._waiter_count -= len(chosen)
        flight.deputies.update(chosen)
        flight.deputize_ms = now_ms + COLD_STEP_MS
        flight.deputize_count *= 2
        return [Wake(waiter, WakeAction.LEAD) for waiter in chosen]

    def leads(self, key: bytes, request: int) -> bool:
        """Whether it is the first leader of the key's flight."""
        flight = self._flights.get(key)
        return flight is not None and flight.leader == request

    def pass_lead(self, key: bytes, successor: int) -> None:
        """Another request goes on with what the leader has begun."""
        self._flights[key].leader = successor

    def try_step_down(self, key: bytes, leader: int) -> bool:
        """One of several leaders has failed; False: it was the only one."""
        flight = self._flights.get(key)
        if flight is None or not flight.deputies:
            return False
        if flight.leader == leader:
            flight.leader = flight.deputies.pop()
        else:
            flight.deputies.discard(leader)
        return True

    def next_deadline_ms(self) -> int | None:
        """When `expire` has something to do, or None when nobody waits."""
        deadlines = (
            next(iter(flight.waiters.values()))
            for flight in self._flights.values()
            if flight.waiters
        )
        return min(deadlines, default=None)

    def waiting(self, key: bytes) -> int | None:
        """How many wait for the flight of this key; None: nobody fetches it."""
        flight = self._flights.get(key)
        return None if flight is None else len(flight.waiters)

    def _land_all(self, keys: list[bytes]) -> list[Wake]:
        return [
            wake
            for key in keys
            for wake in self._land(key, self._flights[key].leader, WakeAction.USE)
        ]

    def _land(self, key: bytes, leader: int, action: WakeAction) -> list[Wake]:
        flight = self._flights.get(key)
        if flight is None or (flight.leader != leader and leader not in flight.deputies):
            return []
        del self._flights[key]
        if (primary := primary_of(key)) != key:
            self._kin[primary].discard(key)
            if not self._kin[primary]:
                del self._kin[primary]
        self._waiter_count -= len(flight.waiters)
        return [Wake(waiter, action) for waiter in flight.waiters]
