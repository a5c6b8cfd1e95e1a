"""An HTTP/1.1 client over TLS for the engine driver."""

from __future__ import annotations

import ssl

from tests.engine.engine_driver import HOST, Client
from tests.support.certificates import Certificate, make_certificate

OWN = make_certificate(HOST, f"*.{HOST}")


class SecureClient(Client):
    """The raw test client, wrapped in TLS."""

    def __init__(
        self,
        port: int,
        certificate: Certificate = OWN,
        *,
        name: str = HOST,
        alpn: tuple[str, ...] = ("http/1.1",),
        version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3,
        session: ssl.SSLSession | None = None,
        context: ssl.SSLContext | None = None,
        first: bytes = b"",
    ) -> None:
        super().__init__(port)
        self.send(first)
        if context is None:
            context = ssl.create_default_context(cadata=certificate.chain_pem.decode())
            context.maximum_version = version
            context.set_alpn_protocols(list(alpn))
        self.context = context
        self.socket: ssl.SSLSocket = context.wrap_socket(
            self.socket, server_hostname=name, session=session, suppress_ragged_eofs=False
        )
