"""Admission control for one origin: concurrency slots, queue timeouts and counters.

The limit comes from `concurrency_limit` and the order from `priority`. The queue is the one used
for origin connections (`neuro.upstream.fair_queue`).

A slot is held only until the response headers arrive, so slow readers cannot occupy it. Under
normal load, requests are only counted and timed.

Expensive URLs can fill all slots of an origin that still has capacity. Therefore, while fewer
client networks are active than there are slots, any other network may send one request in an
overflow slot. Clients and URLs that held a slot for long are remembered as expensive; all others
are called unaffected. Expensive requests do not use up the overflow capacity of unaffected clients
until those become slow too.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, Protocol

from neuro.errors import TurnedAway
from neuro.overload.client_history import Recent
from neuro.overload.concurrency_limit import Strain
from neuro.rules.client_identity import ClientCounts, networks_of

if TYPE_CHECKING:
    from neuro.clock import Clock
    from neuro.engine.request_info import AnyRequest
    from neuro.overload.client_history import Visitors
    from neuro.overload.rating import Rating
    from neuro.rules.client_identity import Networks
    from neuro.upstream.fair_queue import Shares

_log = logging.getLogger("neuro.edge")

TURN_S: Final = 0.1
"""Interval between checks of queue timeouts and slots during overload."""
SHARE: Final = 4
"""While requests are queued, one client may hold 1/4 of the slots, as may all prioritized ones."""
NEIGHBOURS_MAX: Final = 2
NOTICED_S: Final = 1.0
"""Queue time that a user notices."""
DEAR_S: Final = 600.0
"""How long a client or URL stays marked as expensive: longer than a round of thousands of them."""
KNOWN_WEIGHT: Final = 4
"""Weight of a known client's page latency. New addresses are free to a crawler and weigh 1."""
_SERVER_ERRORS: Final = 500


class SitePriorities(Protocol):
    """The overload settings of one site, which assign priorities to its requests."""

    title: str
    """The site's name in statistics."""
    has_line: bool
    """Whether overload protection is enforced for the site."""
    is_watching: bool
    """Whether overload protection runs in dry-run mode."""
    visitors: Visitors

    def rate(self, claim: Claim) -> Rating:
        """Compute the priority of a request."""

    def would_send_away(self, claim: Claim) -> bool:
        """Return whether a full origin would shed the request if protection were enforced."""

    def note_waited(self, facts: AnyRequest) -> None:
        """Record that a request was queued."""


class Claim:
    """State of one request that needs a concurrency slot at an origin."""

    __slots__ = ("asked_s", "facts", "is_sequel", "line", "rating", "sent_s", "site")

    def __init__(self, site: SitePriorities, facts: AnyRequest) -> None:
        self.site = site
        self.facts = facts
        self.is_sequel = False
        """Whether the client has already received part of the response, so it cannot be shed."""
        self.line: Line | None = None
        self.rating: Rating | None = None
        """The request's priority, or None if it is not subject to admission control."""
        self.asked_s = 0.0
        self.sent_s: float | None = None
        """When the request was sent, or None if its latency does not reflect the origin's load."""


@dataclass(slots=True)
class LineCounts:
    """Cumulative counts of requests that arrived while the origin was overloaded."""

    requests: int = 0
    queued: int = 0
    waiting_page: int = 0
    retried: int = 0
    shed: int = 0
    returning: int = 0
    returning_delayed: int = 0
    would_shed: int = 0


@dataclass(slots=True)
class _Place:
    until_s: float
    networks: Networks
    is_in_front: bool = False
    is_beside: bool = False
    is_dear: bool = False


class Line:
    """Concurrency slots and request queues of one origin, shared by all sites and pools."""

    def __init__(self, url: str, clock: Clock) -> None:
        self.url = url
        self.strain = Strain(clock)
        self.strain.watch(self._note_change)
        self.counts = LineCounts()
        self._places: dict[Claim, _Place] = {}
        self._held = ClientCounts()
        self._present = ClientCounts()  # Counts only each client's widest network.
        self._front_count = self._dear_count = 0
        self._dear: Recent[bool] = Recent(DEAR_S)
        self._queues: dict[Shares, None] = {}  # Ordered set of the non-empty queues.
        self._loans: dict[bytes, Rating] = {}
        self._timer: asyncio.TimerHandle | None = None

    # ------------------------------------------------------------- slots

    def meet(self, claim: Claim) -> None:
        """Record a request's arrival, and assign its priority if the origin is overloaded."""
        if claim.line is not self:
            claim.line, claim.asked_s = self, self.strain.now_s()
        if self.strain.is_suffering and claim.rating is None:
            self._rate(claim)

    def has_place_for(self, claim: Claim) -> bool:
        """Whether the request may be sent to the origin once it is first in the queue."""
        if claim.rating is None or claim in self._places:
            return True
        return self.admits(claim.rating, claim.facts.client_address)

    def admits(self, rating: Rating, address: str) -> bool:
        """Whether a regular or overflow slot is available for this priority and client address."""
        if not self.is_full:
            return True
        is_awaited = rating.is_of_client and rating.patience_s > 0
        if not (is_awaited and self.has_room_beside(is_dear=rating.is_dear)):
            return False
        return self._present.are_below(networks_of(address)[-1:], 1, 1)

    def has_room_beside(self, *, is_dear: bool) -> bool:
        """Whether a request may exceed the concurrency limit in an overflow slot.

        This requires fewer active client networks than slots or, for an inexpensive request, fewer
        inexpensive requests than slots.
        """
        places = self.strain.places
        if self._present.name_count < places:
            return True
        if is_dear or self.strain.is_slow_for_all:
            return False
        return len(self._places) - self._dear_count < places

    @property
    def is_full(self) -> bool:
        """Whether the concurrency limit is enforced and all slots are in use."""
        strain = self.strain
        return strain.is_in_force and strain.count_taken(strain.now_s()) >= strain.places

    @property
    def has_room_in_front(self) -> bool:
        """Whether prioritized requests hold less than their share of the slots."""
        return self._front_count < self._share

    def is_modest(self, networks: Networks) -> bool:
        """Whether the client in these networks holds less than its share of the slots."""
        return self._held.are_below(networks, self._share, NEIGHBOURS_MAX)

    def enter(self, claim: Claim, *, is_upload: bool) -> None:
        """Assign a slot to a request that is about to be sent to the origin."""
        strain, rating = self.strain, claim.rating
        now_s = strain.now_s()
        self._free(claim)
        # The client controls how long an upload takes.
        until_s = now_s + (strain.latency_s if is_upload else strain.lease_s)
        place = _Place(until_s, networks_of(claim.facts.client_address))
        # Until the limit is enforced, waiting for a connection counts as origin latency.
        claim.sent_s = None if is_upload else now_s if strain.is_in_force else claim.asked_s
        if rating is not None:
            place.is_in_front, place.is_beside = rating.is_in_front, self.is_full
            place.is_dear = rating.is_dear
        self._places[claim] = place
        self._count(place, 1)
        if rating is not None and now_s - claim.asked_s >= TURN_S:
            self.counts.queued += 1
            self.counts.returning_delayed += rating.is_regular and now_s - claim.asked_s > NOTICED_S
            claim.site.note_waited(claim.facts)

    def note_head(self, claim: Claim, status: int) -> None:
        """Release a request's slot when its response headers arrive, and record the latency."""
        strain, rating = self.strain, claim.rating
        self._free(claim)
        if claim.sent_s is not None and status < _SERVER_ERRORS:
            elapsed_s = strain.now_s() - claim.sent_s
            if rating is not None and not rating.is_dear:
                weight = 1 if rating.is_stranger else KNOWN_WEIGHT
                strain.note_bystander(elapsed_s, weight * rating.is_page)
            self.note_answers(claim.facts, elapsed_s, 1)
        elif claim.sent_s is not None and strain.is_dear(strain.now_s() - claim.sent_s):
            self._note_dear(_name_client(claim.facts))
        if self._queues:
            self.serve()

    def note_answers(self, facts: AnyRequest, elapsed_s: float, count: int) -> None:
        """Record a time to first byte that represents `count` responses.

        If it is unusually slow, mark the request's client and URL as expensive.
        """
        if self.strain.is_dear(elapsed_s):
            self._note_dear(_name_client(facts), _name_url(facts))
        self.strain.note(elapsed_s * count, count)

    def add_past(self, rating: Rating, facts: AnyRequest) -> Rating:
        """Return the priority, marked as expensive if the client or URL was recently slow."""
        if rating.is_dear or not self._is_dear(facts):
            return rating
        return replace(rating, is_dear=True)

    def leave(self, claim: Claim) -> None:
        """Release the slot of a request whose origin exchange has ended.

        Most origins keep working on a cancelled request. While the limit is enforced, a request
        without a response therefore keeps its slot for the current typical latency.
        """
        place = self._places.get(claim)
        if place is None:
            return
        if not self.strain.is_in_force:
            self._free(claim)
        elif claim.sent_s is not None:  # An upload's slot already has this deadline.
            place.until_s = min(place.until_s, claim.sent_s + self.strain.latency_s)

    # -------------------------------------------------------------- queues

    def note_waiting(self, queue: Shares, count: int) -> None:
        """Record that the length of `queue` changed by `count`, which may be negative."""
        self.strain.waiting_count += count
        if queue.waiting_count:
            self._queues[queue] = None
        else:
            self._queues.pop(queue, None)

    def serve(self) -> None:
        """Give free slots to queued requests by rank, round-robin among pools of equal rank."""
        while True:
            queues = sorted(self._queues, key=lambda queue: queue.first_rank)
            served = next((queue for queue in queues if queue.serve_one()), None)
            if served is None:
                return
            if served in self._queues:
                self._queues[served] = self._queues.pop(served)

    def guess_wait_s(self, rank: int) -> float:
        """Estimate the queue time, in seconds, of a new request with this rank."""
        ahead = sum(queue.count_ahead(rank) for queue in self._queues)
        return ahead / max(self.strain.answers_per_s, 1.0)

    def is_hopeless(self, rating: Rating) -> bool:
        """Whether a request should be shed at once instead of being queued.

        A page navigation is shed if its estimated wait exceeds half of its timeout, because later
        requests may overtake it. Other requests wait, since they cannot use the waiting page.
        """
        if not rating.is_page:
            return not rating.patience_s
        return 2 * self.guess_wait_s(rating.rank) > rating.patience_s

    def lend(self, claim: Claim) -> None:
        """Pass a collapsed request's priority to the origin fetch that it waits for."""
        self.meet(claim)
        rating, known = claim.rating, self._loans.get(claim.facts.key)
        if rating is not None and (known is None or rating.rank < known.rank):
            self._loans[claim.facts.key] = rating

    def rate_again(self, claim: Claim, *, is_for_others: bool) -> Rating | None:
        """Update and return the priority of a queued request, or None if it has none.

        The request may have arrived before the overload began. With `is_shared`, it inherits the
        best priority of the collapsed requests that wait for it.
        """
        if claim.rating is None and claim.site.has_line:
            self._rate(claim)
        if claim.rating is not None:
            claim.rating = self.add_past(claim.rating, claim.facts)
        rating = claim.rating
        loan = self._loans.get(claim.facts.key) if is_for_others and self._loans else None
        if rating is not None and loan is not None:
            rank, is_in_front = min(rating.rank, loan.rank), rating.is_in_front or loan.is_in_front
            claim.rating = replace(rating, rank=rank, is_in_front=is_in_front)
        return claim.rating

    def turn_away(self, claim: Claim | None) -> TurnedAway:
        """Return the error that sheds a request for which no slot became free."""
        text = f"request shed: origin {self.url} is overloaded"
        return TurnedAway(text, origin=self.url, limit=self.strain.places, claim=claim)

    def close(self) -> None:
        """Stop enforcing the limit and release queued requests, once no site uses the origin."""
        self.strain.want_line(is_wanted=False)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    # ------------------------------------------------------------ helpers

    @property
    def _share(self) -> int:
        return max(1, self.strain.places // SHARE)

    def _rate(self, claim: Claim) -> None:
        site, strain, counts = claim.site, self.strain, self.counts
        if site.is_watching:
            is_full = strain.count_taken(strain.now_s()) >= strain.places
            counts.would_shed += is_full and site.would_send_away(claim)
        elif site.has_line:
            rating = claim.rating = self.add_past(site.rate(claim), claim.facts)
            counts.requests += rating.is_of_client
            counts.returning += rating.is_regular
            counts.retried += rating.has_come_back

    def _note_dear(self, *names: int) -> None:
        for name in names:
            self._dear.put(name, True, self.strain.now_s())

    def _is_dear(self, facts: AnyRequest) -> bool:
        dear, now_s = self._dear, self.strain.now_s()
        return bool(dear.get(_name_client(facts), now_s) or dear.get(_name_url(facts), now_s))

    def _free(self, claim: Claim) -> None:
        place = self._places.pop(claim, None)
        if place is not None:
            self._count(place, -1)

    def _count(self, place: _Place, count: int) -> None:
        self._held.add(place.networks, count)
        self._present.add(place.networks[-1:], count)
        self._front_count += count * place.is_in_front
        self._dear_count += count * place.is_dear
        self.strain.beside_count += count * place.is_beside
        self.strain.in_flight = len(self._places) - self.strain.beside_count

    def _note_change(self) -> None:
        strain = self.strain
        if strain.is_suffering and self._timer is None:
            for claim, place in self._places.items():  # These were never classified.
                place.is_dear = self._is_dear(claim.facts)
            self._dear_count = sum(place.is_dear for place in self._places.values())
            self._timer = asyncio.get_running_loop().call_later(TURN_S, self._turn)
            _log.warning(
                "origin overloaded",
                extra={
                    "origin": self.url,
                    "latency_s": round(strain.latency_s, 3),
                    "baseline_latency_s": round(strain.quiet_s, 3),
                    "fix": "run `neurocache ctl overload` for details",
                },
            )
        elif not strain.is_suffering:
            _log.info("origin no longer overloaded", extra={"origin": self.url})
        if not strain.is_in_force:
            self.serve()

    def _turn(self) -> None:
        strain = self.strain
        self._timer = asyncio.get_running_loop().call_later(TURN_S, self._turn)
        now_s = strain.now_s()
        for claim in [claim for claim, place in self._places.items() if place.until_s <= now_s]:
            self._note_dear(_name_client(claim.facts))  # Not the URL: any client could abuse that.
            self._free(claim)
        if strain.is_in_force:
            for queue in list(self._queues):
                queue.review(self, now_s)
            self.serve()
        self._loans.clear()
        strain.review()
        if not strain.is_suffering:
            self._timer.cancel()
            self._timer = None


def _name_client(facts: AnyRequest) -> int:
    return hash(networks_of(facts.client_address)[-1:])


def _name_url(facts: AnyRequest) -> int:
    return hash((facts.method, facts.key))
