"""Invalidation that races with a fetch. Source: RFC 9111 section 4.4."""

from __future__ import annotations

import asyncio
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from neuro.cache.purge_rule import Selector, SelectorKind
from neuro.http.dates import format_date
from neuro.purge.log import LocalPurgeLog

FRESH = b"Cache-Control: max-age=600"


@pytest.mark.parametrize("reader", [(), (b"Cookie: session=bob",)])
async def test_a_response_from_before_a_change_is_not_kept(
    edge: Any, origin: Any, until: Any, reader: tuple[bytes, ...]
) -> None:
    go_on = asyncio.Event()
    comments = [b"first"]

    @origin.on(b"/page")
    async def respond(request: Any) -> None:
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
    edge: Any, origin: Any, method: bytes, status: bytes, expected: bytes
) -> None:
    """WebDAV clients save files this way. Source: RFC 4918 section 10.3."""
    versions = iter((b"old", b"new"))

    @origin.on(b"/file")
    async def give(request: Any) -> None:
        await request.respond(next(versions), FRESH)

    @origin.on(b"/file.tmp")
    async def move(request: Any) -> None:
        await request.respond(b"", status=status)

    await edge.get(b"/file")
    await edge.request(method, b"/file.tmp", b"Destination: http://site.test/file")
    assert (await edge.get(b"/file")).body == expected


@pytest.mark.parametrize("fast_path", [True, False], ids=["engine", "python"])
async def test_object_revalidated_during_a_pending_purge_is_purged(
    start_edge: Any, origin: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fast_path: bool
) -> None:
    """Operators purge content that has changed under the same ETag."""
    text = [b"old"]

    @origin.on(b"/page")
    async def respond(request: Any) -> None:
        # Different each time.
        date = b"Date: " + format_date(int(time.time()) - len(origin.requests))
        lines = (b"Cache-Control: no-cache", b'ETag: "same"', date)
        is_known = request.get(b"if-none-match") is not None
        await request.respond(
            b"" if is_known else text[0], *lines, status=b"304" if is_known else b"200"
        )

    log, has_written = LocalPurgeLog(tmp_path / "purges"), threading.Event()
    append = log.append
    monkeypatch.setattr(log, "append", lambda *words: has_written.wait(60) and append(*words))
    async with start_edge(origin.url, purge_log=log, fast_path=fast_path) as edge:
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
    log.close()
