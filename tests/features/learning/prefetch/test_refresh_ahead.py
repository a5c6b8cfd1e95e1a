"""A running edge refreshes only the objects that clients are likely to request."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any

import pytest

from neuro.engine.settings import PredictionSettings
from tests.support.edge import Edge, Reply, StartEdge
from tests.support.prefetch import OWN
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import DEADLINE_S, wait_for

TTL_S = 3


def background_requests(origin: ScriptedOrigin, target: bytes) -> list[Any]:
    return [
        request
        for request in origin.requests
        if request.target == target and request.get(OWN[0]) == OWN[1]
    ]


def serve_pages(origin: ScriptedOrigin, *targets: bytes, lines: tuple[bytes, ...] = ()) -> None:
    """Serve pages with an ETag, and respond to revalidations with 304."""
    for target in targets:

        async def respond(request: OriginRequest) -> None:
            known = request.get(b"if-none-match") == b'"1"'
            tags = (b'ETag: "1"', b"Cache-Control: max-age=%d" % TTL_S, *lines)
            if known:
                head = b"".join(line + b"\r\n" for line in tags)
                await request.send(b"HTTP/1.1 304 Not Modified\r\n" + head + b"\r\n")
            else:
                await request.respond(b"page", *tags)

        origin.on(target)(respond)


async def visit(edge: Edge, target: bytes, seconds: float, *lines: bytes) -> list[bytes]:
    """Send 10 requests/s on one connection and return each Cache-Status."""
    found = []
    client = await edge.connect()
    until_s = time.monotonic() + seconds
    while time.monotonic() < until_s:
        client.send(b"GET", target, lines)
        found.append((await client.read()).cache_status)
        await asyncio.sleep(0.1)
    client.close()
    return found


async def visit_until(edge: Edge, target: bytes, is_done: Callable[[Reply], object]) -> list[Reply]:
    """Send 10 requests/s until a response satisfies `is_done`, and return all responses."""
    responses = [await edge.get(target)]
    async with asyncio.timeout(DEADLINE_S):
        while not is_done(responses[-1]):
            await asyncio.sleep(0.1)
            responses.append(await edge.get(target))
    return responses


def is_prefetched(response: Reply) -> bool:
    return b"; hit" in response.cache_status and b"detail=prefetched" in response.cache_status


@pytest.mark.slow
async def test_popular_page_is_refreshed_before_it_expires(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    serve_pages(origin, b"/popular", b"/private")
    async with start_edge(origin.url, prediction=PredictionSettings()) as edge:
        responses = await visit_until(edge, b"/popular", is_prefetched)
        await wait_for(lambda: edge.prediction.describe()["refresh"]["confirmed"])
        state = edge.prediction.describe()
    assert b"fwd=uri-miss" in responses[0].cache_status
    requested = background_requests(origin, b"/popular")
    assert 1 <= len(requested) < len(responses)
    for request in requested:
        assert request.get(b"if-none-match") == b'"1"'
        assert request.get(b"cookie") is None
        assert request.get(b"x-forwarded-for") != b"127.0.0.1"
    miss_count = sum(b"; hit" not in response.cache_status for response in responses)
    assert len(origin.requests) <= miss_count + len(requested)
    assert state["refresh"]["fetched_bytes"] == 0


@pytest.mark.slow
async def test_polled_feeds_are_refreshed_after_they_have_expired(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    validated, plain = ([b"/%b/%d" % (kind, n) for n in range(4)] for kind in (b"etag", b"plain"))
    serve_pages(origin, *validated)
    for target in plain:
        origin.gives(target, b"feed", b"Cache-Control: max-age=%d" % TTL_S)
    waiting = {*validated, *plain}
    async with start_edge(origin.url, prediction=PredictionSettings()) as edge:
        for _ in range(12):
            for target in (*validated, *plain):
                if is_prefetched(await edge.get(target)):
                    waiting.discard(target)
            if not waiting.issuperset(validated) and not waiting.issuperset(plain):
                break
            await asyncio.sleep(2.4 * TTL_S)  # Beyond the reach of a refresh at expiry.
        else:
            pytest.fail(f"never refreshed in time: {waiting}")
        await wait_for(lambda: edge.service.learning.agent.status()[1].chosen.successes > 0)


@pytest.mark.slow
async def test_a_page_that_has_changed_is_there_before_its_next_client(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    count = 0

    @origin.on(b"/blog")
    async def respond(request: OriginRequest) -> None:
        nonlocal count
        count += 1
        tag = b'ETag: "%d"' % count
        await request.respond(b"news %d" % count, tag, b"Cache-Control: max-age=%d" % TTL_S)

    async with start_edge(origin.url, prediction=PredictionSettings()) as edge:
        responses = await visit_until(edge, b"/blog", is_prefetched)
    assert responses[-1].body > b"news 1"


@pytest.mark.slow
async def test_ineligible_objects_are_not_refreshed(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    serve_pages(origin, b"/cookie", lines=(b"Vary: Cookie",))
    serve_pages(origin, b"/always", lines=(b"Cache-Control: no-cache",))
    serve_pages(origin, b"/stale", lines=(b"Cache-Control: stale-while-revalidate=60",))
    paths = (b"/cookie", b"/always", b"/stale")
    async with start_edge(origin.url, prediction=PredictionSettings()) as edge:
        await asyncio.gather(*(visit(edge, path, TTL_S, b"Cookie: a=b") for path in paths))
    assert not [request for request in origin.requests if request.get(OWN[0]) is not None]


@pytest.mark.slow
async def test_rejected_background_requests_do_not_affect_clients(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        lines = (b"Cache-Control: max-age=%d" % TTL_S,)
        if request.get(OWN[0]) is not None:
            await request.respond(b"no", *lines, b"Retry-After: 60", status=b"429 Busy")
        else:
            await request.respond(b"page", *lines)

    async with start_edge(origin.url, prediction=PredictionSettings()) as edge:
        await visit_until(edge, b"/a", lambda _: background_requests(origin, b"/a"))
        await visit(edge, b"/a", TTL_S / 2)
        assert (await edge.get(b"/a")).body == b"page"
        (pace,) = edge.prediction.describe()["queue"]["origins"]
    assert len(background_requests(origin, b"/a")) == 1
    assert pace["paused_for_s"] > 30
