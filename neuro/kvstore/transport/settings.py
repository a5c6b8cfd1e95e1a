"""Settings and limits of the peer transport. Plaintext is limited to loopback by default."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum

from neuro.kvstore.mtls.certificates import TlsFiles
from neuro.kvstore.replica.feature_versions import VERSION
from neuro.kvstore.transport.channel import InsecureTransport
from neuro.kvstore.transport.frames import Member
from neuro.util.deadlines import scale_deadline
from neuro.util.units import Address


class TransportProtocol(StrEnum):
    """Network protocol of the peer transport."""

    TCP = "tcp"
    QUIC = "quic"


@dataclass(frozen=True, slots=True)
class TransportLimits:
    """Timeouts and per-peer queue limits of the peer transport."""

    connect_timeout_ms: int = scale_deadline(3_000)
    """Time for connecting, TLS and the handshake. A healthy peer needs two round trips."""
    backoff_ms_min: int = 50
    backoff_ms_max: int = 2_000
    """Maximum reconnect backoff, so a returning peer is found within about an election timeout."""
    queue_count_max: int = 4_096
    queue_bytes_max: int = 32 << 20
    """Two full Raft windows (`Options.inflight_bytes_max`). Anything beyond is resent anyway."""
    idle_timeout_ms: int = scale_deadline(8_000)
    """Time without traffic or acknowledgments after which a connection is considered dead."""
    inbound_count_max: int = 1_280
    """Maximum inbound connections: 4 for each of 64 members, or 1 for each node on etcd."""
    snapshot_part_bytes: int = 256 << 10
    """Snapshot chunk size, small enough not to delay heartbeats on the other connection."""
    snapshot_step_timeout_ms: int = scale_deadline(10_000)
    """Timeout for one chunk or one reply during a snapshot transfer."""
    snapshot_finish_timeout_ms: int = 120_000
    """Timeout for the final reply, before which the receiver verifies the entire file."""
    members_seen_max: int = 1_024
    """Maximum number of current and former members whose incarnation is remembered."""
    incarnation_memory_ms: int = 600_000
    """How long a disconnected peer's incarnation is remembered, to detect its restart."""
    incarnation_hold_ms: int = 5_000
    """How long older incarnations stay rejected after a peer has disconnected. This exceeds
    `backoff_ms_max`, so that a running peer reconnects first. It is short because the older one may
    be the real member, displaced by a misconfigured process or by a clock that was ahead.
    """


@dataclass(frozen=True, slots=True)
class TransportSettings:
    """Identity, addresses and TLS configuration of one member's peer transport.

    `advertise` is the address given to peers, and defaults to the bound address. `is_insecure`
    allows plaintext on non-loopback addresses.
    """

    member: Member
    bind: Address
    advertise: str = ""
    tls: TlsFiles | None = None
    is_insecure: bool = False
    protocol: TransportProtocol = TransportProtocol.TCP
    waits_for_peers: bool = False
    """Whether to keep the port closed until the cluster has another member."""
    limits: TransportLimits = field(default_factory=TransportLimits)
    version: int = VERSION
    """Feature version that this member reports to its peers."""

    def check_secure(self) -> None:
        """Raise `InsecureTransport` if TLS is missing for QUIC or for a non-loopback address."""
        if self.tls is not None:
            return
        if self.protocol is TransportProtocol.QUIC:
            raise InsecureTransport(
                "the QUIC transport requires cluster certificates because it always encrypts",
                hint="create them with `neurocache ctl ca init` and `neurocache ctl ca issue`",
            )
        if not self.bind.is_loopback and not self.is_insecure:
            raise InsecureTransport(
                f"Raft traffic on `{self.bind}` would be unencrypted",
                hint="configure cluster certificates (`neurocache ctl ca init`), or allow "
                "plaintext with `--insecure`",
            )
