"""A request through a live peer has the site's timeouts, and reaches the origin once."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest

from neuro.edge.peers.connections import TIMEOUTS
from neuro.engine.cache.rendezvous_hash import rank_nodes
from tests.support.edge import CALM, poll_until, run_edge
from tests.support.peer_cluster import PATIENT, SITE_KEY, run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

pytestmark = pytest.mark.usefixtures("patient_peers")

HEARTBEAT = b"HTTP/1.1 102 Processing\r\n\r\n"
HALF = b"HTTP/1.1 200 OK\r\nCache-Control: %b\r\nContent-Length: 4\r\n\r\nab"


@contextlib.asynccontextmanager
async def fake_peer(response: bytes) -> AsyncIterator[str]:
    """Yield the address of a peer that sends these bytes and then freezes."""
    peer = ScriptedOrigin()
    peer.on(b"/a")(lambda request: request.send(response))
    await peer.start()
    try:
        yield f"127.0.0.1:{peer.port}"
    finally:
        await peer.stop()


async def test_owner_repeats_its_heartbeat_until_the_origin_responds(
    origin: ScriptedOrigin,
) -> None:
    release = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await release.wait()
        await request.respond(b"late", b"Cache-Control: no-store")

    async with run_cluster(run_edge, origin.url, count=2) as cluster:
        owner, other = cluster.ranked(b"/a")

        async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            port = owner.edge.peers.port
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            with contextlib.closing(writer), contextlib.closing(far_writer):
                far_writer.write(await reader.readuntil(b"\r\n\r\n"))
                for _ in range(2):
                    writer.write(await far_reader.readuntil(b"\r\n\r\n"))
                release.set()
                writer.write(await far_reader.readuntil(b"\r\n\r\nlate"))

        async with await asyncio.start_server(relay, "127.0.0.1", 0) as server:
            cluster.addresses[owner.node] = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
            reply = await other.edge.get(b"/a")
        assert reply.body == b"late"
        assert not reply.informed, "heartbeats are not for the client"
        assert origin.counts[b"/a"] == 1


async def test_number_of_heartbeats_is_not_limited(origin: ScriptedOrigin) -> None:
    response = HEARTBEAT * 2_000 + HALF % b"no-store\r\nNeuroCache-Peer: plain" + b"cd"
    async with fake_peer(response) as address, run_cluster(run_edge, origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        cluster.addresses[owner.node] = address
        assert (await other.edge.get(b"/a")).body == b"abcd"


async def test_peer_that_freezes_after_a_heartbeat_is_abandoned(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"hello")
    rules = PATIENT._replace(silent_timeout_ms=200)
    async with (
        fake_peer(HEARTBEAT) as address,
        run_cluster(run_edge, origin.url, count=2, rules=rules) as cluster,
    ):
        owner, other = cluster.ranked(b"/a")
        cluster.addresses[owner.node] = address
        assert (await other.edge.get(b"/a")).body == b"hello"


@pytest.mark.parametrize("directives", [b"no-store", b"max-age=600"])
async def test_slow_body_is_streamed_with_the_sites_timeout(
    origin: ScriptedOrigin, directives: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    timeouts = replace(TIMEOUTS, connect_ms=60_000, between_bytes_ms=100)
    monkeypatch.setattr("neuro.edge.peers.connections.TIMEOUTS", timeouts)
    origin.on(b"/a")(lambda request: request.send(HALF % directives))
    async with run_cluster(run_edge, origin.url, count=2) as cluster:
        with contextlib.closing(await cluster.ranked(b"/a")[1].edge.connect()) as client:
            client.send(b"GET", b"/a")
            reply = await client.read_head()
            await asyncio.sleep(0.3)
            assert origin.counts[b"/a"] == 1
            await origin.requests[0].send(b"cd")
            await client.read_body(reply)
        assert reply.body == b"abcd"


@pytest.mark.parametrize("sent", [b"", HALF % b"no-store", HALF % b"max-age=600"])
async def test_origin_timeout_at_the_owner_is_not_repeated(
    origin: ScriptedOrigin, sent: bytes
) -> None:
    origin.on(b"/a")(lambda request: request.send(sent))
    timeouts = replace(CALM, between_bytes_ms=300) if sent else replace(CALM, first_byte_ms=300)
    async with run_cluster(run_edge, origin.url, count=2, timeouts=timeouts) as cluster:
        edge = cluster.ranked(b"/a")[1].edge
        if sent:
            await edge.assert_cut(b"/a")
        else:
            assert (await edge.get(b"/a")).status == 504
        await poll_until(lambda: bool(origin.requests))
        assert origin.counts[b"/a"] == 1


@pytest.mark.slow
async def test_owner_does_not_send_a_request_that_it_has_declined(origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"hello")
    owner, other = rank_nodes(SITE_KEY + b"/a", (1, 2))
    rules, timeouts = PATIENT._replace(connect_timeout_ms=0), replace(CALM, connect_ms=600_000)
    late = ScriptedOrigin()
    late.gives(b"/a", b"hello")
    # The owner cannot connect while another connection fills the backlog.
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as listener,
        socket.create_connection(listener.getsockname()),
    ):
        urls = {owner: f"http://127.0.0.1:{listener.getsockname()[1]}", other: origin.url}
        async with run_cluster(
            run_edge, urls.get, count=2, rules=rules, timeouts=timeouts
        ) as cluster:
            assert (await cluster[other].edge.get(b"/a")).body == b"hello"
            with contextlib.closing(await asyncio.start_server(late._serve, sock=listener)):
                await poll_until(lambda: late.connection_count >= 2)
                assert (await cluster[owner].edge.get(b"/a")).body == b"hello"
                assert late.counts[b"/a"] == 1
