"""Connections to one origin, and the retries over them.

Owns: the keep-alive pool, its bounds, connecting (TCP and TLS), the rule of when a request may be
sent again. Never: redirects (the client gets them), choosing an origin, caching. The address comes
from the configuration only, never from a request (RFC 9110 section 7.7 leaves no room for more).
"""

from __future__ import annotations

import asyncio
import functools
import ssl
from collections import deque
from typing import TYPE_CHECKING

from neuro.edge.origin.connection import OriginConnection
from neuro.edge.origin.dial import Dialer, dial_socket, limit_dialing
from neuro.edge.origin.shares import Party, Shares
from neuro.edge.origin.stats import UpstreamStats
from neuro.edge.origin.traced import trace_fetch
from neuro.edge.origin.upload import has_long_upload
from neuro.errors import UpstreamBusy, UpstreamConnectError, UpstreamError, UpstreamTimeout
from neuro.telemetry.spans import CURRENT

if TYPE_CHECKING:
    from neuro.edge.line.line import Line
    from neuro.edge.origin.request import UpstreamRequest
    from neuro.edge.origin.response import UpstreamResponse
    from neuro.edge.settings import OriginSettings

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

_OTHER_NAME = (62, 64)  # OpenSSL: the certificate is for another host, for another address

SWEEP_INTERVAL_S = 1.0
RELIEF_INTERVAL_S = 0.5
"""How often connections are looked for that slow clients hold, while others wait for one."""


class OriginPool:
    """All connections to one origin."""

    def __init__(self, settings: OriginSettings, line: Line | None = None) -> None:
        self.settings, self.line = settings, line
        self.stats = UpstreamStats()
        self._idle: deque[OriginConnection] = deque()  # newest last
        self._busy: set[OriginConnection] = set()
        self._dialer = Dialer(settings.host, settings.port)
        self._socket_line = asyncio.Lock()
        self._shares = Shares(settings.connections_max, WAITERS_MAX, line)
        self._bodies = Shares(BODIES_MAX, BODY_WAITERS_MAX)  # those of them that cost memory
        self._streams = Shares(settings.connections_max)  # live ones, which may last for ever
        self._open_count = 0  # connecting ones included
        self._sweeper: asyncio.TimerHandle | None = None
        self._relief: asyncio.Handle | None = None
        self._is_closed = False

    async def fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        """The origin's answer, its body still unread.

        A kept connection that died before any byte of an answer says nothing about the origin: a
        request that may be sent twice goes out again, at most `retries_max` times. All other
        repetitions are the affair of neuro.edge.origin.origins.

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

    async def _fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        self.stats.requests += 1
        started_s = asyncio.get_running_loop().time()
        attempts_left = self.settings.retries_max
        while True:
            is_reused = False
            try:
                connection = await self._acquire(request)
                is_reused = connection.is_reused
                self.stats.reused += is_reused
                response = await connection.exchange(request)
                self._shares.note_head(request.claim, response.head.status)
                elapsed_s = asyncio.get_running_loop().time() - started_s
                if connection.has_long_body:
                    await self._count_body(connection)
            except UpstreamError as error:
                self.stats.count_error(error.code)
                may_repeat = is_reused and error.is_retryable and request.is_retryable
                if not may_repeat or attempts_left == 0 or self._is_closed:
                    raise
                attempts_left -= 1
                self.stats.retries += 1
                continue
            self.stats.record_first_byte(int(elapsed_s * 1_000_000))
            self.stats.status_class[min(response.head.status // 100, 5)] += 1
            return response

    @property
    def is_closed(self) -> bool:
        """Whether it takes no new work."""
        return self._is_closed

    def close(self) -> None:
        """Closes idle connections and refuses new ones; exchanges in flight end by themselves."""
        self._is_closed = True
        if self._sweeper is not None:
            self._sweeper.cancel()
        while self._idle:
            self._idle.pop().close()
        for shares in (self._shares, self._bodies):
            shares.dismiss(UpstreamBusy("shutting down", origin=self.settings.url))

    def retire(self) -> None:
        """No longer in the configuration: what is in flight or waits still gets its answer."""
        self._is_closed = True
        if self._sweeper is not None:
            self._sweeper.cancel()
        while self._idle:
            self._idle.pop().close()

    # ------------------------------------------------------------- helpers

    async def _acquire(self, request: UpstreamRequest) -> OriginConnection:
        """A connection in the name of the request's client, who is given back with it."""
        is_upload = request.body is not None
        party = Party(request.client, is_upload, request.in_flight, request.is_left, request.claim)
        needed = (self._bodies, self._shares) if has_long_upload(request) else (self._shares,)
        places: list[Shares] = []
        connection: OriginConnection | None = None
        try:
            for shares in needed:
                if not shares.try_take(party):
                    await self._wait_for_room(shares, party)
                places.append(shares)
            if request.is_left is not None and request.is_left():
                raise self._nobody_waits()
            connection = self._take_idle(is_repeatable=request.is_retryable)
            if connection is None:
                connection = await self._connect(
                    request.limit_connect_ms(self.settings.timeouts.connect_ms)
                )
            connection.party, connection.places = party, places
            connection.has_login = request.logs_in
            self._busy.add(connection)
            return connection
        finally:
            if connection is None:
                for shares in places:
                    shares.give_back(party)

    async def _count_body(self, connection: OriginConnection) -> None:
        """Finds the long body of a response its place; without one the connection is closed."""
        party = connection.party
        if party is None:
            return
        try:
            if connection.is_live:
                self._set_apart(connection, party)
            elif self._bodies not in connection.places:
                if not self._bodies.try_take(party):
                    await self._wait_for_room(self._bodies, party)
                if connection.party is None:  # it has ended meanwhile
                    self._bodies.give_back(party)
                else:
                    connection.places.append(self._bodies)
        except BaseException:
            connection.close()
            raise

    def _take_idle(self, *, is_repeatable: bool) -> OriginConnection | None:
        now_s = asyncio.get_running_loop().time()
        while self._idle:
            connection = self._idle[-1]
            if not connection.is_usable:
                self._idle.pop()
            elif not is_repeatable and now_s - connection.idle_since_s > FRESH_IDLE_S:
                return None
            else:
                self._idle.pop()
                self.stats.connections_idle = len(self._idle)
                return connection
        self.stats.connections_idle = 0
        return None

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
        use = {self._bodies: " for long bodies", self._streams: " for live streams"}.get(shares, "")
        text = f"all {shares.limit} connections to {url}{use} are in use"
        return UpstreamBusy(text, origin=url, limit=shares.limit)

    def _nobody_waits(self) -> UpstreamBusy:
        """Why a request is not begun whose client has left while it waited for a connection."""
        return UpstreamBusy("nobody waits for the answer any more", origin=self.settings.url)

    def _begin_relief(self) -> None:
        if self._relief is None:
            self._relief = asyncio.get_running_loop().call_soon(self._relieve)

    def _relieve(self) -> None:
        """Takes connections from the slowest clients: one for each request that waits, and the live
        streams that pile up beyond as many as there may be long bodies."""
        self._relief = None
        is_scarce = self._streams.count > BODIES_MAX
        slow = self._find_slow(self._streams)[:-BODIES_MAX] if is_scarce else []
        for shares in (self._shares, self._bodies):
            if count := shares.dismiss_left(self._nobody_waits()):
                is_scarce = True
                slow += self._find_slow(shares)[:count]
        for connection in set(slow):
            self.stats.taken_from_clients += 1
            connection.take_from_client()
        if is_scarce:
            self._relief = asyncio.get_running_loop().call_later(RELIEF_INTERVAL_S, self._relieve)

    def _find_slow(self, shares: Shares) -> list[OriginConnection]:
        """Those among them that a client holds up, the slowest first."""
        slow = [each for each in self._busy if shares in each.places and each.held_s()]
        return sorted(slow, key=OriginConnection.held_s, reverse=True)

    async def _connect(self, timeout_ms: int) -> OriginConnection:
        settings = self.settings
        if self._idle and self._open_count >= settings.connections_max:
            self._drop(self._idle.popleft())  # only too old for this request
        self._open_count += 1
        self.stats.connections_open = self._open_count
        connection: OriginConnection | None = None
        try:
            async with limit_dialing(timeout_ms / 1_000):
                connection = await self._open()
        except TimeoutError:
            raise UpstreamTimeout(
                f"no connection to {settings.url} within {timeout_ms} ms",
                origin=settings.url,
                phase="connect",
                timeout_ms=timeout_ms,
            ) from None
        except OSError as error:  # refused, unreachable, unknown name, TLS refused
            text = f"cannot connect to {settings.url}: {error}"
            if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _OTHER_NAME:
                text += " Set `tls_server_name` to the name that its certificate has"
            raise UpstreamConnectError(text, origin=settings.url) from error
        finally:
            if connection is None:
                self._count_lost()
        connection.is_counted = True
        if connection.is_lost:
            self._on_lost(connection)
        self.stats.connects += 1
        return connection

    async def _open(self) -> OriginConnection:
        path = self.settings.socket_path
        if path is None:
            return await self._dialer.dial(self._connect_to)
        loop, own = asyncio.get_running_loop(), await dial_socket(path, self._socket_line)
        return (await loop.create_unix_connection(self._make_connection, sock=own))[1]

    async def _connect_to(self, address: str) -> OriginConnection:
        _, connection = await asyncio.get_running_loop().create_connection(
            self._make_connection,
            address,
            self.settings.port,
            ssl=self._ssl_context,
            server_hostname=self._server_name,
        )
        return connection

    def _make_connection(self) -> OriginConnection:
        return OriginConnection(self.settings, self.stats, self._on_idle, self._on_lost)

    @functools.cached_property
    def _ssl_context(self) -> ssl.SSLContext | None:
        if not self.settings.is_tls:
            return None
        context = ssl.create_default_context(cafile=self.settings.tls_ca_file)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_alpn_protocols(["http/1.1"])
        return context

    @property
    def _server_name(self) -> str | None:
        return self.settings.server_name if self.settings.is_tls else None

    def _on_idle(self, connection: OriginConnection) -> None:
        self._end_use(connection)
        now_s = asyncio.get_running_loop().time()
        if self._dialer.is_named and now_s - connection.made_s > NAMED_S_MAX:
            connection.close()  # the name may mean another address by now
            return
        is_full = len(self._idle) >= self.settings.idle_connections_max
        # Who came next by a connection with a login would get what its client may see.
        if self._is_closed or is_full or connection.has_login:
            connection.close()
            return
        self._idle.append(connection)
        self.stats.connections_idle = len(self._idle)
        if self._sweeper is None:
            loop = asyncio.get_running_loop()
            self._sweeper = loop.call_later(SWEEP_INTERVAL_S, self._sweep)

    def _on_lost(self, connection: OriginConnection) -> None:
        if connection in self._idle:
            self._idle.remove(connection)
            self.stats.connections_idle = len(self._idle)
        if connection.is_counted:
            connection.is_counted = False
            self._count_lost()
        self._end_use(connection)

    def _end_use(self, connection: OriginConnection) -> None:
        """Gives it back in the name of its client. Idempotent."""
        party, connection.party = connection.party, None
        if party is not None:
            self._busy.discard(connection)
            while connection.places:
                connection.places.pop().give_back(party)

    def _set_apart(self, connection: OriginConnection, party: Party) -> None:
        """Counts a live stream by itself: its listeners keep nobody from the pages of the site."""
        if not self._streams.try_take(party):
            raise self._all_in_use(self._streams)
        while connection.places:
            connection.places.pop().give_back(party)
        connection.places.append(self._streams)
        if self._streams.count > BODIES_MAX:
            self._begin_relief()

    def _drop(self, connection: OriginConnection) -> None:
        """Closes an idle connection, which counts no more from now on."""
        connection.is_counted = False
        connection.close()
        self._count_lost()

    def _count_lost(self) -> None:
        self._open_count -= 1
        self.stats.connections_open = self._open_count

    def _sweep(self) -> None:
        """Closes what was idle for too long, oldest first."""
        self._sweeper = None
        loop = asyncio.get_running_loop()
        oldest_s = loop.time() - self.settings.timeouts.idle_ms / 1_000
        while self._idle and self._idle[0].idle_since_s <= oldest_s:
            self._idle.popleft().close()
        self.stats.connections_idle = len(self._idle)
        if self._idle:
            self._sweeper = loop.call_later(SWEEP_INTERVAL_S, self._sweep)
