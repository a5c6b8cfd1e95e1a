"""The DNS server's sockets under hostile traffic, and its advertised addresses."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING

import pytest

from neuro.cli.local.dns_delegation import is_authoritative
from neuro.cli.setup.install_layout import Home, check
from neuro.errors import ConfigError
from neuro.features.dns.listener import STREAMS_MAX, NameServer
from neuro.features.dns.peer_probes import detect_public_addresses, get_bind_addresses
from neuro.util.units import Address
from tests.features.dns.dns_client import ZONE, pack_query, read_values, send_query
from tests.features.dns.sample_zone import make_answers
from tests.support.edge import poll_until
from tests.support.node_process import DEADLINE_S
from tests.support.ports import reserve_port

if TYPE_CHECKING:
    from collections.abc import Iterator

COSTLY = pack_query(options=b"\0\x63\0\0" * 290)


@contextlib.contextmanager
def listening(host: str = "127.0.0.1") -> Iterator[tuple[NameServer, tuple[str, int]]]:
    port = reserve_port()
    with contextlib.closing(NameServer(make_answers(), 0)) as server:
        server.listen(Address(host, port))
        yield server, (host, port)


def frame(query: bytes) -> bytes:
    return len(query).to_bytes(2) + query


async def find_busiest_turn(server: NameServer, total: int) -> int:
    """Return the most queries handled in one loop iteration, until `total` are handled."""
    most = before = 0
    async with asyncio.timeout(DEADLINE_S):
        while before < total:
            await asyncio.sleep(0)
            now = sum(server.counts.values())
            most, before = max(most, now - before), now
    return most


@pytest.mark.parametrize(("query", "most"), [(pack_query(), 140), (COSTLY, 4)], ids=["a", "long"])
async def test_connections_share_one_budget_per_loop_iteration(query: bytes, most: int) -> None:
    with listening() as (server, address), contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection(address)) for _ in range(16)]
        await poll_until(lambda: len(server.streams) == len(clients))
        for client in clients:
            client.sendall(frame(query) * 20)
            client.shutdown(socket.SHUT_WR)
        assert await find_busiest_turn(server, 20 * len(clients)) <= most
        for client in clients:
            client.settimeout(DEADLINE_S)
            with client.makefile("rb") as stream:
                responses = await asyncio.to_thread(stream.read)
            assert len(responses) == 20 * (2 + int.from_bytes(responses[:2]))


async def test_long_datagrams_get_no_larger_budget() -> None:
    with listening() as (server, address), socket.socket(type=socket.SOCK_DGRAM) as client:
        for _ in range(20):
            client.sendto(COSTLY, address)
        assert await find_busiest_turn(server, 20) <= 4


async def test_client_with_many_connections_evicts_its_own() -> None:
    with listening() as (server, address), contextlib.ExitStack() as stack:
        reader, writer = await asyncio.open_connection(*address, local_addr=("127.0.9.1", 0))
        stack.callback(writer.close)
        for _ in range(STREAMS_MAX + 1):
            other_reader, other = await asyncio.open_connection(*address)
            stack.callback(other.close)
            other.write(frame(pack_query()))
            await other_reader.readexactly(2)
        writer.write(frame(pack_query()))
        assert read_values(await reader.readexactly(int.from_bytes(await reader.readexactly(2))))
        assert len(server.streams) <= STREAMS_MAX


async def test_response_comes_from_the_queried_address() -> None:
    with listening("0.0.0.0") as (_, (_, port)):
        assert await asyncio.to_thread(send_query, ("127.0.0.7", port), pack_query(), 20)


async def test_doctor_knows_a_name_server_of_the_zone_from_others_and_from_none() -> None:
    with listening() as (_, address):
        assert await asyncio.to_thread(is_authoritative, address, ZONE)
        assert not await asyncio.to_thread(is_authoritative, address, "other.test")
    assert not is_authoritative(address, ZONE)


async def test_address_from_the_hosts_file_is_not_advertised() -> None:
    settings = {"cluster.peers": "1=localhost:7001/7002", "edge.bind": "192.0.2.7:443"}
    assert await detect_public_addresses(check(settings)) == ("192.0.2.7",)


def test_unusable_edge_address_is_not_advertised(monkeypatch: pytest.MonkeyPatch) -> None:
    both = {"dns.addresses": "192.0.2.7,2001:db8::7"}
    with pytest.raises(ConfigError) as refused:
        check(both)
    assert "2001:db8::7" in refused.value.faults[0]
    home = Home.find(["--set", f"dns.addresses={both['dns.addresses']}"], 7001)
    monkeypatch.setattr("neuro.config.value_types.has_ipv6", lambda: True)
    edge = check(home.make_settings("192.0.2.7")).edge
    assert [*map(str, (edge.bind, *edge.extra_binds))] == ["[::]:443", "[::]:80"]


@pytest.mark.parametrize("host", ["192.0.2.7", "[2001:db8::7]"])
async def test_a_node_on_all_addresses_advertises_its_peer_address(host: str) -> None:
    settings = {"cluster.peers": f"1={host}:7001", "edge.bind": "[::]:443", "dns.bind": "[::]:53"}
    config = check(settings)
    assert await detect_public_addresses(config) == (host.strip("[]"),)
    assert [*map(str, get_bind_addresses(config, ()))] == ["0.0.0.0:53", "[::]:53"]
