"""Socket options of the Raft transport's listener."""

import socket
from pathlib import Path

import pytest

from neuro.config.value_types import has_ipv6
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


async def test_no_other_socket_can_bind_the_port(tls_net: Net) -> None:
    member, _ = await tls_net.member(1)
    with socket.socket(type=socket.SOCK_DGRAM if tls_net.is_udp else socket.SOCK_STREAM) as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with pytest.raises(OSError, match="in use"):
            other.bind(member.address)
