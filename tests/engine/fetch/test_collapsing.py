"""Requests that wait in the engine for another request's fetch."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from neuro.abi import calls
from neuro.engine.settings import EdgeLimits
from tests.engine.engine_driver import listen_settings
from tests.support.edge import Edge, poll_until, run_edge

if TYPE_CHECKING:
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

CLIENT_COUNT = 20
FRESH = b"Cache-Control: max-age=600"
THREADS = listen_settings(port=0, thread_count=4)


async def store_expired(edge: Edge, origin: ScriptedOrigin, directives: bytes = b"public") -> None:
    """Store `/a`, so that its waiters do not start to fetch after 3 s as those of a cold key do."""
    origin.gives(b"/a", b"old", b"Cache-Control: max-age=1, " + directives, b"Age: 9", b'ETag: "1"')
    assert b"stored" in (await edge.get(b"/a")).cache_status


def hold_response(origin: ScriptedOrigin, status: bytes = b"200 OK") -> asyncio.Event:
    resume = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await resume.wait()
        await request.respond(b"new", FRESH, status=status)

    return resume


def count_waiters(edge: Edge) -> int | None:
    return calls.count_waiters(edge.service.engine, b"http://site.test/a")


@pytest.mark.parametrize(
    ("directives", "status", "expected"),
    [
        (b"public", b"200 OK", (200, b"new")),
        (b"stale-if-error=600", b"500 Error", (200, b"old")),
        (b"public", b"malformed", (200, b"old")),
        (b"must-revalidate", b"malformed", (504, b"The")),
    ],
)
async def test_waiters_on_all_threads_share_one_response_or_failure(
    origin: ScriptedOrigin, directives: bytes, status: bytes, expected: tuple[int, bytes]
) -> None:
    async with run_edge(origin.url, listen=THREADS) as edge:
        await store_expired(edge, origin, directives)
        resume = hold_response(origin, status)
        replies = asyncio.gather(*(edge.get(b"/a") for _ in range(CLIENT_COUNT)))
        await poll_until(lambda: count_waiters(edge) == CLIENT_COUNT - 1)
        resume.set()
        assert {(reply.status, reply.body[:3]) for reply in await replies} == {expected}
        assert (origin.counts[b"/a"], count_waiters(edge)) == (2, None)


async def test_last_waiter_is_served_after_the_other_clients_have_left(
    origin: ScriptedOrigin,
) -> None:
    async with run_edge(origin.url, listen=THREADS) as edge:
        await store_expired(edge, origin)
        resume = hold_response(origin)
        clients = [await edge.connect() for _ in range(3)]
        for count, client in enumerate(clients):
            client.send(b"GET", b"/a")
            await poll_until(lambda: count_waiters(edge) == count)  # noqa: B023
        for client in clients[:2]:
            client.close()
        await poll_until(lambda: (count_waiters(edge), edge.count("background_tasks")) == (1, 1))
        resume.set()
        assert ((await clients[2].read()).body, origin.counts[b"/a"]) == (b"new", 2)
        clients[2].close()


async def test_waiters_fetch_separately_after_their_deadline(origin: ScriptedOrigin) -> None:
    async with run_edge(origin.url, limits=EdgeLimits(collapse_wait_ms=50)) as edge:
        await store_expired(edge, origin)
        resume = hold_response(origin)
        replies = asyncio.gather(*(edge.get(b"/a") for _ in range(CLIENT_COUNT)))
        await poll_until(lambda: origin.counts[b"/a"] == 1 + CLIENT_COUNT)
        resume.set()
        assert {reply.body for reply in await replies} == {b"new"}


@pytest.mark.slow
async def test_hung_fetch_of_a_cold_key_does_not_block_its_waiters(origin: ScriptedOrigin) -> None:
    resume = hold_response(origin)
    async with run_edge(origin.url, listen=THREADS) as edge:
        first = asyncio.ensure_future(edge.get(b"/a"))
        await poll_until(lambda: origin.counts[b"/a"] == 1)
        origin.gives(b"/a", b"other", FRESH)
        replies = await asyncio.gather(*(edge.get(b"/a") for _ in range(CLIENT_COUNT)))
        assert {reply.body for reply in replies} == {b"other"}
        resume.set()
        assert (await first).body == b"new"


async def test_requests_collapse_again_after_their_fetch_is_invalidated(
    origin: ScriptedOrigin,
) -> None:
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
