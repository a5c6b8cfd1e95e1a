"""Responses that are stored at the same time."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from tests.engine.engine_driver import listen_settings
from tests.support.edge import run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

ROUNDS = 30
VARIANT_COUNT = 8


@pytest.mark.slow
async def test_concurrent_variants_are_all_stored(origin: ScriptedOrigin) -> None:
    barrier = asyncio.Barrier(VARIANT_COUNT)

    async def respond(request: OriginRequest) -> None:
        await barrier.wait()
        lines = (b"Cache-Control: public, max-age=600", b"Vary: X-Theme")
        await request.respond(request.get(b"x-theme") or b"", *lines)

    themes = [b"%d" % number for number in range(VARIANT_COUNT)]
    async with run_edge(origin.url, listen=replace(listen_settings(), threads=4)) as edge:
        for path in (b"/%d" % number for number in range(ROUNDS)):
            origin.on(path)(respond)
            # Requests with credentials are never collapsed.
            requests = [(path, b"Authorization: a", b"X-Theme: " + theme) for theme in themes]
            await asyncio.gather(*(edge.get(*request) for request in requests))
            origin.gives(path, b"fetched again")
            assert [(await edge.get(*request)).body for request in requests] == themes
