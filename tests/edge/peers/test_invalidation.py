"""After an unsafe request, a node takes no older copy from its peers (RFC 9111 section 4.4)."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import PeerRoute
from tests.support.peer_cluster import Member, PeerCluster, run_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

pytestmark = pytest.mark.usefixtures("patient_peers")
FRESH = b"Cache-Control: max-age=600"


@pytest.fixture
async def cluster(start_edge: StartEdge, origin: ScriptedOrigin) -> AsyncIterator[PeerCluster]:
    """Three nodes, of which node 2 owns all keys."""
    async with run_cluster(
        start_edge, origin.url, object_bytes_max=4 << 20, slice_bytes=1 << 20
    ) as nodes:
        for member in nodes.members.values():
            member.set_route(PeerRoute((2,)))
        yield nodes


async def read(member: Member, *lines: bytes) -> Any:
    return (await member.edge.get(b"/a", *lines)).body


async def write(member: Member, target: bytes = b"/a", method: bytes = b"POST") -> None:
    assert (await member.edge.request(method, target, b"Content-Length: 0")).status == 200


@pytest.mark.parametrize("method", [b"POST", b"PUT", b"DELETE"])
async def test_read_after_a_write_refreshes_the_owner(
    cluster: PeerCluster, origin: ScriptedOrigin, method: bytes
) -> None:
    for body in (b"1", b"2", b"3"):
        origin.gives(b"/a", body, FRESH, b'ETag: "%b"' % body)
        await write(cluster[1], method=method)
        assert [await read(cluster[node]) for node in (1, 1, 2)] == [body] * 3
    assert origin.counts[b"/a"] == 6


@pytest.mark.parametrize(
    "line", [b"Location: /a", b"Content-Location: /a", b'Cache-Group-Invalidation: "g"']
)
async def test_write_covers_all_variants_of_the_urls_that_it_names(
    cluster: PeerCluster, origin: ScriptedOrigin, line: bytes
) -> None:
    origin.gives(b"/form", b"", line)
    for node, body in ((2, b"old"), (1, b"new")):
        origin.gives(b"/a", body, FRESH, b"Vary: X-Theme", b'Cache-Groups: "g"')
        for theme in (b"X-Theme: dark", b"X-Theme: light"):
            assert await read(cluster[node], theme) == body
        await write(cluster[1], b"/form")


@pytest.mark.parametrize("writer", [1, 2])
async def test_listed_holder_is_not_used(
    cluster: PeerCluster, origin: ScriptedOrigin, writer: int
) -> None:
    origin.gives(b"/a", b"old", FRESH)
    cluster[3].set_route(PeerRoute((3,)))
    await read(cluster[3])
    for node in (1, 2):
        metadata = cluster[node].control.metadata
        metadata.set_holders(b"/a", 3, size=3, content_hash=b"", expires_at=2**32 - 1)
    origin.gives(b"/a", b"new", FRESH)
    await write(cluster[writer])
    assert await read(cluster[writer]) == b"new"


async def test_previous_owner_is_not_used(cluster: PeerCluster, origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"old", FRESH)
    owner, previous, _ = cluster.ranked(b"/a")
    previous.set_route(PeerRoute((previous.node,)))
    await read(previous)
    owner.set_route(PeerRoute((1, 2, 3)))
    owner.control.membership.begin_anew()
    origin.gives(b"/a", b"new", FRESH)
    await write(owner)
    assert await read(owner) == b"new"


@pytest.mark.parametrize("size", [10, 5 << 20])
async def test_ranges_and_sliced_files(
    cluster: PeerCluster, origin: ScriptedOrigin, size: int
) -> None:
    byte = b"1"

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        lines = (FRESH, b'ETag: "%b"' % byte, b"Accept-Ranges: bytes")
        if (wanted := request.get(b"range")) is None:
            await request.respond(byte * size, *lines)
            return
        first, last = wanted.removeprefix(b"bytes=").split(b"-")
        start, end = int(first), min(int(last or size) + 1, size)
        span = b"Content-Range: bytes %d-%d/%d" % (start, end - 1, size)
        await request.respond(byte * (end - start), span, *lines, status=b"206 Partial Content")

    for _ in range(2):
        await read(cluster[2])
    byte = b"2"
    for node in (1, 3):
        await write(cluster[node], method=b"PUT")
    assert await read(cluster[3], b"Range: bytes=1-2") == b"22"
    assert (await read(cluster[1])).count(b"2") == size


async def test_fill_from_before_the_write_is_not_joined(
    cluster: PeerCluster, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\nContent-Length: 3\r\n\r\no")
        await request.reader.read()

    client = await cluster[2].edge.connect()
    try:
        async with asyncio.timeout(30):
            client.send(b"GET", b"/a")
            await client.read_head()
            origin.gives(b"/a", b"new", FRESH)
            await write(cluster[1])
            assert await read(cluster[1]) == b"new"
    finally:
        client.close()


async def test_post_to_a_file_server_does_not_evict_the_owners_copy(
    cluster: PeerCluster, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"file", FRESH, b'ETag: "1"')
    await read(cluster[2])
    for _ in range(2):
        await write(cluster[1])
    assert await read(cluster[1]) == b"file"
    assert origin.counts[b"/a"] == 3
