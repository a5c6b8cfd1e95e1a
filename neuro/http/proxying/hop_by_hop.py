"""Hop-by-hop headers (RFC 9110 section 7.6.1). Wraps zig/src/http/hop_by_hop.zig."""

from __future__ import annotations

from typing import cast

from neuro.http.headers import Headers
from neuro.native import call_caching_rule


def remove_hop_by_hop(fields: Headers) -> Headers:
    """Return the end-to-end headers, without those that Connection lists."""
    return cast("Headers", call_caching_rule("remove_hop_by_hop", fields))
