"""Peer fetches: one origin request per cluster, preserved ages, and failover for every peer
failure.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import time
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.peer_cluster import PATIENT, run_cluster

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

MIB = 1 << 20
FRESH = b"Cache-Control: max-age=600"


def pattern(length: int) -> bytes:
    block = b"".join(hashlib.sha256(b"peer%d" % index).digest() for index in range(64))
    return (block * (length // len(block) + 1))[:length]


@pytest.mark.usefixtures("patient_peers")
async def test_origin_is_fetched_once_for_all_nodes(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = pattern(300_000)
    origin.gives(b"/a", body, FRESH, b'ETag: "1"', b"Content-Type: text/plain")
    async with run_cluster(start_edge, origin.url) as cluster:
        replies = await asyncio.gather(
            *(member.edge.get(b"/a") for member in cluster.members.values() for _ in range(20))
        )
        assert {reply.body for reply in replies} == {body}
        assert all(reply.is_whole and reply.status == 200 for reply in replies)
        assert origin.counts[b"/a"] == 1


async def test_the_first_request_leaves_a_copy_as_old_as_the_original(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH, b"Age: 100", b'ETag: "1"', b"Surrogate-Key: red blue")
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        first = await other.edge.get(b"/a")
        assert first.body == b"hello"
        assert b"detail=peer-%d" % owner.node in first.cache_status
        assert b"stored" in first.cache_status
        second = await other.edge.get(b"/a")
        assert second.cache_status.startswith(b"NeuroCache; hit")
        assert [int(reply.require(b"age")) // 100 for reply in (first, second)] == [1, 1]
        key = b"http://site.test/a"
        mine, theirs = (member.edge.slab.acquire(key) for member in (other, owner))
        assert mine is not None and theirs is not None
        try:
            for name in ("born", "expires", "headers", "meta", "flags", "status", "last_modified"):
                assert getattr(mine, name) == getattr(theirs, name), name
            assert mine.read() == theirs.read() == b"hello"
        finally:
            mine.release()
            theirs.release()
        assert origin.counts[b"/a"] == 1


async def test_the_owner_serves_others_while_it_still_fills(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body, go_on = pattern(2 * MIB), asyncio.Event()

    @origin.on(b"/slow")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\n")
        await request.send(b"Content-Length: %d\r\n\r\n" % len(body) + body[:MIB])
        await go_on.wait()
        await request.send(body[MIB:])

    async with run_cluster(start_edge, origin.url) as cluster:
        _, other, _ = cluster.ranked(b"/slow")
        client = await other.edge.connect()
        try:
            client.send(b"GET", b"/slow")
            async with asyncio.timeout(30):
                await client.read_head()
                begun = await client.reader.readexactly(MIB)
                go_on.set()
                rest = await client.reader.readexactly(MIB)
        finally:
            client.close()
        assert begun + rest == body


@pytest.mark.parametrize("is_chunked", [False, True])
async def test_an_origin_that_breaks_off_aborts_the_client_of_another_node(
    start_edge: StartEdge, origin: ScriptedOrigin, is_chunked: bool
) -> None:
    @origin.on(b"/broken")
    async def respond(request: OriginRequest) -> None:
        framing = b"Transfer-Encoding: chunked" if is_chunked else b"Content-Length: 1000"
        await request.send(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\n" + framing + b"\r\n\r\n")
        await request.send((b"64\r\n" if is_chunked else b"") + bytes(100))
        await asyncio.sleep(0.05)
        request.cut()

    async with run_cluster(start_edge, origin.url) as cluster:
        _, other, _ = cluster.ranked(b"/broken")
        for _ in range(2):
            await other.edge.assert_cut(b"/broken")
        for member in cluster.members.values():
            assert member.edge.slab.acquire(b"http://site.test/broken") is None


async def test_uncacheable_response_passes_through_the_owner_only_once(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/private", b"mine", b"Cache-Control: private", b"X-End: to-end")
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/private")
        first = await other.edge.get(b"/private")
        assert (first.status, first.body, first.get(b"x-end")) == (200, b"mine", b"to-end")
        assert first.get(b"neurocache-peer") is None
        requested = owner.received["plain"]
        assert requested == 1
        await other.edge.get(b"/private")
        assert owner.received["plain"] == requested, "it is remembered as uncacheable"
        assert origin.counts[b"/private"] == 2


async def test_requests_with_credentials_bypass_peers(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        await other.edge.get(b"/a", b"Authorization: Basic eDp5")
        assert not any(owner.received.values())


async def test_ranges_and_conditions_are_met_from_another_nodes_entry(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = pattern(100_000)
    origin.gives(b"/a", body, FRESH, b'ETag: "v"')
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        known = await other.edge.get(b"/a", b'If-None-Match: "v"')
        assert (known.status, known.body) == (304, b"")
        part = await other.edge.get(b"/a", b"Range: bytes=70000-70009")
        assert (part.status, part.body) == (206, body[70_000:70_010])
        assert origin.counts[b"/a"] == 1


async def test_variants_keep_apart_on_every_node(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/v")
    async def respond(request: OriginRequest) -> None:
        shown = request.get(b"x-kind") or b"none"
        await request.respond(shown, FRESH, b"Vary: X-Kind")

    async with run_cluster(start_edge, origin.url) as cluster:
        for _ in range(3):
            for member in cluster.members.values():
                for kind in (b"a", b"b", b"c"):
                    reply = await member.edge.get(b"/v", b"X-Kind: " + kind)
                    assert reply.body == kind
        assert origin.counts[b"/v"] == 3


async def test_node_behind_on_purges_is_not_trusted(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        other.control.purges.position = 7
        await other.edge.get(b"/a")
        assert owner.received["miss"] == 1
        assert origin.counts[b"/a"] == 2
        owner.control.purges.position = 7
        other.edge.slab.delete(b"http://site.test/a")
        await other.edge.get(b"/a")
        assert origin.counts[b"/a"] == 2


async def test_pending_purge_already_blocks_peer_copies(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """A purge does not match objects stored after the node starts applying it."""
    origin.gives(b"/a", b"old", FRESH)
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        origin.gives(b"/a", b"new", FRESH)
        other.control.purges.last_sequence = 7
        assert (await other.edge.get(b"/a")).body == b"new"
        assert (await other.edge.get(b"/a")).body == b"new"
        assert owner.received["miss"] == 1


async def test_holder_gets_only_a_lookup(start_edge: StartEdge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, second, third = cluster.ranked(b"/a")
        for node in (owner, third):
            node.control.metadata.set_holders(
                b"/a", second.node, size=5, content_hash=bytes(32), expires_at=2**32 - 1
            )
        await owner.edge.get(b"/a")  # The holder does not have the object after all.
        assert second.received["miss"] == 1
        assert origin.counts[b"/a"] == 1
        owner.edge.slab.delete(b"http://site.test/a")
        await second.edge.get(b"/a")
        await second.edge.get(b"/a")
        owner.edge.slab.delete(b"http://site.test/a")
        before = origin.counts[b"/a"]
        reply = await owner.edge.get(b"/a")
        assert b"detail=peer-%d" % second.node in reply.cache_status
        assert origin.counts[b"/a"] == before


async def test_lookup_miss_does_not_fail_concurrent_clients(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        for target in (b"/n%d" % number for number in range(50)):
            origin.gives(target, b"here", FRESH)
            owner, other = cluster.ranked(target)
            listed: dict[str, Any] = {"size": 4, "content_hash": b"", "expires_at": 2**32 - 1}
            owner.control.metadata.set_holders(target, other.node, **listed)
            replies = await asyncio.gather(*(each.edge.get(target) for each in (owner, other) * 3))
            assert {(reply.status, reply.body) for reply in replies} == {(200, b"here")}
        assert cluster[1].received["miss"] + cluster[2].received["miss"] > 0


async def test_content_with_another_hash_is_neither_served_whole_nor_stored(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = pattern(3 * MIB)
    origin.gives(b"/a", body, FRESH)
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        held = owner.edge.slab.acquire(b"http://site.test/a")
        assert held is not None
        expires_at = held.expires
        held.release()
        told = {"size": len(body), "expires_at": expires_at}
        other.control.metadata.set_holders(b"/a", owner.node, content_hash=bytes(32), **told)
        for _ in range(2):
            assert len(await other.edge.assert_cut(b"/a")) < len(body)
        assert other.edge.slab.acquire(b"http://site.test/a") is None
        right = hashlib.sha256(body).digest()
        other.control.metadata.set_holders(b"/a", owner.node, content_hash=right, **told)
        assert (await other.edge.get(b"/a")).body == body


@pytest.mark.parametrize("is_stored_elsewhere", [False, True])
async def test_small_corrupt_body_is_fetched_from_the_next_source(
    start_edge: StartEdge, origin: ScriptedOrigin, is_stored_elsewhere: bool
) -> None:
    body = pattern(100_000)
    origin.gives(b"/a", body, FRESH)
    async with run_cluster(start_edge, origin.url) as cluster:
        owner, second, third = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        held = owner.edge.slab.acquire(b"http://site.test/a")
        assert held is not None
        expires_at = held.expires
        held.release()
        nodes = [owner.node, third.node] if is_stored_elsewhere else [owner.node]
        second.control.metadata.set_holders(
            b"/a", *nodes, size=len(body), expires_at=expires_at, content_hash=bytes(32)
        )
        reply = await second.edge.get(b"/a")
        assert (reply.is_whole, reply.body) == (True, body)
        assert origin.counts[b"/a"] == 2
        assert second.sent["wrong"] == 1
        assert third.received["miss"] == is_stored_elsewhere


async def test_small_truncated_body_is_fetched_from_the_next_source(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    small, large = pattern(200_000), pattern(MIB)
    origin.gives(b"/small", small, FRESH)
    origin.gives(b"/large", large, FRESH)
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        for target, body in ((b"/small", small), (b"/large", large)):
            owner, other = cluster.ranked(target)
            await owner.edge.get(target)
            async with cutting(cluster.addresses[owner.node], after_bytes=100_000) as address:
                true_address = cluster.addresses[owner.node]
                cluster.addresses[owner.node] = address
                reply = await other.edge.get(target)
                cluster.addresses[owner.node] = true_address
            is_small = target == b"/small"
            assert (reply.is_whole, reply.body == body) == (is_small, is_small)
            assert origin.counts[target] == (2 if is_small else 1)
            assert other.sent["failed"] >= 1


@contextlib.asynccontextmanager
async def cutting(address: str, *, after_bytes: int) -> AsyncIterator[str]:
    """Yield the address of a relay that drops each connection after `after_bytes` response bytes."""
    host, _, port = address.rpartition(":")

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        far_reader, far_writer = await asyncio.open_connection(host, int(port))
        far_writer.write(await reader.readuntil(b"\r\n\r\n"))
        writer.write(await far_reader.readexactly(after_bytes))
        await writer.drain()
        writer.close()
        far_writer.transport.abort()

    server = await asyncio.start_server(relay, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()


async def test_a_dead_or_silent_peer_only_costs_time(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    origin.gives(b"/b", b"world", FRESH)
    options: dict[str, Any] = {"rules": PATIENT._replace(silent_timeout_ms=200)}
    async with (
        silent_server() as address,
        run_cluster(start_edge, origin.url, **options) as cluster,
    ):
        owner, other, _ = cluster.ranked(b"/a")
        cluster.addresses[owner.node] = "127.0.0.1:1"
        assert (await other.edge.get(b"/a")).body == b"hello"
        owner, other, _ = cluster.ranked(b"/b")
        cluster.addresses[owner.node] = address
        assert (await other.edge.get(b"/b")).body == b"world"
        assert other.sent["failed"] >= 1


@contextlib.asynccontextmanager
async def silent_server() -> AsyncIterator[str]:
    """Yield the address of a server that accepts connections and never responds."""
    writers: list[asyncio.StreamWriter] = []
    server = await asyncio.start_server(lambda _r, w: writers.append(w), "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        server.close()
        for writer in writers:
            writer.transport.abort()


@pytest.mark.slow
async def test_a_peer_that_waits_for_its_origin_is_waited_for_and_a_silent_one_is_not(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/slow")
    async def respond(request: OriginRequest) -> None:
        await asyncio.sleep(3)
        await request.respond(b"late", FRESH)

    origin.gives(b"/quick", b"soon", FRESH)
    options: dict[str, Any] = {"rules": PATIENT._replace(silent_timeout_ms=2_000)}
    async with (
        silent_server() as address,
        run_cluster(start_edge, origin.url, **options) as cluster,
    ):
        owner, other, _ = cluster.ranked(b"/slow")
        reply = await other.edge.get(b"/slow")
        assert (reply.body, origin.counts[b"/slow"]) == (b"late", 1)
        assert b"detail=peer-%d" % owner.node in reply.cache_status
        owner, other, _ = cluster.ranked(b"/quick")
        cluster.addresses[owner.node] = address
        async with asyncio.timeout(15):
            assert (await other.edge.get(b"/quick")).body == b"soon"
        assert other.sent["failed"] == 1


async def test_failing_peer_is_skipped(
    start_edge: StartEdge, origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "neuro.edge.peers.connections.OPEN_MS", 60_000
    )  # The peer is retried after this time.
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        requested = []
        for number in range(40):
            target = b"/n%d" % number
            origin.gives(target, b"x", FRESH)
            owner, other = cluster.ranked(target)
            if owner.node == 2:
                cluster.addresses[2] = "127.0.0.1:1"
                requested.append(await other.edge.get(target))
        assert len(requested) > 8
        assert cluster[1].sent["failed"] == 3
        assert cluster[1].sent["skipped"] == len(requested) - 3


async def test_expired_entries_are_revalidated_by_their_owner_only(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/short", b"hello", b"Cache-Control: max-age=1", b'ETag: "1"')
    async with run_cluster(start_edge, origin.url) as cluster:
        _, other, _ = cluster.ranked(b"/short")
        for _ in range(2):
            await other.edge.get(b"/short")
        revalidations = 0
        async with asyncio.timeout(30):
            while not revalidations:
                await asyncio.sleep(0.05)
                before, sent_s = origin.counts[b"/short"], time.time()
                reply = await other.edge.get(b"/short")
                assert reply.body == b"hello"
                assert int(reply.require(b"age")) <= 1 + time.time() - sent_s
                revalidations = origin.counts[b"/short"] - before
        assert revalidations == 1


@pytest.mark.usefixtures("patient_peers")
async def test_interim_responses_of_the_origin_pass_through_the_owner(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 102 Processing\r\n\r\nHTTP/1.1 103 Early Hints\r\n\r\n")
        await request.respond(b"hello", FRESH)

    async with run_cluster(start_edge, origin.url) as cluster:
        reply = await cluster.ranked(b"/a")[1].edge.get(b"/a")
        assert b"detail=peer-" in reply.cache_status
        assert reply.informed == [102, 103]
