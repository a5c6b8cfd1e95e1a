"""Responses that an origin has compressed with its own dictionaries (RFC 9842)."""

from __future__ import annotations

import pytest

from tests.support.edge import StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH, read_site


@pytest.mark.parametrize("vary", [b"Accept-Encoding", b"Available-Dictionary"])
async def test_deltas_of_the_origin_are_cached_for_each_dictionary(
    origin: ScriptedOrigin, start_edge: StartEdge, vary: bytes
) -> None:
    @origin.on(b"/own")
    async def respond(request: OriginRequest) -> None:
        lines = FRESH, b"Content-Type: text/javascript", b"Vary: " + vary
        if b"dcz" in (request.get(b"accept-encoding") or b""):
            body = request.get(b"available-dictionary") or b""
            await request.respond(body, *lines, b"Content-Encoding: dcz")
        else:
            await request.respond(b"script " * 1_000, *lines, b'Use-As-Dictionary: match="/own"')

    async with start_edge(origin.url, rules=read_site('compression.encodings = ["zstd"]')) as edge:
        for _ in ("miss", "hit"):
            for digest in (b":YQ==:", b":Yg==:"):
                offer = b"Accept-Encoding: zstd, dcb, dcz", b"Available-Dictionary: " + digest
                delta = await edge.get(b"/own", *offer)
                assert (delta.get(b"content-encoding"), delta.body) == (b"dcz", digest)
            complete = await edge.get(b"/own", b"Accept-Encoding: zstd")
            assert complete.get(b"content-encoding") == b"zstd"
            assert complete.get(b"use-as-dictionary") == b'match="/own"'
    assert len(origin.requests) == 3
