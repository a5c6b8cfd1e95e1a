"""The response to a GET or HEAD from a stored one. Wraps zig/src/http/caching/reply.zig."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.native import call_caching_rule

if TYPE_CHECKING:
    from neuro.engine.cache.http_messages import CacheRequest, StoredResponse
    from neuro.engine.http.headers import Headers

_BOUNDARY_BYTES: Final = 16


class Reply(NamedTuple):
    """A response head, and the bytes of the stored body that follow it.

    Attributes:
        length: The length of the response body, or None if it is not known yet.
        parts: For a multipart body: literal bytes, each followed by an offset and a length.
    """

    status: int
    fields: Headers
    offset: int
    length: int | None
    parts: tuple[tuple[bytes, tuple[int, int]], ...]


def build_reply(
    request: CacheRequest, stored: StoredResponse, now_s: int, cache_status: bytes = b"hit"
) -> Reply:
    """Apply the request's preconditions and ranges, and add Age and Cache-Status."""
    source = (stored.status, stored.fields, stored.born_s, stored.whole_length)
    boundary = secrets.token_hex(_BOUNDARY_BYTES).encode("ascii")
    status, headers, *body = call_caching_rule(
        "build_reply", request.method, request.fields, source, now_s, boundary
    )
    return Reply(status, headers.append(b"Cache-Status", b"NeuroCache; " + cache_status), *body)
