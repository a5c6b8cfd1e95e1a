"""The peer header of requests that Python sends: for objects, key lists and the access log.

zig/src/http/peer_protocol.zig defines the header.
"""

from __future__ import annotations

from typing import Final, Literal

from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS

PEER_HEADER: Final = b"NeuroCache-Peer"
POPULAR_KEYS_PATH: Final = b"/popular-keys"
ACCESS_LOG_PATH: Final = b"/access-log"

Operation = Literal["object", "control"]


def format_peer_header(operation: Operation, node: int, purge_position: int = 0) -> bytes:
    """Return the value of the peer header for a request from `node`."""
    return f"{operation} {node} {purge_position} 0 https 0 {ANONYMOUS_ADDRESS}".encode("ascii")
