"""HTTP servers without sockets, so that the etcd client can run in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, NamedTuple

import pytest

from neuro.util.service import cancel_tasks
from neuro.util.units import Address


class Request(NamedTuple):
    port: int
    path: str
    token: str | None
    body: Any


Handler = Callable[[Request, "Connection"], Coroutine[Any, Any, None]]


def encode_response(body: object, status: int = 200, headers: bytes = b"") -> bytes:
    data = json.dumps(body).encode()
    return b"HTTP/1.1 %d X\r\n%bContent-Length: %d\r\n\r\n%b" % (status, headers, len(data), data)


def encode_error(code: int, message: str = "failed") -> bytes:
    return encode_response({"code": code, "message": message}, 400)


STREAM_HEAD = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def encode_chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


class Connection:
    """The client's `StreamWriter`, and the server's side of its `StreamReader`."""

    def __init__(self, network: MemoryNetwork, port: int) -> None:
        self.reader = asyncio.StreamReader()
        self._network = network
        self._port = port
        self._is_closed = False
        self._has_ended = False

    def write(self, data: bytes) -> None:
        """Serve a request, which the client always writes at once."""
        head, _, body = data.decode().partition("\r\n\r\n")
        first, *lines = head.split("\r\n")
        token = dict(line.split(": ") for line in lines).get("Authorization")
        request = Request(self._port, first.split()[1], token, json.loads(body or "null"))
        self._network.requests.append(request)
        handler = self._network.servers[self._port]
        self._network.tasks.append(asyncio.create_task(handler(request, self)))

    def close(self) -> None:
        self._is_closed = True
        self._has_ended = True

    def is_closing(self) -> bool:
        return self._is_closed

    def send(self, data: bytes) -> None:
        if not self._has_ended:
            self.reader.feed_data(data)

    def end(self) -> None:
        """Close the server's side."""
        self._has_ended = True
        self.reader.feed_eof()


class MemoryNetwork:
    """Servers by port. Connections to other ports are refused."""

    def __init__(self) -> None:
        self.servers: dict[int, Handler] = {}
        self.unroutable_ports: set[int] = set()
        self.connections: list[Connection] = []
        self.requests: list[Request] = []
        self.tasks: list[asyncio.Task[None]] = []

    def serve(self, handler: Handler) -> Address:
        port = len(self.servers) + 1
        self.servers[port] = handler
        return Address("127.0.0.1", port)

    def count_open(self) -> int:
        return sum(1 for connection in self.connections if not connection.is_closing())

    async def connect(
        self, host: str, port: int, **options: object
    ) -> tuple[asyncio.StreamReader, Connection]:
        if port in self.unroutable_ports:
            await asyncio.Event().wait()
        if port not in self.servers:
            raise ConnectionRefusedError("connection refused")
        connection = Connection(self, port)
        self.connections.append(connection)
        return connection.reader, connection


@contextlib.asynccontextmanager
async def replace_network() -> AsyncIterator[MemoryNetwork]:
    """Make `asyncio.open_connection` connect to the servers of the returned network."""
    network = MemoryNetwork()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio, "open_connection", network.connect)
        try:
            yield network
        finally:
            finished = [task for task in network.tasks if task.done()]
            await cancel_tasks(*network.tasks)
    for task in finished:
        task.result()
