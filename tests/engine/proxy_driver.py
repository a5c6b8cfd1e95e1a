"""An engine driver for tests that act as the origin on a raw socket."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import re
import socket
import ssl
from collections.abc import Iterator
from typing import Any

from neuro.config.sites.access import RequestBufferingRule
from neuro.config.sites.schema import SiteConfig
from tests.engine.engine_driver import WAIT_S, EngineDriver
from tests.support.edge import site_rules

UPGRADE_HEADERS = ("Connection: keep-alive, Upgrade", "Upgrade: WebSocket")
SWITCHING = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"


class ProxyDriver(EngineDriver):
    """A driver whose engine forwards to `listener`."""

    def __init__(self, listener: socket.socket, **options: Any) -> None:
        super().__init__(**options)
        self.listener = listener

    def accept(self) -> tuple[socket.socket, bytes]:
        """Accept a connection as the origin, and return it with its request head."""
        connection, head = self.listener.accept()[0], b""
        self.clients.append(connection)
        connection.settimeout(WAIT_S)
        while not head.endswith(b"\r\n\r\n"):
            head += read_exactly(connection, 1)
        return connection, head

    def accept_upgrade(self, early: bytes = b"", headers: bytes = b"") -> socket.socket:
        """Accept a WebSocket handshake, and send `early` together with the response."""
        connection, head = self.accept()
        assert head.startswith(b"GET /chat HTTP/1.1\r\n")
        assert b"\r\nUpgrade: websocket\r\n" in head
        if key := re.search(rb"(?i)\nsec-websocket-key: (\S+)", head):
            headers += format_accept(key[1])
        connection.sendall(SWITCHING + headers + b"\r\n" + early)
        return connection


@contextlib.contextmanager
def run_proxy(
    origin_tls: tuple[Any, Any] | None = None, rules: SiteConfig | None = None, **options: Any
) -> Iterator[ProxyDriver]:
    """Run a proxy with these listen settings. `origin_tls` is a certificate and a key file."""
    listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(WAIT_S)
    url = f"{'https' if origin_tls else 'http'}://127.0.0.1:{listener.getsockname()[1]}"
    ca_file = None
    if origin_tls is not None:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(*origin_tls)
        listener, ca_file = context.wrap_socket(listener, server_side=True), str(origin_tls[0])
    options |= {"origin_url": url, "origin_ca_file": ca_file, "sites": [rules]}
    with listener, ProxyDriver(listener, **options) as driver:
        yield driver


def format_accept(key: bytes) -> bytes:
    """Return the header line that accepts a WebSocket key (RFC 6455 section 4.2.2)."""
    digest = hashlib.sha1(key + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11", usedforsecurity=False)
    return b"Sec-WebSocket-Accept: %b\r\n" % base64.b64encode(digest.digest())


def buffering(mode: str) -> SiteConfig:
    """Return a site that buffers all requests in this mode."""
    return site_rules(request_buffering=(RequestBufferingRule(mode=mode),))


def read_exactly(end: socket.socket, count: int) -> bytes:
    parts = []
    while count:
        data = end.recv(min(count, 1 << 18))
        assert data
        parts.append(data)
        count -= len(data)
    return b"".join(parts)
