"""A request as it goes to an origin or another node.

Owns the type, its head as bytes, and which requests may be sent twice. Never sends.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.errors import InvalidHeaderError, UpstreamProtocolError
from neuro.http.headers import Headers

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.overload.admission import Admission
    from neuro.upstream.client_concurrency import InFlight

FieldLines = list[tuple[bytes, bytes]]  # names as received or sent, values trimmed

UPGRADE: Final = ((b"Connection", b"Upgrade"), (b"Upgrade", b"websocket"))
"""How the one protocol is asked for that clients may leave HTTP for."""
METHODS_WITH_CONTENT: Final = frozenset((b"POST", b"PUT", b"PATCH"))
"""An origin may take the body of any other request for the next one."""
_REQUEST_LINE: Final = re.compile(rb"[-!#$%&'*+.^_`|~0-9A-Za-z]+ [\x21-\x7e]+ HTTP/1\.1\r\n")

CONNECT_MS_MIN: Final = 2_000
"""Enough for an origin that is well, TLS and one lost packet included."""
_IDEMPOTENT: Final = frozenset({b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"})


@dataclass(slots=True)
class UpstreamRequest:
    """A request as it goes to the origin: every field line final, Host and framing included."""

    method: bytes
    target: bytes
    fields: FieldLines
    body: AsyncIterator[bytes] | None = None
    expects_continue: bool = False
    on_informational: Callable[[int, FieldLines], None] | None = None
    balance_key: bytes = b""  # what consistent hashing keeps on one origin; none: the target
    has_passed_nodes: bool = False  # came from another node of a CDN
    client: str = ""  # the address of who asked; empty: a probe, or between nodes
    is_left: Callable[[], bool] | None = None  # whether nobody waits for the answer any more
    avoids: frozenset[str] = frozenset()  # origins that are asked only where there is no other
    is_upgrade: bool = False  # 101 is an answer: the client wants to leave HTTP
    logs_in: bool = False  # the origin may take who comes next by this connection for its client
    in_flight: InFlight | None = None  # the client's request, which counts until this is over
    waited_ms: int = 0  # for other nodes, before
    fetch: int = 0  # by which the engine has sent it already; 0: it has not
    claim: Admission | None = None  # to a place in the line of an origin that suffers

    def with_fields(self, fields: FieldLines) -> UpstreamRequest:
        """The same request under other field lines."""
        return UpstreamRequest(
            self.method,
            self.target,
            fields,
            self.body,
            self.expects_continue,
            self.on_informational,
            self.balance_key,
            self.has_passed_nodes,
            self.client,
            self.is_left,
            self.avoids,
            self.is_upgrade,
            self.logs_in,
            self.in_flight,
            self.waited_ms,
            self.fetch,
            self.claim,
        )

    def write_head(self) -> bytes:
        """The head as it is sent.

        Raises:
            UpstreamProtocolError: a part of it would be read as another line.
        """
        line = b"%b %b HTTP/1.1\r\n" % (self.method, self.target)
        if _REQUEST_LINE.fullmatch(line) is None:
            raise UpstreamProtocolError("cannot build the origin request: invalid method or target")
        try:
            return line + Headers.checked(self.fields).to_bytes() + b"\r\n"
        except InvalidHeaderError as error:
            raise UpstreamProtocolError(f"cannot build the origin request: {error}") from error

    @property
    def body_length(self) -> int | None:
        """What its head says; None: the body is sent in chunks."""
        lengths = (int(value) for name, value in self.fields if name.lower() == b"content-length")
        return next(lengths, None)

    def limit_connect_ms(self, timeout_ms: int) -> int:
        """How long connecting may take: what other nodes have left of the time for it."""
        return max(timeout_ms - self.waited_ms, min(timeout_ms, CONNECT_MS_MIN))

    @property
    def is_retryable(self) -> bool:
        """Whether it may be sent twice: idempotent (RFC 9110 section 9.2.2) and without a body."""
        return self.body is None and self.method in _IDEMPOTENT
