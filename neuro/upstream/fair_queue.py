"""Fair sharing of an origin's connection slots among clients, and the queue for a free slot.

A client may hold a fixed multiple of the slots that are still free. A single client therefore gets
most slots but never all, and each share shrinks as clients are added. Part of the slots is reserved
for requests without a body. `neuro.rules.client_identity` defines what counts as one client.

While the origin is overloaded, this is also the admission queue of `neuro.overload`: a request must
also fit the concurrency limit, and is served by priority. Under normal load, all priorities are
equal.

Source: Choudhury and Hahne, Dynamic queue length thresholds for shared-memory switches, 1998.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from dataclasses import dataclass
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from neuro.record_decorator import record
from neuro.rules.client_identity import ClientCounts, networks_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.rules.client_identity import Networks
    from neuro.rules.rate_limit import InFlight
    from neuro.upstream.admission_control import Admission, AdmissionClaim

FREE_MULTIPLE: Final = 4
"""With this factor, a single client can hold 4/5 of the slots."""

NEIGHBOURS_MAX: Final = 2
"""A network counts as this many clients, so it can hold 8/9 of the slots. A larger value would
leave almost none free.
"""

UPLOADS_QUARTERS: Final = 3
"""Quarters of the slots that uploads may use. The rest is reserved for requests without a body."""

COUNTED_MAX: Final = 512
"""Maximum queued networks counted for a wait estimate, which is made for every crawler request."""
LOOKED_AT_MAX: Final = 32
"""Number of clients examined to choose a request to shed from a full queue."""
FILLERS_MIN: Final = 16
"""Minimum number of clients needed to fill the queue. Each can still queue a page's subresources.
"""

WAITING_MAX: Final = 2_048
"""Maximum queue length before the lowest priority is shed, well below the engine's own limit."""


@record(frozen=True, slots=True)
class Party:
    """The client and request on whose behalf an origin connection slot is held."""

    client: str  # IP address; empty for a health check, which is always admitted.
    is_upload: bool
    in_flight: InFlight | None = None  # Stays counted while the slot is held.
    is_left: Callable[[], bool] | None = None  # Whether all waiting clients are gone.
    claim: AdmissionClaim | None = None  # State for overload protection.

    @property
    def has_left(self) -> bool:
        """Whether every client that was waiting for the response has disconnected."""
        return self.is_left is not None and self.is_left()

    @property
    def networks(self) -> Networks:
        """The client's address and its enclosing networks; empty for a health check."""
        return networks_of(self.client)


_Rank = tuple[int, bool, bool, bool]  # Priority rank, prioritized, upload, expensive.


@dataclass(slots=True, eq=False)
class _Waiter:
    party: Party
    turn: asyncio.Future[None]
    rank: _Rank

    @property
    def is_rated(self) -> bool:
        """Whether the request is queued by overload protection, not just for a connection."""
        return self.party.claim is not None and self.party.claim.rating is not None


_Queue = OrderedDict[str, OrderedDict[str, deque[_Waiter]]]  # By widest network, then client.


class Shares:
    """A semaphore of `limit` origin connection slots, shared fairly among clients.

    With an admission `controller`, a request must also fit the origin's adaptive concurrency limit.
    """

    def __init__(self, limit: int, waiting_max: int = 0, line: Admission | None = None) -> None:
        self.waiting_max = waiting_max
        self.limit = limit
        self._line = line
        self._uploads_max = max(1, limit * UPLOADS_QUARTERS // 4)
        self.count = 0
        self._upload_count = 0
        self._held = ClientCounts()
        self._queued = ClientCounts()
        self._waiting: dict[_Rank, _Queue] = {}
        self.waiting_count = 0

    @property
    def is_scarce(self) -> bool:
        """Whether requests are waiting for connections, and not only for the concurrency limit."""
        if not self.waiting_count:
            return False
        is_in_line = self._line is not None and self._line.strain.is_in_force
        return not is_in_line or self.count >= self.limit * UPLOADS_QUARTERS // 4

    def try_take(self, party: Party) -> bool:
        """Acquire a connection slot without waiting; return False if the client may not have one
        now.
        """
        line, claim = self._line, party.claim
        if line is not None and claim is not None:
            line.meet(claim)
            if claim.rating is not None and line.strain.waiting_count:
                return False  # Do not overtake the queue.
        return self._take(party)

    def note_head(self, claim: AdmissionClaim | None, status: int) -> None:
        """Report response headers to overload protection, which frees its slot but not the
        connection.
        """
        if self._line is not None and claim is not None:
            self._line.note_head(claim, status)

    def resize(self, limit: int) -> None:
        """Change the number of connection slots. Slots that are in use are not revoked."""
        has_grown, self.limit = limit > self.limit, limit
        if has_grown:
            self._serve_next()

    def give_back(self, party: Party) -> None:
        """Release a connection slot, and grant it to the next eligible queued request."""
        self.count -= 1
        self._upload_count -= party.is_upload
        self._held.add(party.networks, -1)
        if party.in_flight is not None:
            party.in_flight.let_go()
        if self._line is not None and party.claim is not None:
            self._line.leave(party.claim)
        self._serve_next()

    async def wait(self, party: Party, timeout_s: float) -> None:
        """Wait for a connection slot and acquire it. Clients of equal priority are served
        round-robin.

        Raises:
            TimeoutError: No slot became available within `timeout_s`.
            RequestShed: Overload protection shed the request.
        """
        line, claim = self._line, party.claim
        rating = None if claim is None else claim.rating
        is_hopeless = (
            line is not None
            and rating is not None
            and (line.is_hopeless(rating) or not self._may_queue(party))
        )
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiter = _Waiter(party, turn, self._rank_of(party))
        self._add(waiter)
        if line is not None and rating is not None:
            line.serve()
            if is_hopeless and not turn.done():
                self._turn_away(waiter, line)
            elif line.strain.waiting_count > WAITING_MAX:
                self._turn_last_away(line)
        try:
            async with asyncio.timeout(timeout_s):
                await turn
        except BaseException:
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                self.give_back(party)  # The slot was granted too late.
            elif self._remove(waiter):
                self._serve_next()  # It may have blocked others.
            raise

    def dismiss(self, error: Exception) -> None:
        """Fail all queued requests with `error`."""
        for waiter in self._waiters():
            waiter.turn.set_exception(error)

    def dismiss_left(self, error: Exception) -> int:
        """Fail the queued requests whose clients are gone; return how many others lack a
        connection.
        """
        count = 0
        for waiter in self._waiters() if self.is_scarce else ():
            party = waiter.party
            if party.has_left:
                waiter.turn.set_exception(error)
            else:
                count += not (self._has_connection(party) and self._has_share(party.networks))
        return count

    # --------------------------------------------- for overload protection

    @property
    def first_rank(self) -> _Rank:
        """The sort key of the highest-priority queued request."""
        return min(self._waiting)

    def count_ahead(self, rank: int) -> int:
        """Estimate the queue position of a new request of priority `rank`, counting each network
        once.
        """
        queues = (queue for known, queue in self._waiting.items() if known[0] <= rank)
        return len(set(islice(chain.from_iterable(queues), COUNTED_MAX)))

    def serve_one(self) -> bool:
        """Grant a slot to, or shed, the next eligible queued request; return whether there was one.

        The concurrency limit is work-conserving: a free slot goes to a client that is over its
        share if no other client can use it.
        """
        ranks, line = sorted(self._waiting), self._line
        if line is None or not line.strain.is_in_force:
            return any(self._serve_rank(rank, None) for rank in ranks)
        if line.has_room_in_front:
            ranks.sort(key=lambda rank: not rank[1])
        return any(self._serve_rank(rank, by) for by in (line, None) for rank in ranks)

    def review(self, line: Admission, now_s: float) -> None:
        """Shed the queued requests that have timed out or been abandoned, and reprioritize the
        rest.
        """
        for waiter in self._waiters():
            party, claim = waiter.party, waiter.party.claim
            if claim is None:
                continue
            rating = line.rate_again(claim, is_for_others=party.is_left is not None)
            if rating is None:
                continue
            if now_s - claim.asked_s >= rating.patience_s or party.has_left:
                self._turn_away(waiter, line)
            elif (rank := self._rank_of(party)) != waiter.rank:
                self._remove(waiter)
                waiter.rank = rank
                self._add(waiter)

    # ------------------------------------------------------------- helpers

    def _waiters(self) -> list[_Waiter]:
        return [
            waiter
            for queue in self._waiting.values()
            for neighbours in queue.values()
            for waiter in chain.from_iterable(neighbours.values())
            if not waiter.turn.done()
        ]

    def _rank_of(self, party: Party) -> _Rank:
        line, rating = self._line, None if party.claim is None else party.claim.rating
        if line is None or rating is None:
            return 0, False, party.is_upload, False
        # Otherwise it is not its fault.
        is_dear = rating.is_dear and not line.strain.is_slow_for_all
        return rating.rank, rating.is_in_front, party.is_upload, is_dear

    def _has_room(self, party: Party) -> bool:
        """Whether a slot is free for this kind of request, ignoring the client's share."""
        if not self._has_connection(party):
            return False
        return self._line is None or party.claim is None or self._line.has_place_for(party.claim)

    def _has_room_beside(self, rank: _Rank) -> bool:
        """Whether another network of this rank could get a slot; avoids a full queue scan."""
        return self._line is not None and self._line.has_room_beside(is_dear=rank[3])

    def _has_connection(self, party: Party) -> bool:
        has_room_for_uploads = self._upload_count < self._uploads_max
        return self.count < self.limit and party.is_upload <= has_room_for_uploads

    def _has_share(self, networks: Networks) -> bool:
        free = self.limit - self.count
        return self._held.are_below(networks, FREE_MULTIPLE * free, NEIGHBOURS_MAX)

    def _may_queue(self, party: Party) -> bool:
        """Whether the client has fewer queued requests than there is free space in the queue."""
        room = max(WAITING_MAX - self.waiting_count, WAITING_MAX // FILLERS_MIN, 1)
        return self._queued.are_below(party.networks, room, NEIGHBOURS_MAX)

    def _take(self, party: Party) -> bool:
        if not self._has_room(party) or not self._has_share(party.networks):
            return False
        self.count += 1
        self._upload_count += party.is_upload
        self._held.add(party.networks, 1)
        if party.in_flight is not None:
            party.in_flight.hold()
        if self._line is not None and party.claim is not None:
            self._line.enter(party.claim, is_upload=party.is_upload)
        return True

    def _serve_next(self) -> None:
        if self._line is not None and self._line.strain.is_in_force:
            self._line.serve()
        else:
            while self.waiting_count and self.serve_one():
                pass

    def _serve_rank(self, rank: _Rank, line: Admission | None) -> bool:
        """Serve one request of this rank, and return whether there was one.

        Clients over their connection share are skipped; there are at most a few dozen, since each
        holds several slots. With `controller`, so are clients over their share of the concurrency
        limit.
        """
        queue = self._waiting[rank]
        for around, neighbours in queue.items():
            for client, waiters in neighbours.items():
                waiter = waiters[0]
                party = waiter.party
                if waiter.turn.done():  # Canceled, and about to remove itself.
                    continue
                if not self._has_room(party):
                    if self._has_connection(party) and self._has_room_beside(rank):
                        break  # Try a network with no request in flight.
                    return False
                if self._line is not None and waiter.is_rated and party.has_left:
                    self._turn_away(waiter, self._line)
                    return True
                if (line is None or line.is_modest(party.networks)) and self._take(party):
                    waiter.turn.set_result(None)
                    neighbours.move_to_end(client)
                    queue.move_to_end(around)
                    self._remove(waiter)
                    return True
                if not self._has_share(party.networks[-1:]):
                    break  # The whole network is over its share.
        return False

    def _turn_away(self, waiter: _Waiter, line: Admission) -> None:
        self._remove(waiter)
        if not waiter.turn.done():
            waiter.turn.set_exception(line.turn_away(waiter.party.claim))

    def _turn_last_away(self, line: Admission) -> None:
        """Shed the newest request of the client with the most requests at the lowest priority."""
        if self._waiting:
            queue = self._waiting[max(self._waiting)]
            clients = chain.from_iterable(each.values() for each in reversed(queue.values()))
            waiter = max(islice(clients, LOOKED_AT_MAX), key=len)[-1]
            if waiter.is_rated:
                self._turn_away(waiter, line)

    def _add(self, waiter: _Waiter) -> None:
        client, around = _names_of(waiter.party)
        queue = self._waiting.setdefault(waiter.rank, OrderedDict())
        queue.setdefault(around, OrderedDict()).setdefault(client, deque()).append(waiter)
        self._count_waiting(waiter, 1)

    def _remove(self, waiter: _Waiter) -> bool:
        """Remove a waiter from the queue, and return whether it was still queued."""
        client, around = _names_of(waiter.party)
        try:
            queue = self._waiting[waiter.rank]
            queue[around][client].remove(waiter)
        except (KeyError, ValueError):
            return False
        if not queue[around][client]:
            del queue[around][client]
        if not queue[around]:
            del queue[around]
        if not queue:
            del self._waiting[waiter.rank]
        self._count_waiting(waiter, -1)
        return True

    def _count_waiting(self, waiter: _Waiter, count: int) -> None:
        self.waiting_count += count
        self._queued.add(waiter.party.networks, count)
        if self._line is not None:
            self._line.note_waiting(self, count)


def _names_of(party: Party) -> tuple[str, str]:
    """Return the names of the client and of its widest enclosing network."""
    networks = party.networks or (("", 1),)
    return networks[0][0], networks[-1][0]
