"""Tests of client address, scheme and host when a proxy is in front of the node."""

from __future__ import annotations

import asyncio
import ipaddress
from pathlib import Path

import pytest

from neuro.config.sites.access import AccessRule, LimitsConfig
from neuro.config.sites.rules import RedirectRule
from neuro.config.sites.schema import SiteConfig
from neuro.config.sites.site_value_types import OriginEntry, Rate
from neuro.edge.origins.fair_queue import FairQueue, SlotHolder
from neuro.engine.cache.purge_rule import Selector, parse_selector
from neuro.engine.explain_query import parse_explain_query
from neuro.util.client_networks import networks_of
from tests.support.crowded_site import open_crowded_site
from tests.support.edge import StartEdge, poll_until
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

LIVE = b"Cache-Control: no-store"
FRESH = b"Cache-Control: max-age=60"
BY_TLS = b"X-Forwarded-Proto: https"
TRUSTED = {"trusted_proxies": ("127.0.0.1",)}
NAMES_HOST = {**TRUSTED, "trusts_forwarded_host": True}
HOUR_MS = 3_600_000


def redirects_to_https(origin: ScriptedOrigin) -> None:
    """Make the origin act like Django's SECURE_SSL_REDIRECT, with cacheable responses."""

    @origin.on(b"/page")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"x-forwarded-proto") == b"https":
            await request.respond(b"page", FRESH)
        else:
            location = b"Location: https://" + request.require(b"x-forwarded-host") + b"/page"
            await request.respond(b"", FRESH, location, status=b"301 Moved Permanently")


async def test_a_redirect_to_https_is_not_served_to_who_came_by_https(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    redirects_to_https(origin)
    async with start_edge(origin.url, **TRUSTED) as edge:
        for _ in range(2):
            assert (await edge.get(b"/page")).status == 301
            assert (await edge.get(b"/page", BY_TLS)).body == b"page"
            assert (await edge.get(b"/page", b"Forwarded: proto=https")).body == b"page"
        assert origin.counts[b"/page"] == 2
        assert edge.service.stats()["hits_native"] == 4


async def test_forwarding_headers_of_untrusted_clients_are_ignored(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    redirects_to_https(origin)
    async with start_edge(origin.url, trusted_proxies=("10.0.0.0/8", "::1")) as edge:
        reply = await edge.get(b"/page", BY_TLS, b"X-Forwarded-Host: evil.example")
        assert (reply.status, reply.get(b"location")) == (301, b"https://site.test/page")
        assert origin.requests[-1].get(b"x-forwarded-for") == b"127.0.0.1"


async def test_the_origin_learns_what_the_proxy_saw(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/", b"", b"Cache-Control: no-store")
    async with start_edge(origin.url, **NAMES_HOST) as edge:
        lines = (
            b"X-Forwarded-For: 6.6.6.6, 192.0.2.1",
            BY_TLS,
            b"X-Forwarded-Host: shop.example:443",
        )
        await edge.get(b"/", *lines)
    seen = origin.requests[-1]
    assert [seen.get(name) for name in (b"x-forwarded-for", b"x-forwarded-proto")] == [
        b"192.0.2.1",
        b"https",
    ]
    assert seen.get(b"x-forwarded-host") == b"shop.example"


async def test_the_host_that_the_proxy_names_chooses_the_site_and_the_key(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.require(b"x-forwarded-host"), FRESH)

    async with start_edge(origin.url, **NAMES_HOST) as edge:
        for _ in range(2):
            assert (await edge.get(b"/", b"X-Forwarded-Host: a.example")).body == b"a.example"
            assert (await edge.get(b"/")).body == b"site.test"


async def test_rules_and_limits_are_for_the_client_and_not_for_the_proxy(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/", b"body", FRESH)
    rules = SiteConfig(
        hosts=("*",),
        origins=(OriginEntry(origin.url),),
        access=(AccessRule(deny=(ipaddress.ip_network("192.0.2.0/24"),)),),
        limits=LimitsConfig(client_rate=Rate(1, 3_600_000), client_burst=1, applies_to="all"),
    )
    async with start_edge(origin.url, rules=rules, **TRUSTED) as edge:

        async def send(client: bytes) -> int:
            return int((await edge.get(b"/", b"X-Forwarded-For: " + client)).status)

        assert await send(b"192.0.2.1") == 403
        assert [await send(b"198.51.100.1"), await send(b"198.51.100.1")] == [200, 429]
        assert await send(b"198.51.100.2") == 200


async def test_one_connection_of_a_proxy_carries_many_clients(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/", b"", b"Cache-Control: no-store")
    async with start_edge(origin.url, **TRUSTED) as edge:
        client = await edge.connect()
        for lines in (
            (b"X-Forwarded-For: 192.0.2.1", BY_TLS),
            (b"X-Forwarded-For: 192.0.2.2",),
            (),
        ):
            client.send(b"GET", b"/", lines)
            await client.read()
        client.close()
    seen = [(r.get(b"x-forwarded-for"), r.get(b"x-forwarded-proto")) for r in origin.requests]
    assert seen == [(b"192.0.2.1", b"https"), (b"192.0.2.2", b"http"), (b"127.0.0.1", b"http")]


@pytest.mark.parametrize(
    "selector",
    [
        parse_selector("url", "https://site.test/a"),
        parse_selector("url", "http://site.test/a"),
        parse_selector("prefix", "https://site.test/"),
        parse_selector("host", "site.test"),
        parse_selector("all", ""),
    ],
)
def test_a_purge_means_a_page_by_either_scheme(selector: Selector) -> None:
    assert selector.matches(b"http://site.test/a", ())
    assert selector.matches(b"https://site.test/a", ())
    assert not selector.matches(b"cache:/cache/a", ())


async def test_unsafe_method_invalidates_both_schemes(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/", b"body", FRESH)
    async with start_edge(origin.url, **TRUSTED) as edge:
        for lines in ((), (BY_TLS,)):
            await edge.get(b"/", *lines)
        await edge.request(b"POST", b"/", BY_TLS)
        for lines in ((), (BY_TLS,)):
            assert (await edge.get(b"/", *lines)).cache_status.startswith(b"NeuroCache; fwd=")


async def test_explain_uses_the_requested_scheme(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    redirects_to_https(origin)
    for options, status in ((TRUSTED, 200), ({}, 301)):
        async with start_edge(origin.url, **options) as edge:
            await edge.get(b"/page")
            await edge.get(b"/page", BY_TLS)
            query = parse_explain_query(url="https://site.test/page")
            assert edge.service.explainer.explain(query)["decision"]["status"] == status


async def test_https_redirect_rule_admits_forwarded_https_requests(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/a", b"page", FRESH)
    rules = SiteConfig(
        hosts=("*",),
        origins=(OriginEntry(origin.url),),
        redirect=(RedirectRule(path="/*", to="https://site.test/$1", status=301),),
    )
    async with start_edge(origin.url, rules=rules, **TRUSTED) as edge:
        for _ in range(2):
            moved = await edge.get(b"/a?b=1")
            assert (moved.status, moved.get(b"location")) == (301, b"https://site.test/a?b=1")
            assert (await edge.get(b"/a?b=1", BY_TLS)).body == b"page"


async def test_a_proxy_that_is_not_trusted_is_named_once(
    origin: ScriptedOrigin, start_edge: StartEdge, caplog: pytest.LogCaptureFixture
) -> None:
    origin.gives(b"/a", b"page", b"Cache-Control: no-store")
    async with start_edge(origin.url) as edge:
        for _ in range(2):
            await edge.get(b"/a", BY_TLS)
    fixes = [getattr(record, "fix", "") for record in caplog.records]
    assert sum("--trusted-proxies 127.0.0.1" in fix for fix in fixes) == 1


# -- An application behind the node sees the real host and client, not forged ones.


async def test_local_origin_receives_the_requested_host(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/", b"", LIVE)
    own = b"127.0.0.1:%d" % origin.port
    for pass_host, expected in ((None, b"site.test"), (True, b"site.test"), (False, own)):
        rules = SiteConfig(hosts=("*",), origins=(OriginEntry(origin.url),), pass_host=pass_host)
        async with start_edge(origin.url, rules=rules) as edge:
            await edge.get(b"/")
        assert origin.requests[-1].get(b"host") == expected


async def test_redirect_to_the_origin_is_rewritten_to_the_requested_host(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    location = b"Location: " + origin.url.encode() + b"/new"
    origin.gives(b"/old", b"", FRESH, location, status=b"301 Moved Permanently")
    async with start_edge(origin.url, **NAMES_HOST) as edge:
        for _ in range(2):  # from the origin, then from the slab
            assert (await edge.get(b"/old")).get(b"location") == b"http://site.test/new"
            by_tls = await edge.get(b"/old", b"Forwarded: proto=https;host=shop.example")
            assert by_tls.get(b"location") == b"https://shop.example/new"
    assert origin.counts[b"/old"] == 2


CLAIMS = (
    *(b"X-Real-IP", b"True-Client-IP", b"CF-Connecting-IP", b"Fastly-Client-IP", b"Client-IP"),
    *(b"X-Cluster-Client-IP", b"X-Forwarded-Port", b"X-Forwarded-Scheme", b"Front-End-Https"),
    *(b"X-Forwarded-Prefix", b"X-Forwarded-Server", b"Remote-User"),
)
NEVER = (b"Proxy", b"X-Original-URL", b"X-Rewrite-URL", b"Script-Name")


async def test_what_only_a_proxy_knows_is_passed_on_from_trusted_ones(
    origin: ScriptedOrigin, start_edge: StartEdge
) -> None:
    origin.gives(b"/", b"", LIVE)
    lines = [name + b": 6.6.6.6" for name in CLAIMS + NEVER]
    async with start_edge(origin.url) as edge:
        await edge.get(b"/", *lines)
    assert not {name.lower() for name in CLAIMS + NEVER} & {
        name.lower() for name, _ in origin.requests[-1].lines
    }
    async with start_edge(
        origin.url, trusted_proxies=("127.0.0.0/8",), trusts_forwarded_host=True
    ) as edge:
        await edge.get(b"/", b"X-Forwarded-For: 192.0.2.1", b"X-Forwarded-Proto: https", *lines)
    seen = origin.requests[-1]
    # What the node knows itself it says in the proxy's words: a client may have written them.
    assert [seen.get(name) for name in CLAIMS] == [
        *[b"192.0.2.1"] * 6,
        *(b"443", b"https", b"on", b"6.6.6.6", b"site.test", b"6.6.6.6"),
    ]
    assert [seen.get(name) for name in NEVER] == [None] * len(NEVER)


# -- What counts as one client: an address, a customer's network and its neighbors.


def test_names_of_one_client_are_the_same_and_those_of_others_differ() -> None:
    assert networks_of("192.0.2.1") == networks_of("::ffff:192.0.2.1") == (("192.0.2.1", 1),)
    assert networks_of("") == ()
    own = networks_of("2001:db8::1")
    assert own == networks_of("2001:db8::ffff:1") == networks_of("2001:db8::1%eth0")
    assert [size for _, size in own] == [1, 4, 16]
    shared = [
        len(set(own) & set(networks_of(other)))
        for other in ("2001:db8:0:1::1", "2001:db8:0:100::1", "2001:db8:1::1", "192.0.2.1")
    ]
    assert shared == [2, 1, 0, 0]


@pytest.mark.parametrize(("step", "expected"), [(0x1, 4), (0x100, 16), (0x1_0000, 20)])
async def test_network_has_the_concurrency_of_a_few_clients(
    origin: ScriptedOrigin, tmp_path: Path, step: int, expected: int
) -> None:
    """Within a /56, within a /48, and anywhere."""
    clients = [
        f"2001:db8:{step * index >> 16:x}:{step * index & 0xFFFF:x}::1" for index in range(20)
    ]
    async with open_crowded_site(origin, tmp_path, limits={"client_in_flight_max": 3}) as site:
        tasks = [
            site.start_request(b"/hold?%d" % number, client=client)
            for number, client in enumerate(clients * 4)
        ]
        await poll_until(lambda: len(site.held) + sum(task.done() for task in tasks) == len(tasks))
        assert len(site.held) == 3 * expected
        for event in site.held:
            event.set()
        assert {reply.status for reply in await asyncio.gather(*tasks)} == {200, 429}
        assert (await site.start_request(b"/page", client=clients[0])).status == 200


def send_all(shares: FairQueue, clients: list[str]) -> int:
    return sum(shares.try_acquire(SlotHolder(client, has_body=False)) for client in clients)


def test_a_network_with_many_addresses_leaves_connections_to_others() -> None:
    shares = FairQueue(256)
    assert send_all(shares, [f"2001:db8::{index:x}:0:0:0:1" for index in range(300)]) == 228
    assert send_all(shares, [f"192.0.2.{index}" for index in range(20)]) == 20


def test_one_neighbour_does_not_keep_the_others_out() -> None:
    shares = FairQueue(256)
    assert send_all(shares, ["2001:db8::1"] * 300) == 205
    assert send_all(shares, [f"2001:db8::{index:x}:0:0:0:1" for index in range(1, 11)]) == 10


async def test_neighbours_take_one_turn_among_others() -> None:
    shares = FairQueue(1)
    first = SlotHolder("192.0.2.1", has_body=False)
    assert shares.try_acquire(first)
    served: list[str] = []

    async def send(client: str) -> None:
        party = SlotHolder(client, has_body=False)
        await shares.wait(party, 30)
        served.append(client)
        shares.release(party)

    neighbours = [f"2001:db8::{index:x}:0:0:0:1" for index in range(9)]
    pending = [asyncio.create_task(send(client)) for client in (*neighbours, "192.0.2.2")]
    await asyncio.sleep(0)
    shares.release(first)
    await asyncio.gather(*pending)
    assert served == [neighbours[0], "192.0.2.2", *neighbours[1:]]
    assert shares.waiting_count == 0
