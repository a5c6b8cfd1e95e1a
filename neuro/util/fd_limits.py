"""Division of the process's file descriptor limit among the kinds of connection.

Without these shares, idle connections on one port could use up all descriptors and block cache
hits, origin requests, the KV store and the admin API. With a high limit, such as that of the
packaged systemd unit, the shares have no effect.

    clients        1/2
    tunnels        1/8
    an origin      1/6, and as many for its live streams
    spill files    1/32
    KV clients     1/32
    other nodes    1/32
    admin port     1/32
    handshakes     1/64 on each of the three cluster ports

The rest is left for listeners, log files and the cluster's own connections.
"""

from __future__ import annotations

import resource
from typing import Final

RESERVED_FDS: Final = 6_144
"""File descriptors reserved for everything except clients and tunnels: 4,096 for KV store clients,
1,024 for peers, 256 for the admin port, and 768 for origins and the node itself.
"""
PREFERRED_FDS: Final = 65_536
"""A node raises its limit at least this far if it may, for the sake of the small shares."""
ORIGIN_DIVISOR: Final = 6
"""A larger share would leave the node itself less than 1/16 of a limit of 1,024 files."""
SPILL_DIVISOR: Final = 32


def read_limit() -> int:
    """Return the process's soft limit on open file descriptors (`RLIMIT_NOFILE`)."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if soft == resource.RLIM_INFINITY else soft


def raise_limit(wanted: int) -> int:
    """Raise the open file limit to `wanted`, or to the hard limit, and return the new limit.

    The usual soft limit of 1,024 exists only for programs that use select().
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return read_limit()


def count_wanted_fds(*, clients: int, tunnels: int, origin_connections: int) -> int:
    """Return the open file limit that these connection limits need."""
    return max(clients + tunnels + RESERVED_FDS, ORIGIN_DIVISOR * origin_connections)


def cap_connections(wanted: int, divisor: int) -> int:
    """Cap a connection limit at 1/`divisor` of the process's file descriptor limit."""
    return min(wanted, max(1, read_limit() // divisor))


def cap_tunnels(wanted: int) -> int:
    """Return the WebSocket tunnel limit: `wanted`, but at most 1/8 of the open file limit.

    Each tunnel needs an additional file descriptor for its origin connection.
    """
    return cap_connections(wanted, 8)


def cap_clients(wanted: int, tunnels: int) -> int:
    """Return the client connection limit: `wanted`, reduced to fit the open file limit.

    Clients may use the descriptors that remain after `RESERVED_FDS` and one for each of `tunnels`
    WebSocket tunnels, or half of all descriptors if that is more.
    """
    limit = read_limit()
    return min(wanted, max(1, limit // 2, limit - RESERVED_FDS - tunnels))
