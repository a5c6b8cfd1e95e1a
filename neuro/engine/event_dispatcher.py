"""Dispatch of the engine's events to the event loop, with one asyncio task per request.

The dispatcher reads the engine's event descriptor, tracks the requests in flight and starts them in
fair order. Cache hits never reach it. If Python is overloaded, the engine sheds such requests
and keeps serving hits.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import OrderedDict
from time import monotonic
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.client_exchange import ClientExchange
from neuro.engine.request_handler_wrapper import run_handler
from neuro.errors import EngineError
from neuro.util.service import Service
from neuro.util.tasks import TimeSlice

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.engine.http.headers import Headers
    from neuro.engine.queries import Queries
    from neuro.engine.request_handler_wrapper import Handler
    from neuro.native import Engine, Event, FetchEvent

_log = logging.getLogger("neuro.edge")

POLL_COUNT: Final = 16
"""Events between two checks of the time slice. The descriptor stays readable if more wait."""
ITERATION_TARGET_S: Final = 0.004
"""Target duration of a loop iteration while requests are queued. Other tasks need several each."""
BATCH_SIZE_MAX: Final = 64
"""Maximum batch size. Cheap requests gain nothing from more, and expensive ones may follow."""
BUSY_BATCH_SIZE_MAX: Final = 8
"""Maximum batch size while other work, possibly of earlier requests, slows the loop."""

_Waiting = OrderedDict[int, "ClientExchange"]


class Dispatcher(Service):
    """Dispatcher that runs `handler` in a task for each request that the engine passes on."""

    def __init__(
        self,
        engine: Engine,
        handler: Handler,
        queries: Queries,
        *,
        on_fetch_event: Callable[[FetchEvent], None],
        on_wake: Callable[[], None],
        error_headers: Headers,
    ) -> None:
        self._engine = engine
        self._handler = handler
        self._queries = queries
        self._on_fetch_event = on_fetch_event
        self._on_wake = on_wake
        self._error_headers = error_headers
        self._request_type = native.RequestEvent
        self._fetch_event_type = native.FetchEvent
        self._body_type = native.BodyEvent
        self._closed_type = native.ClosedEvent
        self._exchanges: dict[int, ClientExchange | None] = {}  # None: the engine finishes it.
        self._queue = FairRequestQueue()  # Requests waiting to start.
        self._is_batch_scheduled = False
        self._is_reading = False
        self.failures = 0  # Handlers that raised an unexpected exception.

    @property
    def in_flight(self) -> int:
        """The number of requests that have not finished."""
        return len(self._exchanges)

    def count_failures(self) -> int:
        """Return how many request and query handlers have raised an unexpected exception."""
        return self.failures + self._queries.failures

    async def _lifespan(self) -> AsyncIterator[None]:
        """Run the engine's threads, and dispatch its events on the running loop."""
        loop = asyncio.get_running_loop()
        loop.add_reader(self._engine.event_fd, self.poll_events)
        # Batch the responses of one loop iteration into a single wake-up of the engine.
        self._engine.defer_wakes(loop.call_soon)
        self._is_reading = True
        try:
            self._engine.start()
            yield
        finally:
            await self._abort()

    async def _abort(self) -> None:
        """Cancel all request handlers and stop the engine immediately."""
        self._is_reading = False
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._engine.event_fd)
        self._engine.defer_wakes(None)
        self._queue.clear()
        exchanges = [exchange for exchange in self._exchanges.values() if exchange is not None]
        tasks = [exchange.task for exchange in exchanges if exchange.task is not None]
        for exchange in exchanges:
            exchange.on_closed(is_complete=False)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=5)
        self._exchanges.clear()
        await loop.run_in_executor(None, self._engine.stop)

    # ------------------------------------------------------------- events

    def poll_events(self) -> int:
        """Dispatch pending engine events for one time slice, and return their number."""
        if not self._is_reading:
            return 0
        count, time_slice = 0, TimeSlice()
        while True:
            try:
                events = self._engine.poll(POLL_COUNT)
            except EngineError:
                _log.exception("cannot read events from the edge engine")
                asyncio.get_running_loop().remove_reader(self._engine.event_fd)
                return count
            self._on_wake()
            for event in events:
                self._dispatch(event)
            count += len(events)
            if len(events) < POLL_COUNT or time_slice.is_over:
                break
        if not self._is_batch_scheduled:
            self._begin_next()
        return count

    def _dispatch(self, event: Event) -> None:
        if isinstance(event, self._fetch_event_type):
            self._on_fetch_event(event)
            return
        if isinstance(event, self._request_type):
            if event.is_report:
                self._queries.dispatch(event)
            else:
                self._enqueue(ClientExchange(self._engine, event))
            return
        if isinstance(event, self._closed_type):
            self._end(event.request, event.is_complete)
            return
        exchange = self._exchanges.get(event.request)
        if exchange is None:
            return
        if isinstance(event, self._body_type):
            exchange.on_body(event.data, event.is_last)
        else:
            exchange.on_writable()

    def _enqueue(self, exchange: ClientExchange) -> None:
        self._exchanges[exchange.request.request] = exchange
        self._queue.add(exchange)

    def _begin_next(self) -> None:
        batch = self._queue.pop_batch(monotonic())
        self._is_batch_scheduled = bool(batch)
        if not batch:
            return
        # These callbacks run back to back, so their total time can be measured.
        loop = asyncio.get_running_loop()
        loop.call_soon(lambda: self._queue.begin(monotonic()))
        for exchange in batch:
            exchange.task = loop.create_task(self._run(exchange))
        loop.call_soon(self._begin_next)

    def _end(self, request: int, is_complete: bool) -> None:
        exchange = self._exchanges.pop(request, None)
        if exchange is not None:
            if exchange.task is None:
                self._queue.drop(exchange)
            was_complete = exchange.is_finished
            exchange.on_closed(is_complete)
            if not was_complete:
                exchange.abandon()

    async def _run(self, exchange: ClientExchange) -> None:
        if not await run_handler(self._handler, exchange, self._error_headers):
            self.failures += 1
        request = exchange.request
        if not request.has_body and request.request in self._exchanges:
            # Free the request's memory now, because a client may keep reading for hours.
            self._exchanges[request.request] = None


# -- Fair queuing. Clients are served round-robin, so 1,000 expensive requests from one client delay
# other clients, the admin port and the cluster's timers by only a few requests.


class FairRequestQueue:
    """Round-robin queue of requests waiting for the event loop, by network and then by client."""

    def __init__(self) -> None:
        self._networks: OrderedDict[bytes, OrderedDict[bytes, _Waiting]] = OrderedDict()
        self._count = 1
        self._popped_s = 0.0
        self._begun_s = math.inf

    def __bool__(self) -> bool:
        return bool(self._networks)

    def add(self, exchange: ClientExchange) -> None:
        """Enqueue a request behind the other requests of the same client."""
        request = exchange.request
        network, client = request.client_networks
        clients = self._networks.setdefault(network, OrderedDict())
        clients.setdefault(client, OrderedDict())[request.request] = exchange

    def drop(self, exchange: ClientExchange) -> None:
        """Remove a queued request whose client has disconnected."""
        request = exchange.request
        network, client = request.client_networks
        clients = self._networks[network]
        del clients[client][request.request]
        if not clients[client]:
            del clients[client]
        if not clients:
            del self._networks[network]

    def pop_batch(self, now_s: float) -> list[ClientExchange]:
        """Dequeue the batch of requests to start in this loop iteration, round-robin across
        clients.

        The batch size adapts to how long the previous batch took. Clients of one network share that
        network's turn.
        """
        is_busy = now_s - self._popped_s >= ITERATION_TARGET_S
        if now_s - self._begun_s >= ITERATION_TARGET_S:
            self._count = max(1, self._count // 2)
        else:
            self._count = min(self._count * 2, BUSY_BATCH_SIZE_MAX if is_busy else BATCH_SIZE_MAX)
        self._popped_s = now_s
        self._begun_s = math.inf
        batch: list[ClientExchange] = []
        while self._networks and len(batch) < self._count:
            network, clients = self._networks.popitem(last=False)
            client, waiting = clients.popitem(last=False)
            batch.append(waiting.popitem(last=False)[1])
            if waiting:
                clients[client] = waiting
            if clients:
                self._networks[network] = clients
        return batch

    def begin(self, now_s: float) -> None:
        """Record that the dequeued batch starts running now, to measure its duration."""
        self._begun_s = now_s

    def clear(self) -> None:
        """Discard all queued requests."""
        self._networks.clear()
