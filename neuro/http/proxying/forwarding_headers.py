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


def origin_request_fields(request: Headers, hop: Hop) -> Headers:
    """Return the request headers for the origin, with Via, CDN-Loop and X-Forwarded-*."""
    return cast("Headers", call_caching_rule("forward_request", request, hop))


def remove_own_hop(response: Headers) -> Headers:
    """Return the end-to-end headers of an origin's response, without Alt-Svc."""
    return cast("Headers", call_caching_rule("without_origin_hop", response))


def client_response_fields(response: Headers, cdn_id: bytes, minor_version: int = 1) -> Headers:
    """Return the headers of an origin's response for the client, with this proxy in Via."""
    return cast("Headers", call_caching_rule("forward_response", response, cdn_id, minor_version))


def name_client_side(
    fields: Headers, origin_url: str, origin_host: str | None, client_side: bytes
) -> Headers:
    """Replace references to the origin in Location, Content-Location and Refresh.

    Args:
        origin_host: The Host that the origin received, if it is not the client's.
        client_side: The scheme, `://` and the authority as the client wrote them.
    """
    host = None if origin_host is None else origin_host.encode()
    result = call_caching_rule("rewrite_locations", fields, origin_url.encode(), host, client_side)
    return cast("Headers", result)


def remove_base_path(fields: Headers, base_path: bytes, client_side: bytes) -> Headers:
    """Remove a route's base path from URLs in the response. Call `name_client_side` first."""
    return cast("Headers", call_caching_rule("remove_base_path", fields, base_path, client_side))
