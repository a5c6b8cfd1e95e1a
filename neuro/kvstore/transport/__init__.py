"""Peer transport for Raft messages and snapshots, over TCP or QUIC.

    transport = make_transport(TransportSettings(member, bind, tls=files))
    await transport.start(driver)
    transport.set_peers(configuration.addresses)
    transport.send(ready.messages)

`codec` and `frames` define the wire format. `transport` manages the `outbound` and `inbound`
connections. `tcp` and `quic` only provide authenticated byte streams (`channel`), and both pass the
same contract tests.
"""

from __future__ import annotations

from neuro.kvstore.transport.channel import (
    InsecureTransport,
    MessageMalformed,
    PeerRejected,
    TransportError,
)
from neuro.kvstore.transport.frames import Member
from neuro.kvstore.transport.outbound import DialState
from neuro.kvstore.transport.settings import TransportLimits, TransportProtocol, TransportSettings
from neuro.kvstore.transport.transport import MemberTransport, PeerStatus, TransportStats

__all__ = [
    "TransportProtocol",
    "DialState",
    "InsecureTransport",
    "Member",
    "MemberTransport",
    "MessageMalformed",
    "PeerRejected",
    "PeerStatus",
    "TransportError",
    "TransportLimits",
    "TransportSettings",
    "TransportStats",
    "make_transport",
]


def make_transport(settings: TransportSettings) -> MemberTransport:
    """Create a TCP or QUIC peer transport according to `settings`, without starting it.

    Raises:
        InsecureTransport: Traffic would be unencrypted on a non-loopback address.
        CertificateError: A certificate or key cannot be loaded.
    """
    settings.check_secure()
    if settings.protocol is TransportProtocol.QUIC and settings.tls is not None:
        from neuro.kvstore.transport.quic import QuicChannelFactory  # noqa: PLC0415 (loads aioquic)

        return MemberTransport(settings, QuicChannelFactory(settings, settings.tls))
    from neuro.kvstore.transport.tcp import TcpChannelFactory  # noqa: PLC0415 (the other is not loaded)

    return MemberTransport(settings, TcpChannelFactory(settings))
