"""Forwarding headers. Wraps the functions in zig/src/http/proxying."""

from __future__ import annotations

from typing import NamedTuple, cast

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
    is_uncached: bool = False


def is_client_claim(name: bytes) -> bool:
    """Whether a client must not send this header, at least in a request that uses the cache."""
    return cast("bool", call_caching_rule("is_client_claim", name))
