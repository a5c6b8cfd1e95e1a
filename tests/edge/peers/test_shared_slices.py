"""The owner of a sliced file fetches its slices for all near nodes."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import PeerRoute
from tests.support.peer_cluster import (
    COPIES_ONLY_POPULAR,
    SITE_KEY,
    Member,
    PeerCluster,
    run_cluster,
)
from tests.support.video import MIB, SLICE, Video

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import ScriptedOrigin

pytestmark = pytest.mark.usefixtures("patient_peers")
KEY = SITE_KEY + b"/clip"
LENGTH = 40 * SLICE + 77
OPTIONS: dict[str, Any] = {"slice_bytes": SLICE, "object_bytes_max": MIB}


@pytest.fixture
async def cluster(start_edge: StartEdge, origin: ScriptedOrigin) -> AsyncIterator[PeerCluster]:
    async with run_cluster(start_edge, origin.url, **OPTIONS) as nodes:
        yield nodes


@pytest.fixture
def video(origin: ScriptedOrigin) -> Video:
    """A file above `object_bytes_max`."""
    return Video(origin, LENGTH)


async def read(member: Member, first: int, end: int, *lines: bytes) -> Any:
    reply = await member.edge.get(b"/clip", b"Range: bytes=%d-%d" % (first, end - 1), *lines)
    assert (reply.status, reply.is_whole) == (206, True)
    return reply.body


class Relay:
    """Forwards one request to a peer, and pauses its response after `after_bytes`."""

    def __init__(self, address: str, after_bytes: int) -> None:
        self._port, self._after_bytes = int(address.rpartition(":")[2]), after_bytes
        self.cut = asyncio.Event()
        self.request_count = 0

    async def run(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError):
            request = await reader.readuntil(b"\r\n\r\n")
            self.request_count += 1
            if self.cut.is_set():
                return
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._port)
            with contextlib.closing(far_writer):
                far_writer.write(request)
                writer.write(await far_reader.readexactly(self._after_bytes))
                await self.cut.wait()


@pytest.mark.parametrize("is_concurrent", [False, True])
@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize(
    ("lines", "start"),
    [((), 0), ((b"Range: bytes=0-",), 0), ((b"Range: bytes=1000000-",), 1_000_000)],
)
@pytest.mark.slow
async def test_origin_sends_a_file_once_for_all_nodes(
    cluster: PeerCluster,
    video: Video,
    lines: tuple[bytes, ...],
    start: int,
    first: int,
    is_concurrent: bool,
) -> None:
    """`first` is the rank of the node that gets the first request."""
    ranked = cluster.ranked(b"/clip")
    requests = [member.edge.get(b"/clip", *lines) for member in ranked[first:] + ranked]
    replies = await asyncio.gather(*requests) if is_concurrent else [await r for r in requests]
    assert all(reply.body == video.body[start:] for reply in replies)
    assert video.sent_bytes <= LENGTH - start + SLICE


async def test_seeks_and_suffixes_fetch_each_slice_once(cluster: PeerCluster, video: Video) -> None:
    members = cluster.ranked(b"/clip")[::-1]
    for member in members:
        for first in (30 * SLICE + 5, 7, 12 * SLICE - 1):
            assert await read(member, first, first + 100) == video.body[first : first + 100]
        assert (await member.edge.get(b"/clip", b"Range: bytes=-70")).body == video.body[-70:]
    assert video.sent_bytes == 4 * SLICE + 77
    for member in members:
        assert (await member.edge.get(b"/clip")).body == video.body
        assert member.sent["wrong"] == member.sent["failed"] == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "lines",
    [
        (b"Range: bytes=-700",),
        (b"Range: bytes=5-9,2000000-2000009",),
        (b"Range: bytes=9999999-",),
        (b"Range: bytes=70000-70009", b'If-Range: "v1"'),
        (b"Range: bytes=70000-70009", b'If-Range: "v0"'),
        (b"Range: bytes=70000-70009", b'If-None-Match: "v1"'),
    ],
)
async def test_response_through_the_owner_equals_that_of_the_owner(
    cluster: PeerCluster, video: Video, lines: tuple[bytes, ...]
) -> None:
    owner, other, _ = cluster.ranked(b"/clip")
    shared, own = [await member.edge.get(b"/clip", *lines) for member in (other, owner)]
    assert b"detail=peer-%d" % owner.node in shared.cache_status
    assert shared.status == own.status
    for name in (b"content-range", b"content-length", b"etag"):
        assert shared.get(name) == own.get(name)
    if b"," in lines[0]:
        assert video.body[2_000_000:2_000_010] in shared.body
    else:
        assert shared.body == own.body


async def test_manifest_has_the_times_and_tags_of_the_owner(
    cluster: PeerCluster, video: Video
) -> None:
    video.lines = [b"Age: 100", b"Surrogate-Key: red"]
    owner, other, _ = cluster.ranked(b"/clip")
    await read(other, 0, 10)
    mine, theirs = (member.edge.slab.acquire(KEY) for member in (other, owner))
    assert mine is not None and theirs is not None
    try:
        for name in ("born", "expires", "headers", "flags", "status"):
            assert getattr(mine, name) == getattr(theirs, name), name
        assert b"red\0" in mine.meta
    finally:
        mine.release()
        theirs.release()


async def test_variants_stay_apart(cluster: PeerCluster, origin: ScriptedOrigin) -> None:
    videos = {language: Video(origin, LENGTH) for language in (b"de", b"fr")}
    videos[b"fr"].version = 2
    origin.on(b"/clip")(
        lambda request: videos[request.require(b"accept-language")].respond(request)
    )
    for language, video in videos.items():
        video.lines = [b"Vary: Accept-Language"]
        for member in cluster.ranked(b"/clip")[::-1]:
            for first in (0, 9 * SLICE):
                body = await read(member, first, first + 9, b"Accept-Language: " + language)
                assert body == video.body[first : first + 9]
        assert video.sent_bytes == 2 * SLICE


async def test_slices_of_a_large_download_are_stored_on_the_second_request(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    video, rules = Video(origin, MIB + SLICE), COPIES_ONLY_POPULAR
    async with run_cluster(start_edge, origin.url, count=2, rules=rules, **OPTIONS) as cluster:
        _, other = cluster.ranked(b"/clip")
        assert (await other.edge.get(b"/clip")).body == video.body
        for expected in (b"detail=slice", b"; hit"):
            assert expected in (await other.edge.get(b"/clip", b"Range: bytes=0-9")).cache_status


@pytest.mark.parametrize("has_validator", [True, False])
async def test_ranges_are_served_from_the_owners_complete_object(
    cluster: PeerCluster, origin: ScriptedOrigin, has_validator: bool
) -> None:
    body = Video(origin, 10 * SLICE).body
    lines = [b"Cache-Control: max-age=600", b"Accept-Ranges: bytes"]
    origin.gives(b"/clip", body, *lines, *([b'ETag: "1"'] if has_validator else []))
    owner, other, _ = cluster.ranked(b"/clip")
    await owner.edge.get(b"/clip")
    for first in (5 * SLICE + 1, 3):
        assert await read(other, first, first + 9) == body[first : first + 9]
    assert origin.counts[b"/clip"] == 1
    assert (peers := other.edge.service.peers)
    assert (peers.stats()["received_bytes"] < len(body)) == has_validator


async def test_private_range_is_not_stored(cluster: PeerCluster, video: Video) -> None:
    video.cache_control = b"private"
    owner, other, _ = cluster.ranked(b"/clip")
    for _ in range(2):
        assert await read(other, 5, 10) == video.body[5:10]
    assert video.ranges == [b"bytes=0-%d" % (SLICE - 1), b"bytes=5-9"]
    assert owner.edge.slab.acquire(KEY) is other.edge.slab.acquire(KEY) is None


async def test_expired_file_is_revalidated_by_the_owner_and_keeps_its_slices(
    cluster: PeerCluster, video: Video
) -> None:
    video.cache_control = b"no-cache"
    members = cluster.ranked(b"/clip")[::-1]
    for version in (1, 2):
        video.version = version
        for member in members * 2:
            assert await read(member, 0, 4 * SLICE) == video.body[: 4 * SLICE]
            head = await member.edge.request(b"HEAD", b"/clip")
            assert (head.get(b"etag"), head.get(b"content-length")) == (video.etag, b"%d" % LENGTH)
        assert video.sent_bytes == version * 4 * SLICE


async def test_replaced_file_is_never_mixed(cluster: PeerCluster, video: Video) -> None:
    members = cluster.ranked(b"/clip")[::-1]
    for member in members:
        await read(member, 0, SLICE)
    video.version = 2
    for member in members:
        reply = await member.edge.get(b"/clip")
        assert (reply.get(b"etag"), reply.body) == (video.etag, video.body)


async def test_older_version_at_the_owner_is_not_used(cluster: PeerCluster, video: Video) -> None:
    owner, other, _ = cluster.ranked(b"/clip")
    await owner.edge.get(b"/clip")
    video.version = 2
    other.set_route(PeerRoute((other.node,)))
    await read(other, 0, SLICE)
    other.set_route(PeerRoute((owner.node,)))
    assert (await other.edge.get(b"/clip")).body == video.body
    assert other.sent["miss"] == 1


async def test_owner_that_lags_on_purges_is_not_used(cluster: PeerCluster, video: Video) -> None:
    owner, other, _ = cluster.ranked(b"/clip")
    await owner.edge.get(b"/clip")
    video.version = 2
    other.control.purges.position = 7
    assert await read(other, 0, 10) == video.body[:10]
    assert other.sent["entry"] == 0


@pytest.mark.parametrize("lines", [(), (b"Range: bytes=0-",)])
async def test_downloads_continue_from_the_origin_when_the_owner_fails(
    cluster: PeerCluster, video: Video, lines: tuple[bytes, ...]
) -> None:
    owner, other, _ = cluster.ranked(b"/clip")
    await owner.edge.get(b"/clip")
    begun = 3 * SLICE + 1
    relay = Relay(cluster.addresses[owner.node], after_bytes=SLICE * 7 // 2)
    async with await asyncio.start_server(relay.run, "127.0.0.1", 0) as server:
        cluster.addresses[owner.node] = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        # For a range, the second client reads the slice that is being filled when the owner fails.
        clients = [await other.edge.connect() for _ in range(2)]
        try:
            async with asyncio.timeout(30):
                for client in clients:
                    client.send(b"GET", b"/clip", lines)
                    await client.read_head()
                    assert await client.reader.readexactly(begun) == video.body[:begun]
                relay.cut.set()
                rests = [client.reader.readexactly(LENGTH - begun) for client in clients]
                assert set(await asyncio.gather(*rests)) == {video.body[begun:]}
        finally:
            relay.cut.set()
            for client in clients:
                client.close()
    assert not any((value or b"").startswith(b"bytes=0-") for value in video.ranges)


@pytest.mark.slow
@pytest.mark.parametrize("lines", [(), (b"Range: bytes=0-",)])
@pytest.mark.parametrize(("begun", "uses_owner"), [(2 * MIB, True), (3 * MIB + SLICE, False)])
async def test_download_resumes_at_the_owner_only_within_its_storage_limit(
    cluster: PeerCluster,
    origin: ScriptedOrigin,
    lines: tuple[bytes, ...],
    begun: int,
    uses_owner: bool,
) -> None:
    """The limit is `object_bytes_max` for each of the three nodes."""
    video = Video(origin, 4 * MIB)
    owner, other, _ = cluster.ranked(b"/clip")
    relay = Relay(cluster.addresses[owner.node], after_bytes=begun + SLICE)
    async with await asyncio.start_server(relay.run, "127.0.0.1", 0) as server:
        cluster.addresses[owner.node] = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with contextlib.closing(await other.edge.connect()) as client:
            try:
                async with asyncio.timeout(30):
                    client.send(b"GET", b"/clip", lines)
                    await client.read_head()
                    body = await client.reader.readexactly(begun)
                    relay.cut.set()
                    body += await client.reader.readexactly(video.length - begun)
            finally:
                relay.cut.set()
    assert body == video.body
    assert (relay.request_count > 1) == uses_owner


async def test_owner_without_an_origin_declines_missing_slices(
    start_edge: StartEdge, origin: ScriptedOrigin, video: Video
) -> None:
    async with contextlib.AsyncExitStack() as stack:
        # The owner's origin is another cache, so that the test can stop it.
        shield = await stack.enter_async_context(start_edge(origin.url, **OPTIONS))
        urls = {1: origin.url, 2: f"http://127.0.0.1:{shield.service.port}"}
        async with run_cluster(start_edge, urls.__getitem__, count=2, **OPTIONS) as cluster:
            cluster[1].set_route(PeerRoute((2,)))
            await read(cluster[1], 0, 10)
            await stack.aclose()
            assert await read(cluster[1], MIB, MIB + 9) == video.body[MIB : MIB + 9]


@pytest.mark.parametrize("is_known", [False, True])
async def test_node_without_an_origin_gets_missing_slices_from_a_peer(
    start_edge: StartEdge, origin: ScriptedOrigin, video: Video, is_known: bool
) -> None:
    urls = {1: "http://127.0.0.1:1", 2: origin.url}
    async with run_cluster(start_edge, urls.__getitem__, count=2, **OPTIONS) as cluster:
        cluster[1].set_route(PeerRoute((2,)))
        cluster[2].set_route(PeerRoute((2,)))
        await read(cluster[1], 0, 10)
        cluster[1].set_route(
            PeerRoute((2,) if is_known else (1,), (2,), is_origin_unreachable=is_known)
        )
        for first in (MIB, 2 * MIB):
            assert await read(cluster[1], first, first + 9) == video.body[first : first + 9]
            video.version += 1


async def test_nodes_that_each_take_the_other_for_the_owner_forward_once(
    cluster: PeerCluster, video: Video
) -> None:
    cluster[1].set_route(PeerRoute((2,)))
    cluster[2].set_route(PeerRoute((1,)))
    for first in (0, MIB):
        assert await read(cluster[1], first, first + 9) == video.body[first : first + 9]
    assert cluster[1].sent["entry"] == 2
    assert not any(cluster[2].sent.values())


async def test_far_node_is_not_used(cluster: PeerCluster, video: Video) -> None:
    cluster[1].set_route(PeerRoute((1,), (2, 3), far=frozenset({2, 3})))
    for first in (0, MIB):
        assert await read(cluster[1], first, first + 9) == video.body[first : first + 9]
    assert not any(cluster[1].sent.values())


async def test_owner_completes_a_file_with_the_clients_headers(
    cluster: PeerCluster, origin: ScriptedOrigin
) -> None:
    """The client's node reports a plain miss, although the origin gets a request for slices."""
    video = Video(origin, 3 * SLICE)
    owner, other, *_ = cluster.ranked(b"/clip")
    await read(owner, 0, 100)
    reply = await other.edge.get(b"/clip", b"Referer: https://search.test/")
    assert reply.body == video.body
    assert b"fwd=uri-miss" in reply.cache_status
    assert b"slice" not in reply.cache_status
    _, completion = origin.requests
    assert completion.get(b"if-range") == b'"v1"'
    assert completion.get(b"referer") == b"https://search.test/"
