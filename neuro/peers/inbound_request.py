"""A question of another node, in the shape in which the engine hands over a client's request.

Owns the type and how it is made of a request head. The rest of the edge answers it like any other;
only the fetcher looks at `question` and `asker`, so that no question is passed on twice.
"""

from __future__ import annotations

import functools
import ipaddress
import itertools
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.cache.key import OBJECT_PATH, object_key
from neuro.engine.internal_request_info import RequestInfo
from neuro.native import remove_dot_segments
from neuro.peers.protocol import (
    CLIENT,
    OPERATION_HEADER,
    OTHERWISE,
    OWN_FIELDS,
    POSITION,
    REQUESTER_HEADER,
    RULES,
    SCHEME,
    parse_operation,
)
from neuro.peers.selection import PeerRequestKind

if TYPE_CHECKING:
    from neuro.http.headers import Header, Headers

NODE_ID_MAX: Final = 65_535
_DIGITS_MAX: Final = 20
# Requests of the engine have numbers of 64 bits that begin at 1; a node never counts up to here.
_numbers = itertools.count(1 << 62)


class PeerRequestError(ValueError):
    """A request that is not a question of a node."""


@dataclass(slots=True, kw_only=True)
class PeerRequest(RequestInfo):
    """The other fields of RequestEvent as well, then what only a peer's request has."""

    request: int
    headers: list[Header]
    is_object_api: bool
    operation: PeerRequestKind
    position: int  # in the log of purges
    rules_digest: bytes  # of the asking node's rules for the site
    has_implicit_vary: bool = False  # asks for another answer than the page
    content_length: int | None = None
    has_body: bool = False
    expects_continue: bool = False
    is_stale_hit: bool = False
    is_upgrade: bool = False
    is_relayed: bool = True  # the node that asks has dropped what its client may not claim
    peer_is_loopback: bool = False
    peer_port: int = 0
    received_ms: int = 0
    serial: int = 0


def parse_peer_request(
    method: bytes, target: bytes, fields: Headers, *, node: int, address: str
) -> PeerRequest:
    """A request head as a question; its site's key is put in by whoever knows the site.

    Args:
        node: whose certificate the connection shows; 0 where there are none.
        address: as whom an origin is asked, if the question names no client.

    Raises:
        PeerRequestError: it is none, or another node's.
    """
    operation = parse_operation(fields.get_single(OPERATION_HEADER.lower()))
    requester = fields.get_single(REQUESTER_HEADER.lower()) or b""
    authority = fields.get_single(b"host")
    if method != b"GET" or operation is None or authority is None or not target.startswith(b"/"):
        raise PeerRequestError("not a peer request: this port serves only other cluster nodes")
    if not requester.isdigit() or not 0 < int(requester) <= NODE_ID_MAX:
        raise PeerRequestError(
            f"missing or invalid node ID in the {REQUESTER_HEADER.decode()} header"
        )
    if node and int(requester) != node:
        raise PeerRequestError(f"node {node} sent a request with the ID of node {int(requester)}")
    position = fields.get_single(POSITION.lower()) or b"0"
    if not position.isdigit() or len(position) > _DIGITS_MAX:
        raise PeerRequestError(f"invalid purge log position in the {POSITION.decode()} header")
    is_object = target.startswith(OBJECT_PATH)
    return PeerRequest(
        request=next(_numbers),
        method=method,
        target=target if is_object else remove_dot_segments(target),
        authority=authority,
        key=object_key(target) if is_object else b"",
        headers=list(fields.without_set(OWN_FIELDS)),
        is_object_api=is_object,
        client_address=_client_of(fields.get_single(CLIENT.lower()), address),
        scheme=b"https" if fields.get_single(SCHEME.lower()) == b"https" else b"http",
        operation=operation,
        peer_node=int(requester),
        position=int(position),
        has_implicit_vary=OTHERWISE.lower() in fields,
        rules_digest=fields.get_single(RULES.lower()) or b"",
    )


def encode_peer_target(target: bytes, key: bytes) -> bytes:
    """Return the target with which a peer is sent the request for `key`.

    Between nodes, a path below /cache/ always names an object. A site's path below /cache/ is
    therefore sent with a leading dot segment, which the receiver removes.
    """
    is_ambiguous = target.startswith(OBJECT_PATH) and key != object_key(target)
    return b"/." + target if is_ambiguous else target


def peer_operation(facts: object) -> PeerRequest | None:
    """The question of a node behind a request; None: it is a client's."""
    return facts if isinstance(facts, PeerRequest) else None


def is_lookup(facts: object) -> bool:
    """Whether a node asks only for what is here."""
    return isinstance(facts, PeerRequest) and facts.operation is PeerRequestKind.LOOKUP


@functools.lru_cache(maxsize=1_024)
def _client_of(value: bytes | None, address: str) -> str:
    try:
        return str(ipaddress.ip_address((value or b"").decode("ascii")))
    except ValueError:
        return address
