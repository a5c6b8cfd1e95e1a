"""Socket options and limits of the Raft transport's listener."""

import socket
from pathlib import Path
from typing import Any

import pytest
from aioquic.quic.connection import QuicConnection

from neuro.config.value_types import has_ipv6
from neuro.kvstore.transport import quic
from neuro.raft.messages import Heartbeat
from neuro.util import handshake_queue
from tests.kvstore.transport.transport_contract import keep_sending
from tests.support.ipv6_only import run_with_bindv6only
from tests.support.waiting import wait_for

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


def make_initial(connection: int, size_bytes: int = 1_200) -> bytes:
    name = connection.to_bytes(8)
    return (b"\xc1\0\0\0\1\x08%b\x08%b\0\x44\x00" % (name, name)).ljust(size_bytes, b"\0")


@pytest.fixture
def servers(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The QUIC servers in the order of their start."""
    found: list[Any] = []
    connection_made = quic._Server.connection_made

    def remember(server: Any, transport: Any) -> None:
        found.append(server)
        connection_made(server, transport)

    monkeypatch.setattr(quic._Server, "connection_made", remember)
    return found


@pytest.fixture
def parsed(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The datagrams from port 9 that aioquic has parsed."""
    found: list[bytes] = []
    receive_datagram = QuicConnection.receive_datagram

    def count(connection: Any, data: bytes, address: Any, now: float) -> None:
        if address[1] == 9:
            found.append(data)
        receive_datagram(connection, data, address, now)

    monkeypatch.setattr(QuicConnection, "receive_datagram", count)
    return found


@pytest.mark.parametrize("tls_net", ["quic"], indirect=True)
async def test_unauthenticated_connection_gets_limited_cpu_time(
    tls_net: Net, monkeypatch: pytest.MonkeyPatch, servers: list[Any], parsed: list[bytes]
) -> None:
    """Each datagram takes 10 ms of a fake clock."""
    await tls_net.member(1)
    monkeypatch.setattr(quic, "thread_time", lambda: 0.01 * len(parsed))
    for size_bytes in (1_200, 60_000) * quic.WAITING_DATAGRAMS_MAX:
        servers[0].datagram_received(make_initial(1, size_bytes), ("127.0.0.1", 9))
    await wait_for(lambda: not servers[0]._waiting)
    assert set(map(len, parsed)) == {1_200}
    assert len(parsed) <= 11


@pytest.mark.parametrize("tls_net", ["quic"], indirect=True)
async def test_known_member_connects_while_many_hosts_have_used_up_their_share(
    tls_net: Net, monkeypatch: pytest.MonkeyPatch, servers: list[Any], parsed: list[bytes]
) -> None:
    """Each datagram of the flood takes an hour of a fake clock."""
    one, driver, two, _ = await tls_net.pair()
    await keep_sending(two, Heartbeat(2, 1, 3, 4, 5), lambda: driver.messages)
    monkeypatch.setattr(handshake_queue, "thread_time", lambda: 3_600 * len(parsed))
    for number in range(2 * quic.WAITING_HOSTS_MAX):
        servers[0].datagram_received(make_initial(number), (f"127.0.9.{number}", 9))
    assert len(servers[0]._waiting) <= quic.WAITING_HOSTS_MAX + 1
    three, _ = await tls_net.member(3)
    three.set_peers({1: str(one.address)})
    driver.messages.clear()
    await keep_sending(three, Heartbeat(3, 1, 3, 4, 5), lambda: driver.messages)
    assert len(parsed) == 1


@pytest.mark.parametrize("tls_net", ["quic"], indirect=True)
async def test_member_connects_while_another_host_has_all_handshakes(
    tls_net: Net, monkeypatch: pytest.MonkeyPatch, servers: list[Any]
) -> None:
    monkeypatch.setattr(quic, "HANDSHAKES_MAX", 4)
    one, driver = await tls_net.member(1)
    for number in range(quic.WAITING_DATAGRAMS_MAX):
        servers[0].datagram_received(make_initial(number), ("127.0.9.9", 9))
    await wait_for(lambda: not servers[0]._waiting)
    assert len(set(servers[0]._protocols.values())) <= 4
    two, _ = await tls_net.member(2)
    two.set_peers({1: str(one.address)})
    await keep_sending(two, Heartbeat(2, 1, 3, 4, 5), lambda: driver.messages)


async def test_no_other_socket_can_bind_the_port(tls_net: Net) -> None:
    member, _ = await tls_net.member(1)
    with socket.socket(type=socket.SOCK_DGRAM if tls_net.is_udp else socket.SOCK_STREAM) as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with pytest.raises(OSError, match="in use"):
            other.bind(member.address)
