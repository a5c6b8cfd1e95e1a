"""What counts as one client, wherever Python limits something or shares it out.

Owns the networks that an address belongs to, and counting by them. Never: how much a client gets,
nor who gives way in the engine, which asks nobody (zig/src/shared/in_flight_request_limit.zig,
fair_connection_eviction.zig).

An IPv4 address is one client. Of IPv6 one customer has a network: a phone a /64, a home often a
/56, a firm a /48, which would make 256 or 65,536 clients. But a /48 may as well be full of phones
that know nothing of each other. So the wider networks count, too, as several clients: neighbours
have room, and who owns a whole /48 has as much as 16 addresses.
Source: RFC 8273 (a /64 for each host); RFC 6177 (what a site gets).
"""

from __future__ import annotations

import functools
import socket
from typing import Final

Networks = tuple[tuple[str, int], ...]
"""The name of each network, the narrowest first, and as how many clients it counts at most."""

SIZE_MAX: Final = 16
_IPV6_NETWORKS: Final = ((8, 1), (7, 4), (6, SIZE_MAX))  # bytes of the prefix: /64, /56, /48
_IPV4_MAPPED: Final = bytes(10) + b"\xff\xff"


@functools.lru_cache(maxsize=4_096)
def networks_of(address: str) -> Networks:
    """The client that an address stands for, and the wider networks around it; "" is nobody."""
    if ":" not in address:
        return ((address, 1),) if address else ()
    packed = socket.inet_pton(socket.AF_INET6, address.partition("%")[0])
    if packed.startswith(_IPV4_MAPPED):
        return ((socket.inet_ntop(socket.AF_INET, packed[12:]), 1),)
    return tuple((packed[:length].hex(), size) for length, size in _IPV6_NETWORKS)


class ClientCounts:
    """How many of something each client has."""

    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    @property
    def name_count(self) -> int:
        """How many clients and networks have any."""
        return len(self._counts)

    def add(self, networks: Networks, count: int) -> None:
        """So many more, or fewer."""
        for name, _ in networks:
            left = self._counts.get(name, 0) + count
            if left:
                self._counts[name] = left
            else:
                del self._counts[name]

    def are_below(self, networks: Networks, limit: int, size_max: int = SIZE_MAX) -> bool:
        """Whether each of the networks has less than it may, where one client may have `limit`.

        Args:
            size_max: as how many clients any network counts at most.
        """
        return all(
            self._counts.get(name, 0) < limit * min(size, size_max) for name, size in networks
        )
