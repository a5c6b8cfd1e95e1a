"""The implicit tags of responses with an application's tag header (`site.purge.tag_header`).

They give purges the effect that the application expects from a Varnish ban.
zig/src/rules/origin/response_rules.zig adds them when it translates that header to `Surrogate-Key`.
"""

from __future__ import annotations


def make_all_tag(request_header: bytes) -> bytes:
    """Return the tag of all responses that can be purged with this request header."""
    return b"neurocache:all:" + request_header


def make_overflow_tag(request_header: bytes) -> bytes:
    """Return the tag of responses that lost tags. Every purge with this header includes it."""
    return b"neurocache:overflow:" + request_header
