"""Minimal DNS client that builds queries and parses responses."""

from __future__ import annotations

import ipaddress
import socket
import struct

import dns.message

from neuro.features.dns.zone import messages

ZONE = "cdn.test"
WWW = f"www.{ZONE}"


def pack_query(
    name: str = WWW,
    kind: int = messages.A,
    *,
    subnet: str = "",
    options: bytes | None = None,
    ttl: int = 0,
    recurses: bool = False,
) -> bytes:
    """Build a query, with EDNS if there is a subnet or `options`. `ttl` holds the EDNS version and
    flags.
    """
    query = messages.HEADER.pack(7, messages.RECURSE if recurses else 0, 1, 0, 0, 0)
    query += messages.pack_name(name) + messages.TYPE_AND_CLASS.pack(kind, messages.INTERNET)
    if subnet:
        network = ipaddress.ip_network(subnet)
        data = struct.pack("!HBB", network.version // 2 - 1, network.prefixlen, 0)
        data += network.network_address.packed[: (network.prefixlen + 7) // 8]
        options = struct.pack("!HH", 8, len(data)) + data
    if options is None:
        return query
    return (
        query[:11]
        + b"\1"
        + query[12:]
        + struct.pack("!BHHIH", 0, 41, 1_232, ttl, len(options))
        + options
    )


def read_values(response: bytes | None) -> list[str]:
    """Return the addresses and name servers in a response."""
    assert response is not None
    message = dns.message.from_wire(response, one_rr_per_rrset=True)
    return [
        record[0].to_text().lower().removesuffix(".")
        for record in (*message.answer, *message.authority, *message.additional)
        if record.rdtype in (messages.A, messages.AAAA, messages.NS)
    ]


def send_query(server: tuple[str, int], query: bytes, timeout_s: float = 1.0) -> bytes | None:
    """Send a query over UDP and return the response, or None on timeout."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(timeout_s)
        try:
            client.connect(server)
            client.send(query)
            return client.recv(4_096)
        except OSError:
            return None
