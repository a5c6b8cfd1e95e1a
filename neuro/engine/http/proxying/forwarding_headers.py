"""Forwarding headers. Wraps the functions in zig/src/http/proxying."""

from __future__ import annotations

from typing import cast

from neuro.native import call_caching_rule


def is_client_claim(name: bytes) -> bool:
    """Whether a client must not send this header, at least in a request that uses the cache."""
    return cast("bool", call_caching_rule("is_client_claim", name))
