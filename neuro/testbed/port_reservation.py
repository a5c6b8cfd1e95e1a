"""Race-free port reservation for servers that need their port number before they start.

Binding to port 0 and closing the socket is not safe: the kernel may give that port to any outgoing
connection or other `bind` before the server starts. A member that cannot listen exits, and a new
cluster then waits for it forever.

Ports are therefore chosen outside the kernel's ephemeral range. Each is locked by binding an
abstract Unix socket named after it, so concurrent processes never choose the same one. Such names
share the network namespace with ports and are released when the last process that holds them exits.
This module does not keep the port itself open.
"""

from __future__ import annotations

import os
import random
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.testbed.errors import LocalClusterError

if TYPE_CHECKING:
    from collections.abc import Iterable

PORT_MIN: Final = 10_000
"""Lowest port to reserve. Lower ones include commonly used ports such as 3000, 5432, 8080 and 9090.
"""
PORT_MAX: Final = 65_535
PORT_COUNT_MIN: Final = 2_000
"""Smallest usable range outside the ephemeral ports. A long test run could exhaust a smaller one.
"""
ATTEMPT_COUNT_MAX: Final = 1_000
"""Random ports to try. Even if 90% are in use, all attempts fail only once in 10^45 runs."""
_RANGE_FILE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
_held: dict[int, int] = {}  # Port to lock descriptor, held until the process exits.


def choose_port_range(first: int, last: int) -> range:
    """Return the largest port range outside the kernel's ephemeral range `first`..`last`.

    If that has fewer than `PORT_COUNT_MIN` ports, return all ports from `PORT_MIN` up. Reservations
    then still prevent conflicts between tests.
    """
    below, above = range(PORT_MIN, first), range(max(last + 1, PORT_MIN), PORT_MAX + 1)
    widest = max(below, above, key=len)
    return widest if len(widest) >= PORT_COUNT_MIN else range(PORT_MIN, PORT_MAX + 1)


def reserve_port(following: int = 0) -> int:
    """Reserve a loopback port that is free for both TCP and UDP, until this process exits.

    Args:
        following: Number of consecutive ports after the returned one to reserve as well.

    Raises:
        LocalClusterError: No free port was found.
    """
    try:
        first, last = map(int, _RANGE_FILE.read_text(encoding="ascii").split())
    except OSError:
        first, last = 32_768, 60_999
    ports = choose_port_range(first, last)
    # Avoid the global generator: if a test seeds it, two processes would try the same ports.
    rng = random.SystemRandom()
    for _ in range(ATTEMPT_COUNT_MAX):
        port = rng.choice(ports)
        row = range(port, port + following + 1)
        if all(each in ports and each not in _held and _try_reserve(each) for each in row):
            return port
    raise LocalClusterError(f"no free port found in {ports} after {ATTEMPT_COUNT_MAX} attempts")


def reserve_ports(count: int) -> list[int]:
    """Reserve `count` distinct free loopback ports until this process exits."""
    return [reserve_port() for _ in range(count)]


def share_reservations(ports: Iterable[int]) -> list[int]:
    """Return descriptors that keep `ports` reserved for as long as a child process has them open.

    A port that another process has reserved is left out.
    """
    return [_held[port] for port in ports if port in _held or _try_lock(port)]


def _try_reserve(port: int) -> bool:
    if not _try_lock(port):
        return False
    try:
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            # Connections in TIME_WAIT do not prevent a server from listening, so ignore them here
            # too.
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            for probe in (tcp, udp):
                probe.bind(("127.0.0.1", port))
            tcp.listen()
    except OSError:
        os.close(_held.pop(port))
        return False
    return True


def _try_lock(port: int) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as lock:
        try:
            lock.bind(f"\0neurocache-port-{port}")
        except OSError:
            return False
        _held[port] = lock.detach()
    return True


def _forget_after_fork() -> None:
    """Close inherited locks in a forked child, so that reservations do not outlive the parent."""
    for descriptor in _held.values():
        os.close(descriptor)
    _held.clear()


os.register_at_fork(after_in_child=_forget_after_fork)
