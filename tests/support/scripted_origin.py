"""An origin on the test's event loop, scripted for each path or for each connection."""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

Script = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
Handler = Callable[["OriginRequest"], Awaitable[None]]


@dataclass
class OriginRequest:
    """One request as the origin received it."""

    method: bytes
    target: bytes
    lines: list[tuple[bytes, bytes]]
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    def get(self, name: bytes) -> bytes | None:
        return next((value for key, value in self.lines if key.lower() == name.lower()), None)

    def require(self, name: bytes) -> bytes:
        """Return the value of a header that the request must have."""
        value = self.get(name)
        assert value is not None, f"the request has no header {name!r}"
        return value

    async def send(self, data: bytes) -> None:
        self.writer.write(data)
        await self.writer.drain()

    async def respond(self, body: bytes = b"", *lines: bytes, status: bytes = b"200 OK") -> None:
        head = b"".join(line + b"\r\n" for line in lines)
        length = b"Content-Length: %d\r\n\r\n" % len(body)
        data = b"" if self.method == b"HEAD" else body
        await self.send(b"HTTP/1.1 " + status + b"\r\n" + head + length + data)

    async def read_body(self) -> bytes:
        length = self.get(b"content-length")
        if length is not None:
            return await self.reader.readexactly(int(length))
        body = b""
        while size := int(await self.reader.readuntil(b"\n"), 16):
            body += await self.reader.readexactly(size)
            await self.reader.readline()
        await self.reader.readline()
        return body

    async def wait_until_closed(self) -> None:
        """Discard input until the node ends the connection.

        The node resets it instead of closing it if much of a request body is still unacknowledged, or if
        it has not read the whole response. Both depend on timing.
        """
        with contextlib.suppress(ConnectionResetError):
            await self.reader.read()

    def cut(self) -> None:
        self.writer.transport.abort()


class ScriptedOrigin:
    """Origin that runs the handler in `paths`, or else `default`, for each request.

    If `scripts` is not empty, each connection runs the next script instead. The last one repeats.
    """

    def __init__(self, *, is_recording: bool = True, host: str = "127.0.0.1") -> None:
        self._host = host
        self._is_recording = is_recording
        self.paths: dict[bytes, Handler] = {}
        self.default: Handler | None = None
        self.scripts: list[Script] = []
        self.heads: list[bytes] = []
        self.counts: Counter[bytes] = Counter()
        self.requests: list[OriginRequest] = []
        self.connection_count = 0
        self.port = 0
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()

    @property
    def url(self) -> str:
        return f"http://{self._host}:{self.port}"

    async def start(self, **options: Any) -> None:
        """Start listening. The options are those of `asyncio.start_server`."""
        self._server = await asyncio.start_server(self._serve, self._host, self.port, **options)
        self.port = self._server.sockets[0].getsockname()[1]

    async def stop(self) -> None:
        assert self._server is not None
        self._server.close()
        for writer in list(self._writers):
            writer.transport.abort()

    def on(self, path: bytes) -> Callable[[Handler], Handler]:
        def register(response: Handler) -> Handler:
            self.paths[path] = response
            return response

        return register

    def gives(self, path: bytes, body: bytes, *lines: bytes, status: bytes = b"200 OK") -> None:
        @self.on(path)
        async def respond(request: OriginRequest) -> None:
            await request.respond(body, *lines, status=status)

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

    async def wait_until_idle(self) -> None:
        """Wait until the handlers of all connections have returned."""
        async with asyncio.timeout(60):
            while self._writers:
                await asyncio.sleep(0.01)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        scripts = self.scripts or [self._serve_requests]
        script = scripts[min(self.connection_count, len(scripts) - 1)]
        self.connection_count += 1
        self._writers.add(writer)
        try:
            await script(reader, writer)
        except asyncio.IncompleteReadError, ConnectionError:
            pass
        finally:
            self._writers.discard(writer)
            writer.close()

    async def _serve_requests(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            first, *rest = head[:-4].split(b"\r\n")
            method, target, _ = first.split(b" ")
            lines = [line.partition(b": ")[::2] for line in rest]
            request = OriginRequest(method, target, lines, reader, writer)
            if self._is_recording:
                self.counts[target] += 1
                self.requests.append(request)
            handler = self.paths.get(target.partition(b"?")[0], self.default)
            if handler is None:
                return
            await handler(request)
