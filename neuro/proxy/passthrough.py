"""An origin's response on its way to one client, without being stored.

Owns: the loop between the two sockets. The slower of them sets the pace: nothing is buffered beyond
READ_HIGH_BYTES on one side and WRITE_HIGH_BYTES on the other.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING

from neuro.errors import UpstreamError
from neuro.http.caching.conditional_requests import (
    is_not_modified,
    not_modified_fields,
)

if TYPE_CHECKING:
    from neuro.cache.request_outcome_types import Reply
    from neuro.http.headers import Headers
    from neuro.proxy.client_exchange import ClientExchange
    from neuro.rules.response_transform import BodySource

_log = logging.getLogger("neuro.edge")

DISCARD_BYTES_MAX = 65_536
"""An unwanted body is read up to here to keep its connection; beyond, closing is cheaper."""
DISCARD_S_MAX = 1.0
"""And for so long: a stream of events sends little and has no end."""


async def pass_response(
    exchange: ClientExchange,
    response: BodySource,
    fields: Headers,
    *,
    outcome: int,
    untold: Headers | None = None,
) -> None:
    """Answers with the response; a body that breaks off is cut for the client too.

    Args:
        untold: the client's fields, where the origin was asked without their preconditions.
    """
    head = response.head
    try:
        if untold is not None and head.status == 200 and _is_held(untold, fields):
            exchange.send_headers(304, not_modified_fields(fields), length=None, outcome=outcome)
            return
        if exchange.request.method == b"HEAD" or head.status in (204, 304):
            length = head.content_length if exchange.request.method == b"HEAD" else None
            exchange.send_headers(head.status, fields, length=length, outcome=outcome)
            await discard(response)
            return
        whole = None if head.content_length is None else response.take_whole()
        if whole is not None and len(whole) == head.content_length:
            exchange.send_bytes(head.status, fields, whole, outcome=outcome)
            return
        exchange.start(head.status, fields, length=head.content_length, outcome=outcome)
        while data := whole or await response.read():
            whole = None
            await exchange.write(data)
        if not exchange.is_finished:
            exchange.finish()
    except UpstreamError as error:
        _log.info("origin response interrupted", extra={"reason": str(error)})
        exchange.abort()
    finally:
        response.close()


def _is_held(request: Headers, response: Headers) -> bool:
    """Whether the client has this response already: its tag says so, which needs no clock."""
    return b"if-none-match" in request and is_not_modified(request, response, 0, 0)


async def relay_entry(
    exchange: ClientExchange, reply: Reply, body: BodySource, *, outcome: int
) -> None:
    """Answers with a reply whose bytes come from another node's body instead of the slab."""
    try:
        is_head = exchange.request.method == b"HEAD"
        if is_head or reply.status in (204, 304) or reply.length == 0:
            exchange.send_headers(reply.status, reply.fields, length=reply.length, outcome=outcome)
            return
        whole = None if reply.length is None or reply.parts else body.take_whole()
        if whole is not None and reply.length is not None:
            piece = whole[reply.offset : reply.offset + reply.length]
            exchange.send_bytes(reply.status, reply.fields, piece, outcome=outcome)
            return
        exchange.start(reply.status, reply.fields, length=reply.length, outcome=outcome)
        position, end = 0, None if reply.length is None else reply.offset + reply.length
        while data := await body.read():
            first = max(0, reply.offset - position)
            piece = data[first : None if end is None else max(0, end - position)]
            position += len(data)
            if piece:
                await exchange.write(piece)
        if not exchange.is_finished:
            exchange.finish()
    except UpstreamError as error:
        _log.info("peer response interrupted", extra={"reason": str(error)})
        exchange.abort()
    finally:
        body.close()


async def discard(response: BodySource) -> None:
    """Reads a short body to its end, so that the connection stays usable."""
    read_bytes = 0
    try:
        async with asyncio.timeout(DISCARD_S_MAX):
            while read_bytes <= DISCARD_BYTES_MAX and (data := await response.read()):
                read_bytes += len(data)
    except (UpstreamError, TimeoutError):
        return
    finally:
        response.close()
