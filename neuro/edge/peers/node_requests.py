"""The peer header of requests that Python sends: for objects, key lists and the access log.

zig/src/http/peer_protocol.zig defines the header.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, NamedTuple

from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers

PEER_HEADER: Final = b"NeuroCache-Peer"
POPULAR_KEYS_PATH: Final = b"/popular-keys"
ACCESS_LOG_PATH: Final = b"/access-log"
REQUEST_HISTORY_PATH: Final = b"/request-history"

Operation = Literal["object", "control"]


def format_peer_header(operation: Operation, node: int, position: int = 0) -> bytes:
    """Return the value of the peer header for a request from `node`."""
    return f"{operation} {node} {position} 0 https 0 {ANONYMOUS_ADDRESS}".encode("ascii")


class Sender(NamedTuple):
    """The node that has sent a request, and the position that the receiver must have reached."""

    node: int
    position: int


def parse_peer_header(headers: Headers) -> Sender:
    """Return the sender of a request on the peer port, whose header the engine has validated."""
    _, node, position, *_ = headers.get_all(PEER_HEADER.lower())[0].split()
    return Sender(int(node), int(position))


def parse_result(headers: Headers) -> tuple[bytes, bytes]:
    """Return the result of a peer's response, and the peer's public URL, which may be empty."""
    result, _, public_url = (headers.get_single(PEER_HEADER.lower()) or b"").partition(b" ")
    return result, public_url
