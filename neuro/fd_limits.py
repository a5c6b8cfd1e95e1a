"""Files: every connection is one, and a process may open only so many.

Owns which part of them each kind of connection may have. Without that, idle clients of one port
take the files of all others: hits, origins, the store and the operator's own requests get no answer
then. Where many files are allowed, as with the packaged unit, nobody is bounded by this.

    clients        1/2
    tunnels        1/8
    an origin      1/8, and as many for its live streams
    the store      1/32, its clients
    other nodes    1/32
    operators      1/32
    handshakes     1/64 at each of the three ports of a group

The rest is the node's own: listeners, logs, the group.
"""

from __future__ import annotations

import resource
from typing import Final

BESIDE_CLIENTS: Final = 6_144
"""As many as everybody else may want, tunnels left out: 4,096 clients of the store, 1,024
connections of other nodes, 256 of operators, and 768 for origins and the node itself."""
ORIGIN_PART: Final = 8


def read_limit() -> int:
    """How many files may be open at a time."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 31 if soft == resource.RLIM_INFINITY else soft


def raise_limit(wanted: int) -> int:
    """Raises it to what is wanted, as far as it may go; the limit now.

    The usual soft limit of 1024 is for programs that use select(); the hard one is the machine's.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return read_limit()


def share_files(wanted: int, part: int) -> int:
    """`wanted` connections, or one `part`-th of the files where that is less."""
    return min(wanted, max(1, read_limit() // part))


def share_tunnels(wanted: int) -> int:
    """The file beside the client's own, toward the origin."""
    return share_files(wanted, 8)


def share_clients(wanted: int, tunnels: int) -> int:
    """What the others leave, and half of the files at least."""
    limit = read_limit()
    return min(wanted, max(1, limit // 2, limit - BESIDE_CLIENTS - tunnels))
