"""Origins over TLS: the certificate is checked, always."""

from __future__ import annotations

import asyncio
import socket
import ssl
import struct
import subprocess
import threading
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest
import pytest_asyncio

from neuro.engine.settings import OriginSettings, UpstreamTimeouts
from neuro.errors import UpstreamClosed, UpstreamConnectError
from neuro.origins.pool import OriginPool
from neuro.peers.connections import PeerCertificates, PeerPool
from tests.engine.origins.proxy_fixtures import StartProxy, fetch_error, origin_stats
from tests.engine.origins.upstream_fixtures import get_upstreams, open_pool, read_counts
from tests.support.certificate_files import certificate
from tests.support.waiting import wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

__all__ = ["certificate"]  # A fixture.

pytestmark = [pytest.mark.needs("openssl"), pytest.mark.usefixtures("engine")]
CALM = UpstreamTimeouts(20_000, 20_000, 20_000)


@pytest_asyncio.fixture
async def port(certificate: tuple[Path, Path]) -> AsyncIterator[int]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret")
        except (asyncio.IncompleteReadError, ConnectionError):
            writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context)
    yield server.sockets[0].getsockname()[1]
    server.close()


async def fetch(pool: OriginPool) -> bytes:
    response = await pool.open(b"GET", b"/", [(b"Host", b"o")])
    body = b""
    while data := await response.read():
        body += data
    return body


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
async def test_known_ca_is_accepted_and_the_connection_reused(
    certificate: tuple[Path, Path], port: int, host: str
) -> None:
    settings = OriginSettings(
        f"https://{host}:{port}", tls_ca_file=str(certificate[0]), timeouts=CALM
    )
    pool = open_pool(settings)
    for _ in range(2):
        assert await fetch(pool) == b"secret"
    assert read_counts(pool, "connects", "reused") == (1, 1)
    pool.close()


async def test_nothing_is_sent_to_a_peer_with_the_certificate_of_another_node(
    certificate: tuple[Path, Path], port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("neuro.peers.connections.TIMEOUTS", CALM)

    def identify(transport: asyncio.Transport) -> int:
        shown = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        return {ssl.PEM_cert_to_DER_cert(certificate[0].read_text()): 2}[shown]

    files = (certificate[0], *certificate)
    right, wrong = (
        PeerPool(
            node,
            f"127.0.0.1:{port}",
            get_upstreams(),
            files,
            PeerCertificates(identify, lambda _: None),
        )
        for node in (2, 3)
    )
    assert await fetch(right) == b"secret"
    with pytest.raises(UpstreamConnectError, match="not valid for node 3"):
        await fetch(wrong)
    assert read_counts(wrong, "bytes_sent", "connections_open") == (0, 0)


async def test_a_retired_pool_can_still_connect(certificate: tuple[Path, Path], port: int) -> None:
    url = f"https://127.0.0.1:{port}"
    pool = open_pool(OriginSettings(url, tls_ca_file=str(certificate[0]), timeouts=CALM))
    assert await pool.probe() == ""
    pool.retire()
    assert await fetch(pool) == b"secret"


async def test_unknown_ca_is_rejected_and_nothing_is_sent(
    port: int, start_proxy: StartProxy
) -> None:
    edge = await start_proxy(f"https://127.0.0.1:{port}")
    assert await fetch_error(edge) == "tls_certificate_error"
    assert origin_stats(edge)["bytes_sent"] == origin_stats(edge)["connections_open"] == 0


async def test_name_that_the_certificate_does_not_hold_is_rejected(
    certificate: tuple[Path, Path], port: int
) -> None:
    settings = OriginSettings(
        f"https://127.0.0.2:{port}", tls_ca_file=str(certificate[0]), timeouts=CALM, retries_max=0
    )
    pool = open_pool(settings)
    with pytest.raises(UpstreamConnectError):
        await fetch(pool)
    pool.close()


@pytest.mark.parametrize("name", ["localhost", "localhost."])
async def test_a_session_is_resumed_by_its_own_origin_and_by_no_other_name(
    certificate: tuple[Path, Path], name: str
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)
    names: list[str | None] = []
    context.sni_callback = lambda _link, name, _context: names.append(name)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        is_resumed = writer.get_extra_info("ssl_object").session_reused
        writer.write(b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\n%d" % is_resumed)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        known = OriginSettings(url, None, str(certificate[0]), name, timeouts=CALM)
        pool = open_pool(known)
        assert [await fetch(pool) for _ in range(3)] == [b"0", b"1", b"1"]
        with pytest.raises(UpstreamConnectError, match="certificate"):
            await fetch(open_pool(replace(known, tls_server_name="other.example")))
    assert names == ["localhost"] * 3 + ["other.example"]


async def test_a_reset_behind_the_last_bytes_is_no_end_of_a_body(
    certificate: tuple[Path, Path],
) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)

    def serve(listener: socket.socket) -> None:
        with context.wrap_socket(listener.accept()[0], server_side=True) as link:
            link.recv(1_000)
            # More than is read ahead of the reader: the rest waits together with the reset.
            link.sendall(b"HTTP/1.1 200 OK\r\n\r\n" + bytes(70_000))
            is_held.wait(30)
            link.sendall(b"half")
            link.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    is_held = threading.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        serving = asyncio.create_task(asyncio.to_thread(serve, listener))
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        pool = open_pool(OriginSettings(url, None, str(certificate[0]), timeouts=CALM))
        response = await pool.open(b"GET", b"/", [(b"Host", b"o")])
        await wait_for(lambda: pool.read_stats()["bytes_received"] > 65_600)
        is_held.set()
        await serving
    with pytest.raises(UpstreamClosed):
        while await response.read():
            pass


P256 = "ec -pkeyopt ec_paramgen_curve:P-256"


@pytest.mark.parametrize(
    ("ca_options", "leaf_options", "cipher", "is_accepted"),
    [
        (P256, "ec -pkeyopt ec_paramgen_curve:P-521", None, True),
        ("ed25519", "ed25519", None, True),
        (P256, "rsa:2048", "ECDHE-RSA-AES128-SHA256", True),
        (f"{P256} -sha1", P256, None, True),
        (P256, f"{P256} -sha1", None, False),
        (P256, "rsa:1024", None, False),
        ("rsa:1024", P256, None, False),
        (None, f"{P256} -addext keyUsage=digitalSignature", None, True),
    ],
)
async def test_only_strong_chains_are_accepted(
    tmp_path: Path, ca_options: str | None, leaf_options: str, cipher: str | None, is_accepted: bool
) -> None:
    """Without a CA, the leaf is self-signed and trusted directly."""
    leaf = f"{leaf_options} -addext subjectAltName=IP:127.0.0.1"
    chain = [("leaf", leaf)]
    if ca_options:
        chain = [("ca", ca_options), ("leaf", f"{leaf} -CA ca.pem -CAkey ca.key")]
    for name, options in chain:
        files = f"-keyout {name}.key -out {name}.pem"
        command = f"openssl req -x509 -nodes -subj /CN={name} {files} -newkey {options}"
        await asyncio.to_thread(
            subprocess.run, command.split(), cwd=tmp_path, check=True, capture_output=True
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers(f"{cipher or 'DEFAULT'}:@SECLEVEL=0")
    context.maximum_version = ssl.TLSVersion.TLSv1_2 if cipher else ssl.TLSVersion.TLSv1_3
    context.load_cert_chain(tmp_path / "leaf.pem", tmp_path / "leaf.key")

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\nContent-Length: 6\r\n\r\nsecret")
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        pool = open_pool(OriginSettings(url, None, f"{tmp_path}/{chain[0][0]}.pem", timeouts=CALM))
        if is_accepted:
            assert await fetch(pool) == b"secret"
        else:
            with pytest.raises(UpstreamConnectError, match="too weak"):
                await fetch(pool)
