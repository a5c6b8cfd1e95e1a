"""Which ports a local cluster uses, and who has them when they are taken.

Owns the plan: the product's own default ports, or free ones from the kernel.
"""

from __future__ import annotations

import socket
from typing import Final

from neuro.config.sections.cluster import CONTENT_PORT_OFFSET
from neuro.port_owner import find_port_owner
from neuro.testbed.errors import PortsTaken
from neuro.testbed.free_ports import reserve_ports
from neuro.testbed.state import NodeState

EDGE_BASE: Final = 8079
CLIENT_BASE: Final = 3000
RAFT_BASE: Final = 7000
ADMIN_BASE: Final = 9000
RELAY_BASE: Final = 17_000
ORIGIN_PORT: Final = 9000


def plan_default(count: int) -> list[NodeState]:
    """The ports that nodes 1, 2, ... have without any option."""
    return [
        NodeState(
            id=node,
            edge=EDGE_BASE + node,
            client=CLIENT_BASE + node,
            raft=RAFT_BASE + node,
            admin=ADMIN_BASE + node,
            relay=RELAY_BASE + node,
            content=RAFT_BASE + CONTENT_PORT_OFFSET + node,
        )
        for node in range(1, count + 1)
    ]


def plan_free(count: int) -> list[NodeState]:
    """Ports that nobody listens on now, and that the kernel gives to nobody by itself."""
    ports = iter(reserve_ports(6 * count))
    return [
        NodeState(
            node, next(ports), next(ports), next(ports), next(ports), next(ports), next(ports)
        )
        for node in range(1, count + 1)
    ]


def check_free(nodes: list[NodeState], *, origin_port: int, has_relays: bool) -> None:
    """Refuses ports that are taken.

    Raises:
        PortsTaken: with each of them, what it is for and who has it.
    """
    wanted = [(origin_port, "the demo origin")] if origin_port else []
    for node in nodes:
        names = ["edge", "client", "raft", "admin", "content", *(["relay"] if has_relays else [])]
        wanted += [(getattr(node, name), f"{name} of node {node.id}") for name in names]
    taken = [_describe(port, purpose) for port, purpose in wanted if not _is_free(port)]
    if taken:
        raise PortsTaken(
            "ports already in use: " + "; ".join(taken),
            hint="stop the other process, or use `--auto-ports` to pick free ports",
        )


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
