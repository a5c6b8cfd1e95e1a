"""Entity tags and validation. Wraps entity_tag.zig and validation.zig in zig/src/http/caching."""

from __future__ import annotations

from typing import cast

from neuro.http.caching.cache_control import DEFAULT_TARGETS
from neuro.http.headers import Header, Headers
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


def validators_of(stored: Headers, now_s: int) -> list[Header]:
    """Return the preconditions that revalidate a stored response; empty if it has no validator."""
    return list(call_caching_rule("preconditions", stored, now_s))


def is_not_modified(request: Headers, stored: Headers, now_s: int, received_s: int) -> bool:
    """Whether a GET or HEAD for a stored 2xx gets a 304. `received_s` replaces a missing Date."""
    return cast("bool", call_caching_rule("is_not_modified", request, stored, now_s, received_s))


def not_modified_fields(stored: Headers) -> Headers:
    """Return the headers of a 304 for a stored response."""
    return cast("Headers", call_caching_rule("not_modified_headers", stored))


def may_update(stored: Headers, response: Headers, now_s: int) -> tuple[bool, str]:
    """Return whether a 304 identifies the stored response, and the reason code."""
    return cast("tuple[bool, str]", call_caching_rule("may_update", stored, response, now_s))


def merge_fields(
    stored: Headers, update: Headers, targets: tuple[bytes, ...] = DEFAULT_TARGETS
) -> Headers:
    """Return the stored headers, updated with those of a newer response."""
    return cast("Headers", call_caching_rule("merge", stored, update, targets))


def matches_head(stored: Headers, stored_length: int | None, head: Headers) -> bool:
    """Whether a 200 to HEAD describes the stored response, so that it may update it."""
    return cast("bool", call_caching_rule("matches_head", stored, stored_length, head))
