"""Fixtures of the upstream tests: an origin that sends scripted bytes."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import pytest_asyncio

from neuro.engine.settings import OriginSettings
from tests.nodes.edge import Edge, run_edge
from tests.upstream.proxy_fixtures import StartProxy
from tests.upstream.upstream_fixtures import CALM, run_engine

Script = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class ScriptedOrigin:
    """A raw TCP server; each connection runs the next script, the last one for ever."""

    def __init__(self) -> None:
        self.scripts: list[Script] = []
        self.heads: list[bytes] = []
        self.connection_count = 0
        self.port = 0
        self._server: asyncio.Server | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        assert self._server is not None
        self._server.close()

    def says(self, *responses: bytes, close: bool = False) -> None:
        """Script a connection that responds to its n-th request with the n-th byte string."""

        async def script(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            for response in responses:
                await self.read_head(reader)
                writer.write(response)
                await writer.drain()
            if not close:
                await reader.read()

        self.scripts.append(script)

    async def read_head(self, reader: asyncio.StreamReader) -> bytes:
        head = await reader.readuntil(b"\r\n\r\n")
        self.heads.append(head)
        return head

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        script = self.scripts[min(self.connection_count, len(self.scripts) - 1)]
        self.connection_count += 1
        try:
            await script(reader, writer)
        except (asyncio.IncompleteReadError, ConnectionError):
            pass
        finally:
            writer.close()


@pytest_asyncio.fixture
async def engine() -> AsyncIterator[None]:
    with run_engine():
        yield


@pytest_asyncio.fixture
async def origin(engine: None) -> AsyncIterator[ScriptedOrigin]:
    server = ScriptedOrigin()
    await server.start()
    yield server
    await server.stop()


@pytest_asyncio.fixture
async def start_proxy(origin: ScriptedOrigin) -> AsyncIterator[StartProxy]:
    """Return a function that starts a node in front of `origin`, given any origin settings."""
    async with contextlib.AsyncExitStack() as stack:

        async def start(url: str = origin.url, **options: Any) -> Edge:
            settings = OriginSettings(url, **{"timeouts": CALM, **options})
            return await stack.enter_async_context(run_edge(url, origins=settings))

        yield start
