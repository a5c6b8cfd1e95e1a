"""Port assignment for a local cluster: the default ports or free ones, and conflict reporting."""

from __future__ import annotations

import contextlib
import socket
from typing import Final

from neuro.config.sections.cluster import CONTENT_PORT_OFFSET
from neuro.testbed.cluster_state import NodeState
from neuro.testbed.errors import PortsTaken
from neuro.testbed.port_reservation import reserve_port, reserve_ports
from neuro.util.port_owner import find_port_owner

EDGE_BASE: Final = 8079
CLIENT_BASE: Final = 3000
RAFT_BASE: Final = 7000
ADMIN_BASE: Final = 9000
ORIGIN_PORT: Final = 9000


def plan_default(count: int) -> list[NodeState]:
    """Return the states of nodes 1 to `count`, with NeuroCache's default ports."""
    return [
        NodeState(
            id=node,
            edge=EDGE_BASE + node,
            client=CLIENT_BASE + node,
            raft=RAFT_BASE + node,
            admin=ADMIN_BASE + node,
            content=RAFT_BASE + CONTENT_PORT_OFFSET + node,
        )
        for node in range(1, count + 1)
    ]


def plan_free(count: int) -> list[NodeState]:
    """Return the states of nodes 1 to `count`, with newly reserved free ports."""
    ports = iter(reserve_ports(5 * count))
    return [
        NodeState(node, next(ports), next(ports), next(ports), next(ports), next(ports))
        for node in range(1, count + 1)
    ]


def check_free(nodes: list[NodeState], *, origin_port: int) -> None:
    """Verify that all ports the cluster needs are free.

    Raises:
        PortsTaken: The message lists each port in use, its purpose and the process that owns it.
    """
    wanted = [(origin_port, "the demo origin")] if origin_port else []
    for node in nodes:
        names = ["edge", "client", "raft", "admin", "content"]
        wanted += [(getattr(node, name), f"{name} of node {node.id}") for name in names]
    taken = [_describe(port, purpose) for port, purpose in wanted if not _is_free(port)]
    if taken:
        raise PortsTaken(
            "ports already in use: " + "; ".join(taken),
            hint="stop the other process, or use `--auto-ports` to pick free ports",
        )


def prefer_port(port: int) -> int:
    """Return `port` if it is free, and otherwise a newly reserved one."""
    # A browser would reach another program that listens only on the IPv6 address of localhost.
    with contextlib.suppress(OSError), socket.create_connection(("::1", port), timeout=1):
        return reserve_port()
    return port if _is_free(port) else reserve_port()


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
            probe.listen(1)
        except OSError:
            return False
    return True


def _describe(port: int, purpose: str) -> str:
    owner = find_port_owner(port)
    return f"{port} ({purpose}){f' by {owner}' if owner else ''}"
