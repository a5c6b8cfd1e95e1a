"""With a 10 GB file behind nginx, the origin sends only what clients request."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from neuro.engine.storage import ObjectStore
from neuro.server.reports.object_search import search_objects
from tests.support.edge import Edge, StartEdge, poll_until
from tests.support.nginx import Nginx, nginx, wait_for
from tests.support.node_process import read_nginx_log
from tests.support.waiting import Until

__all__ = ["nginx"]

pytestmark = [pytest.mark.needs("nginx"), pytest.mark.needs("curl")]

MIB = 1 << 20
SIZE = 10 << 30
MIDDLE = SIZE // 2 + 12_345
MARK = bytes(range(256)) * 4_096  # 1 MiB


@pytest_asyncio.fixture
async def edge(nginx: Nginx, start_edge: StartEdge) -> AsyncIterator[Edge]:
    video = nginx.folder / "www" / "fresh" / "clip.bin"
    with video.open("wb") as file:
        file.truncate(SIZE)
        file.seek(MIDDLE)
        file.write(MARK)
    await wait_for(nginx.port)
    async with start_edge(nginx.url, slice_bytes=MIB) as running:
        yield running


def sent_bytes(nginx: Nginx) -> int:
    """Return the body bytes sent, according to nginx's log."""
    lines = read_nginx_log(nginx.folder / "access.log", nginx.port)
    return sum(int(line.split('"')[2].split()[1]) for line in lines)


async def curl(edge: Edge, directory: Path, *args: str) -> bytes:
    """Run curl and return the body."""
    target = directory / "got"
    url = f"http://127.0.0.1:{edge.service.port}/fresh/clip.bin"
    process = await asyncio.create_subprocess_exec(
        "curl", "-sS", "-m", "60", "-H", "Host: site.test", "-o", str(target), *args, url
    )
    assert await process.wait() == 0
    return target.read_bytes()


async def test_a_megabyte_in_the_middle_costs_the_origin_two_slices(
    nginx: Nginx, edge: Edge, tmp_path: Path
) -> None:
    wanted = f"{MIDDLE}-{MIDDLE + MIB - 1}"
    assert await curl(edge, tmp_path, "-r", wanted) == MARK
    assert sent_bytes(nginx) == 2 * MIB
    assert await curl(edge, tmp_path, "-r", wanted) == MARK
    assert await curl(edge, tmp_path, "-r", f"{MIDDLE}-{MIDDLE + 9}") == MARK[:10]
    assert sent_bytes(nginx) == 2 * MIB
    assert len(await curl(edge, tmp_path, "-r", "-500")) == 500
    assert sent_bytes(nginx) <= 3 * MIB


async def test_a_video_is_found_as_one_object_that_is_as_fresh_as_its_origin_said(
    edge: Edge, tmp_path: Path
) -> None:
    await curl(edge, tmp_path, "-r", f"{MIDDLE}-{MIDDLE + MIB - 1}")
    store = ObjectStore(edge.slab)
    await poll_until(lambda: sum(1 for _ in store.scan()) == 3)  # the manifest and two slices
    found = await search_objects(store, "clip", int(time.time()))
    (row,) = found["rows"]
    assert (found["objects"], row["bytes"], row["is_variant"]) == (1, 2 * MIB, False)
    assert 0 < (row["ttl_s"] or 0) <= 600


async def test_clients_of_one_slice_share_one_fetch(nginx: Nginx, edge: Edge) -> None:
    lines = (b"Range: bytes=%d-%d" % (MIDDLE, MIDDLE + 99),)
    replies = await asyncio.gather(*(edge.get(b"/fresh/clip.bin", *lines) for _ in range(20)))
    assert {reply.body for reply in replies} == {MARK[:100]}
    assert sent_bytes(nginx) == MIB


async def test_aborted_download_fetches_only_a_little_read_ahead(
    nginx: Nginx, edge: Edge, until: Until
) -> None:
    client = await edge.connect(limit=65_536)
    client.send(b"GET", b"/fresh/clip.bin")
    reply = await client.read_head()
    assert (reply.status, reply.get(b"content-length")) == (200, b"%d" % SIZE)
    await client.reader.readexactly(3 * MIB)
    client.close()
    await until(lambda: edge.service.stats()["requests_in_flight"] == 0)
    # The socket buffers hold a few MB more than the client read.
    assert edge.service.stats()["bytes_sent"] < 64 * MIB


async def test_a_touched_file_is_another_version(nginx: Nginx, edge: Edge, tmp_path: Path) -> None:
    assert await curl(edge, tmp_path, "-r", "0-9") == bytes(10)
    video = nginx.folder / "www" / "fresh" / "clip.bin"
    with video.open("r+b") as file:
        file.seek(MIDDLE)
        file.write(MARK[::-1])
    os.utime(video, (1_700_000_000, 1_700_000_000))
    got = await curl(edge, tmp_path, "-r", f"{MIDDLE}-{MIDDLE + MIB - 1}")
    assert got == MARK[::-1]


async def test_parts_are_what_curl_makes_of_them(nginx: Nginx, edge: Edge, tmp_path: Path) -> None:
    got = await curl(edge, tmp_path, "-r", f"{MIDDLE}-{MIDDLE + 9},{MIDDLE + 300}-{MIDDLE + 309}")
    assert MARK[:10] in got
    assert MARK[300:310] in got
    assert got.count(b"Content-Range: bytes ") == 2
    assert sent_bytes(nginx) <= 2 * MIB
