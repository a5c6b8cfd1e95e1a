"""Forwarding headers and loop detection. Wraps the functions in zig/src/http/proxying."""

from __future__ import annotations

from typing import NamedTuple, cast

from neuro.http.headers import Headers
from neuro.native import call_caching_rule


class Hop(NamedTuple):
    """This proxy and the client of one request, as `Hop` in forwarding.zig."""

    cdn_id: bytes
    client_address: bytes
    scheme: bytes
    authority: bytes
    minor_version: int = 1
    origin_host: bytes | None = None
    is_relayed: bool = False
    trusts_forwarded_host: bool = False


def is_client_claim(name: bytes) -> bool:
    """Whether a client must not send this header, so that it is never forwarded from one."""
    return cast("bool", call_caching_rule("is_client_claim", name))


def is_rewritten(name: bytes) -> bool:
    """Whether the origin gets a different value of this header than the client sent, or none."""
    return cast("bool", call_caching_rule("is_rewritten", name))


def is_loop(request: Headers, cdn_id: bytes) -> bool:
    """Whether the request has already passed this proxy, or too many others."""
    return cast("bool", call_caching_rule("is_loop", request, cdn_id))


def max_forwards(request: Headers) -> int | None:
    """Return how many more proxies may forward the request, or None for any number."""
    return cast("int | None", call_caching_rule("max_forwards", request))


def remove_own_hop(response: Headers) -> Headers:
    """Return the end-to-end headers of an origin's response, without Alt-Svc."""
    return cast("Headers", call_caching_rule("without_origin_hop", response))
