"""The parameters that the cache key removes from a request return in the origin's redirect."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from neuro.config.sites.schema import KeyConfig
from tests.support.edge import StartEdge, poll_until
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH, site

TRACKING = site(key=KeyConfig(ignore_tracking_parameters=True, query_sort=True))
NO_STORE = b"Cache-Control: no-store"
FOUND = b"302 Found"
UNCHANGED = None

LOCATIONS = [
    # The client's query, the origin's Location, and the client's.
    (b"gclid=7", b"/b", b"/b?gclid=7"),
    (b"gclid=7", b"b?#c?d", b"b?gclid=7#c?d"),
    (b"_kx=1&gad_campaignid=2&hsa_ad=3", b"/b", b"/b?_kx=1&gad_campaignid=2&hsa_ad=3"),
    (b"z=1&gclid=7&a=2", b"/b?a=2&z=1", b"/b?z=1&gclid=7&a=2"),
    (b"a[]=+&gclid=7", b"/b?c&a%5B%5D=%20&", b"/b?c&a%5B%5D=%20&gclid=7"),
    (b"utm_id=1&gclid=7", b"/b?utm_id=2", b"/b?utm_id=2&gclid=7"),
    (b"gclid=7", b"https://WWW.site.test:8443/", b"https://WWW.site.test:8443/?gclid=7"),
    (b"a=1&gclid=7", b"https://new.test/a?a=1", b"https://new.test/a?a=1&gclid=7"),
    (b"key=1&gclid=7", b"/b?key=1", b"/b?key=1&gclid=7"),
    (b"a=1&gclid=7", b"/login", UNCHANGED),
    (b"gclid=7", b"/b?nc_expires=1&nc_signature=2", UNCHANGED),
    (b"gclid=7", b"/b?X-Amz-Signature=2", UNCHANGED),
    (b"a=1&gclid=7", b"https://other.test/b?a=1", UNCHANGED),
    (b"gclid=7", b"https://other.test/a", UNCHANGED),
    (b"gclid=7", b"//other.test/", UNCHANGED),
    (b"gclid=7", b"///other.test/", UNCHANGED),
    (b"gclid=7", b"/\\other.test/", UNCHANGED),
    (b"gclid=7", b"/\t/other.test/", UNCHANGED),
    (b"gclid=7", b"https:other.test", UNCHANGED),
    (b"gclid=7", b"https://site.test@other.test/", UNCHANGED),
    (b"gclid=7", b"https://other.test\\@site.test/", UNCHANGED),
    (b"gclid=7", b"app://site.test/", UNCHANGED),
    (b"gclid=7&" * 129, b"/b", UNCHANGED),
]


async def test_parameters_return_only_if_the_origin_would_pass_them_on(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    async with start_edge(origin.url, rules=TRACKING) as edge:
        for query, location, expected in LOCATIONS:
            origin.gives(b"/a", b"", NO_STORE, b"Location: " + location, status=FOUND)
            assert (await edge.get(b"/a?" + query)).get(b"location") == (expected or location)


async def test_each_client_of_a_shared_redirect_gets_its_own_parameters(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    may_start, may_end = asyncio.Event(), asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await may_start.wait()
        head = b"HTTP/1.1 302 Found\r\nLocation: /b\r\nContent-Length: 100000\r\n%s\r\n\r\n" % FRESH
        await request.send(head + b"x" * 99_999)
        await may_end.wait()
        await request.send(b"x")

    async with start_edge(origin.url, rules=TRACKING) as edge:
        clients = [await edge.connect() for _ in range(4)]
        for number in range(3):
            clients[number].send(b"GET", b"/a?gclid=%d" % number)
        await poll_until(lambda: edge.begun_count == 3)
        may_start.set()
        replies = [await client.read_head() for client in clients[:3]]
        clients[3].send(b"GET", b"/a?gclid=3")  # This one joins the fill.
        replies.append(await clients[3].read_head())
        may_end.set()
        for client, reply in zip(clients, replies, strict=True):
            await client.read_body(reply)
            client.close()
        replies.append(await edge.get(b"/a?gclid=4"))
        assert [r.get(b"location") for r in replies] == [b"/b?gclid=%d" % n for n in range(5)]
        assert (await edge.get(b"/a")).get(b"location") == b"/b"
    assert origin.counts[b"/a"] == 1


async def test_bypassed_redirect_is_unchanged_only_if_the_origin_has_seen_the_parameters(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"", b"Location: /b", status=FOUND)
    async with start_edge(origin.url, rules=TRACKING) as edge:
        assert (await edge.request(b"POST", b"/a?gclid=7")).get(b"location") == b"/b"
        assert (await edge.get(b"/a?gclid=7", b"If-Match: *")).get(b"location") == b"/b?gclid=7"
    assert [request.target for request in origin.requests] == [b"/a?gclid=7", b"/a"]


async def test_signature_does_not_return(start_edge: StartEdge, origin: ScriptedOrigin) -> None:
    origin.gives(b"/a", b"", b"Location: /b", status=FOUND)
    async with start_edge(origin.url, rules=site(key=KeyConfig(query="none"))) as edge:
        assert (await edge.get(b"/a?nc_signature=x&c=1")).get(b"location") == b"/b?c=1"


@pytest.mark.parametrize("cache_control", [FRESH, NO_STORE])
@pytest.mark.usefixtures("patient_peers")
async def test_redirect_from_a_peer_has_only_the_parameters_of_its_client(
    start_edge: StartEdge, origin: ScriptedOrigin, cache_control: bytes
) -> None:
    origin.gives(b"/a", b"", cache_control, b"Location: /b", status=FOUND)
    async with run_cluster(partial(start_edge, rules=TRACKING), origin.url) as cluster:
        owner, other, _ = cluster.ranked(b"/a")
        for number, member in enumerate((other, other, other, owner)):
            reply = await member.edge.get(b"/a?gclid=%d" % number)
            assert reply.get(b"location") == b"/b?gclid=%d" % number
        for member in (owner, other):
            assert (await member.edge.get(b"/a")).get(b"location") == b"/b"
