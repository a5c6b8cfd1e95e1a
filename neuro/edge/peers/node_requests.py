"""The peer header of requests that Python sends: for uploaded objects and the access log.

zig/src/http/peer_protocol.zig defines the header.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal

from neuro.engine.internal_request_info import ANONYMOUS_ADDRESS

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers

PEER_HEADER: Final = b"NeuroCache-Peer"
DOWNLOAD_PATH: Final = b"/object-version"
"""A request for one version of an uploaded object, which may be only staged."""
ACCESS_LOG_PATH: Final = b"/access-log"

Operation = Literal["object", "control"]


def format_peer_header(operation: Operation, node: int, position: int = 0) -> bytes:
    """Return the value of the peer header for a request from `node`."""
    return f"{operation} {node} {position} 0 https 0 {ANONYMOUS_ADDRESS}".encode("ascii")


def parse_position(headers: Headers) -> int:
    """Return the position that a peer's request requires. The engine has validated its header."""
    _, _, position, *_ = headers.get_all(PEER_HEADER.lower())[0].split()
    return int(position)


def parse_result(headers: Headers) -> tuple[bytes, bytes]:
    """Return the result of a peer's response, and the peer's public URL, which may be empty."""
    result, _, public_url = (headers.get_single(PEER_HEADER.lower()) or b"").partition(b" ")
    return result, public_url
