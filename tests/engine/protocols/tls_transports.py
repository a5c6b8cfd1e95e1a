"""One interface to TLS 1.2, TLS 1.3 over TCP, and QUIC, so that a test of the policy covers all."""

from __future__ import annotations

import contextlib
import enum
import http.client
import socket
import ssl
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aioquic import tls
from aioquic.buffer import Buffer, BufferWriter
from aioquic.tls import AlertDescription, Epoch, ServerHello, SignatureAlgorithm
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from tests.engine.engine_driver import HOST, WAIT_S
from tests.engine.protocols.quic_client import QuicClient, hello_changed
from tests.support.certificate_files import write

CRYPTO_ERROR = 0x100
"""QUIC adds this to a TLS alert (RFC 9001 section 4.8)."""
ALERT_RECORD = 21


class Transport(enum.StrEnum):
    TLS12 = enum.auto()
    TLS13 = enum.auto()
    QUIC = enum.auto()


over_all_transports = pytest.mark.parametrize("transport", Transport)
over_tls13_and_quic = pytest.mark.parametrize("transport", [Transport.TLS13, Transport.QUIC])


class Rejected(Exception):
    """The server has sent a fatal alert. The message is its name in RFC 8446 section 6."""


@dataclass(frozen=True)
class Offer:
    """What a client sends in its handshake. Clients do not verify the server's certificate."""

    name: str = HOST
    """Empty for no SNI."""
    identity: bytes = b""
    """The client's chain and key, in PEM."""
    alpn: tuple[str, ...] = ()
    only_rsa: bool = False
    """Python cannot restrict signatures in TLS 1.3 over TCP."""


class TcpConnection:
    """A connection with Python's `ssl` module. The ticket is available after a response."""

    has_early_data = False

    def __init__(self, transport: Transport, port: int, offer: Offer, ticket: Any) -> None:
        context, session = ticket or (self._make_context(transport, offer), None)
        plain = socket.create_connection(("127.0.0.1", port), WAIT_S)
        with self._translating_alerts():
            self._tls = context.wrap_socket(
                plain, server_hostname=offer.name or None, session=session
            )
        self.is_resumed = bool(self._tls.session_reused)
        self.certificate = ssl.DER_cert_to_PEM_cert(self._tls.getpeercert(True) or b"").encode()

    @staticmethod
    def _make_context(transport: Transport, offer: Offer) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if transport is Transport.TLS12:
            context.maximum_version = ssl.TLSVersion.TLSv1_2
        # Level 0 allows weak client certificates.
        context.set_ciphers("aRSA" if offer.only_rsa else "DEFAULT:@SECLEVEL=0")
        context.set_alpn_protocols(offer.alpn or ["http/1.1"])
        if offer.identity:
            with tempfile.TemporaryDirectory() as directory:
                context.load_cert_chain(write(Path(directory, "client.pem"), offer.identity))
        return context

    @contextlib.contextmanager
    def _translating_alerts(self) -> Iterator[None]:
        try:
            yield
        except ssl.SSLError as error:
            for alert in AlertDescription:
                if alert.name.replace("_", " ") in str(error):
                    raise Rejected(alert.name) from error
            raise

    def get(self, path: str = "/a") -> int:
        with self._translating_alerts(), http.client.HTTPResponse(self._tls) as response:
            self._tls.sendall(f"GET {path} HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            response.begin()
            response.read()
        self.ticket: Any = self._tls.context, self._tls.session
        return response.status

    def close(self) -> None:
        self._tls.close()


class QuicConnection:
    """A connection with aioquic. With a ticket, its first request is early data."""

    def __init__(self, port: int, offer: Offer, ticket: Any) -> None:
        options: dict[str, Any] = {"name": offer.name or None, "session_ticket": ticket}
        if offer.identity:
            leaf, *chain = x509.load_pem_x509_certificates(offer.identity)
            key = load_pem_private_key(offer.identity, None)
            options |= {"certificate": leaf, "certificate_chain": chain, "private_key": key}
        rsa = [SignatureAlgorithm.RSA_PSS_RSAE_SHA256]
        only_rsa = hello_changed(lambda hello: setattr(hello, "signature_algorithms", rsa))
        with only_rsa if offer.only_rsa else contextlib.nullcontext():
            self._client = QuicClient(port, alpn_protocols=list(offer.alpn or ["h3"]), **options)

    def get(self, path: str = "/a") -> int:
        client, quic = self._client, self._client.quic
        response = client.responses[client.begin(path)]
        client.pump(lambda: bool(quic.closing_event or response.is_over))
        client.pump(lambda: bool(quic.closing_event or quic._handshake_confirmed))
        if quic.closing_event:
            assert not response.fields
            raise Rejected(AlertDescription(quic.closing_event.error_code - CRYPTO_ERROR).name)
        peer = quic.tls._peer_certificate
        self.certificate = peer.public_bytes(Encoding.PEM) if peer else b""
        self.is_resumed = quic.tls.session_resumed
        self.has_early_data = quic.tls.early_data_accepted
        self.ticket: Any = client.tickets[-1] if client.tickets else None
        return response.status

    def close(self) -> None:
        self._client.close()


Connection = TcpConnection | QuicConnection


def open_connection(
    transport: Transport, port: int, *, ticket: Any = None, **offer: Any
) -> contextlib.closing[Connection]:
    """Connect with the fields of an `Offer`, and optionally the ticket of an earlier connection."""
    if transport is Transport.QUIC:
        return contextlib.closing(QuicConnection(port, Offer(**offer), ticket))
    return contextlib.closing(TcpConnection(transport, port, Offer(**offer), ticket))


def visit(transport: Transport, port: int, **options: Any) -> Connection:
    """Return a closed connection that got status 200, or raise `Rejected`."""
    with open_connection(transport, port, **options) as connection:
        assert connection.get() == 200
    return connection


def exchange_hellos(
    transport: Transport, port: int, ticket: tls.SessionTicket | None = None, **fields: Any
) -> ServerHello:
    """Return the reply to a TLS 1.3 ClientHello with these fields, or raise `Rejected`.

    The handshake ends there, so the client need not implement the algorithms that it offers.
    """
    if transport is not Transport.QUIC:
        fields |= {"alpn_protocols": ["h2"], "other_extensions": []}
    with hello_changed(lambda hello: vars(hello).update(fields)):
        client = QuicClient(port, session_ticket=ticket)
    with client.socket:
        if transport is Transport.QUIC:
            return _read_quic_hello(client)
    hello = client.quic._crypto_streams[Epoch.INITIAL].sender._buffer
    with socket.create_connection(client.address, WAIT_S) as plain, plain.makefile("rb") as stream:
        plain.sendall(b"\x16\3\1" + len(hello).to_bytes(2) + hello)
        header = stream.read(5)
        record = stream.read(int.from_bytes(header[3:]))
    if header[0] == ALERT_RECORD:
        raise Rejected(AlertDescription(record[1]).name)
    return tls.pull_server_hello(Buffer(data=record))


def _read_quic_hello(client: QuicClient) -> ServerHello:
    hellos: list[ServerHello] = []

    def record(input_buf: Buffer, output_buf: BufferWriter) -> None:
        hellos.append(tls.pull_server_hello(input_buf))

    client.quic.tls._client_handle_hello = record  # type: ignore[method-assign]
    client.pump(lambda: bool(hellos or client.quic.closing_event))
    if not hellos:
        raise Rejected(AlertDescription(client.read_close() - CRYPTO_ERROR).name)
    return hellos[0]
