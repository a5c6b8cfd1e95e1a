"""Fair sharing of an origin's connection slots among clients, and the queue for a free slot.

A client may hold a fixed multiple of the slots that are still free. A single client therefore gets
most slots but never all, and each share shrinks as clients are added. Part of the slots is reserved
for requests without a body. `neuro.origins.client_networks` defines what counts as one
client.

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

from neuro.origins.client_networks import ClientCounts, networks_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.origins.admission_interfaces import AdmissionControl, AdmissionState
    from neuro.origins.client_networks import Networks

FREE_MULTIPLE: Final = 4
"""With this factor, a single client can hold 4/5 of the slots."""

NETWORK_WEIGHT: Final = 2
"""A network counts as this many clients, so it can hold 8/9 of the slots. A larger value would
leave almost none free.
"""

UPLOADS_QUARTERS: Final = 3
"""Quarters of the slots that uploads may use. The rest is reserved for requests without a body."""

COUNTED_MAX: Final = 512
"""Maximum queued networks counted for a wait estimate, which is made for every crawler request."""
SHED_CANDIDATES_MAX: Final = 32
"""Number of clients examined to choose a request to shed from a full queue."""
FILLERS_MIN: Final = 16
"""Minimum number of clients needed to fill the queue. Each can still queue a page's subresources.
"""

WAITING_MAX: Final = 2_048
"""Maximum queue length before the lowest priority is shed, well below the engine's own limit."""


@dataclass(frozen=True, slots=True)
class SlotHolder:
    """The client and request on whose behalf an origin connection slot is held."""

    client: str  # IP address; empty for a health check, which is always admitted.
    is_upload: bool
    is_shared: bool = False  # Whether collapsed requests may be waiting for the response.
    admission: AdmissionState | None = None  # State for overload protection.

    @property
    def networks(self) -> Networks:
        """The client's address and its enclosing networks; empty for a health check."""
        return networks_of(self.client)


_Rank = tuple[int, bool, bool, bool]  # Priority rank, prioritized, upload, expensive.


@dataclass(slots=True, eq=False)
class _Waiter:
    holder: SlotHolder
    granted: asyncio.Future[None]
    rank: _Rank

    @property
    def has_priority(self) -> bool:
        """Whether the request is queued by overload protection, not just for a connection."""
        return self.holder.admission is not None and self.holder.admission.priority is not None


_Queue = OrderedDict[str, OrderedDict[str, deque[_Waiter]]]  # By widest network, then client.


class FairQueue:
    """A semaphore of `limit` origin connection slots, shared fairly among clients.

    With an admission `controller`, a request must also fit the origin's adaptive concurrency limit.
    """

    def __init__(
        self, limit: int, waiting_max: int = 0, controller: AdmissionControl | None = None
    ) -> None:
        self.waiting_max = waiting_max
        self.limit = limit
        self._controller = controller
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
        is_limit_enforced = self._controller is not None and self._controller.limiter.is_enforced
        return not is_limit_enforced or self.count >= self.limit * UPLOADS_QUARTERS // 4

    def try_acquire(self, holder: SlotHolder) -> bool:
        """Acquire a connection slot without waiting, and return whether that succeeded.

        It fails if no slot is free, the client already has its share, or overload protection
        requires the request to queue.
        """
        controller, admission = self._controller, holder.admission
        if controller is not None and admission is not None:
            controller.register(admission)
            if admission.priority is not None and controller.limiter.waiting_count:
                return False  # Do not overtake the queue.
        return self._acquire_if_allowed(holder)

    def record_response_headers(
        self, admission: AdmissionState | None, status: int, first_byte_s: float
    ) -> None:
        """Notify overload protection that the origin has responded to a request.

        The request then no longer counts toward the concurrency limit, but keeps its connection
        slot.
        """
        if self._controller is not None and admission is not None:
            self._controller.record_response(admission, status, first_byte_s)

    def resize(self, limit: int) -> None:
        """Change the number of connection slots. Slots that are in use are not revoked."""
        has_grown, self.limit = limit > self.limit, limit
        if has_grown:
            self._serve_next()

    def release(self, holder: SlotHolder) -> None:
        """Release a connection slot, and grant it to the next eligible queued request."""
        self.count -= 1
        self._upload_count -= holder.is_upload
        self._held.add(holder.networks, -1)
        if self._controller is not None and holder.admission is not None:
            self._controller.release(holder.admission)
        self._serve_next()

    async def wait(self, holder: SlotHolder, timeout_s: float) -> None:
        """Wait for a connection slot and acquire it. Clients of equal priority are served
        round-robin.

        Raises:
            TimeoutError: No slot became available within `timeout_s`.
            RequestShed: Overload protection shed the request.
        """
        controller, admission = self._controller, holder.admission
        priority = None if admission is None else admission.priority
        is_hopeless = (
            controller is not None
            and priority is not None
            and (controller.should_shed_now(priority) or not self._may_queue(holder))
        )
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        waiter = _Waiter(holder, granted, self._rank_of(holder))
        self._add(waiter)
        if controller is not None and priority is not None:
            controller.dispatch()
            if is_hopeless and not granted.done():
                self._shed(waiter, controller)
            elif controller.limiter.waiting_count > WAITING_MAX:
                self._shed_lowest_priority(controller)
        try:
            async with asyncio.timeout(timeout_s):
                await granted
        except BaseException:
            if granted.done() and not granted.cancelled() and granted.exception() is None:
                self.release(holder)  # The slot was granted too late.
            elif self._remove(waiter):
                self._serve_next()  # It may have blocked others.
            del granted, waiter  # They would form a reference cycle with the traceback.
            raise

    def fail_all(self, error: Exception) -> None:
        """Fail all queued requests with `error`."""
        for waiter in self._waiters():
            waiter.granted.set_exception(error)

    # --------------------------------------------- for overload protection

    @property
    def first_rank(self) -> _Rank:
        """The sort key of the highest-priority queued request."""
        return min(self._waiting)

    def count_ahead(self, rank: int) -> int:
        """Estimate how many queued requests would be served before a new one of priority `rank`.

        Client networks are served round-robin, so this counts the networks that have a request of
        the same or a higher priority (lower rank).
        """
        queues = (queue for known, queue in self._waiting.items() if known[0] <= rank)
        return len(set(islice(chain.from_iterable(queues), COUNTED_MAX)))

    def serve_one(self) -> bool:
        """Grant a slot to the next eligible queued request; False if there is none.

        Clients within their share of the concurrency limit go first. A free slot goes to a client
        over its share only if no other client can use it.
        """
        ranks, controller = sorted(self._waiting), self._controller
        if controller is None or not controller.limiter.is_enforced:
            return any(self._serve_rank(rank, None) for rank in ranks)
        if controller.has_priority_capacity:
            ranks.sort(key=lambda rank: not rank[1])
        return any(self._serve_rank(rank, by) for by in (controller, None) for rank in ranks)

    def review(self, controller: AdmissionControl, now_s: float) -> Iterator[bool]:
        """Shed the queued requests that have timed out, and reprioritize the rest.

        Yields whether each request was shed. The queue may change between two steps.
        """
        for waiter in self._waiters():
            holder, admission = waiter.holder, waiter.holder.admission
            if admission is None or waiter.granted.done():
                continue
            priority = controller.reprioritize(admission, is_shared=holder.is_shared)
            is_shed = priority is not None and now_s - admission.arrived_s >= priority.timeout_s
            if is_shed:
                self._shed(waiter, controller)
            elif priority is not None and (rank := self._rank_of(holder)) != waiter.rank:
                self._remove(waiter)
                waiter.rank = rank
                self._add(waiter)
            yield is_shed

    # ------------------------------------------------------------- helpers

    def _waiters(self) -> list[_Waiter]:
        return [
            waiter
            for queue in self._waiting.values()
            for clients in queue.values()
            for waiter in chain.from_iterable(clients.values())
            if not waiter.granted.done()
        ]

    def _rank_of(self, holder: SlotHolder) -> _Rank:
        controller, priority = (
            self._controller,
            None if holder.admission is None else holder.admission.priority,
        )
        if controller is None or priority is None:
            return 0, False, holder.is_upload, False
        # Otherwise it is not its fault.
        is_expensive = priority.is_expensive and not controller.limiter.is_slow_for_all
        return priority.rank, priority.is_prioritized, holder.is_upload, is_expensive

    def _has_capacity(self, holder: SlotHolder) -> bool:
        """Whether a slot is free for this kind of request, ignoring the client's share."""
        if not self._has_connection(holder):
            return False
        return (
            self._controller is None
            or holder.admission is None
            or self._controller.has_slot_for(holder.admission)
        )

    def _has_capacity_for_others(self, rank: _Rank) -> bool:
        """Whether another network of this rank could get a slot; avoids a full queue scan."""
        return self._controller is not None and self._controller.has_overflow_capacity(
            is_expensive=rank[3]
        )

    def _has_connection(self, holder: SlotHolder) -> bool:
        has_upload_capacity = self._upload_count < max(1, self.limit * UPLOADS_QUARTERS // 4)
        return self.count < self.limit and holder.is_upload <= has_upload_capacity

    def _has_share(self, networks: Networks) -> bool:
        free = self.limit - self.count
        return self._held.are_below(networks, FREE_MULTIPLE * free, NETWORK_WEIGHT)

    def _may_queue(self, holder: SlotHolder) -> bool:
        """Whether the client has fewer queued requests than there is free space in the queue."""
        free_space = max(WAITING_MAX - self.waiting_count, WAITING_MAX // FILLERS_MIN, 1)
        return self._queued.are_below(holder.networks, free_space, NETWORK_WEIGHT)

    def _acquire_if_allowed(self, holder: SlotHolder) -> bool:
        if not self._has_capacity(holder) or not self._has_share(holder.networks):
            return False
        self.count += 1
        self._upload_count += holder.is_upload
        self._held.add(holder.networks, 1)
        if self._controller is not None and holder.admission is not None:
            self._controller.acquire(holder.admission, is_upload=holder.is_upload)
        return True

    def _serve_next(self) -> None:
        if self._controller is not None and self._controller.limiter.is_enforced:
            self._controller.dispatch()
        else:
            while self.waiting_count and self.serve_one():
                pass

    def _serve_rank(self, rank: _Rank, controller: AdmissionControl | None) -> bool:
        """Serve one request of this rank, and return whether there was one.

        Clients over their connection share are skipped; there are at most a few dozen, since each
        holds several slots. With `controller`, so are clients over their share of the concurrency
        limit.
        """
        queue = self._waiting[rank]
        for network, clients in queue.items():
            for client, waiters in clients.items():
                waiter = waiters[0]
                holder = waiter.holder
                if waiter.granted.done():  # Canceled, and about to remove itself.
                    continue
                if not self._has_capacity(holder):
                    if self._has_connection(holder) and self._has_capacity_for_others(rank):
                        break  # Try a network with no request in flight.
                    return False
                if (
                    controller is None or controller.is_within_share(holder.networks)
                ) and self._acquire_if_allowed(holder):
                    waiter.granted.set_result(None)
                    clients.move_to_end(client)
                    queue.move_to_end(network)
                    self._remove(waiter)
                    return True
                if not self._has_share(holder.networks[-1:]):
                    break  # The whole network is over its share.
        return False

    def _shed(self, waiter: _Waiter, controller: AdmissionControl) -> None:
        self._remove(waiter)
        if not waiter.granted.done():
            waiter.granted.set_exception(controller.make_shed_error())

    def _shed_lowest_priority(self, controller: AdmissionControl) -> None:
        """Shed the newest request of the client with the most requests at the lowest priority."""
        if self._waiting:
            queue = self._waiting[max(self._waiting)]
            clients = chain.from_iterable(each.values() for each in reversed(queue.values()))
            waiter = max(islice(clients, SHED_CANDIDATES_MAX), key=len)[-1]
            if waiter.has_priority:
                self._shed(waiter, controller)

    def _add(self, waiter: _Waiter) -> None:
        client, network = _names_of(waiter.holder)
        queue = self._waiting.setdefault(waiter.rank, OrderedDict())
        queue.setdefault(network, OrderedDict()).setdefault(client, deque()).append(waiter)
        self._count_waiting(waiter, 1)

    def _remove(self, waiter: _Waiter) -> bool:
        """Remove a waiter from the queue, and return whether it was still queued."""
        client, network = _names_of(waiter.holder)
        try:
            queue = self._waiting[waiter.rank]
            queue[network][client].remove(waiter)
        except (KeyError, ValueError):
            return False
        if not queue[network][client]:
            del queue[network][client]
        if not queue[network]:
            del queue[network]
        if not queue:
            del self._waiting[waiter.rank]
        self._count_waiting(waiter, -1)
        return True

    def _count_waiting(self, waiter: _Waiter, count: int) -> None:
        self.waiting_count += count
        self._queued.add(waiter.holder.networks, count)
        if self._controller is not None:
            self._controller.record_queue_change(self, count)


def _names_of(holder: SlotHolder) -> tuple[str, str]:
    """Return the names of the client and of its widest enclosing network."""
    networks = holder.networks or (("", 1),)
    return networks[0][0], networks[-1][0]
