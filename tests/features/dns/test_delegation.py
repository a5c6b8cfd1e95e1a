"""Delegation checks of `doctor`, against a server that is both resolver and parent zone."""

from __future__ import annotations

import ipaddress
import socketserver
import threading
from typing import Any

import pytest

from neuro.cli.local.dns_delegation import find_changes
from neuro.cli.local.doctor_checks import report_unresponsive_server
from neuro.features.dns.zone import messages as m
from tests.features.dns.dns_client import ZONE

NS1, NS2, NS3, NS4 = (f"ns{node}.{ZONE}" for node in (1, 2, 3, 4))
ONE, TWO, THREE, FOUR, OTHER = (f"81.0.0.{last}" for last in (1, 2, 3, 4, 9))
THERE = "in the parent zone,"
BROKEN = "ns.broken.example"


def pack(name: str, kind: int, data: bytes) -> bytes:
    return m.pack_name(name) + m.RECORD.pack(kind, m.INTERNET, 60, len(data)) + data


def advise(nodes: dict[int, str], servers: dict[str, list[str]]) -> list[tuple[bool, str]]:
    """Return the advice for these node addresses and the parent zone's name servers."""
    table = {("test", m.NS): [pack("test", m.NS, m.pack_name("localhost"))]}
    referral = table[ZONE, m.NS] = [pack(ZONE, m.NS, m.pack_name(name)) for name in servers]
    for name, addresses in servers.items():
        for address in map(ipaddress.ip_address, addresses):
            kind = m.A if address.version == 4 else m.AAAA
            records = referral if name.endswith(ZONE) else table.setdefault((name, kind), [])
            records.append(pack(name, kind, address.packed))
    responses = {
        m.pack_name(name) + m.TYPE_AND_CLASS.pack(kind, m.INTERNET): records
        for (name, kind), records in table.items()
    }

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            message = self.rfile.read(int.from_bytes(self.rfile.read(2)))
            query_id, query = int.from_bytes(message[:2]), message[m.HEADER.size :]
            found = responses.get(query, [])
            status = m.SERVFAIL if query.startswith(m.pack_name(BROKEN)) else 0
            response = m.HEADER.pack(query_id, m.RESPONSE | status, 1, len(found), 0, 0)
            response += query + b"".join(found)
            self.wfile.write(len(response).to_bytes(2) + response)

    told = [
        {"name": f"ns{node}.{ZONE}", "addresses": [address], "is_server": True}
        for node, address in nodes.items()
    ]
    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            dns: Any = {"zone": ZONE, "nodes": told}
            changes = find_changes(dns, ["127.0.0.1"], server.server_address[1])
        finally:
            server.shutdown()
    return [(change.is_danger, change.fix) for change in changes]


def test_removed_node_address_is_an_error_but_a_missing_one_is_not() -> None:
    nodes = {1: ONE, 2: TWO, 4: FOUR}
    assert advise(nodes, {NS1: [ONE], NS2: [TWO], NS4: [FOUR]}) == []
    assert advise(nodes, {NS1: [ONE], NS2: [OTHER], NS3: [THREE], "other": []}) == [
        (True, f"{THERE} point {NS2} to {TWO}"),
        (True, f"{THERE} remove the name server {NS3}"),
        (False, f"{THERE} add the name server {NS4} with the address {FOUR}"),
        (True, f"{THERE} remove the name server other"),
    ]


def test_out_of_zone_name_server_is_checked_by_its_address() -> None:
    nodes = {1: ONE, 2: TWO}
    assert advise(nodes, {"a.example": [ONE], "b.example": [TWO]}) == []
    assert advise(nodes, {"a.example": [ONE], "b.example": [TWO, "2a02::9"]}) == [
        (True, f"{THERE} remove the name server b.example")
    ]
    assert advise(nodes, {"a.example": [ONE]}) == [
        (False, f"{THERE} add the name server {NS2} with the address {TWO}")
    ]
    with pytest.raises(OSError, match=f"cannot resolve name server {BROKEN}"):
        advise(nodes, {BROKEN: [ONE]})


@pytest.mark.parametrize("name", [NS1, "a.example"])
def test_private_address_in_a_public_zone_is_reported(name: str) -> None:
    found = advise({1: "10.0.0.1", 2: "10.0.0.2"}, {name: [ONE]})
    assert found[0][0] and f'set `dns.addresses = "{ONE}"`' in found[0][1]
    assert all("dns.addresses" in fix and "10.0.0." not in fix for _, fix in found)


def test_a_private_network_may_have_a_zone() -> None:
    ((is_danger, fix),) = advise({1: "10.0.0.1", 2: "10.0.0.2"}, {NS1: ["10.0.0.1"]})
    assert not is_danger and fix.startswith(
        f"{THERE} add the name server {NS2} with the address 10.0.0.2;"
    )


def test_timeout_at_own_nat_address_is_not_a_closed_port() -> None:
    assert report_unresponsive_server(NS1, ONE, [ONE]).fix.startswith("test from another network")
    assert report_unresponsive_server(NS2, TWO, [ONE]).fix.startswith("open port 53")
    assert report_unresponsive_server(NS1, "127.0.0.1", ["127.0.0.1"]).fix.startswith(
        "open port 53"
    )
