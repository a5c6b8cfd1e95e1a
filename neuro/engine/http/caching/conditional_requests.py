"""Entity tags and validation. Wraps entity_tag.zig and validation.zig in zig/src/http/caching."""

from __future__ import annotations

from typing import cast

from neuro.engine.http.headers import Headers
from neuro.native import call_caching_rule


def stored_etag(fields: Headers) -> bytes | None:
    """Return the entity tag of a response that has exactly one valid ETag."""
    return cast("bytes | None", call_caching_rule("entity_tag_of", fields))


def weakly_equal(one: bytes, other: bytes) -> bool:
    """Compare two entity tags, ignoring `W/`."""
    return cast("bool", call_caching_rule("are_weakly_equal", one, other))


def strongly_equal(one: bytes, other: bytes) -> bool:
    """Whether two entity tags are equal and not weak."""
    return cast("bool", call_caching_rule("are_strongly_equal", one, other))


def not_modified_fields(stored: Headers) -> Headers:
    """Return the headers of a 304 for a stored response."""
    return cast("Headers", call_caching_rule("not_modified_headers", stored))
