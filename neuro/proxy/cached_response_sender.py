"""Sending of cached responses through the engine, including multipart range responses.

The headers and byte ranges have already been chosen by `neuro.cache.cached_reply_builder`.
"""

from __future__ import annotations

import secrets
from typing import TYPE_CHECKING, Final

from neuro.http.content.ranges import Span, make_frame

if TYPE_CHECKING:
    from neuro.cache.request_outcome_types import Reply
    from neuro.http.headers import Headers
    from neuro.proxy.client_exchange import ClientExchange

_BODILESS = frozenset((204, 304))
_BOUNDARY_BYTES: Final = 16  # Random, so that content cannot be crafted to contain it.


def frame_reply(reply: Reply) -> tuple[list[bytes | Span], Headers, int | None]:
    """Lay out the body of a cached response, adding multipart framing if it has several ranges.

    Returns:
        The body as literal bytes and spans of the cached object, the headers, and the body length.
    """
    if not reply.parts:
        return [Span(reply.offset, reply.length or 0)], reply.fields, reply.length
    frame = make_frame(
        [(content_range, span.length) for content_range, span in reply.parts],
        reply.fields.get(b"content-type"),
        secrets.token_hex(_BOUNDARY_BYTES).encode("ascii"),
    )
    items: list[bytes | Span] = []
    for head, (_, span) in zip(frame.heads, reply.parts, strict=True):
        items += (head, span)
    items.append(frame.tail)
    return items, reply.fields.replace(b"Content-Type", frame.media_type), frame.length


def send_reply(exchange: ClientExchange, reply: Reply, handle: int, *, outcome: int) -> None:
    """Send a response whose body is in the cached object `handle`, which may still be filling.

    The caller must keep the object pinned until this returns.

    Raises:
        ClientGone: The client has disconnected.
    """
    if reply.status in _BODILESS or reply.length == 0:
        exchange.send_headers(reply.status, reply.fields, length=reply.length, outcome=outcome)
    elif not reply.parts:
        exchange.send_object(
            handle,
            reply.status,
            reply.fields,
            length=reply.length,
            offset=reply.offset,
            outcome=outcome,
        )
    else:
        items, headers, length = frame_reply(reply)
        exchange.start(reply.status, headers, length=length, outcome=outcome)
        for item in items:
            if isinstance(item, bytes):
                exchange.put(item)
            else:
                exchange.put_object(handle, item.offset, item.length)
        exchange.finish()
