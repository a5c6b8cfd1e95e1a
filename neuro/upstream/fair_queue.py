"""Who may hold how many of the connections to one origin, and who comes next when none is free.

Owns: a count for each client, the part kept for requests without a body, the queue. Never: the
connections themselves (upstream/pool.py), or who is one client (rules/client_identity.py).

While the origin suffers the same queue is its line (edge/line): a request needs a place as well as
a connection, and has a rank. On a quiet day all have the same.

A client may hold a few times as many as are still free. Alone it gets most of them, and what is
left goes the same way, so one client never keeps the others out; the more there are, the less each.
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
"""One client alone gets four fifths."""

NEIGHBOURS_MAX: Final = 2
"""As how many clients the networks around one count: eight ninths. Shares are measured by what is
free, so with more than that hardly anything would be."""

UPLOADS_QUARTERS: Final = 3
"""Of the connections; the last quarter is for requests without a body, which nearly all are."""

COUNTED_MAX: Final = 512
"""Of those ahead, when a wait is guessed: that is done for each crawler."""
LOOKED_AT_MAX: Final = 32
"""Clients among whom one is chosen to give way, when the line is too long."""
FILLERS_MIN: Final = 16
"""Clients that it takes to fill a line; each has room for the parts of a page."""

WAITING_MAX: Final = 2_048
"""Beyond, the last in the line gives way: well before the engine sheds requests without a look."""


@record(frozen=True, slots=True)
class Party:
    """On whose behalf a connection is used."""

    client: str  # its address; empty: a probe of this node, which is always let in
    is_upload: bool
    in_flight: InFlight | None = None  # its request, which counts for as long as this one works
    is_left: Callable[[], bool] | None = None  # whether nobody waits for the answer any more
    claim: AdmissionClaim | None = None  # to a place in the line

    @property
    def has_left(self) -> bool:
        """Whether nobody waits for the answer any more."""
        return self.is_left is not None and self.is_left()

    @property
    def networks(self) -> Networks:
        """Its client, and the networks around that; none for a probe."""
        return networks_of(self.client)


_Rank = tuple[int, bool, bool, bool]  # in the line; whether let in front; uploads last; dear last


@dataclass(slots=True, eq=False)
class _Waiter:
    party: Party
    turn: asyncio.Future[None]
    rank: _Rank

    @property
    def is_rated(self) -> bool:
        """Whether it stands in the line, and does not only wait for a connection."""
        return self.party.claim is not None and self.party.claim.rating is not None


_Queue = OrderedDict[str, OrderedDict[str, deque[_Waiter]]]  # by the widest network, then client


class Shares:
    """`limit` connections, given out and given back; with a `line`, its places along with them."""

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
        """Whether somebody waits, and not only for a place in the line: no slow client has that."""
        if not self.waiting_count:
            return False
        is_in_line = self._line is not None and self._line.strain.is_in_force
        return not is_in_line or self.count >= self.limit * UPLOADS_QUARTERS // 4

    def try_take(self, party: Party) -> bool:
        """Takes one if the party may have it now."""
        line, claim = self._line, party.claim
        if line is not None and claim is not None:
            line.meet(claim)
            if claim.rating is not None and line.strain.waiting_count:
                return False  # the order says whether it is next
        return self._take(party)

    def note_head(self, claim: AdmissionClaim | None, status: int) -> None:
        """An answer has begun: its place in the line is free, though its connection is not."""
        if self._line is not None and claim is not None:
            self._line.note_head(claim, status)

    def resize(self, limit: int) -> None:
        """So many there are from now on; those that are given out stay."""
        has_grown, self.limit = limit > self.limit, limit
        if has_grown:
            self._serve_next()

    def give_back(self, party: Party) -> None:
        """One is free again; whoever is next and may have it gets it."""
        self.count -= 1
        self._upload_count -= party.is_upload
        self._held.add(party.networks, -1)
        if party.in_flight is not None:
            party.in_flight.let_go()
        if self._line is not None and party.claim is not None:
            self._line.leave(party.claim)
        self._serve_next()

    async def wait(self, party: Party, timeout_s: float) -> None:
        """Takes one as soon as the party may have it; clients of one rank take turns.

        Raises:
            TimeoutError: not within this time.
            TurnedAway: the line has no place for it in time.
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
                self.give_back(party)  # it came too late
            elif self._remove(waiter):
                self._serve_next()  # it may have stood before others
            raise

    def dismiss(self, error: Exception) -> None:
        """Nobody waits any more."""
        for waiter in self._waiters():
            waiter.turn.set_exception(error)

    def dismiss_left(self, error: Exception) -> int:
        """Ends the waits of those who have been left; how many others lack a connection."""
        count = 0
        for waiter in self._waiters() if self.is_scarce else ():
            party = waiter.party
            if party.has_left:
                waiter.turn.set_exception(error)
            else:
                count += not (self._has_connection(party) and self._has_share(party.networks))
        return count

    # -------------------------------------------------------- for the line

    @property
    def first_rank(self) -> _Rank:
        """The best of those who wait."""
        return min(self._waiting)

    def count_ahead(self, rank: int) -> int:
        """Turns before that of somebody who comes with this rank: a network's many are one."""
        queues = (queue for known, queue in self._waiting.items() if known[0] <= rank)
        return len(set(islice(chain.from_iterable(queues), COUNTED_MAX)))

    def serve_one(self) -> bool:
        """Whether somebody got one. No place stays empty for the sake of a share."""
        ranks, line = sorted(self._waiting), self._line
        if line is None or not line.strain.is_in_force:
            return any(self._serve_rank(rank, None) for rank in ranks)
        if line.has_room_in_front:
            ranks.sort(key=lambda rank: not rank[1])
        return any(self._serve_rank(rank, by) for by in (line, None) for rank in ranks)

    def review(self, line: Admission, now_s: float) -> None:
        """Turns away who has waited long enough, and moves who has got another rank."""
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
        is_dear = rating.is_dear and not line.strain.is_slow_for_all  # else it is mere bad luck
        return rating.rank, rating.is_in_front, party.is_upload, is_dear

    def _has_room(self, party: Party) -> bool:
        """Whether there is one for requests of its kind, whoever asks."""
        if not self._has_connection(party):
            return False
        return self._line is None or party.claim is None or self._line.has_place_for(party.claim)

    def _has_room_beside(self, rank: _Rank) -> bool:
        """One answer for a whole rank: else each turn would look at all who wait."""
        return self._line is not None and self._line.has_room_beside(is_dear=rank[3])

    def _has_connection(self, party: Party) -> bool:
        has_room_for_uploads = self._upload_count < self._uploads_max
        return self.count < self.limit and party.is_upload <= has_room_for_uploads

    def _has_share(self, networks: Networks) -> bool:
        free = self.limit - self.count
        return self._held.are_below(networks, FREE_MULTIPLE * free, NEIGHBOURS_MAX)

    def _may_queue(self, party: Party) -> bool:
        """In a line, as many as there is still room for: it is not full of one client's."""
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
        """Whether somebody of that rank got one. Who holds much is passed over: at most a few
        dozen clients, for each of them holds several. With `line`, much of its places, too."""
        queue = self._waiting[rank]
        for around, neighbours in queue.items():
            for client, waiters in neighbours.items():
                waiter = waiters[0]
                party = waiter.party
                if waiter.turn.done():  # cancelled, and about to forget itself
                    continue
                if not self._has_room(party):
                    if self._has_connection(party) and self._has_room_beside(rank):
                        break  # for a network that is not at the origin yet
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
                    break  # nor do its neighbours get one
        return False

    def _turn_away(self, waiter: _Waiter, line: Admission) -> None:
        self._remove(waiter)
        if not waiter.turn.done():
            waiter.turn.set_exception(line.turn_away(waiter.party.claim))

    def _turn_last_away(self, line: Admission) -> None:
        """Of the last rank, the newest request of who has most of them there."""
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
        """Whether it was still there."""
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
    """The client, and the widest network around it."""
    networks = party.networks or (("", 1),)
    return networks[0][0], networks[-1][0]
