"""The door through which other nodes get objects, as this node opens it.

Owns the socket, the address that others are told, and the translation of the
configuration. Bound before the node takes part in its group, so that what it tells of itself is
true. Never answers: neuro.peers.service does.
"""

from __future__ import annotations

import logging
import socket
from functools import partial
from typing import TYPE_CHECKING

from neuro.cluster.pki.ca import CertificateError, is_witness, read_identity
from neuro.errors import StartError
from neuro.listener import describe_bind_error
from neuro.peers.client import PeerSettings
from neuro.peers.request import QuestionError
from neuro.peers.service import PeerContentParts
from neuro.units import format_address

if TYPE_CHECKING:
    import asyncio

    from neuro.cluster.metadata.directory_api import ControlPlane
    from neuro.cluster.pki.trust_store import Trust
    from neuro.cluster.service.membership_admin import Control
    from neuro.config import Config

_log = logging.getLogger("neuro.server")


class ContentDoor:
    """One bound socket, until `hand_over` or `close`; nobody is let in yet."""

    def __init__(self, config: Config) -> None:
        """Binds.

        Raises:
            StartError: the address is taken, or would be open to everybody in clear.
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
        family = socket.AF_INET6 if ":" in bind.host else socket.AF_INET
        self._socket: socket.socket | None = socket.socket(family, socket.SOCK_STREAM)
        try:
            self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self._socket.bind((bind.host, bind.port))
            self._socket.setblocking(False)
        except OSError as error:
            self._socket.close()
            raise describe_bind_error(error, bind, "--content-bind") from error
        self.port: int = self._socket.getsockname()[1]

    @property
    def address(self) -> str:
        """What other nodes are told: the host they know this node by, and the port."""
        config = self._config
        own = [peer for peer in config.cluster.peers or () if peer.node == config.node.id]
        host = own[0].raft.host if own else config.sharing.content_bind.host
        return format_address(host, self.port)

    def hand_over(self, control: Control, plane: ControlPlane) -> PeerContentParts:
        """What the edge needs; the socket is its own from now on."""
        listener, self._socket = self._socket, None
        assert listener is not None
        tls = control.content_tls
        return PeerContentParts(
            PeerSettings(self._config.node.id),
            plane,
            listener,
            partial(identify_node, None if tls is None else tls.trust),
            lambda: not control.has_peers,
            control.company,
            None if tls is None else tls.server,
            None if tls is None else (tls.files.ca, tls.files.certificate, tls.files.key),
        )

    def close(self) -> None:
        """Closes a socket that nobody took over. Idempotent."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None


# -- Who is at the other end of a connection between nodes, by its certificate. The group's own
# authority signs one certificate for each node (neuro.cluster.pki.ca); TLS has checked the chain
# by the time this is asked, and `trust` knows what was taken back since.


def identify_node(trust: Trust | None, transport: asyncio.Transport) -> int:
    """The node that the certificate names; 0 on a connection in clear.

    Raises:
        QuestionError: it is a client's certificate, or nobody's of this group.
    """
    if trust is None:
        return 0
    try:
        der = trust.admit(transport)
        node, has_no_data = read_identity(der).node, is_witness(der)
    except CertificateError as error:
        _log.warning("peer cache connection rejected", extra={"reason": error.message})
        raise QuestionError(error.message) from error
    if not node:
        raise QuestionError(
            "peer cache requests require a node certificate, got a client certificate"
        )
    if has_no_data:
        raise QuestionError("peer cache requests are not allowed with a witness certificate")
    return node
