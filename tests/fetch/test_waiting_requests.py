"""Requests that wait in the engine for another request's fetch."""

from __future__ import annotations

import asyncio

from tests.nodes.edge import Origin, OriginRequest, poll_until, run_edge

CLIENT_COUNT = 20


async def test_requests_collapse_again_after_their_fetch_is_invalidated(origin: Origin) -> None:
    resume = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await resume.wait()
        await request.respond(b"old", b"Cache-Control: max-age=600")

    async with run_edge(origin.url) as edge:
        replies = asyncio.gather(*(edge.get(b"/a") for _ in range(CLIENT_COUNT)))
        await poll_until(
            lambda: (edge.count("requests"), origin.counts[b"/a"]) == (CLIENT_COUNT, 1)
        )
        origin.gives(b"/a", b"new", b"Cache-Control: max-age=600")
        await edge.request(b"DELETE", b"/a")
        resume.set()
        assert [reply.body for reply in await replies].count(b"new") >= CLIENT_COUNT - 1
        assert [request.method for request in origin.requests] == [b"GET", b"DELETE", b"GET"]
