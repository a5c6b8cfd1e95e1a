"""Connections to one peer, and whether it is worth asking.

Owns the pool, whose identity is checked on every connection, and the circuit breaker: a peer that
fails or is slow several times in a row is left alone for a while, and the origin is asked instead.
Never decides what to ask.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.engine.abi_constants import AttemptOutcome, FetchCommand
from neuro.engine.settings import OriginMember, OriginSettings, UpstreamTimeouts
from neuro.errors import UpstreamBusy, UpstreamClosed, UpstreamError, UpstreamTimeout
from neuro.upstream.clock_skew import ClockSkewMonitor
from neuro.upstream.pool import OriginPool

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from neuro.clock import Clock
    from neuro.upstream.engine_request_bridge import Exchanges
    from neuro.upstream.request import FieldLines, UpstreamRequest
    from neuro.upstream.response import UpstreamResponse

CONNECTIONS_MAX: Final = 128
"""To one node: a burst of misses waits for these rather than opening thousands."""
FAILURES_MAX: Final = 3
OPEN_MS: Final = 2_000
"""About a lease: a dead node is left out by then."""
SILENT_MS: Final = 2_500
"""Without any word of a peer it is dead, paused or cut off: one that waits for an origin says so
(`WORKING_S` of neuro.peers.inbound_connection). Longer than a wait for a connection and a busy
loop.
"""

# A node answers at once or has died; only a fetch for others takes as long as an origin may.
_TIMEOUTS: Final = UpstreamTimeouts(
    connect_ms=1_000, first_byte_ms=60_000, between_bytes_ms=10_000, idle_ms=50_000
)


class _Shown(asyncio.Transport):
    """The connections to a node that has shown one certificate, for whoever admits it."""

    def __init__(self, pool: PeerPool, certificate: bytes) -> None:
        super().__init__({"ssl_object": self})
        self._pool = pool
        self.certificate = certificate

    def getpeercert(self, binary_form: bool) -> bytes:  # noqa: ARG002  (as ssl.SSLObject has it)
        return self.certificate

    def is_closing(self) -> bool:
        return self._pool.is_closed

    def abort(self) -> None:
        self._pool.cut()


class PeerPool(OriginPool):
    """All connections to one node; each speaks with the node it was meant for, or with nobody."""

    _is_peer = True

    def __init__(
        self,
        node: int,
        address: str,
        exchanges: Exchanges,
        *,
        tls: Sequence[Path] | None,
        identify: Callable[[asyncio.Transport], int],
    ) -> None:
        """`tls`: the files of the group's authority, of this node's certificate and of its key."""
        settings = OriginSettings(
            f"{'http' if tls is None else 'https'}://{address}",
            connections_max=CONNECTIONS_MAX,
            idle_connections_max=CONNECTIONS_MAX,
            timeouts=_TIMEOUTS,
        )
        super().__init__(settings, exchanges)
        self.breaker = native.OriginSet(
            exchanges.engine,
            [(self.origin, OriginMember(settings))],
            breaker_failures=FAILURES_MAX,
            breaker_open_ms=OPEN_MS,
        )
        exchanges.verifiers[self.origin.number] = self._verify
        self.node = node
        self.address = address
        self._tls = tls
        self._identify = identify
        self._stamp: object = None  # of the files as they were read
        self._shown: _Shown | None = None

    @property
    def title(self) -> str:
        """Who is asked, for people."""
        return f"node {self.node}"

    def cut(self) -> None:
        """Its certificate counts no more: what is under way ends too."""
        self.close()
        for exchange in list(self._busy):
            exchange.close()

    def _verify(self, fetch: int, certificate: bytes) -> None:
        """Let a fetch use its new connection only if the certificate identifies the right node."""
        try:
            self._admit(certificate)
        except ValueError as error:
            self._fail_setup(fetch, OSError(f"cannot verify the peer as {self.title}: {error}"))
        else:
            self._exchanges.engine.command(fetch, FetchCommand.PROCEED, 1)

    def _load_tls(self) -> None:
        """Load the TLS files if they have changed, unless the certificate and key do not match."""
        assert self._tls is not None
        ca, certificate, key = files = [os.fsencode(path) for path in self._tls]
        with contextlib.suppress(OSError):
            stamp = (self.is_closed, *((s.st_mtime_ns, s.st_ino) for s in map(os.stat, files)))
            if stamp != self._stamp and self.origin.secure(ca, certificate, key, None):
                self._stamp = stamp

    def _admit(self, certificate: bytes) -> None:
        if self._shown and self._shown.certificate == certificate and not self.is_closed:
            return  # who has admitted it says when that is over
        shown = _Shown(self, certificate)
        if (found := self._identify(shown)) not in (0, self.node):
            raise ValueError(f"the certificate belongs to node {found}")
        self._shown = shown


class Peer:
    """One node to ask."""

    def __init__(self, pool: PeerPool, clock: Clock) -> None:
        self.pool = pool
        self._clock = clock
        self.clock = ClockSkewMonitor(pool.title)

    @property
    def is_available(self) -> bool:
        """Whether it has not failed too often just now."""
        return bool(self.pool.breaker.read_state(0, self._clock.monotonic_ms())["allows_request"])

    async def send_request(self, request: UpstreamRequest, timeout_ms: int) -> UpstreamResponse:
        """The head of its answer.

        Args:
            timeout_ms: for a peer that says that it works on it; a silent one has SILENT_MS.

        Raises:
            UpstreamError: there is none in time.
        """
        loop = asyncio.get_running_loop()
        started_s, silent_ms = loop.time(), min(SILENT_MS, timeout_ms)
        attempts, outcome = self._begin_attempt(), AttemptOutcome.CANCELLED
        try:
            async with asyncio.timeout_at(started_s + silent_ms / 1_000) as limit:

                def hear(_status: int, _fields: FieldLines) -> None:
                    if not limit.expired():
                        limit.reschedule(started_s + timeout_ms / 1_000)

                response = await self.pool.fetch(replace(request, on_informational=hear))
            outcome = AttemptOutcome.RESPONSE
            return response
        except TimeoutError:
            outcome = AttemptOutcome.TIMEOUT
            waited_ms = int(1_000 * (loop.time() - started_s))
            raise UpstreamTimeout(
                f"node {self.pool.node} did not respond within {waited_ms} ms",
                origin=self.pool.settings.url,
                phase="head",
                timeout_ms=waited_ms,
            ) from None
        except UpstreamError as error:
            if not isinstance(error, UpstreamBusy):
                outcome = AttemptOutcome.INVALID
            raise
        finally:
            attempts.finish(outcome, 0, self._clock.monotonic_ms())

    def record_broken_body(self, error: UpstreamError) -> None:
        """A body of it broke off, or was not what it should be."""
        if isinstance(error, UpstreamTimeout | UpstreamClosed):
            self._begin_attempt().finish(AttemptOutcome.INVALID, 0, self._clock.monotonic_ms())

    def _begin_attempt(self) -> native.Attempts:
        attempts = native.Attempts(self.pool.breaker)
        attempts.first(self._clock.monotonic_ms())
        return attempts
