"""Slicing when the origins of one site have different ETags or versions of a large file.

Most servers derive ETags from mtimes, and a deploy with git or Docker sets different ones on each
host.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from neuro.config.sites.origins import BreakerConfig
from neuro.engine.settings import OriginMember, OriginSettings, OriginsSettings
from tests.support.edge import CALM, Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.video import MIB, SLICE, Video

WHOLE = (b"/clip",)
BY_RANGE = (b"/clip", b"Range: bytes=0-")


class OtherVideo(Video):
    """The same bytes with a different ETag."""

    @property
    def etag(self) -> bytes:
        return b'"other%d"' % self.version


def round_robin(origin: ScriptedOrigin, *videos: Video) -> list[Video]:
    """Serve `videos` round-robin at one address. Return a list of the servers that responded."""
    responders: list[Video] = []

    @origin.on(b"/clip")
    async def respond(request: OriginRequest) -> None:
        responders.append(videos[len(responders) % len(videos)])
        await responders[-1].respond(request)

    return responders


@pytest_asyncio.fixture
async def second() -> AsyncIterator[ScriptedOrigin]:
    server = ScriptedOrigin()
    await server.start()
    yield server
    await server.stop()


@pytest_asyncio.fixture
async def edge(origin: ScriptedOrigin, start_edge: StartEdge) -> AsyncIterator[Edge]:
    async with start_edge(origin.url, slice_bytes=SLICE, object_bytes_max=MIB) as running:
        yield running


@pytest_asyncio.fixture
async def balanced(
    origin: ScriptedOrigin, second: ScriptedOrigin, start_edge: StartEdge
) -> AsyncIterator[Edge]:
    """Yield a node with two origins."""
    members = [OriginMember(OriginSettings(one.url, timeouts=CALM)) for one in (origin, second)]
    options = {"slice_bytes": SLICE, "object_bytes_max": MIB}
    async with start_edge(
        origin.url, origins=OriginsSettings(tuple(members)), **options
    ) as running:
        yield running


@pytest.mark.parametrize("requested", [WHOLE, BY_RANGE])
async def test_two_origins_with_different_etags_give_complete_files(
    origin: ScriptedOrigin, second: ScriptedOrigin, balanced: Edge, requested: tuple[bytes, ...]
) -> None:
    videos = Video(origin, 40 * SLICE), OtherVideo(second, 40 * SLICE)
    for _ in range(3):
        reply = await balanced.get(*requested)
        assert (reply.is_whole, reply.body) == (True, videos[0].body)
    # Slicing still works, because the remaining slices come from the same origin.
    counts = sorted(len(video.ranges) for video in videos)
    assert counts[0] == 0
    assert counts[1] <= 3


@pytest.mark.parametrize("requested", [WHOLE, BY_RANGE])
async def test_two_servers_behind_one_address_give_complete_files(
    origin: ScriptedOrigin, edge: Edge, requested: tuple[bytes, ...]
) -> None:
    videos = Video(origin, 40 * SLICE), OtherVideo(origin, 40 * SLICE)
    responders = round_robin(origin, *videos)
    await edge.get(b"/clip", b"Range: bytes=0-9")  # The rest needs a separate request.
    for _ in range(3):
        reply = await edge.get(*requested)
        assert (reply.is_whole, reply.body) == (True, videos[0].body)
    count = len(responders)
    assert (await edge.get(*requested)).body == videos[0].body
    assert len(responders) == count + 1, "once it is known, one response has all of it"


async def test_file_from_a_backup_returns_to_the_recovered_primary(
    origin: ScriptedOrigin, second: ScriptedOrigin, start_edge: StartEdge
) -> None:
    videos = Video(origin, 40 * SLICE), OtherVideo(second, 40 * SLICE)
    for video in videos:
        video.cache_control = b"max-age=0"  # Every use is revalidated.
    first, backup = OriginSettings(origin.url, timeouts=CALM), OriginSettings(second.url)
    members = (OriginMember(first), OriginMember(backup, tier=1))
    settings = OriginsSettings(members, breaker=BreakerConfig(failures=1_000))
    options = {"slice_bytes": SLICE, "object_bytes_max": MIB}
    async with start_edge(origin.url, origins=settings, **options) as edge:
        await origin.stop()
        assert (await edge.get(*WHOLE)).get(b"etag") == videos[1].etag
        await origin.start()
        reply = await edge.get(*WHOLE)
        assert (reply.is_whole, reply.get(b"etag")) == (True, videos[0].etag)


async def test_several_clients_of_two_servers_at_once_get_complete_files(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    videos = Video(origin, 40 * SLICE), OtherVideo(origin, 40 * SLICE)
    round_robin(origin, *videos)
    requested = (WHOLE, BY_RANGE, (b"/clip", b"Range: bytes=-700"), WHOLE, BY_RANGE)
    replies = await asyncio.gather(*(edge.get(*lines) for lines in requested))
    assert [len(reply.body) for reply in replies] == [
        700 if b"Range: bytes=-700" in lines else 40 * SLICE for lines in requested
    ]
    assert all(videos[0].body.endswith(reply.body) for reply in replies)


@pytest.mark.slow
async def test_response_waits_for_a_slow_client(origin: ScriptedOrigin, edge: Edge) -> None:
    videos = Video(origin, 200 * SLICE), OtherVideo(origin, 200 * SLICE)
    responders = round_robin(origin, *videos)
    slow = await edge.connect(limit=4_096)
    slow.send(b"GET", b"/clip")
    reply = await slow.read_head()
    Video(origin, 10, b"/else")
    for _ in range(20):  # Concurrent traffic.
        await edge.get(b"/else")
    await slow.read_body(reply)
    slow.close()
    assert (reply.is_whole, reply.body) == (True, videos[0].body)
    assert len(responders) == 1


async def test_one_server_with_the_old_file_and_one_with_the_new_are_never_mixed(
    origin: ScriptedOrigin, second: ScriptedOrigin, balanced: Edge
) -> None:
    old, new = Video(origin, 40 * SLICE), Video(second, 30 * SLICE)
    new.version = 2
    bodies = {video.etag: video.body for video in (old, new)}
    for value in (b"0-9", b"1000000-", b"0-", b"-700", b"70000-700000"):
        reply = await balanced.get(b"/clip", b"Range: bytes=" + value)
        assert reply.is_whole
        first = int((reply.get(b"content-range") or b"")[6:].partition(b"-")[0])
        body = bodies[reply.require(b"etag")]
        assert reply.body == body[first : first + len(reply.body)]
        whole = await balanced.get(b"/clip")
        assert (whole.status, whole.body) == (200, bodies[whole.require(b"etag")])


async def test_a_server_without_ranges_alongside_one_with_them_costs_no_download(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    videos = Video(origin, 40 * SLICE), Video(origin, 40 * SLICE)
    videos[1].supports_ranges = False
    round_robin(origin, *videos)
    for value in (b"bytes=0-9", b"bytes=0-", b"bytes=700000-"):
        reply = await edge.get(b"/clip", b"Range: " + value)
        assert reply.is_whole
        assert videos[0].body.endswith(reply.body) or reply.body == videos[0].body[:10]
        assert (await edge.get(b"/clip")).body == videos[0].body


async def test_another_tag_in_each_response_costs_no_download(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    class Fickle(Video):
        @property
        def etag(self) -> bytes:
            return b'"%d"' % len(self.ranges)

    video = Fickle(origin, 40 * SLICE)
    for value in (b"0-9", b"0-", b"700000-", b"1000000-1000009"):
        reply = await edge.get(b"/clip", b"Range: bytes=" + value)
        assert (reply.status, reply.is_whole) == (206, True)
        assert (await edge.get(b"/clip")).body == video.body


async def test_a_file_that_has_changed_within_its_lifetime_arrives_whole(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    await edge.get(b"/clip", b"Range: bytes=0-300000")
    video.version = 2
    for requested in (WHOLE, BY_RANGE):
        reply = await edge.get(*requested)
        assert (reply.get(b"etag"), reply.body) == (b'"v2"', video.body)


async def test_download_of_a_vanished_version_is_aborted(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    video = Video(origin, 40 * SLICE)
    old = video.body
    await edge.get(b"/clip", b"Range: bytes=0-9")
    video.gate.clear()
    client = await edge.connect()
    client.send(b"GET", *BY_RANGE[:1], BY_RANGE[1:])
    reply = await client.read_head()
    video.version = 2
    video.gate.set()
    await client.read_body(reply)
    client.close()
    assert not reply.is_whole
    assert old.startswith(reply.body)
    assert (await edge.get(*BY_RANGE)).body == video.body
