"""The door for other nodes: a listener of its own, never the clients' one.

Owns who may come in (members of the group, by certificate where there are any), how many, and what
a question leads to. Never: how a question is answered; that is the site's, as for any client.
"""

from __future__ import annotations

import asyncio
import dataclasses
import logging
import time
from typing import TYPE_CHECKING, Final, cast

from neuro.cache import Outcome
from neuro.cache.key import url_of, with_implicit_vary
from neuro.fd_limits import cap_connections
from neuro.http.caching.cache_status import CacheStatus
from neuro.listener import Listener
from neuro.peers.inbound_connection import PeerConnection
from neuro.peers.inbound_request import PeerRequest
from neuro.peers.protocol import ResponseKind
from neuro.peers.selection import PeerRequestKind
from neuro.proxy.request_handler_wrapper import run_handler
from neuro.proxy.synthetic_responses import send_text, text_headers

if TYPE_CHECKING:
    import socket
    import ssl
    from collections.abc import AsyncGenerator, Callable

    from neuro.clock import Clock
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.proxy.fill_notifier import FillNotifier
    from neuro.proxy.router import Router
    from neuro.storage import ObjectStore

_log = logging.getLogger("neuro.edge")

CONNECTIONS_MAX: Final = 1_024
"""Of all peers together; each keeps at most 128 to a node (neuro.peers.pool)."""
BACKLOG: Final = 256
_DRAIN_POLL_S: Final = 0.01


@dataclasses.dataclass(slots=True)
class PeerServerStats:
    """Counts since the start."""

    connections_open: int = 0
    connections_refused: int = 0
    entries: int = 0
    entry_bytes: int = 0
    plain: int = 0
    misses: int = 0
    failures: int = 0


class PeerServer:
    """Answers other nodes; `start` once, then `stop` once."""

    def __init__(
        self,
        *,
        store: ObjectStore,
        notices: FillNotifier,
        handler: Router,
        clock: Clock,
        identify: Callable[[asyncio.Transport], int],
        position: Callable[[], int],
        is_uncacheable: Callable[[bytes], bool],
        tls: ssl.SSLContext | None,
    ) -> None:
        """`identify` gives the node in the certificate of a connection, 0 where there are none, or
        raises QuestionError for one that is no member's; `position` the place in the log of purges
        up to which they are in force here."""
        self.slab = store.slab
        self.transfers = store.transfers
        self.notices = notices
        self.stats = PeerServerStats()
        self.node_of = identify
        self.position = position
        self.list_wanted: Callable[[], bytes] = bytes
        """See `PeerRequestKind.WANTED`."""
        self.serve_log: Callable[[bytes], AsyncGenerator[bytes, None]] | None = None
        """Yields the reply to a request for the access log; see `access_log_relay`."""
        self._handler = handler
        self._is_uncacheable = is_uncacheable
        self._clock = clock
        self._tls = tls
        self._error_fields = text_headers(clock.wall_s(), CacheStatus(detail=b"failure"))
        self._connections: set[PeerConnection] = set()
        self._gate: Listener | None = None
        self._opening: asyncio.Task[None] | None = None

    async def start(self, listener: socket.socket, company: asyncio.Event | None = None) -> int:
        """Accepts on a bound socket, from the moment when there is company; gives its port."""
        gate = Listener(listener, lambda: PeerConnection(self), backlog=BACKLOG, tls=self._tls)
        self._gate = gate
        if company is None or company.is_set():
            gate.open()
        else:
            opening = self._open_late(gate, company)
            self._opening = asyncio.get_running_loop().create_task(opening)
        return gate.address[1]

    async def _open_late(self, gate: Listener, company: asyncio.Event) -> None:
        await company.wait()
        try:
            gate.open()
        except OSError as error:
            # Others get from the origin what they could have had here.
            _log.error("cannot open the peer port", extra={"reason": error.strerror})

    async def drain(self, deadline_s: float) -> bool:
        """Takes no more questions; whether all that were asked are answered in time."""
        self._close_listener()
        for connection in tuple(self._connections):
            connection.retire()
        until_s = time.monotonic() + deadline_s
        while self._connections and time.monotonic() < until_s:
            await asyncio.sleep(_DRAIN_POLL_S)
        return not self._connections

    async def stop(self) -> None:
        """Cuts everybody off. Idempotent."""
        self._close_listener()
        for connection in tuple(self._connections):
            connection.close()
        while self._connections:
            await asyncio.sleep(0)

    def _close_listener(self) -> None:
        gate, self._gate = self._gate, None
        if self._opening is not None:
            self._opening.cancel()
        if gate is not None:
            gate.close()

    # ------------------------------------------------------------- PeerHost

    def wall_s(self) -> int:
        """The wall clock."""
        return self._clock.wall_s()

    def began(self, connection: PeerConnection) -> bool:
        """Whether there is room for one more."""
        is_full = len(self._connections) >= cap_connections(CONNECTIONS_MAX, 32)
        if self._gate is None or (is_full and not self._make_room()):
            self.stats.connections_refused += 1
            return False
        self._connections.add(connection)
        self.stats.connections_open = len(self._connections)
        return True

    def _make_room(self) -> bool:
        """Ends the connection that has waited longest for a question; False: all have one."""
        idle = [known for known in self._connections if known.idle_since_s is not None]
        if not idle:
            return False
        longest = min(idle, key=lambda known: known.idle_since_s or 0.0)
        self._connections.discard(longest)
        longest.close()
        return True

    def ended(self, connection: PeerConnection) -> None:
        """One less."""
        self._connections.discard(connection)
        self.stats.connections_open = len(self._connections)

    def is_uncacheable(self, exchange: ClientExchange | None) -> bool:
        """Whether requests for this key do not wait for each other here."""
        return exchange is not None and self._is_uncacheable(exchange.collapse_key)

    def count(self, respond: ResponseKind, body_bytes: int) -> None:
        """An answer was given."""
        if respond is ResponseKind.ENTRY:
            self.stats.entries += 1
            self.stats.entry_bytes += body_bytes
        elif respond in (ResponseKind.PLAIN, ResponseKind.PASS):
            self.stats.plain += 1
        else:
            self.stats.misses += 1

    async def respond(self, exchange: ClientExchange) -> None:
        """Answers one question by the rules of its site."""
        if not await run_handler(self._route, exchange, self._error_fields):
            self.stats.failures += 1

    async def _route(self, exchange: ClientExchange) -> None:
        facts = cast("PeerRequest", exchange.request)
        if facts.operation is PeerRequestKind.WANTED:
            fields = text_headers(self._clock.wall_s(), CacheStatus())
            exchange.send_bytes(200, fields, self.list_wanted(), outcome=Outcome.BYPASS)
            return
        if facts.is_object_api:
            await self._handler.object_api.handle(exchange)
            return
        site = self._handler.sites.find(facts.authority)
        if site is None:
            send_text(
                exchange,
                404,
                "No site is configured for this host on this node",
                now_s=self._clock.wall_s(),
                cache_status=CacheStatus(detail=b"unknown-host"),
            )
            return
        if facts.rules_digest != site.policy.rules_digest:
            # What this node makes of the origin's answers is not what the other one would.
            facts.operation = PeerRequestKind.LOOKUP
            send_text(
                exchange, 504, "This node has different site rules", now_s=self._clock.wall_s()
            )
            return
        url = url_of(site.rules.decide(facts).key)
        facts.key = with_implicit_vary(url) if facts.has_implicit_vary else url
        await site.handle(exchange)
