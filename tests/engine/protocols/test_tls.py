"""TLS over TCP: records, timeouts and the shared port. test_tls_policy.py also covers QUIC."""

from __future__ import annotations

import os
import re
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.engine.engine_driver import HOST, EngineDriver
from tests.engine.protocols.tls_client import OWN, SecureClient
from tests.engine.proxy_driver import UPGRADE_HEADERS, ProxyDriver, run_proxy
from tests.support.certificate_files import issue
from tests.support.certificates import Certificate, make_certificate

LARGE = os.urandom(3 << 20)
OTHER = make_certificate("other.test")


@pytest.fixture
def driver() -> Iterator[EngineDriver]:
    with EngineDriver(arena_bytes=64 << 20) as driver:
        driver.engine.set_certificates([OWN, OTHER])
        yield driver


def connect(driver: EngineDriver, **options: object) -> SecureClient:
    client = SecureClient(driver.engine.port, **options)  # type: ignore[arg-type]
    driver.clients.append(client)
    return client


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_hits_are_those_of_https_and_any_size(
    driver: EngineDriver, version: ssl.TLSVersion
) -> None:
    client = connect(driver, version=version)
    driver.put("/a", b"clear")
    driver.put(key=f"https://{HOST}/a".encode(), body=b"secure")
    driver.put(key=f"https://{HOST}/large".encode(), body=LARGE)
    for _ in range(2):
        client.get("/a")
        assert client.read_response().body == b"secure"
        client.get("/large")
        assert client.read_response().body == LARGE
    client.get("/large", "Range: bytes=5-1000004")
    assert client.read_response().body == LARGE[5:1000005]
    for _ in range(50):
        client.get("/a")
    assert [client.read_response().body for _ in range(50)] == [b"secure"] * 50
    clear = driver.client()
    clear.get("/a")
    assert clear.read_response().body == b"clear"


def test_connection_starts_with_small_records(driver: EngineDriver) -> None:
    driver.put(key=f"https://{HOST}/large".encode(), body=LARGE)
    client = connect(driver)
    client.get("/large")
    sizes = [len(client.socket.recv(1 << 20)) for _ in range(20)]  # Each call reads one record.
    assert max(sizes[:8]) == 4_096
    assert max(sizes) == 16_384


def test_a_miss_with_an_upload_passes_both_ways(driver: EngineDriver) -> None:
    driver.origin.responses[b"/up"] = lambda request: request.respond(request.body)
    client = connect(driver)
    client.get("/up", f"Content-Length: {len(LARGE)}", method="PUT")
    client.send(LARGE)
    assert client.read_response().body == LARGE
    assert driver.next_origin_request().get(b"X-Forwarded-Proto") == b"https"


def test_a_slow_reader_gets_every_byte(driver: EngineDriver) -> None:
    driver.put(key=f"https://{HOST}/large".encode(), body=LARGE)
    client = connect(driver)
    # This exceeds the socket buffers, so the rest waits for the client to read.
    for _ in range(4):
        client.get("/large")
    assert [client.read_response().body for _ in range(4)] == [LARGE] * 4


def test_the_client_chooses_the_cipher(driver: EngineDriver) -> None:
    ciphers = ["AES256-GCM-SHA384", "AES128-GCM-SHA256", "CHACHA20-POLY1305"]
    for first in ciphers:
        context = ssl.create_default_context(cadata=OWN.chain_pem.decode())
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        wanted = [f"ECDHE-ECDSA-{each}" for each in sorted(ciphers, key=first.__ne__)]
        context.set_ciphers(":".join(wanted))
        chosen = connect(driver, context=context).socket.cipher()
        assert chosen is not None
        assert chosen[0] == wanted[0]


def test_handshake_fails_without_certificates(driver: EngineDriver) -> None:
    driver.engine.set_certificates([])
    with pytest.raises((ssl.SSLError, ConnectionError)):
        connect(driver)


def test_acme_alpn_challenge_gets_its_certificate(driver: EngineDriver) -> None:
    response = make_certificate("new.test")
    driver.engine.set_challenges({"new.test": response})
    client = connect(driver, certificate=response, name="new.test", alpn=("acme-tls/1",))
    assert client.socket.selected_alpn_protocol() == "acme-tls/1"
    client.get("/a")
    client.assert_cut()
    with pytest.raises((ssl.SSLError, ConnectionError)):
        connect(driver, alpn=("acme-tls/1",))


def test_http_1_0_is_served_under_its_alpn_name(driver: EngineDriver) -> None:
    driver.put(key=f"https://{HOST}/a".encode(), body=b"secure")
    client = connect(driver, alpn=("http/1.0",))
    assert client.socket.selected_alpn_protocol() == "http/1.0"
    client.send(f"GET /a HTTP/1.0\r\nHost: {HOST}\r\n\r\n".encode())
    assert client.read_response().status == 200


@pytest.fixture
def proxy() -> Iterator[ProxyDriver]:
    with run_proxy() as proxy:
        proxy.engine.set_certificates([OWN])
        yield proxy


def test_a_websocket_tunnel_carries_bytes_both_ways(proxy: ProxyDriver) -> None:
    client = connect(proxy)
    client.get("/chat", *UPGRADE_HEADERS)
    far = proxy.accept_upgrade(b"early")
    assert client.read_head().status == 101
    assert client.read_exactly(5) == b"early"
    client.send(LARGE[:100_000])
    received = b""
    while len(received) < 100_000:
        received += far.recv(1 << 16)
    assert received == LARGE[:100_000]
    far.sendall(received)
    assert client.read_exactly(100_000) == received
    far.close()
    client.assert_closed()


@pytest.mark.parametrize(
    "junk", [b"\x16", b"\x16\x03\x01\x02\x00\x01", b"\x16\x03\x01\x40\x00" + b"a" * 30_000]
)
def test_a_handshake_that_never_comes_ends_in_time(junk: bytes) -> None:
    with EngineDriver(header_timeout_ms=200, idle_timeout_ms=60_000) as driver:
        driver.engine.set_certificates([OWN])
        client = driver.client()
        client.send(junk)
        client.assert_cut()


def test_a_handshake_comes_byte_by_byte_too(driver: EngineDriver) -> None:
    plain = driver.client()
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    context = ssl.create_default_context(cadata=OWN.chain_pem.decode())
    secure = context.wrap_bio(incoming, outgoing, server_hostname=HOST)
    while True:
        try:
            secure.do_handshake()
            break
        except ssl.SSLWantReadError:
            for byte in outgoing.read():
                plain.send(bytes((byte,)))
            incoming.write(plain.socket.recv(1 << 16))
    for byte in outgoing.read():
        plain.send(bytes((byte,)))


def test_idle_connections_may_keep_quiet_behind_the_handshake() -> None:
    def outlasts(header_timeout_ms: int) -> bool:
        with EngineDriver(header_timeout_ms=header_timeout_ms) as driver:
            driver.engine.set_certificates([OWN])
            driver.put(key=f"https://{HOST}/a".encode())
            with suppress(OSError):
                client = connect(driver)
                # When a later handshake has timed out, the first one's deadline has passed too.
                later = driver.client()
                later.send(b"\x16")
                later.assert_cut()
                client.get("/a")
                return client.socket.recv(12) == b"HTTP/1.1 200"
            return False

    # The timeout must be longer than the handshake, whose duration depends on the host.
    assert any(map(outlasts, (100, 1000, 10_000)))


@pytest.mark.needs("curl")
def test_curl_takes_both_from_one_port(driver: EngineDriver, tmp_path: Path) -> None:
    driver.put(key=f"https://{HOST}:{driver.engine.port}/a".encode(), body=LARGE)
    driver.put(key=f"http://{HOST}:{driver.engine.port}/a".encode(), body=b"clear")
    (tmp_path / "cert.pem").write_bytes(OWN.chain_pem)
    for scheme, body in (("https", LARGE), ("http", b"clear")):
        url = f"{scheme}://{HOST}:{driver.engine.port}/a"
        arguments = ["--resolve", f"{HOST}:{driver.engine.port}:127.0.0.1", "--http1.1", url]
        done = subprocess.run(
            ["curl", "-sS", "--max-time", "30", "--cacert", tmp_path / "cert.pem", *arguments],
            capture_output=True,
            check=True,
        )
        assert done.stdout == body


@pytest.mark.needs("openssl")
@pytest.mark.parametrize("order", [1, -1])
def test_openssl_gets_the_whole_chain_of_a_type_that_it_supports(
    driver: EngineDriver, order: int
) -> None:
    root = issue("root", is_authority=True)
    middle = issue("middle", root, is_authority=True)
    old = issue("rsa", middle, names=OWN.names, key=rsa.generate_private_key(65_537, 2_048))
    second = Certificate(OWN.names, old.pem + middle.pem, old.key_pem())
    driver.engine.set_certificates([*[OWN, second][::order], OTHER])
    only_rsa = ("-tls1_2", "-cipher", "ECDHE-RSA-AES128-GCM-SHA256")
    for name, args, subject in (
        (HOST, (), HOST),
        (HOST, only_rsa, "rsa"),
        (f"www.{HOST}", ("-sigalgs", "RSA-PSS+SHA256"), "rsa"),
    ):
        place = ("-connect", f"127.0.0.1:{driver.engine.port}", "-servername", name)
        told = subprocess.run(
            ["openssl", "s_client", *place, *args], input=b"Q", capture_output=True, check=False
        ).stdout.decode("latin-1")
        chain = re.findall(r"\d s:CN ?= ?(\S+)", told)
        assert chain == {"rsa": ["rsa", "middle"], HOST: [HOST]}[subject]


def test_proxy_protocol_header_precedes_the_handshake() -> None:
    with EngineDriver(proxy_protocol=1, trusted=["127.0.0.0/8"]) as driver:
        driver.engine.set_certificates([OWN])
        client = connect(driver, first=b"PROXY TCP4 192.0.2.7 127.0.0.1 4660 443\r\n")
        client.get("/a")
        request = driver.next_origin_request()
        assert request.get(b"X-Forwarded-For") == b"192.0.2.7"
        assert request.get(b"X-Forwarded-Proto") == b"https"


def test_closing_response_ends_with_close_notify(driver: EngineDriver) -> None:
    client = connect(driver)
    client.get("/held", version="1.0")
    fill = driver.begin_fill(None)
    fill.send(b"d\r\nuntil the end\r\n")
    assert client.read_head().get(b"Content-Length") is None
    fill.send(b"0\r\n\r\n")
    # This raises without a close_notify, because the truncation could be an attack.
    assert client.read_rest() == b"until the end"
