"""The range of node IDs, and the default ports that depend on them."""

from __future__ import annotations

from typing import Final

NODE_ID_MAX: Final = 65_535
"""Highest node ID. The peer protocol and the replicated commands have 16 bits for it."""
CLIENT_PORT_BASE: Final = 3_000
"""The `base` of the port on which a node serves the KV store."""
_PORTS_PER_RANGE: Final = 255


def derive_port(base: int, node: int) -> int:
    """Return `base` plus the node ID. From ID 256, the ports repeat, so ranges never overlap."""
    return base + 1 + (node - 1) % _PORTS_PER_RANGE
