"""The engine's fetches on behalf of the prefetcher, and its use of published hit counts."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import pytest

from neuro.abi.records import FetchOutcome
from neuro.engine.background_fetches import FetchResult
from neuro.engine.http.dates import format_date
from neuro.engine.learned_values import LearnedValues
from neuro.engine.settings import PredictionSettings, PrefetchParameters
from tests.support.edge import run_edge

if TYPE_CHECKING:
    from tests.support.edge import Edge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

KEY = b"http://site.test/a"
FRESH = b"Cache-Control: max-age=600"


async def prefetch(edge: Edge, key: bytes = KEY) -> FetchResult:
    started = edge.service.freshness.fetcher.fetch(key)
    return FetchResult() if started is None else await started


def read_times(edge: Edge) -> tuple[int, int]:
    pinned = edge.slab.acquire(KEY)
    assert pinned is not None
    times = pinned.born, pinned.expires
    pinned.release()
    return times


@pytest.mark.parametrize("size_bytes", [10, 700_000])
async def test_prefetch_reports_the_size_of_a_chunked_body(
    origin: ScriptedOrigin, size_bytes: int
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\n%b\r\nTransfer-Encoding: chunked\r\n\r\n" % FRESH)
        await request.send(b"%x\r\n%b\r\n0\r\n\r\n" % (size_bytes, bytes(size_bytes)))

    async with run_edge(origin.url) as edge:
        result = await prefetch(edge)
        assert (result.outcome, result.body_bytes) == (FetchOutcome.STORED, size_bytes)
        assert (await prefetch(edge)).outcome == FetchOutcome.SKIPPED
        statuses = [(await edge.get(b"/a")).cache_status for _ in range(2)]
    assert [b"detail=prefetched" in status for status in statuses] == [True, False]
    assert origin.counts[b"/a"] == 1


@pytest.mark.parametrize("status", [206, 404, 429, 503])
async def test_rejected_prefetch_is_reported_and_not_repeated(
    origin: ScriptedOrigin, status: int
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"no", FRESH, b"Retry-After: 7", status=b"%d No" % status)

    async with run_edge(origin.url) as edge:
        fetcher = edge.service.freshness.fetcher
        assert fetcher.needs_prefetch(KEY)
        assert (await prefetch(edge))[:3] == (FetchOutcome.FAILED, status, 7)
        assert edge.slab.acquire(KEY) is None
        assert not fetcher.needs_prefetch(KEY)


async def test_truncated_prefetch_fails(origin: ScriptedOrigin) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\n%b\r\nContent-Length: 700000\r\n\r\nx" % FRESH)
        request.writer.close()

    async with run_edge(origin.url) as edge:
        assert (await prefetch(edge)).outcome == FetchOutcome.FAILED


@pytest.mark.parametrize("suffix", [b" b", b"\xff", b" HTTP/1.1\r\nCookie: a"])
async def test_malformed_url_is_not_requested(origin: ScriptedOrigin, suffix: bytes) -> None:
    async with run_edge(origin.url) as edge:
        assert (await prefetch(edge, KEY + suffix)).outcome == FetchOutcome.SKIPPED
    assert not origin.requests


@pytest.mark.parametrize(("expiry_offset_s", "ttl_s"), [(0, 100), (1, 1_010)])
async def test_heuristic_ttl_follows_the_hits_of_the_same_lifetime(
    origin: ScriptedOrigin, expiry_offset_s: int, ttl_s: int
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        now_s = int(time.time())
        modified = b"Last-Modified: " + format_date(now_s - 10_100)
        await request.respond(b"a", b"Date: " + format_date(now_s), modified)

    prediction = PredictionSettings(PrefetchParameters(disabled=("refresh",)))
    async with run_edge(origin.url, prediction=prediction, adaptive_ttl=True) as edge:
        await edge.get(b"/a")
        born_s, expires_s = read_times(edge)
        learned = LearnedValues(edge.service.engine)
        learned.set_hit_count(KEY, 10**6, born_s - 10**6, expires_s + expiry_offset_s)
        refresh = edge.service.freshness.fetcher.revalidate(KEY)
        assert refresh is not None
        await refresh
        born_s, expires_s = read_times(edge)
    assert expires_s - born_s == ttl_s


async def test_refresh_is_skipped_if_the_url_has_begun_to_vary(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"page", FRESH, b"Vary: X-Theme")
    await edge.get(b"/a")
    assert edge.service.freshness.fetcher.revalidate(KEY) is None
