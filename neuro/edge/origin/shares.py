"""Who may hold how many of the connections to one origin, and who comes next when none is free.

Owns: a count for each client, the part kept for requests without a body, the queue. Never: the
connections themselves (edge/origin/pool.py), or who is one client (edge/rules/clients.py).

A client may hold a few times as many as are still free. Alone it gets most of them, and what is
left goes the same way, so one client never keeps the others out; the more there are, the less each.
Source: Choudhury and Hahne, Dynamic queue length thresholds for shared-memory switches, 1998.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from itertools import chain
from typing import TYPE_CHECKING, Final

from neuro.edge.rules.clients import ClientCounts, networks_of
from neuro.records import record

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from neuro.edge.rules.clients import Networks
    from neuro.edge.rules.limits import InFlight

FREE_MULTIPLE: Final = 4
"""One client alone gets four fifths."""

NEIGHBOURS_MAX: Final = 2
"""As how many clients the networks around one count: eight ninths. Shares are measured by what is
free, so with more than that hardly anything would be."""

UPLOADS_QUARTERS: Final = 3
"""Of the connections; the last quarter is for requests without a body, which nearly all are."""


@record(frozen=True, slots=True)
class Party:
    """On whose behalf a connection is used."""

    client: str  # its address; empty: a probe of this node, which is always let in
    is_upload: bool
    in_flight: InFlight | None = None  # its request, which counts for as long as this one works
    is_left: Callable[[], bool] | None = None  # whether nobody waits for the answer any more

    @property
    def networks(self) -> Networks:
        """Its client, and the networks around that; none for a probe."""
        return networks_of(self.client)


_Turns = deque[tuple[Party, asyncio.Future[None]]]
_Queue = OrderedDict[str, OrderedDict[str, _Turns]]  # by the widest network, then by client


class Shares:
    """`limit` connections, given out and given back."""

    def __init__(self, limit: int, waiting_max: int = 0) -> None:
        self.waiting_max = waiting_max
        self.limit = limit
        self._uploads_max = max(1, limit * UPLOADS_QUARTERS // 4)
        self.count = 0
        self._upload_count = 0
        self._held = ClientCounts()
        self._waiting: tuple[_Queue, _Queue] = (OrderedDict(), OrderedDict())  # uploads last
        self.waiting_count = 0

    def try_take(self, party: Party) -> bool:
        """Takes one if the party may have it now."""
        if not self._may_take(party):
            return False
        self.count += 1
        self._upload_count += party.is_upload
        self._held.add(party.networks, 1)
        if party.in_flight is not None:
            party.in_flight.hold()
        return True

    def resize(self, limit: int) -> None:
        """So many there are from now on; those that are given out stay."""
        has_grown, self.limit = limit > self.limit, limit
        if has_grown:
            self._serve_next()

    def give_back(self, party: Party) -> None:
        """One is free again; whoever waits longest and may have it gets it."""
        self.count -= 1
        self._upload_count -= party.is_upload
        self._held.add(party.networks, -1)
        if party.in_flight is not None:
            party.in_flight.let_go()
        self._serve_next()

    async def wait(self, party: Party, timeout_s: float) -> None:
        """Takes one as soon as the party may have it; clients take turns.

        Raises:
            TimeoutError: not within this time.
        """
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        client, around = _names_of(party)
        neighbours = self._waiting[party.is_upload].setdefault(around, OrderedDict())
        neighbours.setdefault(client, deque()).append((party, turn))
        self.waiting_count += 1
        try:
            async with asyncio.timeout(timeout_s):
                await turn
        except BaseException:
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                self.give_back(party)  # it came too late
            else:
                self._forget(party, turn)
            raise

    def dismiss(self, error: Exception) -> None:
        """Nobody waits any more."""
        for _, turn in self._waits():
            turn.set_exception(error)

    def dismiss_left(self, error: Exception) -> int:
        """Ends the waits of those who have been left; how many others go on waiting."""
        count = 0
        for party, turn in self._waits():
            if party.is_left is not None and party.is_left():
                turn.set_exception(error)
            else:
                count += 1
        return count

    # ------------------------------------------------------------- helpers

    def _waits(self) -> Iterator[tuple[Party, asyncio.Future[None]]]:
        for queue in self._waiting:
            for neighbours in queue.values():
                for party, turn in chain.from_iterable(neighbours.values()):
                    if not turn.done():
                        yield party, turn

    @property
    def _has_room_for_uploads(self) -> bool:
        return self._upload_count < self._uploads_max

    def _may_take(self, party: Party) -> bool:
        free = self.limit - self.count
        if free <= 0 or party.is_upload > self._has_room_for_uploads:
            return False
        return self._has_share(party.networks, free)

    def _has_share(self, networks: Networks, free: int) -> bool:
        return self._held.are_below(networks, FREE_MULTIPLE * free, NEIGHBOURS_MAX)

    def _serve_next(self) -> None:
        if self.waiting_count:
            while any(self._serve_one(queue) for queue in self._waiting):
                pass

    def _serve_one(self, queue: _Queue) -> bool:
        """Whether somebody in the queue got one. Who holds much is passed over: at most a few
        dozen clients, for each of them holds several."""
        for around, neighbours in queue.items():
            for client, turns in neighbours.items():
                party, turn = turns[0]
                if turn.done():  # cancelled, and about to forget itself
                    continue
                if self.try_take(party):
                    turn.set_result(None)
                    turns.popleft()
                    neighbours.move_to_end(client)
                    queue.move_to_end(around)
                    self._end_wait(queue, party)
                    return True
                free = self.limit - self.count
                if free <= 0 or party.is_upload > self._has_room_for_uploads:
                    return False
                if not self._has_share(party.networks[-1:], free):
                    break  # nor do its neighbours get one
        return False

    def _forget(self, party: Party, turn: asyncio.Future[None]) -> None:
        queue = self._waiting[party.is_upload]
        client, around = _names_of(party)
        queue[around][client].remove((party, turn))
        self._end_wait(queue, party)
        self._serve_next()  # it may have stood before others

    def _end_wait(self, queue: _Queue, party: Party) -> None:
        self.waiting_count -= 1
        client, around = _names_of(party)
        if not queue[around][client]:
            del queue[around][client]
        if not queue[around]:
            del queue[around]


def _names_of(party: Party) -> tuple[str, str]:
    """The client, and the widest network around it."""
    networks = party.networks or (("", 1),)
    return networks[0][0], networks[-1][0]
