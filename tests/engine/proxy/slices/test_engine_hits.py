"""Hits on sliced files are served over every protocol, and survive the loss of a slice."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

import pytest
import pytest_asyncio

from neuro.engine.cache.entry_meta import EntryMeta
from neuro.native import slice_key
from tests.engine.engine_driver import HOST, Client
from tests.engine.protocols.http2_client import Http2Client
from tests.engine.protocols.quic_client import QuicClient
from tests.engine.stalled_streams import NO_WINDOW, open_windows
from tests.support.certificates import make_certificate
from tests.support.edge import Edge, poll_until, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.video import MIB, SLICE, Video

CERTIFICATE = make_certificate(HOST)
Finish = Callable[[], tuple[int, bytes]]


def read_nonce(edge: Edge, key: bytes) -> int:
    manifest = edge.slab.acquire(key)
    assert manifest is not None
    nonce = EntryMeta.from_bytes(manifest.meta).slice_nonce
    manifest.release()
    return nonce


class Player:
    """A blocking client of one HTTP version. It reads a body only when it is told to."""

    def __init__(self, edge: Edge, version: int) -> None:
        self.edge = edge
        self.version = version
        self.key = f"{'https' if version == 3 else 'http'}://{HOST}/clip".encode()
        self.clients: list[Client | QuicClient] = []

    def begin(self, headers: dict[str, str], method: str = "GET") -> Finish:
        """Send a request, and return a function that reads the status and as much as arrives."""
        port = self.edge.service.port
        if self.version == 3:
            self.clients.append(quic := QuicClient(port))
            stream = quic.begin("/clip", *headers.items(), method=method)
            quic.pump(lambda: bool(quic.responses[stream].fields))
            return lambda: (quic.read(stream).status, quic.responses[stream].body)
        if self.version == 2:
            self.clients.append(http2 := Http2Client(port, settings=NO_WINDOW))
            stream = http2.send_request("/clip", *headers.items(), method=method)

            def finish_http2() -> tuple[int, bytes]:
                open_windows(http2, stream, 64 * MIB)
                response = http2.read_stream(stream)
                # The client decodes only the statuses of HPACK's static table.
                is_416 = response.status == -1 and b"\x03416" in response.heads[0]
                return 416 if is_416 else response.status, bytes(response.body)

            return finish_http2
        self.clients.append(http1 := Client(port, receive_bytes=SLICE))
        lines = [f"{name}: {value}" for name, value in headers.items()]
        http1.get("/clip", *lines, "Connection: close", method=method)
        return lambda: (http1.read_head().status, http1.read_rest())

    async def get(self, headers: dict[str, str], method: str = "GET") -> tuple[int, bytes]:
        finish = await asyncio.to_thread(self.begin, headers, method)
        return await asyncio.to_thread(finish)

    async def begin_hit(self) -> Finish:
        """Start a download that the engine serves, and leave it unread."""
        hits = self.edge.count("hits_native")
        finish = await asyncio.to_thread(self.begin, {})
        await poll_until(lambda: self.edge.count("hits_native") > hits)
        return finish

    async def fill(self, video: Video) -> list[bytes]:
        """Cache the file as a player does, and return the keys of its slices."""
        assert await self.get({"range": "bytes=0-"}) == (206, video.body)
        nonce = read_nonce(self.edge, self.key)
        slice_count = -(-video.length // SLICE)
        await poll_until(lambda: self.edge.slab.stats()["objects_live"] == 1 + slice_count)
        return [slice_key(self.key, nonce, number) or b"" for number in range(slice_count)]

    @property
    def long_bytes(self) -> int:
        """A length that does not fit into the buffers between the engine and this client."""
        return 8 * MIB if self.version == 1 else 10 * SLICE


@pytest_asyncio.fixture
async def edge(origin: ScriptedOrigin) -> AsyncIterator[Edge]:
    async with run_edge(origin.url, slice_bytes=SLICE) as running:
        yield running


@pytest_asyncio.fixture(params=[1, 2, 3], ids=["http1", "http2", "http3"])
async def player(edge: Edge, request: pytest.FixtureRequest) -> AsyncIterator[Player]:
    if request.param == 3:
        edge.service.engine.set_certificates([CERTIFICATE])
    made = Player(edge, request.param)
    yield made
    for client in made.clients:
        client.close()


async def test_every_kind_of_hit_is_served_without_python(
    origin: ScriptedOrigin, player: Player
) -> None:
    video = Video(origin, 3 * SLICE + 77)
    body = video.body
    await player.fill(video)
    slow_path = player.edge.count("slow_path")
    cases: list[tuple[dict[str, str], int, bytes]] = [
        ({"range": "bytes=70000-70099"}, 206, body[70_000:70_100]),
        ({"range": "bytes=65536-131071"}, 206, body[SLICE : 2 * SLICE]),
        ({"range": "bytes=65535-131072"}, 206, body[SLICE - 1 : 2 * SLICE + 1]),
        ({"range": "bytes=100000-"}, 206, body[100_000:]),
        ({"range": "bytes=-100"}, 206, body[-100:]),
        ({"range": f"bytes={len(body)}-"}, 416, b""),
        ({"range": "bytes=5-9", "if-range": '"v1"'}, 206, body[5:10]),
        ({"range": "bytes=5-9", "if-range": '"v0"'}, 200, body),
        ({"if-none-match": '"v1"'}, 304, b""),
        ({}, 200, body),
    ]
    for headers, status, expected in cases:
        assert await player.get(headers) == (status, expected), headers
    assert await player.get({}, "HEAD") == (200, b"")
    assert player.edge.count("slow_path") == slow_path
    assert len(video.ranges) == 1


@pytest.mark.slow
async def test_download_continues_when_a_slice_is_evicted(
    origin: ScriptedOrigin, player: Player
) -> None:
    video = Video(origin, player.long_bytes)
    keys = await player.fill(video)
    finish = await player.begin_hit()
    assert player.edge.slab.delete(keys[-3])
    assert await asyncio.to_thread(finish) == (200, video.body)
    assert len(video.ranges) == 2
    assert origin.requests[-1].get(b"if-range") == video.etag
    await poll_until(lambda: player.edge.slab.stats()["objects_live"] == 1 + len(keys))


@pytest.mark.parametrize("has_changed", [False, True])
@pytest.mark.slow
async def test_download_of_a_removed_file_continues_only_in_its_version(
    origin: ScriptedOrigin, player: Player, has_changed: bool
) -> None:
    video = Video(origin, player.long_bytes)
    body, keys = video.body, await player.fill(video)
    finish = await player.begin_hit()
    for key in (player.key, *keys):
        assert player.edge.slab.delete(key)
    video.version += has_changed
    _, received = await asyncio.to_thread(finish)
    assert body.startswith(received)
    assert (len(received) < len(body)) is has_changed
    assert player.edge.slab.stats()["objects_live"] == 0


async def test_hits_and_lookups_send_the_same_headers(origin: ScriptedOrigin, edge: Edge) -> None:
    Video(origin, 3 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-")
    await poll_until(lambda: edge.slab.stats()["objects_live"] == 4)
    # Two ranges need the full lookup, which merges them into the range of the plain hit.
    replies = [await edge.get(b"/clip", b"Range: bytes=" + text) for text in (b"5-", b"5-9,7-")]
    assert edge.count("hits_native") == 2
    hit, looked_up = (
        sorted(line for line in reply.lines if line[0] not in (b"Age", b"Cache-Status"))
        for reply in replies
    )
    assert hit == looked_up
    head = await edge.request(b"HEAD", b"/clip")
    assert head.get(b"content-length") == b"%d" % (3 * SLICE)


async def test_each_variant_is_served_from_its_own_slices(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    videos = {name: Video(origin, 2 * SLICE) for name in (b"de", b"en")}
    videos[b"en"].version = 2
    for video in videos.values():
        video.cache_control += b"\r\nVary: Accept-Language"

    @origin.on(b"/clip")
    async def respond(request: OriginRequest) -> None:
        await videos[request.require(b"accept-language")].respond(request)

    for hits in (0, 2):
        for name, video in videos.items():
            reply = await edge.get(b"/clip", b"Range: bytes=9-", b"Accept-Language: " + name)
            assert reply.body == video.body[9:]
        await poll_until(lambda: edge.slab.stats()["objects_live"] == 7)
        assert edge.count("hits_native") == hits


async def test_stale_file_is_served_while_one_request_revalidates(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 2 * SLICE)
    video.cache_control = b"max-age=60, stale-while-revalidate=600\r\nAge: 100"
    await edge.get(b"/clip", b"Range: bytes=0-")
    await poll_until(lambda: edge.slab.stats()["objects_live"] == 3)
    video.gate.clear()
    for _ in range(5):
        reply = await edge.get(b"/clip", b"Range: bytes=9-")
        assert reply.body == video.body[9:]
        assert b"detail=stale-while-revalidate" in reply.cache_status
    await poll_until(lambda: len(video.ranges) == 2)
    assert edge.count("hits_native") >= 1
    video.gate.set()


async def test_gap_beyond_the_checked_slices_is_fetched_when_it_is_due(
    origin: ScriptedOrigin,
) -> None:
    video = Video(origin, 30_000)
    async with run_edge(origin.url, slice_bytes=100) as edge:
        await edge.get(b"/clip", b"Range: bytes=0-")
        await poll_until(lambda: edge.slab.stats()["objects_live"] == 301)
        key = b"http://%b/clip" % (origin.requests[0].get(b"x-forwarded-host") or b"")
        assert edge.slab.delete(slice_key(key, read_nonce(edge, key), 290) or b"")
        client = await edge.connect()
        for value in (b"50-29949", b"99-100"):
            client.send(b"GET", b"/clip", [b"Range: bytes=" + value])
        assert (await client.read(b"GET")).body == video.body[50:29_950]
        assert (await client.read(b"GET")).body == video.body[99:101]
        client.close()
    assert video.ranges == [b"bytes=0-", b"bytes=29000-"]
