"""The connection pool of one origin: connection limits, queuing and connection setup.

The pool divides its limit between Python's requests and the engine's fast path. The engine owns and
reuses the established connections (zig/src/upstream). The origin's address always comes from the
configuration, never from a request (RFC 9110 section 7.7).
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
"""Maximum requests queued for a connection; equal to the engine's limit on slow-path requests."""

BODIES_MAX = 256
"""Maximum concurrent large bodies in either direction. Each can buffer 1.5 MiB, compared with 20
KiB for a request that waits for a response or for a stream's next event.
"""
BODY_WAITERS_MAX = 1_024
"""Maximum queued large bodies. Each holds the bytes that were read with its headers."""

FRESH_IDLE_S = 1.0
"""A non-idempotent request reuses a connection only if it was idle for less than this, so that the
origin is unlikely to be closing it.
"""

NAMED_S_MAX = 60.0
"""Maximum lifetime of a connection to a host name, after which the name is resolved again."""

RELIEF_INTERVAL_S = 0.5
"""Interval for preempting connections from slow clients while other requests are queued."""


class OriginPool:
    """The connection pool of one origin, with fair queuing and optional overload protection."""

    def __init__(
        self, settings: OriginSettings, exchanges: Exchanges, line: Admission | None = None
    ) -> None:
        self.settings, self.line = settings, line
        self.stats = UpstreamStats()
        self.dial_failure = UpstreamError("no connection", origin=settings.url)  # The latest.
        self._exchanges = exchanges
        self._busy: dict[Exchange, list[Shares]] = {}  # The slots that each holds.
        self._dialer = Dialer(settings.host, settings.port)
        self._dialing: set[asyncio.Task[None]] = set()
        self._socket_line = asyncio.Lock()
        self._shares = Shares(settings.connections_max, WAITERS_MAX, line)
        self._bodies = Shares(BODIES_MAX, BODY_WAITERS_MAX)  # Large bodies, which need buffers.
        self._streams = Shares(settings.connections_max)  # Live streams, which may never end.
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
        """Send a request to the origin, and return the response with its body still unread.

        If a reused connection fails before any response byte, an idempotent request is resent up to
        `retries_max` times. `neuro.upstream.origin_set` handles all other retries.

        Raises:
            UpstreamError: The request failed.
        """
        parent = CURRENT.get()
        if parent is None:
            return await self._fetch(request)
        return await trace_fetch(parent.begin(self.title), request, self._fetch)

    @property
    def title(self) -> str:
        """The origin's display name, such as `origin example.com:8000`."""
        return f"origin {self.settings.authority.decode('latin-1')}"

    @property
    def is_closed(self) -> bool:
        """Whether the pool has been retired or closed."""
        return self._is_closed

    @property
    def busy_count(self) -> int:
        """The number of requests in flight to the origin, including those on the fast path."""
        return len(self._busy) + self.alone_count

    @property
    def alone_count(self) -> int:
        """The number of origin connections that the engine's fast path is using."""
        self._share_with_engine()
        return self.settings.connections_max - self._shares.limit

    def read_stats(self) -> dict[str, Any]:
        """Return the origin's counters from Python and the engine combined, for metrics."""
        return self.stats.add_to(self.origin.stats())

    def note_cloud(self, reason: object, *, is_there: bool) -> None:
        """Add or remove a reason to disable the fast path. It stays off while any remains."""
        if is_there is not (reason in self._clouds):
            self._clouds ^= {reason}
            self._share_with_engine()

    def note_freed(self) -> None:
        """Update the slot counts after the engine has released a fast-path connection."""
        self._share_with_engine()

    def note_alone(self, facts: RequestEvent, elapsed_s: float, count: int) -> None:
        """Report a latency sample that stands for `count` fast-path responses to overload
        protection.
        """
        if self.line is not None and not self._is_closed:
            self._share_with_engine()
            self.line.note_answers(facts, elapsed_s, count)

    def dial(self, fetch: int, timeout_ms: int | None) -> asyncio.Task[None]:
        """Start a task that opens a connection for an engine fetch, or reports failure."""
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
        """Close idle connections and fail queued requests. Requests in flight run to completion."""
        self.retire()
        for task in self._dialing:
            task.cancel()
        for shares in (self._shares, self._bodies):
            shares.dismiss(UpstreamBusy("shutting down", origin=self.settings.url))

    def retire(self) -> None:
        """Retire the pool after a reload removed its origin. Active and queued requests still
        finish.
        """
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
        """Adopt the fetch that the engine started, if it matches or cannot be resent."""
        begun = self._exchanges.take_begun(request.fetch)
        if begun is None or request.method != b"GET":
            return begun
        if begun.head == head and begun.exchange.pool is self:
            return begun
        begun.exchange.close()
        return None

    async def _take_places(self, request: UpstreamRequest, party: Party) -> list[Shares]:
        """Acquire the slots that the request needs, on behalf of its client."""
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
        """Disable the fast path during overload. Even a dry run must see each request."""
        if self.line is not None and not self._is_closed:
            self.note_cloud(self.line, is_there=self.line.strain.is_suffering)

    def _share_with_engine(self) -> None:
        """Give the fast path its connection quota, and subtract its usage from Python's limit.

        The fast path may fetch only while more than half of the connections are free and none is
        awaited.
        """
        limit, is_scarce = self.settings.connections_max, self._shares.is_scarce
        allowed = 0 if self._clouds or is_scarce else max(0, limit // 2 - self._shares.count)
        in_use = self.origin.allow(allowed, is_scarce)
        if self.line is not None:
            self.line.strain.engine_in_flight = in_use
        self._shares.resize(limit - in_use)

    async def _count_body(self, exchange: Exchange, party: Party) -> None:
        """Acquire a slot for a large response body, and close the exchange if that fails."""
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
                else:  # The exchange ended during the wait.
                    self._bodies.give_back(party)
        except BaseException:
            exchange.close()
            raise

    def _set_apart(self, places: list[Shares], party: Party) -> None:
        """Move a live stream to its own limit, so that streams cannot starve ordinary requests."""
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
        """Build the error for a request whose client disconnected while it was queued."""
        return UpstreamBusy(
            "the client disconnected while waiting for an origin connection",
            origin=self.settings.url,
        )

    def _begin_relief(self) -> None:
        if self._relief is None:
            self._relief = asyncio.get_running_loop().call_soon(self._relieve)

    def _relieve(self) -> None:
        """Preempt connections from the slowest clients.

        One is preempted per queued request, as are stalled live streams in excess of `BODIES_MAX`.
        """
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
        """Return the exchanges in `queue` that a slow client is stalling, slowest first."""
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
        except (OSError, UnicodeError) as error:  # Refused, unreachable, DNS or TLS failure.
            text = f"cannot connect to {url}: {error}"
            self.dial_failure = UpstreamConnectError(text, origin=url)
            self.dial_failure.__cause__ = error  # Determines the Proxy-Status error type.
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
