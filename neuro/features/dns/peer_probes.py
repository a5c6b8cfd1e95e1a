"""TCP health probes of peer nodes, and detection of this host's own addresses.

A node keeps its lease even if a firewall blocks its port 443, so only a connection attempt reveals
that clients cannot reach it. `neuro.features.dns.zone.node_health` evaluates the results.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING, Final

from neuro.cluster.coordination.responsiveness import Link
from neuro.util.listener import is_local_address
from neuro.util.units import Address

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.cluster.coordination.responsiveness import Responsiveness
    from neuro.config import Config
    from neuro.features.dns.zone.node_health import Report

PORT: Final = 53
_ALL_IPV4: Final = "0.0.0.0"  # noqa: S104
WILDCARD_ADDRESSES: Final = (_ALL_IPV4, "::")
PROBE_INTERVAL_S: Final = 2.0
"""Interval and timeout of a probe. Long enough for a lost SYN to be retransmitted. Two failures
reveal a dead host within 6 s, before its lease expires.
"""
_REMOTE_ADDRESSES: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}


async def probe_peers(peers: Sequence[Report], responsiveness: Responsiveness) -> None:
    """Probe the public ports of these peers concurrently, and discard the state of all others."""
    found = await asyncio.gather(*map(_is_open, peers))
    responsiveness.retain(Link.PUBLIC_PORT, [report.host.node for report in peers])
    for report, is_open in zip(peers, found, strict=True):
        if is_open:
            responsiveness.record_response(report.host.node, Link.PUBLIC_PORT)
        else:
            responsiveness.record_failed_probe(report.host.node, Link.PUBLIC_PORT)


async def _is_open(report: Report) -> bool:
    """Whether the peer accepts a TCP connection on its first address.

    Other addresses are not tried: this host may have no route for their address family.
    """
    loop, host = asyncio.get_running_loop(), report.host.addresses[0]
    try:
        with socket.socket(_family_of(host)) as probe:
            probe.setblocking(False)
            async with asyncio.timeout(PROBE_INTERVAL_S):
                await loop.sock_connect(probe, (host, report.port))
    except OSError:
        return False
    return True


async def detect_public_addresses(config: Config) -> tuple[str, ...]:
    """Return the IP addresses at which clients reach this node.

    Raises:
        OSError: `dns.addresses` is not set and detection failed.
    """
    if config.dns.addresses:
        return config.dns.addresses
    own = (peer.raft.host for peer in config.cluster.peers or () if peer.node == config.node.id)
    name, edge = next(own, None), config.edge.bind
    if edge.host == "::":  # It includes IPv4, which more clients can reach.
        with contextlib.suppress(OSError):
            return await _detect_address(name, edge._replace(host=_ALL_IPV4))
    return await _detect_address(name, edge)


async def _detect_address(name: str | None, edge: Address) -> tuple[str]:
    """Resolve this node's name, or else its edge address, in the IP version of `edge`."""
    family, loop = _family_of(edge.host), asyncio.get_running_loop()
    found = await loop.getaddrinfo(name or edge.host, None, family=family)
    host = min(str(each[4][0]) for each in found)
    if Address(host, PORT).is_loopback and not edge.is_loopback:
        host = edge.host  # Debian's /etc/hosts maps the host's own name to 127.0.1.1.
    return (_get_default_source_address(family) if host in WILDCARD_ADDRESSES else host,)


def get_bind_addresses(config: Config, hosts: Sequence[str]) -> list[Address]:
    """Return `dns.bind`, or else port 53 on the local address for each public IP in `hosts`."""
    own = dict.fromkeys(map(_get_local_address, hosts))
    binds = config.dns.bind or [Address(host, PORT) for host in own]
    # The name server has separate sockets for the two IP versions.
    ipv4 = (Address(_ALL_IPV4, port) for host, port in binds if host == "::")
    return list(dict.fromkeys([*ipv4, *binds]))


def _get_local_address(host: str) -> str:
    """Return the local address for a public IP, which differs behind NAT.

    IPv6 is not translated: an address that is not local yet may be assigned later.
    """
    if ":" not in host and not is_local_address(host):
        with contextlib.suppress(OSError):
            return _get_default_source_address(socket.AF_INET)
    return host


def _get_default_source_address(family: socket.AddressFamily) -> str:
    """Return the source address of this host's default route. Sends no packet."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((_REMOTE_ADDRESSES[family], PORT))
        return str(probe.getsockname()[0])


def _family_of(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET
