"""Python's requests to origins and peers, such as health checks.

The engine sends them over its connection pools (zig/src/upstream/python_fetch.zig). They have no
body, and are neither cached nor load balanced. Client requests never pass through this module.
"""

from __future__ import annotations

import asyncio
import re
from typing import TYPE_CHECKING, Final, Self

from neuro.abi import constants
from neuro.abi.constants import Failure, FetchCommand, FetchEventKind
from neuro.edge.origins.fetch_errors import Endpoint, make_error
from neuro.engine.http.headers import Headers
from neuro.errors import InvalidHeaderError, UpstreamClosed, UpstreamError, UpstreamProtocolError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.engine.http.headers import Header
    from neuro.native import Engine, FetchEvent

EVENT_BYTES_MIN: Final = constants.EVENT_BYTES_MIN
"""The least that one piece of a body counts toward the window."""

_REQUEST_LINE: Final = re.compile(rb"(GET|HEAD|POST) [\x21-\x7e]+ HTTP/1\.1\r\n")


def serialize_request(method: bytes, target: bytes, headers: Iterable[Header]) -> bytes:
    """Serialize the head of a GET, HEAD or POST request.

    Raises:
        UpstreamProtocolError: The method, the target or a header is invalid.
    """
    line = b"%b %b HTTP/1.1\r\n" % (method, target)
    if _REQUEST_LINE.fullmatch(line) is None:
        raise UpstreamProtocolError("cannot build the origin request: invalid method or target")
    try:
        return line + Headers.checked(headers).to_bytes() + b"\r\n"
    except InvalidHeaderError as error:
        raise UpstreamProtocolError(f"cannot build the origin request: {error}") from error


class UpstreamResponse:
    """A streamed response. It holds a connection until it is read to the end or closed."""

    def __init__(
        self, engine: Engine, incomplete: dict[int, UpstreamResponse], pool: Endpoint, fetch: int
    ) -> None:
        self.status = 0
        self.headers = Headers(())
        self.content_length: int | None = None
        self._engine = engine
        self._incomplete = incomplete
        self._pool = pool
        self._fetch = fetch
        self._pieces: list[bytes] = []
        self._is_complete = False
        self._error: UpstreamError | None = None
        self._progress = asyncio.Event()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def wait_for_headers(self) -> None:
        """Wait until `status` and `headers` are set. Raises UpstreamError."""
        while not self.status:
            await self._wait()

    async def read(self) -> bytes:
        """Return the next bytes of the body, or b"" at its end. Raises UpstreamError."""
        while not self._pieces and not self._is_complete:
            await self._wait()
        pieces, self._pieces = self._pieces, []
        if not self._is_complete:
            consumed = sum(max(len(piece), EVENT_BYTES_MIN) for piece in pieces)
            self._engine.command(self._fetch, FetchCommand.READ, consumed)
        return b"".join(pieces)

    def close(self) -> None:
        """Close the connection unless the whole response has arrived. Idempotent."""
        if self._incomplete.pop(self._fetch, None) is not None:
            self._engine.command(self._fetch, FetchCommand.CLOSE)
            url = self._pool.settings.url
            self._error = UpstreamClosed(f"request to {url} was cancelled", origin=url)
            self._progress.set()

    def handle_event(self, event: FetchEvent) -> None:
        """Record a HEAD, BODY or FAILED event."""
        if event.kind == FetchEventKind.HEAD:
            self.status, self.content_length = event.number, event.length
            self.headers = Headers.from_bytes(event.payload)
        if event.kind == FetchEventKind.FAILED:
            self._error = make_error(self._pool, Failure(event.number), event)
        elif event.data:
            self._pieces.append(event.data)
        self._is_complete = event.is_last
        if self._is_complete or self._error is not None:
            del self._incomplete[self._fetch]
        self._progress.set()

    async def _wait(self) -> None:
        if self._error is not None:
            raise self._error
        self._progress.clear()
        try:
            await self._progress.wait()
        except asyncio.CancelledError:
            self.close()
            raise
