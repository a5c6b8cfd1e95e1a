"""Grouping of addresses into clients, wherever Python limits or shares out something per client.

An IPv4 address is one client, and so is an IPv6 /64 (RFC 8273). One customer may also have a /56 or
a /48 (RFC 6177), but a /48 may equally be full of unrelated phones. The wider networks therefore
count too, as 4 and 16 clients. Rate limits group addresses alike (zig/src/rules/rate_limit.zig).
"""

from __future__ import annotations

import functools
import socket
import zlib
from typing import Final

Networks = tuple[tuple[str, int], ...]
"""The name of each network, the narrowest first, and as how many clients it counts at most."""

SIZE_MAX: Final = 16
_IPV6_NETWORKS: Final = ((8, 1), (7, 4), (6, SIZE_MAX))  # bytes of the prefix: /64, /56, /48
_IPV4_MAPPED: Final = bytes(10) + b"\xff\xff"


@functools.lru_cache(maxsize=4_096)
def networks_of(address: str) -> Networks:
    """Return the client for an address and its enclosing networks; none for an empty address."""
    if ":" not in address:
        return ((address, 1),) if address else ()
    packed = socket.inet_pton(socket.AF_INET6, address.partition("%")[0])
    if packed.startswith(_IPV4_MAPPED):
        return ((socket.inet_ntop(socket.AF_INET, packed[12:]), 1),)
    return tuple((packed[:length].hex(), size) for length, size in _IPV6_NETWORKS)


def identify_client(address: str) -> str:
    """Return the name under which an address takes its turns in a queue. It contains no colon.

    The /64s of one /56 share 4 names, and those of one /48 share 16.
    """
    networks = networks_of(address)
    if len(networks) < len(_IPV6_NETWORKS):
        return networks[0][0] if networks else ""
    name, size = networks[-1]
    for narrower, narrower_size in reversed(networks[:-1]):
        name += f"/{zlib.crc32(narrower.encode()) % (size // narrower_size)}"
        size = narrower_size
    return name


class ClientCounts:
    """A counter for each client and network."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def add(self, networks: Networks, count: int) -> None:
        """Add `count`, which may be negative, to the counter of each network."""
        for name, _ in networks:
            left = self._counts.get(name, 0) + count
            if left:
                self._counts[name] = left
            else:
                del self._counts[name]

    def are_below(self, networks: Networks, limit: int, size_max: int = SIZE_MAX) -> bool:
        """Whether each network is below its limit, which is `limit` for a single client.

        Args:
            size_max: The maximum number of clients that a network counts as.
        """
        return all(
            self._counts.get(name, 0) < limit * min(size, size_max) for name, size in networks
        )
