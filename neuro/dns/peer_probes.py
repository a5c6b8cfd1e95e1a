"""Where this machine is, and whether its neighbours' ports are open to it.

Owns what is asked of the network. A lease runs on behind a firewall that has closed port 443, so
only somebody who connects finds that out. Never what follows from it (neuro.dns.zone.node_health).
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import TYPE_CHECKING, Final

from neuro.units import Address

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.config import Config
    from neuro.dns.zone.node_health import Report

PORT: Final = 53
ANYWHERE: Final = ("0.0.0.0", "::")  # noqa: S104
LOOK_S: Final = 2.0
"""Between two looks, and for each: a lost SYN is sent again within it."""
FAILURES_MIN: Final = 2
"""In a row: a dead machine is known within 6 s, before its lease has ended."""
_FAR_AWAY: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}


class Neighbours:
    """What came of the last looks."""

    def __init__(self) -> None:
        self._failures: dict[int, int] = {}
        self._reached: set[int] = set()

    def list_reached(self) -> tuple[tuple[int, ...], tuple[int, ...]]:
        """Those that are reached, and those that are not; one failure changes nothing."""
        unreached = (node for node, count in self._failures.items() if count >= FAILURES_MIN)
        return tuple(sorted(self._reached)), tuple(sorted(unreached))

    async def look(self, watched: Sequence[Report]) -> None:
        """Connects to each, and forgets all others."""
        found = await asyncio.gather(*map(_is_open, watched))
        self._failures = {
            report.host.node: 0 if is_open else self._failures.get(report.host.node, 0) + 1
            for report, is_open in zip(watched, found, strict=True)
        }
        self._reached = {
            node
            for node, count in self._failures.items()
            if not count or (count < FAILURES_MIN and node in self._reached)
        }


async def _is_open(report: Report) -> bool:
    """At its first address: of another family, it may be this machine that has no way there."""
    loop, host = asyncio.get_running_loop(), report.host.addresses[0]
    try:
        with socket.socket(_family_of(host)) as probe:
            probe.setblocking(False)
            async with asyncio.timeout(LOOK_S):
                await loop.sock_connect(probe, (host, report.port))
    except OSError:
        return False
    return True


async def find_public_hosts(config: Config) -> tuple[str, ...]:
    """The addresses at which the world reaches this node.

    Raises:
        OSError: they cannot be found out.
    """
    if config.dns.addresses:
        return config.dns.addresses
    own = (peer.raft.host for peer in config.cluster.peers or () if peer.node == config.node.id)
    edge, loop = config.edge.bind, asyncio.get_running_loop()
    family = _family_of(edge.host)
    found = await loop.getaddrinfo(next(own, edge.host), None, family=family)
    host = min(str(each[4][0]) for each in found)
    if Address(host, PORT).is_loopback and not edge.is_loopback:
        host = edge.host  # Debian's /etc/hosts has a machine's own name at 127.0.1.1
    return (_find_way_out(family) if host in ANYWHERE else host,)


def find_binds(config: Config, hosts: Sequence[str]) -> list[Address]:
    """Where questions for these addresses arrive."""
    own = dict.fromkeys(map(_find_inside, hosts))
    return list(config.dns.bind or (Address(host, PORT) for host in own))


def _find_inside(host: str) -> str:
    """Behind a router, the address that leads there. One of IPv6 is not translated, but late."""
    if ":" not in host and not is_own(host):
        with contextlib.suppress(OSError):
            return _find_way_out(socket.AF_INET)
    return host


def is_own(host: str) -> bool:
    """Whether this machine has that address itself."""
    try:
        with socket.socket(_family_of(host), socket.SOCK_DGRAM) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


def _find_way_out(family: socket.AddressFamily) -> str:
    """The address from which this machine speaks to the world; no packet is sent for that."""
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((_FAR_AWAY[family], PORT))
        return str(probe.getsockname()[0])


def _family_of(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET
