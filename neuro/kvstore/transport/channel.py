"""The channel interface, an ordered byte stream to a peer, and the transport's errors.

TCP and QUIC implement only this. Framing, queues and handshakes are built once on top of it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

from neuro.errors import NeuroCacheError, StartError
from neuro.kvstore.mtls.trust_store import Allowlist
from neuro.raft import NodeId
from neuro.util.units import Address

UNSENT_BYTES_MAX: Final = 1 << 20
"""Unsent bytes above which a channel is full. Further data waits in the message queue."""


class ChannelOwner(Protocol):
    """Callbacks for the events of one channel, run on the event loop. They must not raise."""

    def data_arrived(self, data: bytes) -> None:
        """Handle the next bytes received on the channel."""

    def on_writable(self) -> None:
        """Resume writing, because the channel is no longer full."""

    def channel_closed(self, reason: str) -> None:
        """Handle the end of the channel. Called exactly once, even after `abort`."""


class Channel(Protocol):
    """An ordered byte stream to one peer."""

    @property
    def peer(self) -> NodeId | None:
        """Node ID from the peer's certificate, or None on a plaintext connection."""

    @property
    def is_full(self) -> bool:
        """Whether the send buffer is full, so that writes should wait for `on_writable`."""

    def write(self, data: bytes) -> None:
        """Send or buffer bytes. Does nothing if the channel is closed."""

    def finish(self) -> None:
        """Close the channel after all buffered data has been sent."""

    def abort(self) -> None:
        """Close the channel immediately, discarding unsent data."""


class ChannelFactory(Protocol):
    """A network protocol (TCP or QUIC) that accepts and opens channels."""

    async def listen(self, accept: Callable[[Channel], ChannelOwner]) -> Address:
        """Bind the listen address and return it. Channels are accepted after `admit_peers`.

        Raises:
            OSError: The address cannot be bound.
        """

    async def admit_peers(self) -> None:
        """Start accepting channels from peers.

        Raises:
            OSError: Another process has started listening on the address.
        """

    async def open(self, address: Address, peer: NodeId, owner: ChannelOwner) -> Channel:
        """Open a channel to node `peer` at `address`. The caller must apply a timeout.

        Raises:
            OSError: The address is unreachable.
            PeerRejected: Another node responded, or it rejected this node's certificate.
        """

    def reload(self) -> None:
        """Reload the certificate files for new connections.

        Raises:
            CertificateError: A file cannot be loaded. Nothing is changed.
        """

    def accept_keys(self, allowlist: Allowlist) -> None:
        """Enforce a new allowlist, and close the connections that it excludes."""

    def forget(self, peer: NodeId) -> None:
        """Close any pooled connection to `peer`."""

    async def close(self) -> None:
        """Close all channels and stop listening."""


# -- Transport errors. Clients never see them: messages are reported as lost, and Raft retries.
#
#     NeuroCacheError
#     ├── TransportError              transport_error
#     │   ├── MessageMalformed        message_malformed       reason
#     │   └── PeerRejected            peer_refused            reason, peer
#     └── StartError                  start_failed            hint
#         └── InsecureTransport       transport_insecure


class TransportError(NeuroCacheError):
    """A connection to a peer failed or was closed deliberately."""

    code = "transport_error"


class MessageMalformed(TransportError):
    """A peer sent a well-framed but invalid message. `reason` is a stable code."""

    code = "message_malformed"
    reason: str = ""


class PeerRejected(TransportError):
    """One side rejected the peer handshake. `reason` is a stable code, such as `cluster_id`."""

    code = "peer_refused"
    reason: str = ""
    peer: int = 0


class InsecureTransport(StartError):
    """Raft traffic would be unencrypted on an address that other hosts can reach."""

    code = "transport_insecure"
