"""Reads the messages that features exchange over the peer port, up to one size limit."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from neuro.edge.origins.client import UpstreamResponse
    from neuro.engine.client_exchange import ClientExchange

MESSAGE_BYTES_MAX: Final = 16 << 20


async def read_request(exchange: ClientExchange) -> bytes:
    """Return the body of a peer's request. Raises `ValueError` if it is too large."""
    return await _join(exchange.read_body())


async def read_reply(response: UpstreamResponse) -> bytes:
    """Read and close a peer's response. Raises `ValueError` if it is too large."""
    with response:
        return await _join(_read_chunks(response))


async def _read_chunks(response: UpstreamResponse) -> AsyncIterator[bytes]:
    while chunk := await response.read():
        yield chunk


async def _join(chunks: AsyncIterator[bytes]) -> bytes:
    body = bytearray()
    async for chunk in chunks:
        body += chunk
        if len(body) > MESSAGE_BYTES_MAX:
            raise ValueError(f"it is larger than {MESSAGE_BYTES_MAX} bytes")
    return bytes(body)
