"""Surrogate-Capability, and the surrogate keys of zig/src/http/caching/tags.zig."""

from __future__ import annotations

from typing import Final, cast

from neuro.http.headers import Header, Headers
from neuro.native import call_caching_rule

SURROGATE_CONTROL: Final = b"surrogate-control"
TAG_FIELDS: Final = (b"surrogate-key", b"cache-tag")
TAG_BYTES_MAX: Final[int] = call_caching_rule("tag_bytes_max")
CAPABILITY: Final = b'NeuroCache="Surrogate/1.0"'


def capability_line(request: Headers) -> Header:
    """Return Surrogate-Capability with this cache added to what the site's rules have set.

    Source: W3C Note "Edge Architecture Specification" 1.0, section 2.2.
    """
    known = request.combined(b"surrogate-capability")
    return (b"Surrogate-Capability", CAPABILITY if known is None else known + b", " + CAPABILITY)


def is_tag(text: bytes) -> bool:
    """Whether `text` is a valid surrogate key: visible ASCII without commas, and not too long."""
    return cast("bool", call_caching_rule("is_tag", text))


def parse_tags(fields: Headers) -> tuple[bytes, ...]:
    """Return the distinct tags in Surrogate-Key and Cache-Tag, in order."""
    return cast("tuple[bytes, ...]", call_caching_rule("parse_tags", fields))
