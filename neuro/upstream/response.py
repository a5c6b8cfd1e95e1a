"""An origin's answer as whoever asked for it reads it.

Owns: the end of an exchange, by reading everything or by giving up. Never: how bytes come
(upstream/engine_request_bridge.py).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.invariants import check
from neuro.record_decorator import record

if TYPE_CHECKING:
    import socket

    from neuro.http.headers import Headers
    from neuro.upstream.engine_request_bridge import Begun, Exchange

SWITCHING_PROTOCOLS: Final = 101


@record(frozen=True, slots=True)
class ResponseHead:
    """Status and field lines as the origin sent them, framing still included."""

    status: int
    minor_version: int
    fields: Headers
    content_length: int | None
    is_refused: bool = False  # The bucket gateway responded without a request to the origin.


class UpstreamResponse:
    """A response whose head has arrived. Read it to the end or close it, or it leaks."""

    __slots__ = ("_exchange", "begun", "head", "is_clean", "origin")

    def __init__(self, exchange: Exchange, head: ResponseHead) -> None:
        self._exchange: Exchange | None = exchange
        self.head = head
        self.origin = exchange.origin
        self.is_clean = True  # False once the origin sent more than it announced
        self.begun: Begun | None = None  # where the engine had asked for it before Python did

    async def read(self) -> bytes:
        """The next body bytes, b"" at the end.

        Raises:
            UpstreamTimeout, UpstreamClosed, UpstreamProtocolError: the body is not complete.
        """
        data = b"" if self._exchange is None else await self._exchange.read_body()
        if not data:
            self.close()
        return data

    def take_whole(self) -> bytes | None:
        """All of the body if it came with the head, as small ones do; None: read it."""
        data = None if self._exchange is None else self._exchange.take_rest()
        if data is not None:
            self.close()
        return data

    def detach(self) -> tuple[socket.socket, bytes]:
        """After a 101: a socket that leads to the origin, and the bytes behind the head."""
        exchange, self._exchange = self._exchange, None
        check(exchange is not None, "a connection must not be detached twice")
        assert exchange is not None
        return exchange.detach()

    def close(self) -> None:
        """Gives up what has not been read, and the connection with it. Idempotent."""
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            self.is_clean = not exchange.has_extra_bytes
            exchange.close()
