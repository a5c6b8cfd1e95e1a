"""The response to a GET or HEAD from a stored one. Wraps zig/src/http/caching/reply.zig."""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.abi import calls
from neuro.abi.records import ReplyPart, ReplySource
from neuro.engine.http.headers import Headers

if TYPE_CHECKING:
    from neuro.engine.cache.http_messages import CacheRequest, StoredResponse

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
    parts: tuple[ReplyPart, ...]


def build_reply(
    request: CacheRequest, stored: StoredResponse, now_s: int, cache_status: bytes = b"hit"
) -> Reply:
    """Apply the request's preconditions and ranges, and add Age and Cache-Status."""
    source = ReplySource(stored.status, stored.fields, stored.born_s, stored.whole_length)
    boundary = secrets.token_hex(_BOUNDARY_BYTES).encode("ascii")
    reply = calls.build_reply(request.method, request.fields, source, now_s, boundary)
    headers = Headers((*reply.headers, (b"Cache-Status", b"NeuroCache; " + cache_status)))
    return Reply(reply.status, headers, reply.offset, reply.length, reply.parts)
