"""One origin: who may ask it, and the way to it.

Owns: the bounds on its connections and who gets one of them, how many the engine may use by itself,
and dialing. Never: the connections once they stand, which the engine keeps and uses again
(zig/src/upstream); redirects, choosing an origin, caching. The address comes from the configuration
only, never from a request (RFC 9110 section 7.7 leaves no room for more).
"""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING, Any

from neuro import native
from neuro.errors import UpstreamBusy, UpstreamConnectError, UpstreamError, UpstreamTimeout
from neuro.telemetry.spans import CURRENT
from neuro.upstream.dial import Dialer, dial_address, dial_socket, greet, limit_dialing
from neuro.upstream.fair_queue import Party, Shares
from neuro.upstream.request_buffering import has_long_upload
from neuro.upstream.stats import UpstreamStats
from neuro.upstream.tracing import trace_fetch

if TYPE_CHECKING:
    from neuro.engine.settings import OriginSettings
    from neuro.native import Connection, RequestEvent
    from neuro.upstream.admission_control import Admission
    from neuro.upstream.exchange import Begun, Exchange, Exchanges
    from neuro.upstream.request import UpstreamRequest
    from neuro.upstream.response import UpstreamResponse

WAITERS_MAX = 8_192
"""Requests that may wait for a free connection; as many as the engine hands over at once."""

BODIES_MAX = 256
"""Long bodies on their way at once, in either direction: each may hold 1.5 MiB. Who only waits for
an answer, or for the next event of a stream, holds 20 KiB."""
BODY_WAITERS_MAX = 1_024
"""Long bodies that may wait for their turn; each holds what was read with its head."""

FRESH_IDLE_S = 1.0
"""A request that cannot be repeated takes only a connection that was idle for less than this: the
chance that the origin is closing it at this very moment is then small."""

NAMED_S_MAX = 60.0
"""How long connections to a name are used again: then it is looked up anew."""

RELIEF_INTERVAL_S = 0.5
"""How often connections are looked for that slow clients hold, while others wait for one."""


class OriginPool:
    """All connections to one origin."""

    def __init__(
        self, settings: OriginSettings, exchanges: Exchanges, line: Admission | None = None
    ) -> None:
        self.settings, self.line = settings, line
        self.stats = UpstreamStats()
        self.dial_failure = UpstreamError("no connection", origin=settings.url)  # the last one
        self._exchanges = exchanges
        self._busy: dict[Exchange, list[Shares]] = {}  # and among which each is counted
        self._dialer = Dialer(settings.host, settings.port)
        self._dialing: set[asyncio.Task[None]] = set()
        self._socket_line = asyncio.Lock()
        self._shares = Shares(settings.connections_max, WAITERS_MAX, line)
        self._bodies = Shares(BODIES_MAX, BODY_WAITERS_MAX)  # those of them that cost memory
        self._streams = Shares(settings.connections_max)  # live ones, which may last for ever
        self._clouds: set[object] = set()
        self._relief: asyncio.Handle | None = None
        self._is_secured = self._is_closed = False
        timeouts = settings.timeouts
        self.origin = native.Origin(
            exchanges.engine,
            connections_max=settings.connections_max,
            idle_max=settings.idle_connections_max,
            retries_max=settings.retries_max,
            head_bytes_max=settings.response_head_bytes_max,
            field_count_max=settings.response_field_count_max,
            first_byte_ms=timeouts.first_byte_ms,
            between_bytes_ms=timeouts.between_bytes_ms,
            idle_ms=timeouts.idle_ms,
            total_ms=timeouts.total_ms,
            life_ms=max(1, int(NAMED_S_MAX * 1_000)) if self._dialer.is_named else 0,
            fresh_ms=int(FRESH_IDLE_S * 1_000),
            is_lenient=settings.tolerates_loose_framing,
        )
        exchanges.pools[self.origin.number] = self
        if line is not None:
            line.strain.watch(self._follow_line)
            self._follow_line()
        self._share_with_engine()

    async def fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        """The origin's answer, its body still unread.

        A kept connection that died before any byte of an answer says nothing about the origin: a
        request that may be sent twice goes out again, at most `retries_max` times. All other
        repetitions are the affair of neuro.upstream.origin_set.

        Raises:
            UpstreamError: the exchange failed.
        """
        parent = CURRENT.get()
        if parent is None:
            return await self._fetch(request)
        return await trace_fetch(parent.begin(self.title), request, self._fetch)

    @property
    def title(self) -> str:
        """Who is asked, for people."""
        return f"origin {self.settings.authority.decode('latin-1')}"

    @property
    def is_closed(self) -> bool:
        """Whether it takes no new work."""
        return self._is_closed

    @property
    def busy_count(self) -> int:
        """Exchanges in flight."""
        return len(self._busy) + self.alone_count

    @property
    def alone_count(self) -> int:
        """Those of them that the engine has begun by itself, and still has."""
        self._share_with_engine()
        return self.settings.connections_max - self._shares.limit

    def read_stats(self) -> dict[str, Any]:
        """All counters, for the metrics page."""
        return self.stats.add_to(self.origin.stats())

    def note_cloud(self, reason: object, *, is_there: bool) -> None:
        """While there is any reason to look at each request, the engine sends none by itself."""
        if is_there is not (reason in self._clouds):
            self._clouds ^= {reason}
            self._share_with_engine()

    def note_freed(self) -> None:
        """The engine has one connection less in use."""
        self._share_with_engine()

    def note_alone(self, facts: RequestEvent, elapsed_s: float, count: int) -> None:
        """The engine has got so many answers by itself; that of this request took so long."""
        if self.line is not None and not self._is_closed:
            self._share_with_engine()
            self.line.note_answers(facts, elapsed_s, count)

    def dial(self, fetch: int, timeout_ms: int | None) -> asyncio.Task[None]:
        """Begins to get a fetch its connection, or to tell it that there is none."""
        connect_ms = timeout_ms or self.settings.timeouts.connect_ms
        task = asyncio.get_running_loop().create_task(self._connect(fetch, connect_ms))
        self._dialing.add(task)
        task.add_done_callback(self._dialing.discard)
        return task

    async def probe(self) -> str:
        """Open and close one connection, including TLS. Return the error, or an empty string."""
        connection = await self._try_open(self.settings.timeouts.connect_ms)
        if connection is None:
            return self.dial_failure.message
        connection.close()
        return ""

    def close(self) -> None:
        """Closes idle connections and refuses new ones; exchanges in flight end by themselves."""
        self.retire()
        for task in self._dialing:
            task.cancel()
        for shares in (self._shares, self._bodies):
            shares.dismiss(UpstreamBusy("shutting down", origin=self.settings.url))

    def retire(self) -> None:
        """No longer in the configuration: what is in flight or waits still gets its answer."""
        self._is_closed, self._is_secured = True, False
        self.note_cloud(self, is_there=True)
        self.origin.close()

    # ----------------------------------------------------------- exchanges

    async def _fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        self.stats.requests += 1
        is_upload = request.body is not None
        claim = request.claim
        party = Party(request.client, is_upload, request.in_flight, request.is_left, claim)
        try:
            head = request.write_head()
            begun = self._take_begun(request, head)
            if begun is None:
                places = await self._take_places(request, party)
                exchange = self._exchanges.create(self)
                exchange.begin(request, head)
            else:
                places = [self._shares] if self._shares.try_take(party) else []
                exchange = begun.exchange
                if claim is not None and claim.sent_s is not None:
                    claim.sent_s -= begun.elapsed_ms / 1_000
            self._busy[exchange] = places
            exchange.on_end = lambda: self._give_back(self._busy.pop(exchange), party)
            self._share_with_engine()
            response = await exchange.wait_for_head(request)
            self._shares.note_head(claim, response.head.status)
            if exchange.has_long_body:
                await self._count_body(exchange, party)
        except UpstreamError as error:
            self.stats.count_error(error.code)
            raise
        response.begun = begun
        return response

    def _take_begun(self, request: UpstreamRequest, head: bytes) -> Begun | None:
        """What the engine has sent for this request, if it is what Python would send now, or what
        may not be sent again."""
        begun = self._exchanges.take_begun(request.fetch)
        if begun is None or request.method != b"GET":
            return begun
        if begun.head == head and begun.exchange.pool is self:
            return begun
        begun.exchange.close()
        return None

    async def _take_places(self, request: UpstreamRequest, party: Party) -> list[Shares]:
        """The right to a connection, in the name of the request's client."""
        needed = (self._bodies, self._shares) if has_long_upload(request) else (self._shares,)
        places: list[Shares] = []
        try:
            for shares in needed:
                self._share_with_engine()
                if not shares.try_take(party):
                    await self._wait_for_room(shares, party)
                places.append(shares)
            if request.is_left is not None and request.is_left():
                raise self._nobody_waits()
        except BaseException:
            self._give_back(places, party)
            raise
        return places

    def _give_back(self, places: list[Shares], party: Party) -> None:
        while places:
            places.pop().give_back(party)
        self._share_with_engine()

    def _follow_line(self) -> None:
        """Also a line that only watches has to see each request."""
        if self.line is not None and not self._is_closed:
            self.note_cloud(self.line, is_there=self.line.strain.is_suffering)

    def _share_with_engine(self) -> None:
        """The engine asks by itself while more than half of the connections are free and nobody
        waits for one; what it has in use, nobody else can have."""
        limit, is_scarce = self.settings.connections_max, self._shares.is_scarce
        allowed = 0 if self._clouds or is_scarce else max(0, limit // 2 - self._shares.count)
        in_use = self.origin.allow(allowed, is_scarce)
        if self.line is not None:
            self.line.strain.engine_in_flight = in_use
        self._shares.resize(limit - in_use)

    async def _count_body(self, exchange: Exchange, party: Party) -> None:
        """Finds the long body of a response its place; without one the exchange is closed."""
        places = self._busy.get(exchange)
        if places is None:
            return
        try:
            if exchange.is_live:
                self._set_apart(places, party)
            elif self._bodies not in places:
                if not self._bodies.try_take(party):
                    await self._wait_for_room(self._bodies, party)
                if exchange in self._busy:
                    places.append(self._bodies)
                else:  # it has ended meanwhile
                    self._bodies.give_back(party)
        except BaseException:
            exchange.close()
            raise

    def _set_apart(self, places: list[Shares], party: Party) -> None:
        """Counts a live stream by itself: its listeners keep nobody from the pages of the site."""
        if not self._streams.try_take(party):
            raise self._all_in_use(self._streams)
        self._give_back(places, party)
        places.append(self._streams)
        if self._streams.count > BODIES_MAX:
            self._begin_relief()

    async def _wait_for_room(self, shares: Shares, party: Party) -> None:
        if shares.waiting_count >= shares.waiting_max:
            raise self._all_in_use(shares)
        self._begin_relief()
        timeouts = self.settings.timeouts
        try:
            await shares.wait(party, (timeouts.queue_ms or timeouts.connect_ms) / 1_000)
        except TimeoutError:
            raise self._all_in_use(shares) from None

    def _all_in_use(self, shares: Shares) -> UpstreamBusy:
        url = self.settings.url
        use = {self._bodies: " for large bodies", self._streams: " for live streams"}.get(
            shares, ""
        )
        limit = shares.limit if use else self.settings.connections_max
        text = f"all {limit} connections to {url}{use} are in use"
        return UpstreamBusy(text, origin=url, limit=limit)

    def _nobody_waits(self) -> UpstreamBusy:
        """Why a request is not begun whose client has left while it waited for a connection."""
        return UpstreamBusy(
            "the client disconnected while waiting for an origin connection",
            origin=self.settings.url,
        )

    def _begin_relief(self) -> None:
        if self._relief is None:
            self._relief = asyncio.get_running_loop().call_soon(self._relieve)

    def _relieve(self) -> None:
        """Takes connections from the slowest clients: one for each request that waits, and the live
        streams that pile up beyond as many as there may be long bodies."""
        self._relief = None
        self._share_with_engine()
        is_scarce = self._streams.count > BODIES_MAX
        slow = self._find_slow(self._streams)[:-BODIES_MAX] if is_scarce else []
        for shares in (self._shares, self._bodies):
            if count := shares.dismiss_left(self._nobody_waits()):
                is_scarce = True
                slow += self._find_slow(shares)[:count]
        for exchange in set(slow):
            self.stats.taken_from_clients += 1
            exchange.take_from_client()
        if is_scarce:
            self._relief = asyncio.get_running_loop().call_later(RELIEF_INTERVAL_S, self._relieve)

    def _find_slow(self, shares: Shares) -> list[Exchange]:
        """Those among them that a client holds up, the slowest first."""
        slow = [each for each, places in self._busy.items() if shares in places and each.held_s()]
        return sorted(slow, key=lambda each: each.held_s(), reverse=True)

    # ------------------------------------------------------------- dialing

    async def _connect(self, fetch: int, timeout_ms: int) -> None:
        connection = None
        try:
            connection = await self._try_open(timeout_ms)
        finally:
            self._exchanges.connect(fetch, connection)

    async def _try_open(self, timeout_ms: int) -> Connection | None:
        """Return a new connection, or set `dial_failure` and return None."""
        url, connection = self.settings.url, None
        try:
            async with limit_dialing(timeout_ms / 1_000):
                connection = await self._open()
        except TimeoutError:
            text = f"connecting to {url} timed out after {timeout_ms} ms"
            self.dial_failure = UpstreamTimeout(
                text, origin=url, phase="connect", timeout_ms=timeout_ms
            )
        except (OSError, UnicodeError) as error:  # refused, unreachable, unknown name, TLS refused
            text = f"cannot connect to {url}: {error}"
            self.dial_failure = UpstreamConnectError(text, origin=url)
            self.dial_failure.__cause__ = error  # Proxy-Status names its kind
        return connection

    async def _open(self) -> Connection:
        path = self.settings.socket_path
        if path is None:
            return await self._dialer.dial(self._connect_to)
        own = await dial_socket(path, self._socket_line)
        return (await greet(own, self.origin, is_tls=False, name=None))[0]

    async def _connect_to(self, address: str) -> Connection:
        settings = self.settings
        own = await dial_address(address, settings.port)
        if settings.is_tls and not self._is_secured:
            authorities = os.fsencode(settings.tls_ca_file) if settings.tls_ca_file else None
            self._is_secured = self.origin.secure(authorities, None, None)
            if not self._is_secured:
                own.close()
                raise OSError(f"`{settings.tls_ca_file}` contains no PEM certificates")
        return (await greet(own, self.origin, is_tls=settings.is_tls, name=settings.server_name))[0]
