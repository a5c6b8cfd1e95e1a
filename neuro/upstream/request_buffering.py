"""The beginning of a client's body, waited for before an origin is asked.

Owns how much of it must have come. A client that says much and sends little would otherwise hold a
connection to the origin for as long as it likes. Never reads on by itself: the rest is streamed.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.upstream.request import UpstreamRequest

GATHERED_BYTES: Final = 65_536
"""Nearly every form and API call as a whole. The engine hands over four times as much anyway."""


GATHERING_S: Final = 1.0
"""A client may want to hear the origin before it says more: after this the origin is asked."""


def has_long_upload(request: UpstreamRequest) -> bool:
    """Whether its body may be more than is gathered."""
    if request.body is None:
        return False
    length = request.body_length
    return length is None or length > GATHERED_BYTES


async def gather_upload(request: UpstreamRequest) -> AsyncIterator[bytes] | None:
    """The request's body, once it is here or as much as GATHERED_BYTES of it.

    Of a body without a length the first bytes are enough. One that awaits 100 (Continue) is asked
    for by the origin.

    Raises:
        NeuroCacheError: the client left.
    """
    body = request.body
    if body is None or request.expects_continue:
        return body
    enough_bytes = 1 if request.body_length is None else GATHERED_BYTES
    loop = asyncio.get_running_loop()
    until_s = loop.time() + GATHERING_S
    pieces: list[bytes] = []
    count = 0
    while count < enough_bytes:
        following = asyncio.ensure_future(_next_piece(body))
        following.add_done_callback(_hear)
        try:
            await asyncio.wait((following,), timeout=max(0.0, until_s - loop.time()))
        except asyncio.CancelledError:
            following.cancel()
            raise
        if not following.done():
            return _chain(pieces, following, body)
        data = following.result()
        if data is None:
            return _chain(pieces, None, None)
        pieces.append(data)
        count += len(data)
    return _chain(pieces, None, body)


async def _next_piece(body: AsyncIterator[bytes]) -> bytes | None:
    return await anext(body, None)


def _hear(following: asyncio.Future[bytes | None]) -> None:
    """Its failure is told by whoever reads on, if anybody does."""
    if not following.cancelled():
        following.exception()


async def _chain(
    pieces: list[bytes],
    following: asyncio.Future[bytes | None] | None,
    rest: AsyncIterator[bytes] | None,
) -> AsyncIterator[bytes]:
    while pieces:
        yield pieces.pop(0)
    if following is not None:
        data = await following  # cancelled with whoever waits for it
        if data is None:
            return
        yield data
    if rest is not None:
        async for data in rest:
            yield data
