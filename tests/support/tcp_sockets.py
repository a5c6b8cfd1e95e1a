"""The kernel's view of TCP sockets, including those that their process has closed."""

from __future__ import annotations

from pathlib import Path
from typing import NamedTuple


class TcpSocket(NamedTuple):
    """One row of /proc/net/tcp."""

    local_port: int
    remote_port: int
    is_established: bool
    unsent_bytes: int
    unread_bytes: int


def list_tcp_sockets() -> list[TcpSocket]:
    """Return all IPv4 TCP sockets of this network namespace."""
    sockets = []
    for line in Path("/proc/net/tcp").read_text().splitlines()[1:]:
        _, local, remote, state, queues, *_ = line.split()
        local_port, remote_port = (int(address[-4:], 16) for address in (local, remote))
        unsent, unread = (int(size, 16) for size in queues.split(":"))
        sockets.append(TcpSocket(local_port, remote_port, state == "01", unsent, unread))
    return sockets
