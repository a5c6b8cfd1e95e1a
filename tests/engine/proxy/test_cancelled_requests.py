"""Work that continues after a client cancels still counts against that client."""

from __future__ import annotations

import asyncio
import functools
from functools import partial

import pytest

from neuro.config.sites.access import LimitsConfig
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from tests.support.edge import Edge, StartEdge
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

SIZE = 8 << 20
SLICE = 65_536
FRESH = b"Cache-Control: max-age=600"


def site(in_flight_max: int, counts: str = "all") -> SiteConfig:
    limits = LimitsConfig(client_in_flight_max=in_flight_max, applies_to=counts)
    return SiteConfig(hosts=("site.test",), origins=(OriginEntry("http://unused"),), limits=limits)


async def request_and_cancel(edge: Edge, target: bytes, *lines: bytes) -> None:
    """Send a request and disconnect after the response headers."""
    client = await edge.connect()
    client.send(b"GET", target, lines)
    await client.read_head()
    client.close()


class Slow:
    """An origin path whose response does not finish until `go_on` is set."""

    def __init__(self, origin: ScriptedOrigin, *, begins: bool = True) -> None:
        self.go_on = asyncio.Event()
        self.begins = begins
        origin.on(b"/slow")(self.respond)
        origin.gives(b"/other", b"y", FRESH)

    async def respond(self, request: OriginRequest) -> None:
        head = b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n%s\r\n\r\n" % (SIZE, FRESH)
        respond = head + bytes(SIZE)
        begun = len(head) + 1_000 if self.begins else 0
        await request.send(respond[:begun])
        # A fill without readers is aborted after 2 s unless it gets 64 KiB/s.
        while self.begins and not self.go_on.is_set() and begun + SLICE < SIZE:
            await request.send(respond[begun : begun + SLICE])
            begun += SLICE
            await asyncio.sleep(0.2)
        await self.go_on.wait()
        await request.send(respond[begun:])


@pytest.mark.parametrize("begins", [False, True], ids=["no-head-yet", "body-on-its-way"])
@pytest.mark.slow
async def test_cancelled_request_counts_until_its_fetch_ends(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until, begins: bool
) -> None:
    """Otherwise a client could occupy the origin with any number of cancelled requests."""
    slow = Slow(origin, begins=begins)
    async with start_edge(origin.url, rules=site(2)) as edge:
        for count in (1, 2):
            client = await edge.connect()
            client.send(b"GET", b"/slow?%d" % count)
            await until(partial(lambda count: len(origin.requests) == count, count))
            if begins:
                await client.read_head()
            client.close()
        await until(lambda: edge.service.stats()["requests_in_flight"] == 0)
        assert (await edge.get(b"/other")).status == 429
        slow.go_on.set()
        await until(lambda: edge.slab.stats()["objects_live"] == 2)
        assert (await edge.get(b"/other")).status == 200
        assert b"hit" in (await edge.get(b"/slow?1")).cache_status


async def test_cancelled_peer_fetch_counts_until_it_ends(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    slow = Slow(origin)
    start = functools.partial(start_edge, rules=site(1))
    async with run_cluster(start, origin.url) as cluster:
        other = cluster.ranked(b"/slow")[1].edge
        await request_and_cancel(other, b"/slow")
        await until(lambda: other.service.stats()["requests_in_flight"] == 0)
        assert (await other.get(b"/other")).status == 429
        slow.go_on.set()
        await until(lambda: other.slab.stats()["objects_live"] == 1)
        assert (await other.get(b"/other")).status == 200


@pytest.mark.parametrize("counts", ["all", "misses"])
async def test_cancelled_slice_fetch_counts_until_it_ends(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until, counts: str
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/clip")
    async def respond(request: OriginRequest) -> None:
        first = int((request.get(b"range") or b"bytes=0-").partition(b"=")[2].partition(b"-")[0])
        lines = (FRESH, b'ETag: "1"', b"Content-Range: bytes %d-%d/%d")
        head = b"\r\n".join(lines) % (first, first + SLICE - 1, 40 * SLICE)
        status = b"HTTP/1.1 206 Partial Content\r\n"
        await request.send(status + head + b"\r\nContent-Length: %d\r\n\r\n" % SLICE)
        await request.send(bytes(10))
        if first:
            await go_on.wait()
        await request.send(bytes(SLICE - 10))

    origin.gives(b"/other", b"y", FRESH)
    async with start_edge(origin.url, rules=site(1, counts), slice_bytes=SLICE) as edge:
        assert (await edge.get(b"/clip", b"Range: bytes=0-9")).status == 206
        await until(lambda: edge.slab.stats()["objects_filling"] == 0)  # That fetch counts too.
        await request_and_cancel(edge, b"/clip", b"Range: bytes=%d-%d" % (SLICE, SLICE + 9))
        await until(lambda: edge.service.stats()["requests_in_flight"] == 0)
        assert (await edge.get(b"/other")).status == 429
        go_on.set()
        await until(lambda: edge.slab.stats()["objects_filling"] == 0)
        assert (await edge.get(b"/other")).status == 200


async def test_uncacheable_fetch_is_aborted_with_its_client(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    has_ended = asyncio.Event()

    @origin.on(b"/form")
    async def respond(request: OriginRequest) -> None:
        await request.wait_until_closed()
        has_ended.set()

    origin.gives(b"/other", b"y", FRESH)
    async with start_edge(origin.url, rules=site(1)) as edge:
        client = await edge.connect()
        client.send(b"POST", b"/form")
        await until(lambda: origin.counts[b"/form"] == 1)
        client.close()
        async with asyncio.timeout(30):
            await has_ended.wait()
        assert (await edge.get(b"/other")).status == 200
