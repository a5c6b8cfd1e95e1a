"""Ports for servers that have to be told one before they start: reserved until this process ends.

Owns the choice. Never listens on them: whoever is told the port does. A port that the kernel
chose (`bind` to 0) and that was closed again is free for anybody: the next outgoing connection or
`bind` to 0 of any process may be given it before the server starts, and a member of a group that
can not listen ends, after which a new group waits for it for ever. So ports come from below the
range that the kernel gives away, and a name in the abstract namespace of Unix sockets, which the
kernel keeps in the same network namespace as ports and forgets when the process ends, sees to it
that two processes that choose at the same time never choose the same.
"""

from __future__ import annotations

import os
import random
import socket
from pathlib import Path
from typing import Final

from neuro.testbed.errors import LocalClusterError

PORT_MIN: Final = 10_000
"""Below lie the ports that people and packages use: 3000, 5432, 8080, 9090."""
PORT_MAX: Final = 65_535
PORT_COUNT_MIN: Final = 2_000
"""A narrower gap beside the kernel's range could run dry in a long run of tests."""
ATTEMPT_COUNT_MAX: Final = 1_000
"""Even with nine ports in ten taken, this many chances all fail once in 10^45."""
_RANGE_FILE: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")
_held: dict[int, int] = {}  # port: descriptor, which only the end of the process closes


def choose_port_range(first: int, last: int) -> range:
    """The widest run of ports outside `first`..`last`, which the kernel gives away itself.

    Where there is none worth the name, all of them: the reservation still holds among tests.
    """
    below, above = range(PORT_MIN, first), range(max(last + 1, PORT_MIN), PORT_MAX + 1)
    widest = max(below, above, key=len)
    return widest if len(widest) >= PORT_COUNT_MIN else range(PORT_MIN, PORT_MAX + 1)


def reserve_port(following: int = 0) -> int:
    """A port that nobody uses on loopback, TCP nor UDP, and that no other test process gets.

    Args:
        following: so many behind it are reserved with it.

    Raises:
        LocalClusterError: none is free.
    """
    try:
        first, last = map(int, _RANGE_FILE.read_text(encoding="ascii").split())
    except OSError:
        first, last = 32_768, 60_999
    ports = choose_port_range(first, last)
    # Not `random`: a test that seeds it would make two processes walk the same way.
    rng = random.SystemRandom()
    for _ in range(ATTEMPT_COUNT_MAX):
        port = rng.choice(ports)
        row = range(port, port + following + 1)
        if all(each in ports and each not in _held and _try_reserve(each) for each in row):
            return port
    raise LocalClusterError(f"no free port found in {ports} after {ATTEMPT_COUNT_MAX} attempts")


def reserve_ports(count: int) -> list[int]:
    """So many, all different."""
    return [reserve_port() for _ in range(count)]


def _try_reserve(port: int) -> bool:
    mark = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        mark.bind(f"\0neurocache-port-{port}")
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            # A server's old connections in TIME_WAIT do not keep it from listening again.
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            for probe in (tcp, udp):
                probe.bind(("127.0.0.1", port))
            tcp.listen()
    except OSError:
        mark.close()
        return False
    _held[port] = mark.detach()
    return True


def _forget_after_fork() -> None:
    """A child does not own its parent's ports: it must not hold them longer than the parent."""
    for descriptor in _held.values():
        os.close(descriptor)
    _held.clear()


os.register_at_fork(after_in_child=_forget_after_fork)
