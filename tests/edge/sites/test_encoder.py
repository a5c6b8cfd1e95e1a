"""The engine's encoders, checked against independent decoders."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from neuro.config.sites.rules import CompressionConfig
from tests.support.content_codings import CODINGS, DECODERS
from tests.support.edge import StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import TEXT, site

PIECES = (b"a", b"text " * 20_000, Random(1).randbytes(300_000))


@pytest.mark.parametrize("length", [None, 500_000, 1 << 40])
@pytest.mark.parametrize("coding", CODINGS)
async def test_everything_before_a_pause_of_the_origin_can_be_decoded(
    start_edge: StartEdge, origin: ScriptedOrigin, coding: bytes, length: int | None
) -> None:
    may_continue = asyncio.Semaphore(0)

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        framing = b"Connection: close" if length is None else b"Content-Length: %d" % length
        lines = (b"HTTP/1.1 200 OK", TEXT, b"Cache-Control: no-store", framing)
        await request.send(b"\r\n".join(lines) + b"\r\n\r\n")
        for piece in PIECES:
            await request.send(piece)
            await may_continue.acquire()

    rules = site(compression=CompressionConfig(encodings=(coding.decode(),)))
    async with start_edge(origin.url, rules=rules) as edge, asyncio.timeout(60):
        client, decode = await edge.connect(), DECODERS[coding]()
        client.send(b"GET", b"/", [b"Accept-Encoding: " + coding])
        await client.reader.readuntil(b"\r\n\r\n")
        for piece in PIECES:
            decoded = b""
            while len(decoded) < len(piece):
                chunk = await client.reader.readexactly(int(await client.reader.readline(), 16) + 2)
                decoded += decode(chunk[:-2]) + b"".join(iter(lambda: decode(b""), b""))
            assert decoded == piece
            may_continue.release()
        client.close()
