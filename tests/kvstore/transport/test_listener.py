"""Socket options and limits of the Raft transport's listener."""

import socket
from pathlib import Path
from typing import Any

import pytest
from aioquic.quic.connection import QuicConnection

from neuro.config.value_types import has_ipv6
from neuro.kvstore.transport import quic
from neuro.raft.messages import Heartbeat
from tests.kvstore.transport.transport_contract import keep_sending
from tests.support.ipv6_only import run_with_bindv6only

from .conftest import Net

needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="IPv6 is disabled")


@needs_ipv6
async def test_wildcard_accepts_ipv4(tls_net: Net) -> None:
    one, _ = await tls_net.member(1)
    two, driver = await tls_net.member(2, host="::")
    one.set_peers({2: f"127.0.0.1:{two.address.port}"})
    await keep_sending(one, Heartbeat(1, 2, 3, 4, 5), lambda: driver.messages)


@needs_ipv6
@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip")
def test_quic_accepts_ipv4_if_the_host_defaults_to_ipv6_only_sockets(tmp_path: Path) -> None:
    run_with_bindv6only(f"{__file__}::{test_wildcard_accepts_ipv4.__name__}[quic]", tmp_path)


@pytest.mark.parametrize("tls_net", ["quic"], indirect=True)
@pytest.mark.parametrize("connection_count", [1, 50])
async def test_unauthenticated_datagrams_get_limited_cpu_time(
    tls_net: Net, monkeypatch: pytest.MonkeyPatch, connection_count: int
) -> None:
    """Each datagram takes 10 ms of a fake clock. Time passes only for the single connection."""
    parsed: list[bytes] = []
    servers: list[Any] = []
    connection_made = quic._Server.connection_made

    def remember(server: Any, transport: Any) -> None:
        servers.append(server)
        connection_made(server, transport)

    monkeypatch.setattr(quic._Server, "connection_made", remember)
    await tls_net.member(1)
    monkeypatch.setattr(quic, "thread_time", lambda: 0.01 * len(parsed))
    monkeypatch.setattr(quic, "monotonic", lambda: len(parsed) * (connection_count == 1))
    receive_datagram = QuicConnection.receive_datagram

    def count(connection: Any, data: bytes, address: Any, now: float) -> None:
        parsed.append(data)
        receive_datagram(connection, data, address, now)

    monkeypatch.setattr(QuicConnection, "receive_datagram", count)
    for number in range(100):
        name = (number % connection_count).to_bytes(8)
        header = b"\xc1\0\0\0\1\x08%b\x08%b\0\x44\x00" % (name, name)
        for size_bytes in (1_200, 60_000):
            servers[0].datagram_received(header.ljust(size_bytes, b"\0"), ("127.0.0.1", 9))
    assert set(map(len, parsed)) == {1_200}
    assert len(parsed) <= 11


async def test_no_other_socket_can_bind_the_port(tls_net: Net) -> None:
    member, _ = await tls_net.member(1)
    with socket.socket(type=socket.SOCK_DGRAM if tls_net.is_udp else socket.SOCK_STREAM) as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with pytest.raises(OSError, match="in use"):
            other.bind(member.address)
