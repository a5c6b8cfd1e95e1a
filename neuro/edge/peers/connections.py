"""The engine's connection pool for each peer, and the certificates that it accepts from peers.

TLS verifies a certificate's chain. Its role, revocation and membership are checked here, once for
all connections in both directions (zig/src/engine/peer_connections.zig).
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import os
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.abi.constants import FetchCommand
from neuro.edge.origins.clock_skew import ClockSkewMonitor
from neuro.edge.origins.pool import OriginPool
from neuro.engine.settings import OriginMember, OriginSettings, UpstreamTimeouts
from neuro.util.deadlines import scale_deadline
from neuro.util.fd_limits import cap_connections

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from neuro.edge.origins.pool import Upstreams

_log = logging.getLogger("neuro.edge")

CONNECTIONS_MAX: Final = 512
"""Connections to one peer. While all are busy, further misses go to the origin."""
IDLE_CONNECTIONS_MAX: Final = 128
FAILURES_MAX: Final = 3
OPEN_MS: Final = 2_000
"""How long a failing peer is skipped. A dead node's lease ends in about this time."""
REJECTION_S: Final = 1.0
"""How long a rejection stands. The certificate may belong to a node that is just joining."""
TIMEOUTS: Final = UpstreamTimeouts(
    connect_ms=scale_deadline(1_000),
    first_byte_ms=600_000,
    between_bytes_ms=scale_deadline(10_000),
    idle_ms=50_000,
)
"""`SharingRules` limits the wait for response headers. Each heartbeat restarts it."""
_FILE_LIMIT_DIVISOR: Final = 16
_HEADER_COUNT_MAX: Final = 1_024


class PeerRejected(ValueError):
    """A peer's certificate is not accepted, or the peer has refused a request."""


def read_file_stamps(files: Sequence[Path]) -> list[tuple[int, int]]:
    """Return a value that changes when a file is replaced. Raises `OSError` if one is missing."""
    return [(stat.st_mtime_ns, stat.st_ino) for stat in map(os.stat, files)]


class _Connections(asyncio.Transport):
    """All connections with one certificate, in the form that a `TrustStore` tracks and aborts."""

    def __init__(self, certificate: bytes, on_abort: Callable[[], None]) -> None:
        super().__init__({"ssl_object": self})
        self._certificate = certificate
        self._on_abort = on_abort
        self._is_aborted = False

    def getpeercert(self, binary_form: bool) -> bytes:  # noqa: ARG002  (as in ssl.SSLObject)
        return self._certificate

    def is_closing(self) -> bool:
        return self._is_aborted

    def abort(self) -> None:
        self._is_aborted = True
        self._on_abort()


class PeerCertificates:
    """The certificates that peers have presented, with the result of checking each.

    Args:
        identify: Returns the node ID of a connection, or raises `PeerRejected`.
        on_change: Called after `nodes` has changed, with the ID of a revoked node or 0.
    """

    def __init__(
        self, identify: Callable[[asyncio.Transport], int], on_change: Callable[[int], None]
    ) -> None:
        self._identify = identify
        self._on_change = on_change
        self.nodes: dict[bytes, int] = {}
        """Node IDs by SHA-256 fingerprint; 0 for a rejected certificate."""

    def check(self, certificate: bytes) -> int:
        """Return the node ID in a DER certificate, or 0 if it is rejected."""
        fingerprint = hashlib.sha256(certificate).digest()

        def forget() -> None:
            self._on_change(self.nodes.pop(fingerprint, 0))

        if fingerprint not in self.nodes:
            try:
                self.nodes[fingerprint] = self._identify(_Connections(certificate, forget))
            except PeerRejected as error:
                _log.warning("peer connection rejected", extra={"reason": str(error)})
                self.nodes[fingerprint] = 0
                asyncio.get_running_loop().call_later(REJECTION_S, forget)
            self._on_change(0)
        return self.nodes[fingerprint]


class PeerPool(OriginPool):
    """The connections to one peer, with its circuit breaker.

    `tls_files` are the cluster's CA, this node's certificate and its key; None for plaintext.
    """

    is_peer = True

    def __init__(
        self,
        node: int,
        address: str,
        upstreams: Upstreams,
        tls_files: Sequence[Path] | None,
        certificates: PeerCertificates,
    ) -> None:
        settings = OriginSettings(
            f"{'http' if tls_files is None else 'https'}://{address}",
            connections_max=cap_connections(CONNECTIONS_MAX, _FILE_LIMIT_DIVISOR),
            idle_connections_max=IDLE_CONNECTIONS_MAX,
            response_header_count_max=_HEADER_COUNT_MAX,
            timeouts=TIMEOUTS,
        )
        super().__init__(settings, upstreams)
        self.node, self.address = node, address
        self.origin_set = native.OriginSet(
            upstreams.engine,
            [(self.origin, OriginMember(settings))],
            breaker_failures=FAILURES_MAX,
            breaker_open_ms=OPEN_MS,
        )
        self.clock = ClockSkewMonitor(self.title)
        self._tls_files = tls_files
        self._certificates = certificates
        self._stamp: object = None
        upstreams.verifiers[self.origin.number] = self._verify

    @property
    def title(self) -> str:
        """The name of the peer in logs and traces."""
        return f"node {self.node}"

    def _verify(self, fetch: int, certificate: bytes) -> None:
        """Let a fetch use its new connection only if the certificate identifies the right node."""
        if self._certificates.check(certificate) == self.node:
            self._upstreams.engine.command(fetch, FetchCommand.PROCEED, 1)
        else:
            self._fail_setup(fetch, OSError(f"the certificate is not valid for node {self.node}"))

    def _load_tls(self) -> None:
        """Load the TLS files if they have changed, unless the certificate and key do not match."""
        assert self._tls_files is not None
        ca, certificate, key = map(os.fsencode, self._tls_files)
        with contextlib.suppress(OSError):
            stamp = self.is_closed, read_file_stamps(self._tls_files)
            if stamp != self._stamp and self.origin.secure(ca, certificate, key, None):
                self._stamp = stamp
