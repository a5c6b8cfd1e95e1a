"""Surrogate keys. Wraps zig/src/http/caching/tags.zig."""

from __future__ import annotations

from typing import Final, cast

from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule

SURROGATE_CONTROL: Final = b"surrogate-control"
TAG_BYTES_MAX: Final[int] = call_caching_rule("tag_bytes_max")


def is_tag(text: bytes) -> bool:
    """Whether `text` is a valid surrogate key: visible ASCII without commas, and not too long."""
    return cast("bool", call_caching_rule("is_tag", text))


def parse_tags(fields: Headers) -> tuple[bytes, ...]:
    """Return the distinct tags in Surrogate-Key and Cache-Tag, in order."""
    return cast("tuple[bytes, ...]", call_caching_rule("parse_tags", fields))
