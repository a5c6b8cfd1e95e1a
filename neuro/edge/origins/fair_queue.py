"""Fair sharing of an origin's connection slots among clients, and the queue for a free slot.

A client may hold a fixed multiple of the slots that are still free. A single client therefore gets
most slots but never all, and each share shrinks as clients are added. Part of the slots is reserved
for requests without a body. `neuro.util.client_networks` defines what counts as one
client.

Queued requests are served round-robin by site, then by network, then by client. Background
requests get a slot only while no client is waiting.

Source: Choudhury and Hahne, Dynamic queue length thresholds for shared-memory switches, 1998.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.util.client_networks import ClientCounts, networks_of

if TYPE_CHECKING:
    from neuro.util.client_networks import Networks

FREE_MULTIPLE: Final = 4
"""With this factor, a single client can hold 4/5 of the slots."""

NETWORK_WEIGHT: Final = 2
"""A network counts as this many clients, so it can hold 8/9 of the slots. A larger value would
leave almost none free.
"""

WITH_BODY_QUARTERS: Final = 3
"""Quarters of the slots that requests with a body may use. The rest is reserved for the others."""


@dataclass(frozen=True, slots=True)
class SlotHolder:
    """The client and request on whose behalf an origin connection slot is held."""

    client: str  # IP address; empty for the node's own request, which has no share to exceed.
    has_body: bool
    site: str = ""
    is_background: bool = False

    @property
    def networks(self) -> Networks:
        """The client's address and its enclosing networks; empty for the node's own request."""
        return networks_of(self.client)


@dataclass(slots=True, eq=False)
class _Waiter:
    holder: SlotHolder
    granted: asyncio.Future[None]


class _Group(NamedTuple):
    """Requests that share one turn. Those with a body are separate, because they cannot use every
    slot.
    """

    site: str
    has_body: bool


_Clients = OrderedDict[str, deque[_Waiter]]
_Networks = OrderedDict[str, _Clients]


class FairQueue:
    """A semaphore of `limit` origin connection slots, shared fairly among sites and clients."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.count = 0
        self.waiting_count = 0
        self._with_body_count = 0
        self._held = ClientCounts()
        self._groups: OrderedDict[_Group, _Networks] = OrderedDict()
        self._background: deque[_Waiter] = deque()

    @property
    def is_scarce(self) -> bool:
        """Whether a request other than a background request is waiting for a slot."""
        return bool(self._groups)

    def try_acquire(self, holder: SlotHolder) -> bool:
        """Acquire a connection slot without waiting, and return whether that succeeded."""
        if holder.is_background and self.is_scarce:
            return False
        if not self._has_capacity(has_body=holder.has_body):
            return False
        if not self._has_share(holder.networks):
            return False
        self._add_held(holder, 1)
        return True

    def resize(self, limit: int) -> None:
        """Change the number of connection slots. Slots that are in use are not revoked."""
        has_grown = limit > self.limit
        self.limit = limit
        if has_grown:
            self._serve()

    def release(self, holder: SlotHolder) -> None:
        """Release a connection slot, and grant it to the next eligible queued request."""
        self._add_held(holder, -1)
        self._serve()

    async def wait(self, holder: SlotHolder, timeout_s: float) -> None:
        """Wait for a connection slot and acquire it.

        Raises:
            TimeoutError: No slot became available within `timeout_s`.
        """
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiter = _Waiter(holder, granted)
        self._add(waiter)
        try:
            async with asyncio.timeout(timeout_s):
                await granted
        except BaseException:
            if granted.done() and not granted.cancelled() and granted.exception() is None:
                self.release(holder)  # The slot was granted too late.
            else:
                self._remove(waiter)
                self._serve()  # It may have blocked others.
            del granted, waiter  # They would form a reference cycle with the traceback.
            raise

    def fail_all(self, error: Exception) -> None:
        """Fail all queued requests with `error`."""
        waiters = list(self._background)
        for networks in self._groups.values():
            for clients in networks.values():
                waiters.extend(chain.from_iterable(clients.values()))
        for waiter in waiters:
            if not waiter.granted.done():
                waiter.granted.set_exception(error)

    # ------------------------------------------------------------- helpers

    def _has_capacity(self, *, has_body: bool) -> bool:
        """Whether a slot is free for this kind of request, ignoring the client's share."""
        if has_body and self._with_body_count >= max(1, self.limit * WITH_BODY_QUARTERS // 4):
            return False
        return self.count < self.limit

    def _has_share(self, networks: Networks) -> bool:
        free = self.limit - self.count
        return self._held.are_below(networks, FREE_MULTIPLE * free, NETWORK_WEIGHT)

    def _add_held(self, holder: SlotHolder, count: int) -> None:
        self.count += count
        self._held.add(holder.networks, count)
        if holder.has_body:
            self._with_body_count += count

    def _serve(self) -> None:
        """Grant the free slots to the queued requests that may use them."""
        while self.count < self.limit and (waiter := self._find_next()) is not None:
            if not self.try_acquire(waiter.holder):
                return
            waiter.granted.set_result(None)
            self._end_turn(waiter.holder)
            self._remove(waiter)

    def _find_next(self) -> _Waiter | None:
        for group, networks in self._groups.items():
            if not self._has_capacity(has_body=group.has_body):
                continue
            for clients in networks.values():
                if (waiter := self._find_in_network(clients)) is not None:
                    return waiter
        if self._background and not self._background[0].granted.done():
            return self._background[0]
        return None

    def _find_in_network(self, clients: _Clients) -> _Waiter | None:
        """Return the oldest request of the first client that is within its share.

        At most a few dozen clients are over their share, since each of them holds several slots.
        """
        for waiters in clients.values():
            waiter = waiters[0]
            if waiter.granted.done():  # Canceled, and about to remove itself.
                continue
            if self._has_share(waiter.holder.networks):
                return waiter
            if not self._has_share(waiter.holder.networks[-1:]):
                break  # The whole network is over its share.
        return None

    def _end_turn(self, holder: SlotHolder) -> None:
        if holder.is_background:
            return
        group, network, client = _locate(holder)
        self._groups.move_to_end(group)
        self._groups[group].move_to_end(network)
        self._groups[group][network].move_to_end(client)

    def _add(self, waiter: _Waiter) -> None:
        self.waiting_count += 1
        if waiter.holder.is_background:
            self._background.append(waiter)
            return
        group, network, client = _locate(waiter.holder)
        networks = self._groups.setdefault(group, OrderedDict())
        clients = networks.setdefault(network, OrderedDict())
        clients.setdefault(client, deque()).append(waiter)

    def _remove(self, waiter: _Waiter) -> None:
        self.waiting_count -= 1
        if waiter.holder.is_background:
            self._background.remove(waiter)
            return
        group, network, client = _locate(waiter.holder)
        networks = self._groups[group]
        clients = networks[network]
        clients[client].remove(waiter)
        if not clients[client]:
            del clients[client]
        if not clients:
            del networks[network]
        if not networks:
            del self._groups[group]


def _locate(holder: SlotHolder) -> tuple[_Group, str, str]:
    """Return a request's group, and the names of its widest network and of its client."""
    networks = holder.networks or (("", 1),)
    return _Group(holder.site, holder.has_body), networks[-1][0], networks[0][0]
