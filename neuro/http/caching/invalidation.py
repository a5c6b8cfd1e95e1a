"""Invalidation by unsafe requests. Wraps zig/src/http/caching/invalidation.zig."""

from __future__ import annotations

from typing import NamedTuple, cast
from urllib.parse import urlsplit

from neuro.http.headers import Headers
from neuro.native import call_caching_rule


class Invalidation(NamedTuple):
    """The absolute URIs and the cache groups that a response invalidates.

    With `is_redirected`, the request was not executed, so only its exact URL is affected.
    """

    uris: tuple[bytes, ...]
    groups: tuple[bytes, ...]
    is_redirected: bool


def find_invalidation(
    method: bytes, target_uri: bytes, request: Headers, status: int, response: Headers
) -> Invalidation:
    """Return what a response invalidates, which is nothing for a safe method or an error."""
    return Invalidation(
        *call_caching_rule("find_invalidation", method, target_uri, request, status, response)
    )


def find_current_etag(method: bytes, status: int, response: Headers) -> bytes | None:
    """Return the strong ETag that the target has after an unsafe request, if the response says."""
    return cast("bytes | None", call_caching_rule("current_entity_tag", method, status, response))


def same_origin_uri(base: bytes, reference: bytes) -> bytes | None:
    """Resolve a URI reference against `base`, or return None if it has another origin."""
    return cast("bytes | None", call_caching_rule("resolve_same_origin", base, reference))


def origin_of(target_uri: bytes) -> bytes:
    """Return the scheme and authority, which scope a cache group (RFC 9875 section 2.1)."""
    parts = urlsplit(target_uri.decode("latin-1"))
    return f"{parts.scheme}://{parts.netloc}".encode("latin-1")
