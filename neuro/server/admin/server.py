"""The admin port's listening socket and HTTP server (uvicorn), run on the node's event loop.

uvicorn's signal handling is disabled, because the node controls shutdown.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import socket
import time
from functools import partial
from typing import TYPE_CHECKING, Any

import h11
import uvicorn
from uvicorn.protocols.http.flow_control import FlowControl
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle

from neuro.engine.http.bearer_auth import Tokens
from neuro.server.admin.lazy_app import LazyApp
from neuro.server.admin.security_middleware import SecurityMiddleware
from neuro.util.fd_limits import cap_connections
from neuro.util.listener import bind_listener
from neuro.util.local_node_discovery import discovery_address
from neuro.util.tasks import TimeSlice
from neuro.util.units import Address, unmap_ipv4

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Generator

    from neuro.server.reports.services import NodeServices
    from neuro.server.startup_resources import AdminHosts

_log = logging.getLogger("neuro.admin")

STOP_TIMEOUT_S = 1  # Responses come from memory; slower readers are disconnected.
KEEP_ALIVE_S = 20
"""Idle timeout. Dashboards and scrapers poll every few seconds and should reuse their connections.
"""
HEADER_TIMEOUT_S = 20
"""Timeout for reading request headers. uvicorn has none, and file descriptors are limited."""
BODY_TIMEOUT_S = 20
"""Timeout between two reads of a request body."""
HEAD_BYTES_MAX = 32 << 10
_PIECE_BYTES = 1_024
"""Input that is parsed at once. With chunks of one byte, that takes about 2 ms."""
_WHITESPACE_BYTES_MAX = 256
_BACKLOG = 32
"""Kept small: pending connections are accepted in a burst, and each uses a file descriptor before
the excess can be closed.
"""
_CONNECTIONS_MAX = 256  # Only operators and scrapers connect here.
_TRUSTED_PROXIES = ("127.0.0.1", "::1")
"""Proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` are trusted. So is the port's own
address, from which the edge connects. Set explicitly so that no environment variable overrides it.
"""


class _InputQueue:
    """Parses the input of all connections round-robin, for one time slice per loop iteration."""

    def __init__(self) -> None:
        self._waiting: dict[_Protocol, None] = {}
        self._is_scheduled = False

    def add(self, protocol: _Protocol) -> None:
        self._waiting[protocol] = None
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run)

    def parse_or_add(self, protocol: _Protocol) -> None:
        """Like `add`, but the first connection of a loop iteration need not wait."""
        is_first = not self._is_scheduled
        self.add(protocol)
        if is_first:
            protocol.parse_piece()

    def _run(self) -> None:
        time_slice = TimeSlice()
        try:
            while self._waiting and not time_slice.is_over:
                del self._waiting[protocol := next(iter(self._waiting))]
                protocol.parse_piece()
        finally:
            self._is_scheduled = bool(self._waiting)
            if self._is_scheduled:
                asyncio.get_running_loop().call_soon(self._run)


class _FlowControl(FlowControl):
    """Leaves it to the protocol to resume reading, because it may have unparsed input."""

    def __init__(self, transport: asyncio.Transport, on_resume: Callable[[], None]) -> None:
        super().__init__(transport)
        self._on_resume = on_resume

    def resume_reading(self) -> None:
        if self.read_paused:
            self.read_paused = False
            self._on_resume()


class _Protocol(H11Protocol):
    """uvicorn's HTTP/1.1 protocol with request timeouts, a connection limit and fair parsing.

    At the limit, the connection that has been idle longest is closed.
    """

    _deadline: asyncio.TimerHandle | None = None
    # Not the loop's clock: uvloop counts milliseconds, so a new connection could tie with old ones.
    _last_active_s = 0.0

    def __init__(self, queue: _InputQueue, **options: Any) -> None:
        super().__init__(**options)
        self._queue = queue
        self._unparsed = bytearray()

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.flow = _FlowControl(transport, partial(self._queue.add, self))
        if self.client is not None:  # `_TRUSTED_PROXIES` must also match on a dual-stack socket.
            self.client = (unmap_ipv4(self.client[0]), self.client[1])
        self._last_active_s = time.monotonic()
        self._deadline = self.loop.call_later(HEADER_TIMEOUT_S, transport.abort)
        if len(self.connections) > cap_connections(_CONNECTIONS_MAX, 32):
            others = [one for one in self.connections if isinstance(one, _Protocol) and one.is_idle]
            longest = min(others, key=lambda one: one._last_active_s)
            self.connections.discard(longest)
            longest.transport.abort()

    @property
    def is_idle(self) -> bool:
        """Whether the connection is waiting for a request, or for the rest of one."""
        if self.conn.their_state is h11.SEND_BODY:
            return True
        return self.cycle is None or self.cycle.response_complete  # type: ignore[redundant-expr]

    def data_received(self, data: bytes) -> None:
        self._last_active_s = time.monotonic()
        self._unparsed += data
        self.transport.pause_reading()
        self._queue.parse_or_add(self)

    def _should_upgrade(self) -> bool:
        """Ignore `Upgrade` silently. uvicorn would log two warnings for each such request."""
        return False

    def eof_received(self) -> bool:  # type: ignore[override]
        """Keep a half-closed connection open until a complete request has its response."""
        cycle: RequestResponseCycle | None = self.cycle
        if cycle is None or cycle.more_body or cycle.response_started:
            return False
        cycle.keep_alive = False
        return True

    def parse_piece(self) -> None:
        """Parse the next piece of input, and resume reading after the last."""
        if self._unparsed and self._is_reading and self._has_costly_line:
            self.transport.abort()
        elif self._unparsed and self._is_reading:
            piece, self._unparsed[:_PIECE_BYTES] = bytes(self._unparsed[:_PIECE_BYTES]), b""
            super().data_received(piece)
            self._update_deadline()
        if self._is_reading and self._unparsed:
            self.transport.pause_reading()  # uvicorn resumes it after a body that it has discarded.
            self._queue.add(self)
        elif self._is_reading:
            self.transport.resume_reading()

    @property
    def _is_reading(self) -> bool:
        return not (self.flow.read_paused or self.transport.is_closing())

    @property
    def _has_costly_line(self) -> bool:
        """Whether h11 has buffered input on which its regular expressions take quadratic time."""
        buffered = self.conn.trailing_data[0]
        if self.conn.their_state is h11.SEND_BODY:  # A chunk header or the trailers.
            return len(buffered) > _PIECE_BYTES
        return len(buffered) - len(buffered.rstrip()) > _WHITESPACE_BYTES_MAX

    def _update_deadline(self) -> None:
        if self.conn.their_state is not h11.IDLE:
            self._cancel_deadline()
            if self.conn.their_state is h11.SEND_BODY:
                self._deadline = self.loop.call_later(BODY_TIMEOUT_S, self.transport.abort)
        elif self._deadline is None:
            self._deadline = self.loop.call_later(HEADER_TIMEOUT_S, self.transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._cancel_deadline()
        super().connection_lost(exc)

    def shutdown(self) -> None:
        """Disconnect an event stream before the stop times out, which uvicorn logs as an error."""
        super().shutdown()
        if not self.is_idle and self.cycle.response_started:
            self._cancel_deadline()
            self._deadline = self.loop.call_later(STOP_TIMEOUT_S / 4, self.transport.abort)

    def _cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None


class _EmbeddedServer(uvicorn.Server):
    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.listening = asyncio.Event()
        self.stopping = asyncio.Event()

    async def main_loop(self) -> None:
        """Wait for the stop. uvicorn's own loop wakes up 10 times per second."""
        await self.stopping.wait()

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        await super().startup(sockets)
        self.listening.set()

    @contextlib.contextmanager
    def capture_signals(self) -> Generator[None]:
        """Leave the process's signal handlers unchanged."""
        yield


class AdminServer:
    """The HTTP server of the admin port. It is bound first, so that a start fails early."""

    def __init__(self) -> None:
        self.app = LazyApp()

    def bind(self, address: Address) -> socket.socket:
        """Return a nonblocking socket that listens on `address`. The caller closes it.

        Raises:
            OSError: The address is in use or does not belong to this host.
        """
        listener = bind_listener(*address)
        try:
            listener.listen(_BACKLOG)
            listener.setblocking(False)
        except OSError:
            listener.close()
            raise
        return listener

    @contextlib.asynccontextmanager
    async def serve(
        self,
        listener: socket.socket,
        services: NodeServices,
        tokens: Tokens,
        get_allowed_hosts: Callable[[], AdminHosts],
    ) -> AsyncIterator[None]:
        """Accept connections. The exit waits up to `STOP_TIMEOUT_S` for responses in progress.

        Args:
            get_allowed_hosts: Returns the host names that requests may use.
        """
        self.app.state.services, self.app.state.tokens = services, tokens
        host = listener.getsockname()[0]
        config = uvicorn.Config(
            SecurityMiddleware(
                self.app, get_allowed_hosts, is_loopback=Address(host, 0).is_loopback
            ),
            loop="none",
            http=partial(_Protocol, _InputQueue()),  # type: ignore[arg-type]
            h11_max_incomplete_event_size=HEAD_BYTES_MAX,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            server_header=False,
            date_header=False,  # It needs uvicorn's loop, so the middleware adds it.
            forwarded_allow_ips=[*_TRUSTED_PROXIES, host],
            backlog=_BACKLOG,
            limit_concurrency=_CONNECTIONS_MAX + 1,
            timeout_keep_alive=KEEP_ALIVE_S,
            timeout_graceful_shutdown=STOP_TIMEOUT_S,
        )
        server, discovery = _EmbeddedServer(config), await self._start_discovery(listener, tokens)
        task = asyncio.create_task(server.serve(sockets=[listener]), name="admin")
        listening = asyncio.create_task(server.listening.wait())
        try:
            await asyncio.wait({task, listening}, return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                await task
            yield
        finally:
            listening.cancel()
            if discovery is not None:
                discovery.close()
            server.stopping.set()
            await task

    async def _start_discovery(
        self, listener: socket.socket, tokens: Tokens
    ) -> asyncio.Server | None:
        """Publish the path of the token file to `ctl` on this host; see
        `neuro.util.local_node_discovery`.
        """
        path = os.fsencode(tokens.own_file)

        def send_path(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(path)
            writer.close()

        own = socket.socket(socket.AF_UNIX)
        try:
            own.bind(discovery_address(os.fstat(listener.fileno()).st_ino))
            return await asyncio.start_unix_server(send_path, sock=own, backlog=_BACKLOG)
        except OSError as error:
            own.close()
            _log.warning(
                "token discovery unavailable",
                extra={"reason": str(error), "fix": "run `neurocache ctl` with `--token-file`"},
            )
            return None
