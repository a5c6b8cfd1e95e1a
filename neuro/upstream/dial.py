"""Connection setup for origins and peers: DNS, Happy Eyeballs, Unix sockets and TLS.

A host name is resolved for each new connection. Its addresses are raced, and those that did not
respond last time are tried last.

Source: RFC 8305 (Happy Eyeballs), also applied to addresses of one family.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import os
import socket
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.abi_constants import Handshake

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

    from neuro.native import Connection, Origin

UNSENT_BYTES_MAX: Final = 131_072
"""Unsent upload bytes that the kernel accepts; by default a slow origin would tie up megabytes."""

ATTEMPT_DELAY_S: Final = 0.25
"""A head start for each address before the next one is tried; RFC 8305 section 5."""
ADDRESSES_MAX: Final = 8
TICKS_MIN: Final = 10
"""Minimum event loop iterations before a connect times out; completing one takes several."""
QUEUE_PAUSE_S: Final = 0.01
"""Retry interval for a Unix socket with a full backlog, for which the kernel has no notification.
"""


@contextlib.asynccontextmanager
async def connect_timeout(timeout_s: float) -> AsyncIterator[None]:
    """Apply a connect timeout like `asyncio.timeout`, but discount stalls of this event loop.

    Under a burst of thousands of requests, one loop iteration can take longer than the timeout.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def tick(left: int) -> None:
        nonlocal timer
        if left:
            timer = loop.call_later(timeout_s / TICKS_MIN, tick, left - 1)
        else:
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(timeout_s / TICKS_MIN, tick, TICKS_MIN - 1)
        try:
            yield
        finally:
            timer.cancel()


async def dial_socket(path: str, lock: asyncio.Lock) -> socket.socket:
    """Connect to a Unix socket, retrying while its backlog is full. `lock` serializes the attempts.

    Raises:
        OSError: The socket does not exist or refuses connections.
    """
    async with lock:
        with contextlib.ExitStack() as undo:
            sock = undo.enter_context(socket.socket(socket.AF_UNIX))
            sock.setblocking(False)
            while True:
                with contextlib.suppress(BlockingIOError):
                    sock.connect(path)
                    undo.pop_all()
                    return sock
                await asyncio.sleep(QUEUE_PAUSE_S)


async def dial_address(address: str, port: int) -> socket.socket:
    """Open a non-blocking TCP connection to an IP address.

    Raises:
        OSError: The connection failed.
    """
    with contextlib.ExitStack() as undo:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        sock = undo.enter_context(socket.socket(family))
        sock.setblocking(False)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX)
        # getaddrinfo is needed only to parse an IPv6 zone. It makes no DNS query.
        flags, kind = socket.AI_NUMERICHOST, socket.SOCK_STREAM
        code = sock.connect_ex(socket.getaddrinfo(address, port, family, kind, flags=flags)[0][4])
        if code == errno.EINPROGRESS:
            await _wait_until_ready(sock.fileno(), is_reading=False)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        if code:
            raise OSError(code, os.strerror(code))
        undo.pop_all()
        return sock


async def handshake(
    sock: socket.socket, origin: Origin, *, is_tls: bool, name: str | None
) -> tuple[Connection, bytes]:
    """Hand a connected socket to the engine, and perform the TLS handshake if `is_tls` is set.

    Args:
        name: The host name that the certificate must match, or None if the caller verifies it.

    Returns:
        The engine's connection and the server's certificate in DER.

    Raises:
        OSError: The handshake failed.
    """
    with sock:
        wanted = None if name is None else name.encode("idna")
        connection = native.Connection(origin, sock.fileno(), is_tls, wanted)
        descriptor = sock.detach()
    try:
        state, output = connection.handshake()
        while state in (Handshake.WANT_READ, Handshake.WANT_WRITE):
            await _wait_until_ready(descriptor, is_reading=state == Handshake.WANT_READ)
            state, output = connection.handshake()
        if state != Handshake.DONE:
            raise OSError(
                _explain(output.decode("ascii"), is_untrusted=state == Handshake.UNTRUSTED)
            )
    except BaseException:
        connection.close()
        raise
    return connection, output


def _explain(reason: str, *, is_untrusted: bool) -> str:
    if not is_untrusted:
        return f"TLS handshake failed: {reason}"
    advice = ". Set `tls_server_name` to a name in the origin's certificate"
    return f"certificate verify failed: {reason}{advice if 'mismatch' in reason else ''}"


async def _wait_until_ready(descriptor: int, *, is_reading: bool) -> None:
    loop = asyncio.get_running_loop()
    ready = asyncio.Event()
    (loop.add_reader if is_reading else loop.add_writer)(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        (loop.remove_reader if is_reading else loop.remove_writer)(descriptor)


class Dialer:
    """Connector for one host and port that races the host's addresses (Happy Eyeballs)."""

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._unresponsive: dict[str, None] = {}  # Addresses that lost the last race.
        try:
            ipaddress.ip_address(host.partition("%")[0])
            self.is_named = False
        except ValueError:
            self.is_named = True

    async def dial(self, connect: Callable[[str], Awaitable[Connection]]) -> Connection:
        """Resolve the host, call `connect` with its IP addresses, and return the first connection.

        Raises:
            OSError: The name cannot be resolved, or no address accepts a connection.
        """
        if not self.is_named:
            return await connect(self._host)
        addresses = await self._resolve()
        if len(addresses) == 1:
            return await connect(addresses[0])
        return await self._race(addresses, connect)

    async def _resolve(self) -> list[str]:
        found = await asyncio.get_running_loop().getaddrinfo(
            self._host, self._port, type=socket.SOCK_STREAM
        )
        families: dict[int, list[str]] = {}
        for family, _, _, _, address in found:
            known = families.setdefault(family, [])
            if address[0] not in known:
                known.append(str(address[0]))
        by_family = [list(addresses) for addresses in families.values()]
        mixed: list[str] = []
        while any(by_family):
            mixed += [addresses.pop(0) for addresses in by_family if addresses]
        self._unresponsive = {address: None for address in self._unresponsive if address in mixed}
        return sorted(mixed, key=self._unresponsive.__contains__)[:ADDRESSES_MAX]

    async def _race(
        self, addresses: Sequence[str], connect: Callable[[str], Awaitable[Connection]]
    ) -> Connection:
        attempts: dict[asyncio.Task[Connection], str] = {}
        running: set[asyncio.Task[Connection]] = set()
        failure: OSError | None = None
        left = list(addresses)
        winner: Connection | None = None
        try:
            while winner is None and (left or running):
                if left:
                    address = left.pop(0)
                    task = asyncio.ensure_future(connect(address))
                    attempts[task] = address
                    running.add(task)
                done, running = await asyncio.wait(
                    running,
                    timeout=ATTEMPT_DELAY_S if left else None,
                    return_when=asyncio.FIRST_COMPLETED,
                )
                for task in done:
                    error = task.exception()
                    if error is None and winner is None:
                        winner = task.result()
                        self._unresponsive.pop(attempts[task], None)
                    elif isinstance(error, OSError):
                        failure = error
                    elif error is not None:
                        raise error
            if winner is None:
                raise failure or OSError(f"{self._host} does not resolve to an IP address")
            return winner
        finally:
            for task, address in attempts.items():
                if not task.done():
                    self._unresponsive[address] = None
                    task.cancel()
                task.add_done_callback(lambda task: _drop(task, winner))


def _drop(task: asyncio.Task[Connection], winner: Connection | None) -> None:
    """Close a connection that lost the race."""
    if not task.cancelled() and task.exception() is None and task.result() is not winner:
        task.result().close()
