"""A TCP or UDP relay that can block traffic like a network partition, without privileges.

Connections stay open while traffic is blocked. The relay runs on the test's event loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import Any, Final

_READ_BYTES: Final = 1 << 16
_HOST: Final = "127.0.0.1"


class Relay:
    """A TCP or UDP proxy to one address."""

    def __init__(self, target: tuple[str, int], *, is_udp: bool) -> None:
        self.target = target
        """Where new TCP connections and all datagrams go."""
        self._is_udp = is_udp
        self._is_open = asyncio.Event()
        self._is_open.set()
        self._server: Any = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._writers: set[asyncio.StreamWriter] = set()
        self.address = ""
        self.passed_bytes = 0

    @property
    def is_cut(self) -> bool:
        """Whether all traffic through this relay is blocked."""
        return not self._is_open.is_set()

    async def start(self) -> str:
        """Start listening on loopback, and return the address as `host:port`."""
        loop = asyncio.get_running_loop()
        if self._is_udp:
            self._server, _ = await loop.create_datagram_endpoint(
                lambda: _UdpFront(self), local_addr=(_HOST, 0)
            )
            port = self._server.get_extra_info("sockname")[1]
        else:
            self._server = await asyncio.start_server(self._serve, _HOST, 0)
            port = self._server.sockets[0].getsockname()[1]
        self.address = f"{_HOST}:{port}"
        return self.address

    def cut(self) -> None:
        """Block all traffic through this relay until `heal` is called."""
        self._is_open.clear()

    def heal(self) -> None:
        """Unblock all traffic through this relay."""
        self._is_open.set()

    def break_connections(self) -> None:
        """Abort every relayed TCP connection, as if one side had crashed."""
        for writer in tuple(self._writers):
            writer.transport.abort()

    async def close(self) -> None:
        """Stop listening, abort all connections and wait for the relay's tasks to finish."""
        self._server.close()
        self.break_connections()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        if task is not None:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._writers.add(writer)
        upstream: asyncio.StreamWriter | None = None
        try:
            upstream_reader, upstream = await asyncio.open_connection(*self.target)
            self._writers.add(upstream)
            await asyncio.gather(self._pump(reader, upstream), self._pump(upstream_reader, writer))
        except OSError, asyncio.CancelledError:
            pass
        finally:
            for end in (writer, upstream):
                if end is not None:
                    self._writers.discard(end)
                    end.transport.abort()

    async def _pump(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while data := await reader.read(_READ_BYTES):
            await self._is_open.wait()
            self.passed_bytes += len(data)
            writer.write(data)
            await writer.drain()
        raise ConnectionResetError


class _UdpFront(asyncio.DatagramProtocol):
    """The listening side of a UDP relay. It opens one upstream socket per source address."""

    def __init__(self, relay: Relay) -> None:
        self._relay = relay
        self._backs: dict[Any, _UdpBack] = {}
        self._transport: Any = None

    def connection_made(self, transport: Any) -> None:
        self._transport = transport

    def connection_lost(self, _: Exception | None) -> None:
        for back in self._backs.values():
            back.close()

    def datagram_received(self, data: bytes, addr: Any) -> None:
        target = self._relay.target
        back = self._backs.get((addr, target))
        if back is None:
            back = self._backs[addr, target] = _UdpBack(self, addr, target)
        if self._relay.is_cut:
            return
        self._relay.passed_bytes += len(data)
        with contextlib.suppress(OSError):
            back.send(data)

    def send_reply(self, data: bytes, addr: Any) -> None:
        """Forward a datagram from the target back to `addr`, unless the relay is cut."""
        if not self._relay.is_cut:
            self._transport.sendto(data, addr)


class _UdpBack:
    def __init__(self, front: _UdpFront, addr: Any, target: tuple[str, int]) -> None:
        self._front, self._addr = front, addr
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._socket.connect(target)
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._socket, self._read)

    def send(self, data: bytes) -> None:
        self._socket.send(data)

    def close(self) -> None:
        self._loop.remove_reader(self._socket)
        self._socket.close()

    def _read(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self._front.send_reply(self._socket.recv(_READ_BYTES), self._addr)
