"""Origins over TLS: the certificate is checked, always."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
import struct
import threading
import urllib.request
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING
from unittest import mock

import pytest
import pytest_asyncio
import requests
from cryptography.hazmat.primitives.asymmetric import rsa
from OpenSSL import SSL

from neuro.cli.main import main
from neuro.edge.origins.direct_request import send_directly
from neuro.edge.origins.pool import OriginPool
from neuro.edge.peers.connections import PeerCertificates, PeerPool
from neuro.engine.settings import OriginSettings, UpstreamTimeouts
from neuro.errors import UpstreamClosed, UpstreamConnectError
from neuro.util import system_trust_store
from tests.edge.origins.proxy_fixtures import StartProxy, fetch_error, origin_stats
from tests.edge.origins.upstream_fixtures import get_upstreams, open_pool, read_counts
from tests.support.certificate_files import P256, Issued, certificate, issue, make_chain, write
from tests.support.waiting import is_readable, wait_for

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

__all__ = ["certificate"]  # A fixture.

pytestmark = pytest.mark.usefixtures("engine")
CALM = UpstreamTimeouts(20_000, 20_000, 20_000)
ROOT = issue("root", is_authority=True)


@pytest_asyncio.fixture
async def port(certificate: tuple[Path, Path]) -> AsyncIterator[int]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*certificate)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret")
        except asyncio.IncompleteReadError, ConnectionError:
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


def make_context(chain: Path, key: Path | None = None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_ciphers("DEFAULT:@SECLEVEL=0")  # Allows weak certificates.
    context.load_cert_chain(chain, key)
    return context


@contextlib.asynccontextmanager
async def run_origin(context: ssl.SSLContext) -> AsyncIterator[str]:
    """Yield the URL of an origin that responds with `secret`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(EOFError, OSError):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.0 200 OK\r\nContent-Length: 6\r\n\r\nsecret")

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        yield f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def check_clients(settings: OriginSettings, error: str | None) -> None:
    """Assert that the engine and `doctor` both get the response, or both fail with `error`."""
    doctor = partial(send_directly, settings, b"GET / HTTP/1.0\r\n\r\n", 1_024)
    if error is None:
        assert await fetch(open_pool(settings)) == (await doctor()).body == b"secret"
        return
    with pytest.raises(UpstreamConnectError, match=error):
        await fetch(open_pool(settings))
    with pytest.raises(ssl.SSLError, match=error):
        await doctor()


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
    monkeypatch.setattr("neuro.edge.peers.connections.TIMEOUTS", CALM)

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


@pytest.mark.parametrize("name", ["localhost", "localhost."])
async def test_a_session_is_resumed_by_its_own_origin_and_by_no_other_name(
    tmp_path: Path, name: str
) -> None:
    own = issue("origin", ROOT, names=("localhost",))
    context = make_context(write(tmp_path / "own.pem", own.pem, own.key_pem()))
    ca_file = write(tmp_path / "ca.pem", ROOT.pem)
    names: list[str | None] = []
    context.sni_callback = lambda _link, name, _context: names.append(name)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        is_resumed = writer.get_extra_info("ssl_object").session_reused
        writer.write(b"HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\n%d" % is_resumed)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, ssl=context) as server:
        url = f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        known = OriginSettings(url, None, str(ca_file), name, timeouts=CALM)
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


@pytest.mark.needs("openssl")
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
    root, chain, key = make_chain(tmp_path, *filter(None, (ca_options, leaf)))
    context = make_context(chain, key)
    context.set_ciphers(f"{cipher or 'DEFAULT'}:@SECLEVEL=0")
    context.maximum_version = ssl.TLSVersion.TLSv1_2 if cipher else ssl.TLSVersion.TLSv1_3
    async with run_origin(context) as url:
        settings = OriginSettings(url, None, str(root), timeouts=CALM)
        await check_clients(settings, None if is_accepted else "too weak")


MIDDLE = issue("middle", ROOT, is_authority=True)
SIGNED = issue("signed", MIDDLE, names=("other.test",))
NAMELESS = issue("*")
ISSUED_BY_LEAF = issue("app", NAMELESS, names=("app.test",))
EXPIRED = issue("*", days=-1)
WEAK = issue("*", key=rsa.generate_private_key(65_537, 1_024))


@pytest.mark.parametrize("name", [None, "app.test"])
@pytest.mark.parametrize(
    ("sent", "trusted", "error"),
    [
        pytest.param([NAMELESS], [NAMELESS], None, id="self-signed"),
        pytest.param([NAMELESS], [issue("*"), ROOT, NAMELESS], None, id="in a bundle"),
        pytest.param([SIGNED, MIDDLE], [SIGNED], None, id="without its CA"),
        pytest.param([SIGNED, MIDDLE], [ROOT], "mismatch", id="signed by the CA"),
        pytest.param([SIGNED, MIDDLE], [SIGNED, ROOT], "mismatch", id="with its CA"),
        pytest.param([issue("a", ROOT), ROOT], [ROOT], "mismatch", id="trusted but not the leaf"),
        pytest.param([issue("root", ROOT)], [ROOT], "verify failed", id="subject of the CA"),
        pytest.param([issue("*"), NAMELESS], [NAMELESS], "verify failed", id="another key"),
        pytest.param([issue("*", key=NAMELESS.key)], [NAMELESS], "verify failed", id="reissued"),
        pytest.param([ISSUED_BY_LEAF], [NAMELESS], "verify failed", id="issued by the leaf"),
        pytest.param([EXPIRED], [EXPIRED], "expired", id="expired"),
        pytest.param([WEAK], [WEAK], "too weak", id="weak"),
    ],
)
async def test_only_the_exact_certificate_is_trusted_without_its_name(
    tmp_path: Path, sent: list[Issued], trusted: list[Issued], error: str | None, name: str | None
) -> None:
    own = write(tmp_path / "own.pem", *(each.pem for each in sent), sent[0].key_pem())
    file = write(tmp_path / "trusted.pem", *(each.pem for each in trusted))
    async with run_origin(make_context(own)) as url:
        await check_clients(OriginSettings(url, None, str(file), name, timeouts=CALM), error)


async def test_error_for_an_unknown_certificate_names_the_setting(tmp_path: Path) -> None:
    for sent in (NAMELESS, SIGNED):
        own = write(tmp_path / "own.pem", sent.pem, sent.key_pem())
        async with run_origin(make_context(own)) as url:
            with pytest.raises(UpstreamConnectError, match="Set `tls_ca_file`"):
                await fetch(open_pool(OriginSettings(url, timeouts=CALM)))


async def test_certificate_in_the_system_store_needs_its_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = write(tmp_path / "own.pem", NAMELESS.pem, NAMELESS.key_pem())
    monkeypatch.setenv("SSL_CERT_FILE", str(own))
    async with run_origin(make_context(own)) as url:
        await check_clients(OriginSettings(url, timeouts=CALM), "mismatch")


@pytest.mark.parametrize("is_named", [False, True])
async def test_engine_and_python_clients_use_one_system_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_named: bool
) -> None:
    """The store is the file that `SSL_CERT_FILE` names, or else the first bundle that exists."""
    roots = {name: issue(name, is_authority=True) for name in ("first", "second", "named")}
    files = {name: str(write(tmp_path / name, root.pem)) for name, root in roots.items()}
    bundles = (str(tmp_path / "missing"), files["first"], files["second"])
    monkeypatch.setattr(system_trust_store, "_BUNDLES", bundles)
    variables = {"SSL_CERT_FILE": files["named"] if is_named else "", "no_proxy": "*"}
    with mock.patch.dict(os.environ, variables, REQUESTS_CA_BUNDLE=files["second"]):
        assert main(["--version"]) == 0
        for name, root in roots.items():
            leaf = issue("origin", root, names=("127.0.0.1",))
            error = None if name == ("named" if is_named else "first") else "local issuer"
            context = make_context(write(tmp_path / "leaf", leaf.pem, leaf.key_pem()))
            async with run_origin(context) as url:
                await check_clients(OriginSettings(url, timeouts=CALM), error)
                for get in (urllib.request.build_opener().open, requests.get):
                    with pytest.raises(OSError, match=error) if error else contextlib.nullcontext():
                        (await asyncio.to_thread(get, url)).close()


@pytest.mark.needs("openssl")
async def test_ca_with_name_constraints_is_not_trusted_as_an_origin(tmp_path: Path) -> None:
    root, _, key = make_chain(tmp_path, f"{P256} -addext nameConstraints=permitted;DNS:other.test")
    async with run_origin(make_context(root, key)) as url:
        await check_clients(OriginSettings(url, None, str(root), timeouts=CALM), "mismatch")


async def test_origin_may_renegotiate_for_an_optional_client_certificate(
    certificate: tuple[Path, Path],
) -> None:
    context = SSL.Context(SSL.TLS_SERVER_METHOD)
    context.set_max_proto_version(SSL.TLS1_2_VERSION)
    context.set_session_id(b"origin")
    context.use_certificate_file(str(certificate[0]))
    context.use_privatekey_file(str(certificate[1]))

    def serve(listener: socket.socket) -> None:
        with listener.accept()[0] as plain, contextlib.suppress(SSL.Error):
            link = SSL.Connection(context, plain)
            link.set_accept_state()
            for _ in range(2):
                link.recv(1_000)
                link.set_verify(SSL.VERIFY_PEER)
                link.renegotiate()
                link.do_handshake()  # Sends the HelloRequest.
                plain.setblocking(False)
                while link.renegotiate_pending():
                    is_readable(plain, 30)
                    with contextlib.suppress(SSL.WantReadError):
                        link.recv(1)
                plain.setblocking(True)
                link.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        serving = asyncio.create_task(asyncio.to_thread(serve, listener))
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        pool = open_pool(OriginSettings(url, None, str(certificate[0]), timeouts=CALM))
        assert [await fetch(pool) for _ in range(2)] == [b"secret"] * 2
        await serving


async def test_tls_error_after_the_handshake_is_logged_with_its_reason(
    certificate: tuple[Path, Path],
    start_proxy: StartProxy,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """In TLS 1.3, the alert for a missing client certificate follows the client's handshake."""
    monkeypatch.setenv("SSL_CERT_FILE", str(certificate[0]))
    context = make_context(*certificate)
    context.verify_mode = ssl.CERT_REQUIRED

    def serve(listener: socket.socket) -> ssl.SSLSocket:
        plain = listener.accept()[0]
        link = context.wrap_socket(plain, server_side=True, do_handshake_on_connect=False)
        with pytest.raises(ssl.SSLError):
            link.do_handshake()
        return link  # Closing it now could reset the connection before the alert is read.

    with socket.create_server(("127.0.0.1", 0)) as listener:
        serving = asyncio.create_task(asyncio.to_thread(serve, listener))
        edge = await start_proxy(f"https://127.0.0.1:{listener.getsockname()[1]}")
        assert await fetch_error(edge, b"POST") == "connection_terminated"
        (await serving).close()
    await wait_for(
        lambda: any(
            "certificate required" in getattr(each, "reason", "") for each in caplog.records
        )
    )
