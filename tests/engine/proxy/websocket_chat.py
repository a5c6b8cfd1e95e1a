"""A WebSocket server and client for tests of tunnels."""

from __future__ import annotations

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator

from websockets.asyncio.client import ClientConnection
from websockets.asyncio.server import Server, ServerConnection, serve
from websockets.exceptions import ConnectionClosed
from websockets.http11 import Request, Response

MIB = 1 << 20
WAIT_S = 30


class Chat:
    """Echo server. Some paths reject, close or crash."""

    def __init__(self) -> None:
        self.requests: list[Request] = []
        self.connections: list[ServerConnection] = []
        self.closed: asyncio.Queue[int | None] = asyncio.Queue()
        self.server: Server | None = None

    @property
    def port(self) -> int:
        assert self.server is not None
        return next(iter(self.server.sockets)).getsockname()[1]  # type: ignore[no-any-return]

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def admit(self, connection: ServerConnection, request: Request) -> Response | None:
        self.requests.append(request)
        self.connections.append(connection)
        return connection.respond(403, "not you\n") if request.path == "/refused" else None

    async def talk(self, connection: ServerConnection) -> None:
        try:
            async for message in connection:
                if message == "bye":
                    await connection.close(4_321, "as you say")
                elif message == "die":
                    connection.transport.abort()
                else:
                    await connection.send(message)
        except ConnectionClosed:
            pass
        self.closed.put_nowait(connection.close_code)


@contextlib.asynccontextmanager
async def run_chat(tls: ssl.SSLContext | None = None) -> AsyncIterator[Chat]:
    chat = Chat()
    chat.server = await serve(
        chat.talk,
        "127.0.0.1",
        0,
        process_request=chat.admit,
        max_size=4 * MIB,
        ping_interval=None,
        ssl=tls,
    )
    yield chat
    chat.server.close()
    await chat.server.wait_closed()


async def say(client: ClientConnection, message: str | bytes) -> None:
    await client.send(message)
    async with asyncio.timeout(WAIT_S):
        assert await client.recv() == message
