"""Tests of the etcd client against Debian's etcd: failover, authentication, TLS, bad servers."""

from __future__ import annotations

import asyncio
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from neuro.cluster.backends.etcd.client import (
    EtcdAccess,
    EtcdClient,
    EtcdCompacted,
    EtcdRejected,
)
from neuro.cluster.backends.etcd.key_layout import end_of
from neuro.cluster.backends.etcd.replicated_log import EtcdLog
from neuro.cluster.backends.replicated_log import LogUnavailable
from neuro.cluster.metadata import Op
from neuro.cluster.pki.ca import init_ca, issue_client, issue_node
from neuro.config.secret import Secret
from neuro.kvstore.mtls.certificates import TlsFiles
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.units import Address, parse_address
from tests.support.etcd_server import PASSWORD, USER, EtcdServer
from tests.support.ports import reserve_port
from tests.support.waiting import wait_for

needs_etcd = pytest.mark.needs("etcd", "etcdctl")


@pytest.fixture
def server(tmp_path: Path) -> Iterator[EtcdServer]:
    made = EtcdServer(tmp_path / "etcd")
    made.start()
    yield made
    made.kill()


def connect(*endpoints: Address, timeout_s: float = 60.0) -> EtcdClient:
    return EtcdClient(EtcdAccess(endpoints), timeout_s=timeout_s)


@asynccontextmanager
async def serving_response(response: bytes) -> AsyncIterator[Address]:
    """Run a server that sends `response` to every request, or stays silent if it is empty."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        if response:
            head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % len(response)
            writer.write(head + response)
            await writer.drain()
        else:
            await reader.read()
        writer.close()

    other = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with other:
        yield Address("127.0.0.1", other.sockets[0].getsockname()[1])


@pytest.mark.slow
@needs_etcd
async def test_a_member_that_is_gone_or_silent_is_passed_over(server: EtcdServer) -> None:
    unused = Address("127.0.0.1", reserve_port())
    async with serving_response(b"") as silent:
        client = connect(unused, silent, parse_address(server.address), timeout_s=3)
        await client.check_version()
        assert client.endpoint == server.address
        await client.put(b"k", b"v")
        assert (await client.read(b"k")).items[0].value == b"v"
        client.close()


@needs_etcd
async def test_closing_the_client_closes_connections_in_use(server: EtcdServer) -> None:
    client = connect(parse_address(server.address))
    await client.check_version()
    requested = asyncio.create_task(client.read(b"k"))
    await asyncio.sleep(0)
    client.close()
    await requested
    assert not client._endpoints[0]._idle


async def test_a_write_in_doubt_is_not_repeated_at_another_member() -> None:
    async with serving_response(b"") as silent, serving_response(b'{"header":{}}') as other:
        client = connect(silent, other, timeout_s=0.2)
        with pytest.raises(OutcomeUnknown):
            await client.put(b"k", b"v")
        client.close()
    client = connect(Address("127.0.0.1", reserve_port()))
    with pytest.raises(LogUnavailable, match="cannot connect to etcd"):
        await client.put(b"k", b"v")


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b'{"etcdserver":"3.3.27","etcdcluster":"3.3.0"}', "runs version 3.3.27"),
        (b"<html>hello</html>", "is not etcd"),
    ],
)
async def test_unusable_endpoint_is_reported_with_a_reason(response: bytes, reason: str) -> None:
    async with serving_response(response) as address:
        client = connect(address)
        with pytest.raises(EtcdRejected, match=f"{reason}.*3.4 or later"):
            await client.check_version()
        client.close()


@pytest.mark.slow
@needs_etcd
async def test_ranges_come_whole_whatever_the_sizes_of_values(server: EtcdServer) -> None:
    client = connect(parse_address(server.address))
    sizes = {b"r/%04d" % n: 1 if n < 300 else 700_000 for n in range(306)}
    for key, size in sizes.items():
        await client.put(key, bytes(size))
    page = await client.read(b"r/", end_of(b"r/"))
    assert {item.key: len(item.value) for item in page.items} == sizes
    assert await client.read(b"r/", end_of(b"r/"), revision=page.revision) == page
    await client.delete(b"r/", end_of(b"r/"))
    assert not (await client.read(b"r/", end_of(b"r/"))).items
    await client.compact(page.revision + 1)
    with pytest.raises(EtcdCompacted):
        await client.read(b"r/", end_of(b"r/"), revision=page.revision)
    client.close()


@pytest.mark.slow
@needs_etcd
async def test_a_user_needs_a_password_and_permission_and_keeps_both(server: EtcdServer) -> None:
    for words in (
        ("user", "add", "root:secret"),
        ("user", "grant-role", "root", "root"),
        ("role", "add", "cache"),
        ("role", "grant-permission", "cache", "--prefix=true", "readwrite", "/neurocache/"),
        ("user", "add", "cache:pass"),
        ("user", "grant-role", "cache", "cache"),
        ("user", "add", "guest:pass"),
        ("auth", "enable"),
    ):
        await asyncio.to_thread(server.control, *words)

    def log_of(user: str, password: str) -> EtcdLog:
        access = (parse_address(server.address),)
        secret = Secret(password) if password else None
        client = EtcdClient(EtcdAccess(access, None, user, secret), timeout_s=20)
        return EtcdLog(client, "test", 1, lease_ttl_ms=10_000)

    for user, password, reason in (
        ("", "", "requires a user name and a password"),
        ("cache", "wrong", "authentication failed for user `cache`"),
        ("guest", "pass", "needs `readwrite` on the prefix `/neurocache/test/`"),
    ):
        log = log_of(user, password)
        async with log:
            await wait_for(lambda log=log, reason=reason: reason in log.last_error)  # type: ignore[misc]
    log = log_of("cache", "pass")
    async with log:
        await wait_for(lambda: not log.last_error)
        server.kill()  # its tokens go with it
        await wait_for(lambda: log.last_error)
        await asyncio.to_thread(server.start)
        await wait_for(lambda: not log.last_error)
        log._client._login.token = "expired.1"
        await log.propose(Op.JOIN, 0, b"a:1 a:2", timeout_ms=60_000)
        await log.renew(timeout_ms=60_000)


@needs_etcd
async def test_both_sides_show_certificates(tmp_path: Path) -> None:
    authority = tmp_path / "ca"
    init_ca(authority)
    own = issue_node(authority, 1, hosts=["127.0.0.1"])
    ours = issue_client(authority, "edge")
    words: tuple[str, ...] = ("--cert-file", str(own.certificate), "--key-file", str(own.key))
    words += ("--client-cert-auth", "--trusted-ca-file", str(own.ca))
    server = EtcdServer(tmp_path / "etcd", *words, scheme="https")
    server.start()
    try:
        context = ssl.create_default_context(cafile=str(ours.ca))
        foreign = EtcdClient(EtcdAccess((parse_address(server.address),), context))
        with pytest.raises(LogUnavailable):
            await foreign.check_version()
        distrusting = EtcdAccess((parse_address(server.address),), ssl.create_default_context())
        with pytest.raises(LogUnavailable, match="its certificate is not trusted"):
            await EtcdClient(distrusting).check_version()
        context = ssl.create_default_context(cafile=str(ours.ca))
        context.load_cert_chain(ours.certificate, ours.key)
        client = EtcdClient(EtcdAccess((parse_address(server.address),), context))
        await client.check_version()
        await client.put(b"k", b"v")
        assert (await client.read(b"k")).items[0].value == b"v"
        client.close()
    finally:
        server.kill()


@pytest.mark.slow
@pytest.mark.needs("etcd", "etcdctl", "openssl")
async def test_password_works_with_a_client_certificate_only_without_a_common_name(
    tmp_path: Path,
) -> None:
    own = issue_node(init_ca(tmp_path).parent, 1, hosts=["127.0.0.1"])
    nameless = TlsFiles(own.ca, tmp_path / "nameless.pem", tmp_path / "nameless.key")
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=neurocache "
        "-CA ca.pem -CAkey ca.key -keyout nameless.key -out nameless.pem"
    )
    await asyncio.to_thread(subprocess.run, command.split(), cwd=tmp_path, check=True)
    words = ("--cert-file", str(own.certificate), "--key-file", str(own.key), "--bcrypt-cost=4")
    trust = ("--client-cert-auth", "--trusted-ca-file", str(own.ca))
    server = EtcdServer(tmp_path / "etcd", *words, *trust, scheme="https")

    async def write(files: TlsFiles) -> None:
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(files.certificate, files.key)
        access = EtcdAccess((parse_address(server.address),), context, USER, Secret(PASSWORD))
        with closing(EtcdClient(access, timeout_s=60)) as client:
            await client.put(b"/neurocache/k", b"v")

    server.start()
    try:
        options = f"--cacert={own.ca}", f"--cert={own.certificate}", f"--key={own.key}"
        await asyncio.to_thread(server.enable_authentication, *options)
        await write(nameless)
        with pytest.raises(EtcdRejected, match="no client certificate with a common name"):
            await write(own)
    finally:
        server.kill()


async def test_non_etcd_port_counts_as_unreachable() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = connect(Address("127.0.0.1", listener.getsockname()[1]), timeout_s=0.2)
        with pytest.raises(LogUnavailable, match="does not respond"):
            await client.read(b"k")


async def test_port_without_tls_is_named() -> None:
    async def reject(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        with closing(writer), suppress(OSError):
            await reader.read()

    async with await asyncio.start_server(reject, "127.0.0.1", 0) as listener:
        address = Address("127.0.0.1", listener.sockets[0].getsockname()[1])
        access = EtcdAccess((address,), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        with pytest.raises(LogUnavailable, match="this port does not use TLS"):
            await EtcdClient(access).check_version()
