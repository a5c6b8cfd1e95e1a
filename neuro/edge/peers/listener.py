"""Listening socket for cache requests from peers, and peer authentication.

The socket is bound before the node joins the cluster, so that the advertised address is valid.
`neuro.edge.peers.service` passes it to the engine.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING

from neuro.edge.peers.connections import PeerRejected
from neuro.edge.peers.service import PeerServiceParts
from neuro.edge.peers.settings import LEARNED_BYTES_MAX, SHARING_RULES
from neuro.errors import StartError
from neuro.kvstore.mtls.certificates import CertificateError, read_identity
from neuro.util.listener import bind_listener, describe_bind_error
from neuro.util.units import format_address

if TYPE_CHECKING:
    import asyncio

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.kvstore.mtls.trust_store import TrustStore

_log = logging.getLogger("neuro.server")


class PeerListener:
    """Bound socket for peer cache traffic that does not accept connections yet."""

    def __init__(self, config: Config) -> None:
        """Bind the configured peer cache address.

        Raises:
            StartError: The address is in use, or would expose plaintext traffic beyond loopback.
        """
        bind = config.sharing.content_bind
        is_secure = config.cluster.tls_certificate_file is not None or config.node.insecure
        if not bind.is_loopback and not is_secure:
            raise StartError(
                f"peer cache traffic on `{bind}` would be unencrypted",
                hint="configure cluster certificates (`neurocache ctl ca init`), or allow "
                "plaintext with `--insecure`",
            )
        self._config = config
        try:
            self._socket = bind_listener(*bind)
        except OSError as error:
            raise describe_bind_error(error, bind, "--content-bind") from error
        self._socket.setblocking(False)
        self.port: int = self._socket.getsockname()[1]

    @property
    def address(self) -> str:
        """The host:port to advertise to peers, using this node's Raft host if it has one."""
        config = self._config
        own = [peer for peer in config.cluster.peers or () if peer.node == config.node.id]
        host = own[0].raft.host if own else config.sharing.content_bind.host
        return format_address(host, self.port)

    def make_parts(self, control: Control) -> PeerServiceParts:
        """Return the socket, with the settings needed to serve peers on it."""
        tls = control.content_tls
        return PeerServiceParts(
            self._config.node.id,
            control.plane,
            control.plane.calls,
            control.plane.responsiveness,
            self._socket,
            partial(identify_node, None if tls is None else tls.trust),
            lambda: not control.has_peers,
            control.company,
            None if tls is None else (tls.files.ca, tls.files.certificate, tls.files.key),
            SHARING_RULES._replace(
                learned_bytes_max=LEARNED_BYTES_MAX * self._config.prediction.enabled
            ),
            self._config.sharing.public_url or "",
        )

    def close(self) -> None:
        """Close the socket, if the peer service has not done so."""
        self._socket.close()


# The cluster CA signs one certificate per node (`neuro.cluster.pki.ca`). TLS has already verified
# the chain at this point, and `trust` checks for later revocations.


def identify_node(trust: TrustStore | None, transport: asyncio.Transport) -> int:
    """Return the node ID in a peer's TLS certificate, or 0 for a plaintext connection.

    Raises:
        PeerRejected: The certificate is untrusted, or belongs to a client.
    """
    if trust is None:
        return 0
    try:
        node = read_identity(trust.admit(transport)).node
    except CertificateError as error:
        _log.warning("peer cache connection rejected", extra={"reason": error.message})
        raise PeerRejected(error.message) from error
    if not node:
        raise PeerRejected(
            "peer cache requests require a node certificate, got a client certificate"
        )
    return node
