"""Concurrent downloads while each new slice has to evict another object."""

from __future__ import annotations

import asyncio

import pytest

from tests.soak.stress.workloads.range_files import OBJECT_BYTES_MAX, SLICE_BYTES
from tests.support.edge import MIB, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

BODY = bytes(range(256)) * 200
FILE_COUNT = 800
"""The cache is full after about 500 files."""
ABORTED_MAX = 20
"""A slice is occasionally evicted before the second client has read it."""


@pytest.mark.slow
async def test_waiting_client_gets_the_whole_shared_response_in_a_full_cache(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    @origin.on(b"/file")
    async def respond(request: OriginRequest) -> None:
        # With a new ETag in each response, a second request cannot complete a download.
        etag = b'ETag: "%d"' % len(origin.requests)
        await request.respond(BODY, etag, b"Cache-Control: max-age=600", b"Accept-Ranges: bytes")

    aborted_count = 0
    async with start_edge(
        origin.url, arena_bytes=32 * MIB, slice_bytes=SLICE_BYTES, object_bytes_max=OBJECT_BYTES_MAX
    ) as edge:
        for number in range(FILE_COUNT):
            replies = await asyncio.gather(*(edge.get(b"/file?%d" % number) for _ in range(2)))
            assert all(reply.body == BODY for reply in replies if reply.is_whole)
            aborted_count += sum(not reply.is_whole for reply in replies)
            assert aborted_count <= ABORTED_MAX
