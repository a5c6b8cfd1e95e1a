"""How the engine applies a `PeerRoute`: owners, far peers, and relaying to an unreachable origin."""

from __future__ import annotations

import asyncio
import base64
import contextlib
from typing import TYPE_CHECKING, Any
from unittest import mock

import pytest

from neuro.abi.records import PeerRoute
from neuro.config.sites.rules import ResponseHeaderRule
from neuro.edge.peers.connections import FAILURES_MAX
from neuro.edge.sites.signed_urls import sign
from tests.support.peer_cluster import (
    COPIES_ONLY_POPULAR,
    SITE_KEY,
    PeerCluster,
    make_site,
    run_cluster,
)
from tests.support.site_toml import reload_site
from tests.support.video import MIB, SLICE, Video

if TYPE_CHECKING:
    from collections.abc import AsyncIterator
    from pathlib import Path

    from tests.support.edge import StartEdge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

pytestmark = pytest.mark.usefixtures("patient_peers")
FRESH = b"Cache-Control: max-age=600"


@pytest.mark.parametrize("is_far", [False, True])
async def test_slices_from_a_far_peer_are_stored_at_once(
    start_edge: StartEdge, origin: ScriptedOrigin, is_far: bool
) -> None:
    Video(origin, MIB + SLICE)
    options: dict[str, Any] = {
        "slice_bytes": SLICE,
        "object_bytes_max": MIB,
        "rules": COPIES_ONLY_POPULAR,
    }
    async with run_cluster(start_edge, origin.url, count=2, **options) as cluster:
        cluster[1].set_route(PeerRoute((2,), far=frozenset({2} if is_far else ())))
        cluster[2].set_route(PeerRoute((2,)))
        assert (await cluster[1].edge.get(b"/clip")).is_whole
        reply = await cluster[1].edge.get(b"/clip", b"Range: bytes=0-9")
        assert (b"; hit" in reply.cache_status) == is_far


async def test_holder_that_is_slower_than_the_origin_is_skipped(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        cluster[1].set_route(PeerRoute((1,), far=frozenset({2}), slow=frozenset({2})))
        cluster[1].control.metadata.set_holders(
            b"/a", 2, size=5, content_hash=b"", expires_at=2**32 - 1
        )
        assert (await cluster[1].edge.get(b"/a")).body == b"hello"
        assert not any(cluster[2].received.values())


async def test_nodes_that_each_take_the_other_for_the_owner_forward_once(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        cluster[1].set_route(PeerRoute((2,)))
        cluster[2].set_route(PeerRoute((1,)))
        assert (await cluster[1].edge.get(b"/a")).body == b"hello"
        assert not any(cluster[2].sent.values())


@pytest.mark.parametrize("lifetime", [FRESH, b"Cache-Control: no-store"])
async def test_origin_sees_the_client_and_delivery_rules_apply_once(
    start_edge: StartEdge, origin: ScriptedOrigin, lifetime: bytes
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        names = (b"x-forwarded-for", b"x-forwarded-proto", b"neurocache-peer")
        seen = b" ".join(request.get(name) or b"-" for name in names)
        await request.respond(seen, lifetime, b"NeuroCache-Peer: failed")

    site = make_site(response_headers=(ResponseHeaderRule(set=(("X-Node", "2"),)),))
    options: dict[int, Any] = {1: {"trusted_proxies": ("127.0.0.1/32",)}, 2: {"rules": site}}
    async with run_cluster(start_edge, origin.url, count=2, own_options=options) as cluster:
        cluster[1].set_route(PeerRoute((2,)))
        forged = b"NeuroCache-Peer: control 1 0 0 http 0 10.0.0.1"
        reply = await cluster[1].edge.get(
            b"/a", b"X-Forwarded-For: 2001:db8::7", b"X-Forwarded-Proto: https", forged
        )
        assert (reply.body, reply.get(b"x-node")) == (b"2001:db8::7 https -", None)
        status = reply.cache_status.replace(b"; stored", b"")
        assert status == b"NeuroCache; fwd=uri-miss; fwd-status=200; detail=peer-2"


@pytest.fixture(params=["known", "unknown"])
async def isolated(
    start_edge: StartEdge, origin: ScriptedOrigin, request: pytest.FixtureRequest
) -> AsyncIterator[PeerCluster]:
    """A cluster whose node 1 cannot reach the origin, before or after it has found that out."""
    urls = {1: "http://127.0.0.1:1", 2: origin.url, 3: origin.url}
    async with run_cluster(start_edge, urls.__getitem__) as cluster:
        is_known = request.param == "known"
        cluster[1].set_route(
            PeerRoute((2,) if is_known else (1,), (2, 3), is_origin_unreachable=is_known)
        )
        yield cluster


async def test_unshareable_requests_are_relayed(
    isolated: PeerCluster, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    origin.gives(b"/private", b"mine", b"Cache-Control: private")
    edge = isolated[1].edge
    for lines in ((), (), (b"Authorization: Basic eDp5",)):
        assert (await edge.get(b"/private", *lines)).body == b"mine"
    assert (await edge.get(b"/a", b"Range: bytes=1-2")).body == b"el"


@pytest.mark.slow
@pytest.mark.parametrize("size", [10, 2_000_000])
async def test_relayed_post_invalidates_both_nodes(
    isolated: PeerCluster, origin: ScriptedOrigin, size: int
) -> None:
    content = b"old"

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        nonlocal content
        if request.method == b"POST":
            content = b"%d" % len(await request.reader.readexactly(size))
        await request.respond(content, FRESH)

    edge = isolated[1].edge
    for _ in range(2):
        assert (await edge.get(b"/a")).body == b"old"
    with contextlib.closing(await edge.connect()) as client:
        client.send(b"POST", b"/a", [b"Content-Length: %d" % size])
        client.writer.write(bytes(size))
        assert (await client.read()).status == 200
    assert (await edge.get(b"/a")).body == b"%d" % size


async def test_relayed_post_is_never_sent_twice(
    isolated: PeerCluster, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/pay")
    async def respond(request: OriginRequest) -> None:
        request.cut()

    with contextlib.closing(await isolated[1].edge.connect()) as client:
        client.send(b"POST", b"/pay", [b"Content-Length: 0"])
        assert (await client.read()).status == 502
    assert origin.counts[b"/pay"] == 1


async def test_websocket_is_relayed(isolated: PeerCluster, origin: ScriptedOrigin) -> None:
    upgrade = (b"Connection: Upgrade", b"Upgrade: websocket")

    @origin.on(b"/socket")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"\r\n".join((b"HTTP/1.1 101 Switching Protocols", *upgrade, b"\r\n")))
        await request.send((await request.reader.readexactly(4)).upper())

    with contextlib.closing(await isolated[1].edge.connect()) as client:
        client.send(b"GET", b"/socket", upgrade)
        async with asyncio.timeout(30):
            assert (await client.reader.readuntil(b"\r\n\r\n")).startswith(b"HTTP/1.1 101")
            client.writer.write(b"ping")
            assert await client.reader.readexactly(4) == b"PING"


@pytest.mark.slow
async def test_relay_that_lags_on_purges_bypasses_its_cache(
    isolated: PeerCluster, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"old", FRESH)
    for _ in range(2):
        assert (await isolated[2].edge.get(b"/a")).body == b"old"
    origin.gives(b"/a", b"new", FRESH)
    isolated[1].control.purges.last_sequence = 1
    assert (await isolated[1].edge.get(b"/a")).body == b"new"
    assert (await isolated[1].edge.get(b"/a", b"Range: bytes=0-")).body == b"new"
    with contextlib.closing(await isolated[1].edge.connect()) as client:
        client.send(b"POST", b"/a", [b"Content-Length: 0"])
        assert (await client.read()).status == 200


@contextlib.asynccontextmanager
async def run_with_small_relay(start_edge: StartEdge, origin: ScriptedOrigin) -> AsyncIterator[Any]:
    """Yield a node that reaches the origin only through 4 connections to a peer."""
    urls = {1: "http://127.0.0.1:1", 2: origin.url}
    with mock.patch("neuro.edge.peers.connections.CONNECTIONS_MAX", 4):
        async with run_cluster(start_edge, urls.__getitem__, count=2) as cluster:
            cluster[1].set_route(PeerRoute((2,), (2,), is_origin_unreachable=True))
            yield cluster[1].edge


async def test_live_streams_cannot_take_all_peer_connections(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)

    @origin.on(b"/events")
    async def respond(request: OriginRequest) -> None:
        await request.send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n:\n")
        await request.reader.read()

    async with run_with_small_relay(start_edge, origin) as edge, asyncio.timeout(30):
        with contextlib.ExitStack() as stack:
            for _ in range(4):
                client = stack.enter_context(contextlib.closing(await edge.connect()))
                client.send(b"GET", b"/events")
                await client.reader.readuntil(b"\r\n\r\n")
            assert (await edge.get(b"/a")).body == b"hello"


@pytest.mark.slow
async def test_stalled_upload_loses_a_scarce_peer_connection(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/upload")
    async def respond(request: OriginRequest) -> None:
        await request.reader.read()

    async with run_with_small_relay(start_edge, origin) as edge:
        with contextlib.ExitStack() as stack:
            replies = []
            for _ in range(4):
                client = stack.enter_context(contextlib.closing(await edge.connect()))
                client.send(b"POST", b"/upload", [b"Transfer-Encoding: chunked"])
                client.writer.write(b"1\r\nx\r\n")
                replies.append(asyncio.create_task(client.read()))
                stack.callback(replies[-1].cancel)
            done, _ = await asyncio.wait(replies, return_when=asyncio.FIRST_COMPLETED)
            assert done.pop().result().cache_status.endswith(b"request_body_broken")


async def test_requests_that_a_peer_cannot_parse_do_not_open_its_breaker(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", FRESH)
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        node = cluster[1]
        node.set_route(PeerRoute((2,)))
        # The peer header takes the largest valid request over the limit.
        lines = [b"DNT: 1"] * 300
        while (await node.edge.get(b"/a", *lines)).status == 431:
            lines.pop()
        for _ in range(FAILURES_MAX):
            node.edge.slab.delete(SITE_KEY + b"/a")
            assert (await node.edge.get(b"/a", *lines)).body == b"hello"
        assert (node.sent["failed"], node.sent["skipped"]) == (FAILURES_MAX + 1, 0)


@pytest.mark.parametrize(
    ("name", "directives"),
    [
        (b"set-cookie", b'max-age=600, no-cache="set-cookie"'),
        (b"x-token", b'max-age=600, private="x-token"'),
    ],
)
async def test_header_for_one_client_passes_through_the_owner_once(
    start_edge: StartEdge, origin: ScriptedOrigin, name: bytes, directives: bytes
) -> None:
    origin.gives(b"/a", b"hello", b"Cache-Control: " + directives, name + b": a=1")
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        _, other = cluster.ranked(b"/a")
        values = [(await other.edge.get(b"/a")).get(name) for _ in range(3)]
        assert values == [b"a=1", None, None]


async def test_response_with_an_ignored_cookie_is_shared_without_it(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"hello", b"Cache-Control: max-age=600", b"Set-Cookie: _fbp=1")
    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        owner, other = cluster.ranked(b"/a")
        for node, cookie in ((other, b"_fbp=1"), (other, None), (other, None), (owner, None)):
            reply = await node.edge.get(b"/a")
            assert (reply.body, reply.get(b"set-cookie")) == (b"hello", cookie)
    assert origin.counts[b"/a"] == 1


async def test_cookie_of_a_304_passes_through_the_owner(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"if-none-match") is None:
            await request.respond(b"hello", b"Cache-Control: no-cache", b'ETag: "1"')
        else:
            await request.send(b'HTTP/1.1 304 OK\r\nETag: "1"\r\nSet-Cookie: a=1\r\n\r\n')

    async with run_cluster(start_edge, origin.url, count=2) as cluster:
        owner, other = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        reply = await other.edge.get(b"/a")
        assert (reply.body, reply.get(b"set-cookie")) == (b"hello", b"a=1")


@pytest.mark.parametrize("method", [b"GET", b"DELETE"])
async def test_access_rules_apply_only_at_the_clients_node(
    isolated: PeerCluster, origin: ScriptedOrigin, tmp_path: Path, method: bytes
) -> None:
    secret, file = b"user:0123456789abcdef0123456789abcdef", tmp_path / "secret"
    file.write_bytes(secret)
    file.chmod(0o600)
    rules = f"""
    access = [{{ password_file = "{file}" }}]
    signed = {{ paths = ["/*"], key = [{{ id = "k", file = "{file}" }}] }}
    rate_limit = [{{ path = ["/a"], rate = "1/h", burst = 1 }}]
    """
    for member in isolated.members.values():
        await reload_site(member.edge, rules)

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"authorization") or b"anonymous", FRESH)

    password = b"Authorization: Basic " + base64.b64encode(secret)
    forged = b"NeuroCache-Peer: relay 2 0 0 http 0 10.0.0.1"
    target = sign(secret, "k", b"site.test", b"/a", 1 << 33)
    assert (await isolated[1].edge.request(method, b"/b", forged)).status == 401
    assert (await isolated[1].edge.request(method, b"/b", forged, password)).status == 403
    for node in (1, 2):
        edge = isolated[node].edge
        assert (await edge.request(method, target, password)).body == b"anonymous"
        assert (await edge.request(method, target, password)).status == 429
