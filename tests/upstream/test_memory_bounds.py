"""Tests that buffered bodies are bounded separately from requests that only wait."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from neuro.errors import UpstreamBusy
from neuro.upstream.request import UpstreamRequest
from tests.upstream.upstream_fixtures import (
    CALM,
    OK,
    fetch,
    get,
    make_pool,
    pieces,
)
from tests.waiting import wait_for

LONG = b"HTTP/1.1 200 OK\r\nContent-Length: 1000000\r\n\r\nbegun"
EVENTS = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\nevent\n\n"


@pytest.fixture(autouse=True)
def one_body(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("neuro.upstream.pool.BODIES_MAX", 1)
    monkeypatch.setattr("neuro.upstream.pool.BODY_WAITERS_MAX", 1)
    monkeypatch.setattr("neuro.upstream.pool.PREEMPT_INTERVAL_S", 0.01)
    monkeypatch.setattr("neuro.upstream.slow_client_timeout.DAWDLE_S", 0.0)


async def test_long_bodies_take_turns_and_short_ones_pass_them(origin: Any) -> None:
    for response in (LONG, LONG, LONG, OK):
        origin.says(response)
    pool = make_pool(origin)
    first = await pool.fetch(get())
    others = [asyncio.create_task(pool.fetch(get())) for _ in range(2)]
    (refused,), (waiting,) = await asyncio.wait(others, return_when=asyncio.FIRST_COMPLETED)
    assert "for large bodies" in str(refused.exception())
    assert await fetch(pool) == (200, b"hello", True)
    assert not waiting.done()
    assert await first.read() == b"begun"  # and no more: it loses its place
    second = await waiting
    assert pool.stats.taken_from_clients == 1
    second.close()
    pool.close()
    await wait_for(lambda: pool.read_stats()["connections_open"] == 0)


async def test_a_long_upload_waits_before_it_is_begun(origin: Any) -> None:
    origin.says(LONG)
    pool = make_pool(origin, timeouts=replace(CALM, queue_ms=10))
    first = await pool.fetch(get())
    lines = [(b"Host", b"o"), (b"Transfer-Encoding", b"chunked")]
    with pytest.raises(UpstreamBusy, match="for large bodies"):
        await pool.fetch(UpstreamRequest(b"PUT", b"/", lines, pieces(b"x")))
    assert origin.connection_count == 1
    first.close()
    pool.close()


async def test_of_live_streams_that_pile_up_the_slowest_go(origin: Any) -> None:
    origin.says(EVENTS)
    pool = make_pool(origin)
    streams = [await pool.fetch(get()) for _ in range(4)]
    for stream in streams[:3]:
        await stream.read()  # its client has the turn from now on
    await wait_for(lambda: pool.read_stats()["connections_open"] <= 2)
    assert pool.stats.taken_from_clients == 2
    for stream in streams:
        stream.close()
    pool.close()
