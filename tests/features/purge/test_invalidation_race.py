"""Invalidation that races with a fetch. Source: RFC 9111 section 4.4."""

from __future__ import annotations

import asyncio
import threading
import time
from pathlib import Path

import pytest

from neuro.engine.cache.purge_rule import Selector, SelectorKind, parse_selector
from neuro.engine.http.dates import format_date
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

FRESH = b"Cache-Control: max-age=600"


@pytest.mark.parametrize("reader", [(), (b"Cookie: session=bob",)])
async def test_a_response_from_before_a_change_is_not_kept(
    edge: Edge, origin: ScriptedOrigin, until: Until, reader: tuple[bytes, ...]
) -> None:
    go_on = asyncio.Event()
    comments = [b"first"]

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        if request.method == b"POST":
            comments.append(await request.read_body())
            await request.respond(b"thanks")
            return
        said = b", ".join(comments)
        if len(comments) == 1:
            await go_on.wait()
        await request.respond(said, FRESH)

    before = asyncio.create_task(edge.get(b"/page", *reader))
    await until(lambda: origin.counts[b"/page"] == 1)
    assert (await edge.request(b"POST", b"/page", body=b"second")).status == 200
    # The author's next request must neither wait for the old response nor get it later.
    assert (await edge.get(b"/page")).body == b"first, second"
    go_on.set()
    # Its own response, or the one stored since.
    assert (await before).body in (b"first", b"first, second")
    assert (await edge.get(b"/page")).body == b"first, second"


@pytest.mark.parametrize(
    ("method", "status", "expected"),
    [
        (b"MOVE", b"204 No Content", b"new"),
        (b"COPY", b"201 Created", b"new"),
        (b"MOVE", b"403 Forbidden", b"old"),
        (b"POST", b"204 No Content", b"old"),
    ],
)
async def test_move_destination_is_invalidated(
    edge: Edge, origin: ScriptedOrigin, method: bytes, status: bytes, expected: bytes
) -> None:
    """WebDAV clients save files this way. Source: RFC 4918 section 10.3."""
    versions = iter((b"old", b"new"))

    @origin.on(b"/file")
    async def give(request: OriginRequest) -> None:
        await request.respond(next(versions), FRESH)

    @origin.on(b"/file.tmp")
    async def move(request: OriginRequest) -> None:
        await request.respond(b"", status=status)

    await edge.get(b"/file")
    await edge.request(method, b"/file.tmp", b"Destination: http://site.test/file")
    assert (await edge.get(b"/file")).body == expected


async def test_object_revalidated_during_a_pending_purge_is_purged(
    start_edge: StartEdge, origin: ScriptedOrigin, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Operators purge content that has changed under the same ETag."""
    text = [b"old"]

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        # Different each time.
        date = b"Date: " + format_date(int(time.time()) - len(origin.requests))
        lines = (b"Cache-Control: no-cache", b'ETag: "same"', date)
        is_known = request.get(b"if-none-match") is not None
        await request.respond(
            b"" if is_known else text[0], *lines, status=b"304" if is_known else b"200"
        )

    async with start_edge(origin.url, data_dir=tmp_path) as edge:
        log, has_written = edge.service.purger._log, threading.Event()
        append = log.append
        monkeypatch.setattr(log, "append", lambda *words: has_written.wait(60) and append(*words))
        for _ in range(2):
            assert (await edge.get(b"/page")).body == b"old"
        text[0] = b"new"
        page = Selector(SelectorKind.URL, b"http://site.test/page")
        purging = asyncio.create_task(edge.service.purger.purge([page], is_soft=False, actor=""))
        await asyncio.sleep(0)
        await edge.get(b"/page")
        has_written.set()
        await purging
        assert (await edge.get(b"/page")).body == b"new"


LONG_PATH = "/a/" + "x" * 300


@pytest.mark.slow
@pytest.mark.parametrize("is_revalidation", [False, True], ids=["200", "304"])
@pytest.mark.parametrize("is_soft", [False, True], ids=["hard", "soft"])
async def test_only_a_matching_purge_during_a_fetch_prevents_storing(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    tmp_path: Path,
    is_soft: bool,
    is_revalidation: bool,
) -> None:
    cases = [
        ("url", f"https://site.test{LONG_PATH}", True),
        ("url", "http://site.test/a/", False),
        ("prefix", "http://site.test/a/", True),
        ("prefix", f"http://site.test{LONG_PATH}", True),
        ("prefix", "http://site.test/b/", False),
        ("host", "site.test", True),
        ("host", "site.tes", False),
        ("tag", "two", True),
        ("tag", "three", False),
        ("all", "", True),
    ]
    path, selectors = LONG_PATH.encode(), list[Selector]()

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        lines = (b'ETag: "1"', b"Surrogate-Key: one two", b"Vary: Accept-Language")
        if not selectors:
            await request.respond(b"body", b"Cache-Control: no-cache", *lines)
            return
        await edge.service.purger.purge([selectors.pop()], is_soft=is_soft, actor="")
        body, status = (b"", b"304") if request.get(b"if-none-match") else (b"body", b"200")
        await request.respond(body, FRESH, *lines, status=status)

    async with start_edge(origin.url, data_dir=tmp_path) as edge:
        for kind, text, matches in cases:
            await edge.service.purger.purge([parse_selector("all", "")], is_soft=False, actor="")
            if is_revalidation:
                await edge.get(path)
            selectors.append(parse_selector(kind, text))
            reply = await edge.get(path)
            assert (reply.body, b"=304" in reply.cache_status) == (b"body", is_revalidation)
            assert (b"; hit" in (await edge.get(path)).cache_status) != matches, (kind, text)


@pytest.mark.parametrize(("group", "fetch_count"), [(b'"cart"', 2), (b'"other"', 1)])
async def test_group_invalidation_applies_to_a_fetch_without_a_response_yet(
    edge: Edge, origin: ScriptedOrigin, group: bytes, fetch_count: int
) -> None:
    origin.gives(b"/change", b"", b"Cache-Group-Invalidation: " + group)

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        if origin.counts[b"/page"] == 1:
            await edge.request(b"POST", b"/change", body=b"x")
        await request.respond(b"body", FRESH, b'Cache-Groups: "cart"')

    for _ in range(3):
        assert (await edge.get(b"/page")).body == b"body"
    assert origin.counts[b"/page"] == fetch_count
