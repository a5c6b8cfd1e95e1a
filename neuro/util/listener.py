"""TCP and TLS listener for asyncio that limits handshakes, and keeps them off the event loop.

asyncio's own server accepts all pending connections at once and does not count them until the TLS
handshake is complete, so idle clients could use up the process's file descriptors. The caller's
protocol must limit the established connections.
"""

from __future__ import annotations

import asyncio
import errno
import functools
import os
import socket
from typing import TYPE_CHECKING, Final

from neuro.errors import AddressInUse, StartError
from neuro.util.fd_limits import cap_connections
from neuro.util.handshake_queue import HandshakeQueue, OpenHandshakes
from neuro.util.port_owner import find_port_owner
from neuro.util.tls_server import ServerTls
from neuro.util.units import Address, format_address, unmap_ipv4

if TYPE_CHECKING:
    import ssl
    from collections.abc import Awaitable, Callable, Mapping

    PlaintextHandler = Callable[[socket.socket, HandshakeQueue], Awaitable[None]]

ACCEPTS_PER_ITERATION: Final = 16
"""Maximum accepts per event loop iteration, so that excess connections can be closed in between."""
HANDSHAKES_MAX: Final = 1_024
"""Maximum concurrent handshakes. Beyond it, the host that has the most loses one."""
HANDSHAKE_TIMEOUT_S: Final = 10.0
PAUSE_S: Final = 0.05


def bind_listener(
    host: str,
    port: int,
    *,
    kind: socket.SocketKind = socket.SOCK_STREAM,
    is_ipv6_only: bool = False,
) -> socket.socket:
    """Create a bound TCP or UDP socket, without listening yet. Port 0 picks a free port.

    If `host` resolves to several addresses, an IPv4 address is preferred. `::` also accepts IPv4
    clients, unless `is_ipv6_only` is set.

    Raises:
        OSError: The address is in use or not local, or the name cannot be resolved.
    """
    found = socket.getaddrinfo(host, port, type=kind, flags=socket.AI_PASSIVE)
    family, _, _, _, address = min(found, key=lambda each: each[0] != socket.AF_INET)
    listener = socket.socket(family, kind)
    try:
        if kind == socket.SOCK_STREAM:  # With UDP, the option lets two sockets share a port.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if listener.family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, is_ipv6_only)
        listener.bind(address)
    except OSError:
        listener.close()
        raise
    return listener


class Listener:
    """A TCP or TLS acceptor with a bound on concurrent handshakes. It owns the listening socket.

    A connection whose first byte is a key of `plaintext_handlers` goes to that handler without TLS,
    and counts as a handshake until the handler returns. The handler must wait for a turn in `queue`
    before it computes anything.
    """

    def __init__(
        self,
        listener: socket.socket,
        make_protocol: Callable[[], asyncio.Protocol],
        *,
        backlog: int,
        tls: ssl.SSLContext | None,
        handshake_s: float = HANDSHAKE_TIMEOUT_S,
        plaintext_handlers: Mapping[bytes, PlaintextHandler] | None = None,
    ) -> None:
        self._plaintext_handlers = plaintext_handlers
        self._listener = listener
        self._make_protocol = make_protocol
        self._backlog = backlog
        self._tls = tls
        self._handshake_s = handshake_s if tls is not None else None
        self.queue = HandshakeQueue()
        self._handshakes: OpenHandshakes[asyncio.Task[None]] = OpenHandshakes(self.queue)
        self._pause: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        listener.setblocking(False)

    @property
    def address(self) -> tuple[str, int]:
        """The host and port that the socket is bound to."""
        host, port = self._listener.getsockname()[:2]
        return host, port

    def open(self) -> None:
        """Start listening and accepting connections.

        Raises:
            OSError: Another process has started listening on the address.
        """
        self._listener.listen(self._backlog)
        self._loop.add_reader(self._listener, self._accept)

    def close(self) -> None:
        """Close the listening socket and abort all handshakes in progress. Idempotent."""
        if self._listener.fileno() < 0:
            return
        self._loop.remove_reader(self._listener)
        if self._pause is not None:
            self._pause.cancel()
        self._listener.close()
        for task in self._handshakes:
            task.cancel()
        self.queue.close()

    def _accept(self) -> None:
        for _ in range(ACCEPTS_PER_ITERATION):
            try:
                client, address = self._listener.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError:  # Out of file descriptors. Pause, or the loop would spin.
                self._pause_accepting()
                return
            client.setblocking(False)
            host = unmap_ipv4(address[0])
            task = self._loop.create_task(self._handshake(client, host))
            self._handshakes.add(task, host)
            task.add_done_callback(functools.partial(self._on_handshake_done, client))
            limit = cap_connections(HANDSHAKES_MAX, 64)
            if self._tls is not None and (excess := self._handshakes.pop_excess(limit)):
                excess.cancel()

    def _pause_accepting(self) -> None:
        self._loop.remove_reader(self._listener)
        self._pause = self._loop.call_later(PAUSE_S, self.open)

    def _on_handshake_done(self, client: socket.socket, task: asyncio.Task[None]) -> None:
        self._handshakes.discard(task)
        if task.cancelled():  # If that happened before it started, `_handshake` has not run at all.
            client.close()

    async def _handshake(self, client: socket.socket, host: str) -> None:
        try:
            if self._plaintext_handlers and (
                handler := self._plaintext_handlers.get(await self._peek(client))
            ):
                with client:
                    await handler(client, self.queue)
            elif self._tls is None:
                await self._loop.connect_accepted_socket(self._make_protocol, client)
            else:
                await self._start_tls(client, host, self._tls)
        except BaseException as error:
            client.close()
            if not isinstance(error, OSError):  # A TLS error, or the client disconnected.
                raise

    async def _start_tls(self, client: socket.socket, host: str, context: ssl.SSLContext) -> None:
        tls = ServerTls(context)
        async with asyncio.timeout(self._handshake_s):
            await tls.handshake(client, host, self.queue)
        tls.set_protocol(self._make_protocol())
        await self._loop.connect_accepted_socket(lambda: tls, client)
        if not tls.is_closing():  # The protocol has accepted the certificate too.
            self.queue.add_known(host)

    async def _peek(self, client: socket.socket) -> bytes:
        """Wait for the connection's first byte, and return it without consuming it."""
        readable = asyncio.Event()
        self._loop.add_reader(client, readable.set)
        try:
            async with asyncio.timeout(self._handshake_s):
                await readable.wait()
        finally:
            self._loop.remove_reader(client)
        return client.recv(1, socket.MSG_PEEK)


def describe_bind_error(error: OSError, address: Address, option: str) -> StartError:
    """Convert a failed bind into a `StartError` with a hint. `option` is a flag or a key."""
    prefix = f"{option} " if option.startswith("--") else f"--set {option}="
    text = str(address)
    if error.errno == errno.EADDRINUSE:
        other = format_address(address.host, address.port + 10 if address.port < 65_000 else 8090)
        owner = find_port_owner(address.port)
        by_whom = f" by {owner}" if owner else ""
        hint = f"stop the other program, or choose another port with `{prefix}{other}`"
        if owner.endswith("(neurocache)"):
            hint = (
                "stop the other node with Ctrl-C, or the demo with `neurocache test stop`; or "
                f"choose another port with `{prefix}{other}`, or other default ports with `--id 4`"
            )
        return AddressInUse(
            f"port {address.port} on `{address.host}` is in use{by_whom}",
            address=text,
            option=option,
            hint=hint,
        )
    if error.errno == errno.EACCES:
        hint = "ports below 1024 require CAP_NET_BIND_SERVICE; grant it, or choose a higher port"
    elif error.errno == errno.EADDRNOTAVAIL:
        hint = (
            f"no network interface of this host has that address; choose another with `{prefix}"
            "HOST:PORT`"
        )
    else:
        hint = f"choose another address with `{prefix}HOST:PORT`"
    return StartError(f"cannot listen on `{text}`: {os.strerror(error.errno or 0)}", hint=hint)


def is_local_address(host: str) -> bool:
    """Whether the IP address is assigned to this host."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True
