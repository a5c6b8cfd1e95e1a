"""A request as it goes to an origin or another node.

Owns the type, and which requests may be sent twice. Never sends.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable

    from neuro.edge.line.line import Claim
    from neuro.edge.origin.codec import FieldLines
    from neuro.edge.rules.limits import InFlight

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
    claim: Claim | None = None  # to a place in the line of an origin that suffers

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
            self.claim,
        )

    def limit_connect_ms(self, timeout_ms: int) -> int:
        """How long connecting may take: what other nodes have left of the time for it."""
        return max(timeout_ms - self.waited_ms, min(timeout_ms, CONNECT_MS_MIN))

    @property
    def is_retryable(self) -> bool:
        """Whether it may be sent twice: idempotent (RFC 9110 section 9.2.2) and without a body."""
        return self.body is None and self.method in _IDEMPOTENT
