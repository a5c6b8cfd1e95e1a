"""The engine's background fetches of the kinds `check` and `download`, and their reports."""

from __future__ import annotations

import asyncio
import gzip
from typing import TYPE_CHECKING

import pytest

from neuro.abi.records import FetchOutcome, Finding
from neuro.config.sites.rules import CompressionConfig
from neuro.engine.background_fetches import DOWNLOAD_BYTES_MAX
from neuro.engine.http.headers import Headers
from neuro.features.freshness.sending.pause import is_rejection
from tests.features.freshness.checked_edge import (
    BASE,
    BROWSER,
    PAGE,
    CheckedEdge,
    run_checked_edge,
)
from tests.support.edge import run_edge
from tests.support.peer_cluster import run_cluster

if TYPE_CHECKING:
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

COMPRESSION = CompressionConfig(encodings=("zstd", "br", "gzip"))
OLD, NEW = b"old " * 1_000, b"new " * 1_000


@pytest.mark.parametrize("directives", [b"max-age=600", b"max-age=0, must-revalidate"])
async def test_check_is_sent_in_any_state_and_reports_its_finding(
    origin: ScriptedOrigin, directives: bytes
) -> None:
    lines = PAGE[0], b"Cache-Control: " + directives, b'ETag: "1"'
    async with run_checked_edge(origin.url) as edge:
        for body, status, outcome, finding in (
            (OLD, b"200 OK", FetchOutcome.STORED, Finding.UNKNOWN),
            (OLD, b"200 OK", FetchOutcome.STORED, Finding.UNCHANGED),
            (NEW, b"200 OK", FetchOutcome.STORED, Finding.CHANGED),
        ):
            origin.gives(b"/a", body, *lines, status=status)
            result, fetched = await edge.check(b"/a"), await edge.next_fetched()
            assert result.outcome == outcome
            assert (fetched.key, fetched.report.handle, fetched.finding) == (
                BASE + b"/a",
                result.handle,
                finding,
            )
            assert fetched.report.is_background
            assert bool(fetched.report.born_s) == (finding != Finding.UNKNOWN)


@pytest.mark.parametrize(
    ("status", "line", "is_withdrawn"),
    [
        (404, PAGE[1], True),
        (301, b"Location: /b", True),
        (200, b"Cache-Control: private", True),
        (200, b"Set-Cookie: a=b\r\n" + PAGE[1], True),
        (410, PAGE[1], True),
        (401, PAGE[1], False),
        (403, PAGE[1], False),
        (429, PAGE[1], False),
        (503, PAGE[1], False),
    ],
)
async def test_check_removes_all_variants_only_of_a_page_that_is_no_longer_public(
    origin: ScriptedOrigin, status: int, line: bytes, is_withdrawn: bool
) -> None:
    origin.gives(b"/a", OLD, *PAGE)
    async with run_checked_edge(origin.url, compression=COMPRESSION) as edge:
        await edge.compare(b"/a")
        await edge.get(b"/a")
        await edge.next_fetched()
        origin.gives(b"/a", NEW, PAGE[0], line, status=b"%d X" % status)
        result = await edge.check(b"/a")
        assert (*result[:2], result.is_withdrawn) == (FetchOutcome.FAILED, status, is_withdrawn)
        assert ((await edge.next_fetched()).finding == Finding.CHANGED) == is_withdrawn
        assert (await edge.get(b"/a")).body == (NEW if is_withdrawn else OLD)


@pytest.mark.slow
async def test_engine_and_watcher_agree_which_statuses_need_a_confirmation(
    origin: ScriptedOrigin,
) -> None:
    async with run_checked_edge(origin.url) as edge:
        for status in range(400, 505):
            origin.gives(b"/a", OLD, *PAGE)
            await edge.check(b"/a")
            origin.gives(b"/a", NEW, *PAGE, status=b"%d X" % status)
            await edge.check(b"/a")
            was_kept = edge.has(b"/a")
            await edge.check(b"/a", is_confirming=True)
            assert (was_kept and not edge.has(b"/a")) == is_rejection(status), status


@pytest.mark.parametrize(
    ("status", "line", "location", "reason"),
    [
        (200, PAGE[1], b"", ""),
        (301, b"Location: ORIGIN/b", BASE + b"/b", "background_fetch_rejected"),
        (302, b"Location: /" + b"b" * 3_000, b"", "background_fetch_rejected"),
        (200, b"Cache-Control: private", b"", "private"),
        (200, b"Set-Cookie: a=b\r\n" + PAGE[1], b"", "set-cookie"),
    ],
    ids=["stored", "moved", "long-location", "private", "cookie"],
)
async def test_check_reports_why_its_response_was_not_stored(
    origin: ScriptedOrigin, status: int, line: bytes, location: bytes, reason: str
) -> None:
    line = line.replace(b"ORIGIN", origin.url.encode())
    origin.gives(b"/a", NEW, PAGE[0], line, status=b"%d X" % status)
    async with run_checked_edge(origin.url) as edge:
        result = await edge.check(b"/a")
    assert (result.location, result.reason) == (location, reason)


async def test_check_sends_no_validators(origin: ScriptedOrigin) -> None:
    etag = b'ETag: "1"'
    origin.gives(b"/a", OLD, *PAGE, etag, b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT")
    async with run_checked_edge(origin.url) as edge:
        await edge.check(b"/a")
        await edge.check(b"/a")
    assert not origin.requests[-1].get(b"if-modified-since")
    assert not origin.requests[-1].get(b"if-none-match")


@pytest.mark.parametrize(
    ("framing", "rest"),
    [
        (b"Content-Length: 0", b""),
        (b"Transfer-Encoding: chunked", b"0\r\n\r\n"),
        (b"Connection: close", b""),
        (b"Content-Encoding: gzip\r\nContent-Length: 20", gzip.compress(b"")),
    ],
    ids=["length", "chunked", "close", "gzip"],
)
async def test_empty_response_replaces_a_page_only_when_it_is_confirmed(
    origin: ScriptedOrigin, framing: bytes, rest: bytes
) -> None:
    origin.gives(b"/a", OLD, *PAGE)
    async with run_checked_edge(origin.url) as edge:
        await edge.compare(b"/a")

        @origin.on(b"/a")
        async def _(request: OriginRequest) -> None:
            await request.send(b"\r\n".join((b"HTTP/1.1 200 OK", *PAGE, framing, b"", b"")))
            if framing.endswith(b"chunked"):
                await asyncio.sleep(0.03)  # The engine would otherwise buffer the whole response.
            await request.send(rest)
            if framing.endswith(b"close"):
                request.writer.close()

        result = await edge.check(b"/a")
        assert (result.outcome, result.is_empty, result.is_withdrawn) == (FetchOutcome.FAILED, 1, 0)
        assert (await edge.next_fetched()).finding == Finding.UNKNOWN
        assert (await edge.get(b"/a", BROWSER)).body == OLD
        assert (await edge.check(b"/a", is_confirming=True)).outcome == FetchOutcome.STORED
        assert (await edge.get(b"/a", BROWSER)).body != OLD
        assert (await edge.check(b"/a")).outcome == FetchOutcome.STORED


async def test_client_confirms_the_empty_response_to_a_revalidation(origin: ScriptedOrigin) -> None:
    lines = PAGE[0], b"Cache-Control: max-age=10, stale-while-revalidate=600"
    origin.gives(b"/a", OLD, *lines, b"Age: 20")
    async with run_checked_edge(origin.url) as edge:
        await edge.get(b"/a")
        await edge.next_fetched()
        origin.gives(b"/a", b"", *lines)
        assert (await edge.get(b"/a")).body == OLD
        assert (await edge.next_fetched()).finding == Finding.UNKNOWN
        reply = await edge.get(b"/a")
        assert reply.body == b"" and b"fwd=stale" in reply.cache_status


async def test_check_replaces_a_stored_404(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", OLD, *PAGE, status=b"404 Not Found")
    async with run_checked_edge(origin.url) as edge:
        await edge.get(b"/a", BROWSER)
        await edge.next_fetched()
        origin.gives(b"/a", OLD, *PAGE)
        assert (await edge.compare(b"/a")).finding == Finding.CHANGED
        assert (await edge.get(b"/a", BROWSER)).status == 200
    assert origin.counts[b"/a"] == 2


@pytest.mark.parametrize("was_requested", [False, True])
async def test_one_check_serves_all_browsers_and_leaves_no_old_variant(
    origin: ScriptedOrigin, was_requested: bool
) -> None:
    offers = BROWSER, b"Accept-Encoding: gzip, deflate, br", b"Accept-Encoding: gzip, deflate"
    origin.gives(b"/a", OLD, *PAGE)
    async with run_checked_edge(origin.url, compression=COMPRESSION) as edge:
        for offer in (*offers, b"Accept-Encoding: identity") * was_requested:
            await edge.get(b"/a", offer)
            await edge.next_fetched()
        origin.gives(b"/a", NEW, *PAGE)
        await edge.compare(b"/a")
        for offer in offers:
            reply = await edge.get(b"/a", offer)
            assert b"; hit" in reply.cache_status
            assert gzip.decompress(reply.body) == NEW
        assert (await edge.get(b"/a")).body == NEW


@pytest.mark.slow
async def test_unrequested_pages_displace_nothing_and_are_evicted_first(
    origin: ScriptedOrigin,
) -> None:
    paths = [b"/page-%d-x" % number for number in range(500)]
    for path in paths:
        origin.gives(path, bytes(60_000), *PAGE)
    requested, listed, later = paths[:30], paths[30:400], paths[400:]
    async with run_checked_edge(origin.url, arena_bytes=16 << 20) as edge:
        for path in requested * 2:
            await edge.get(path, BROWSER)
        results = [await edge.check(path) for path in listed]
        stored = [*filter(edge.has, listed)]
        assert results[-1][:2] == (FetchOutcome.FAILED, 200)
        assert not results[-1].is_withdrawn
        assert len(stored) == sum(each.outcome == FetchOutcome.STORED for each in results) > 100
        for path in requested + stored:
            assert (await edge.check(path)).outcome == FetchOutcome.STORED
        for path in later:
            for _ in range(2):
                await edge.get(path, BROWSER)
        assert all(map(edge.has, requested))
        assert not all(map(edge.has, stored))


@pytest.mark.usefixtures("patient_peers")
async def test_only_the_owner_checks_at_the_origin(origin: ScriptedOrigin) -> None:
    async with run_cluster(run_edge, origin.url, count=2) as group:
        for count, body in enumerate((OLD, NEW), 1):
            origin.gives(b"/a", body, *PAGE)
            for node in group.ranked(b"/a"):
                assert (await CheckedEdge(node.edge).check(b"/a")).outcome == FetchOutcome.STORED
                assert (await node.edge.get(b"/a", BROWSER)).body == body
            assert origin.counts[b"/a"] == count


@pytest.mark.slow
async def test_reports_of_checks_are_not_rate_limited(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"a", PAGE[1])
    async with run_checked_edge(origin.url) as edge:
        for _ in range(600):
            await edge.compare(b"/a")


@pytest.mark.parametrize("size_bytes", [0, 700_000, DOWNLOAD_BYTES_MAX + 1])
async def test_download_bypasses_the_cache_and_is_bounded(
    origin: ScriptedOrigin, size_bytes: int
) -> None:
    origin.gives(b"/a", OLD, *PAGE)
    async with run_checked_edge(origin.url) as edge:
        await edge.get(b"/a")
        origin.gives(b"/a", bytes(size_bytes), *PAGE)
        started = edge.fetcher.download(BASE + b"/a", Headers([(b"If-None-Match", b'"1"')]))
        assert started is not None
        result = await started
        assert (await edge.get(b"/a")).body == OLD
    assert origin.requests[-1].get(b"if-none-match") == b'"1"'
    assert PAGE[0] in result.header_lines
    if size_bytes > DOWNLOAD_BYTES_MAX:
        assert result.outcome == FetchOutcome.FAILED
    else:
        assert (result.outcome, result.body) == (FetchOutcome.DOWNLOADED, bytes(size_bytes))
