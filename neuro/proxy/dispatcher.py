"""Between the native engine and the event loop: events in, one task a request.

Owns: the engine's event fd, the table of requests in flight and who is next, the rule that a
handler's failure always ends in an answer. Never: HTTP decisions. Hits do not come here; when this
side is slow or overloaded, the engine sheds what it would hand over and goes on serving hits.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import OrderedDict
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.errors import EngineError
from neuro.proxy.handler_runner import run_handler
from neuro.proxy.session import ClientExchange

if TYPE_CHECKING:
    from neuro.fastpath.fast_path import Errands
    from neuro.http.headers import Fields
    from neuro.native import Engine, Event
    from neuro.proxy.handler_runner import Handler

_log = logging.getLogger("neuro.edge")

POLL_COUNT_MAX = 256
"""Events taken in one turn of the loop; the event fd stays readable when more wait."""
TURN_S: Final = 0.004
"""About as long as a turn of the loop takes while requests wait. Others need several turns each."""
TURN_COUNT_MAX: Final = 64
"""Cheap requests gain nothing by more at a time, and dear ones may follow them."""
BUSY_TURN_COUNT_MAX: Final = 8
"""The same while something else makes turns long: it may be what earlier requests go on with."""

_Waiting = OrderedDict[int, "ClientExchange"]


class EngineBridge:
    """Runs `handler` for each request of the engine. One bridge owns one engine."""

    def __init__(
        self,
        engine: Engine,
        handler: Handler,
        errands: Errands,
        *,
        error_fields: Fields,
        notes: dict[int, str] | None = None,
    ) -> None:
        self._engine = engine
        self._handler = handler
        self._errands = errands
        self._error_fields = error_fields
        self.notes = notes  # reasons for the access log, by the serial of their request
        self._request_type = native.RequestEvent
        self._news_type = native.NewsEvent
        self._body_type = native.BodyEvent
        self._closed_type = native.ClosedEvent
        self._exchanges: dict[int, ClientExchange | None] = {}  # None: the rest is the engine's
        self._turns = Turns()  # those of them that wait to begin or to resume
        self._is_turn_due = False
        self._emptied: asyncio.Future[None] | None = None
        self._is_reading = False
        self.failures = 0  # handlers that ended with an unexpected exception

    @property
    def in_flight(self) -> int:
        """Requests handed over and not yet over."""
        return len(self._exchanges)

    def start(self) -> None:
        """Starts the engine's threads and listens to its events."""
        loop = asyncio.get_running_loop()
        loop.add_reader(self._engine.event_fd, self.take_events)
        # The answers of one turn of the loop leave together: one wake-up for all.
        self._engine.defer_wakes(loop.call_soon)
        self._is_reading = True
        self._engine.start()

    async def drain(self, deadline_s: float) -> bool:
        """Takes no new connections and waits for requests in flight; whether all ended in time."""
        self._engine.drain()
        if not self._exchanges:
            return True
        self._emptied = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(deadline_s):
                await self._emptied
        except TimeoutError:
            return False
        finally:
            self._emptied = None
        return True

    async def stop(self) -> None:
        """Ends the engine and every handler now. Idempotent."""
        if not self._is_reading:
            return
        self._is_reading = False
        loop = asyncio.get_running_loop()
        loop.remove_reader(self._engine.event_fd)
        self._engine.defer_wakes(None)
        self._turns.clear()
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

    def take_events(self) -> int:
        """Some of those that wait; how many."""
        if not self._is_reading:
            return 0
        try:
            events = self._engine.poll(POLL_COUNT_MAX)
        except EngineError:
            _log.exception("cannot read events from the edge engine")
            asyncio.get_running_loop().remove_reader(self._engine.event_fd)
            return 0
        for event in events:
            self._dispatch(event)
        if not self._is_turn_due:
            self._begin_next()
        return len(events)

    def _dispatch(self, event: Event) -> None:
        if isinstance(event, self._news_type):
            self._errands.take_news(event)
            return
        if isinstance(event, self._request_type):
            if not event.is_report:
                self._line_up(ClientExchange(self._engine, event))
                return
            reason = self._errands.take_report(event)
            if self.notes is not None:
                self.notes[event.serial] = reason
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

    def _line_up(self, exchange: ClientExchange) -> None:
        exchange.notes = self.notes
        exchange.requeue = self._requeue
        self._exchanges[exchange.request.request] = exchange
        self._turns.add(exchange)
        if exchange.request.fetch:
            self._errands.take_over(exchange)

    def _requeue(self, exchange: ClientExchange) -> None:
        self._turns.add(exchange)
        if not self._is_turn_due:
            self._is_turn_due = True
            asyncio.get_running_loop().call_soon(self._begin_next)

    def _begin_next(self) -> None:
        taken = self._turns.take(monotonic())
        self._is_turn_due = bool(taken)
        if not taken:
            return
        # These run one after the other, and nothing else between them.
        loop = asyncio.get_running_loop()
        loop.call_soon(lambda: self._turns.begin(monotonic()))
        for exchange in taken:
            if exchange.task is not None:
                exchange.on_turn()
                continue
            exchange.task = loop.create_task(self._run(exchange))
            if exchange.request.fetch:
                exchange.task.add_done_callback(partial(self._let_go, exchange))
            if exchange.is_gone:
                exchange.let_go()
        loop.call_soon(self._begin_next)

    def _end(self, request: int, is_complete: bool) -> None:
        exchange = self._exchanges.pop(request, None)
        if exchange is not None:
            if exchange.task is None and exchange.keep is None:
                self._turns.drop(exchange)
                self._let_go(exchange)
            was_answered = exchange.is_answered
            exchange.on_closed(is_complete)
            if not was_answered:
                exchange.let_go()
        if not self._exchanges and self._emptied is not None and not self._emptied.done():
            self._emptied.set_result(None)

    def _let_go(self, exchange: ClientExchange, _task: object = None) -> None:
        self._errands.let_go(exchange.request)

    async def _run(self, exchange: ClientExchange) -> None:
        if not await run_handler(self._handler, exchange, self._error_fields):
            self.failures += 1
        request = exchange.request
        if not request.has_body and request.request in self._exchanges:
            # A client may read on for hours, and what it said may be long.
            self._exchanges[request.request] = None


# -- Who is next: requests that wait for the event loop, where clients take turns. So a thousand
# dear requests of one client cost another one, the admin port and the group's timers the time of a
# few.


class Turns:
    """Requests that wait to begin or resume, by the network around a client, then by client."""

    def __init__(self) -> None:
        self._networks: OrderedDict[bytes, OrderedDict[bytes, _Waiting]] = OrderedDict()
        self._count = 1
        self._taken_s = 0.0
        self._begun_s = math.inf

    def __bool__(self) -> bool:
        return bool(self._networks)

    def add(self, exchange: ClientExchange) -> None:
        """Lines a request up behind those of its client."""
        request = exchange.request
        network, client = request.client_networks
        clients = self._networks.setdefault(network, OrderedDict())
        clients.setdefault(client, OrderedDict())[request.request] = exchange

    def drop(self, exchange: ClientExchange) -> None:
        """Forgets a request that waits: its client has left."""
        request = exchange.request
        network, client = request.client_networks
        clients = self._networks[network]
        del clients[client][request.request]
        if not clients[client]:
            del clients[client]
        if not clients:
            del self._networks[network]

    def take(self, now_s: float) -> list[ClientExchange]:
        """Those that begin in this turn of the loop: each client's oldest, then each one's next.

        As many as there is time for, judged by how long the last ones took to begin. The clients of
        one network take turns in its place.
        """
        is_busy = now_s - self._taken_s >= TURN_S
        if now_s - self._begun_s >= TURN_S:
            self._count = max(1, self._count // 2)
        else:
            self._count = min(self._count * 2, BUSY_TURN_COUNT_MAX if is_busy else TURN_COUNT_MAX)
        self._taken_s = now_s
        self._begun_s = math.inf
        taken: list[ClientExchange] = []
        while self._networks and len(taken) < self._count:
            network, clients = self._networks.popitem(last=False)
            client, waiting = clients.popitem(last=False)
            taken.append(waiting.popitem(last=False)[1])
            if waiting:
                clients[client] = waiting
            if clients:
                self._networks[network] = clients
        return taken

    def begin(self, now_s: float) -> None:
        """Those that were taken begin now, and nothing else runs until the next `take`."""
        self._begun_s = now_s

    def clear(self) -> None:
        """Forgets all."""
        self._networks.clear()
