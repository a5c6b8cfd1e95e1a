"""Tests that requests with a session cookie get shared responses only if the origin allows it."""

from __future__ import annotations

import asyncio
import functools
from dataclasses import replace
from typing import Any

import pytest

from neuro.config.sites.conditions import Conditions
from neuro.config.sites.rules import BypassRule, RequestHeaderRule, ResponseHeaderRule, TtlRule
from neuro.config.sites.schema import KeyConfig, SiteConfig
from neuro.config.sites.site_value_types import OriginEntry
from tests.support.edge import Edge, StartEdge
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.waiting import Until

HTML = b"Content-Type: text/html; charset=utf-8"
DATED = b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT"
STATED = b"Cache-Control: max-age=600"
BOB, ALICE = b"Cookie: session=bob", b"Cookie: session=alice"
VISITOR = b"Cookie: _ga=GA1.1.7; _pk_id.1.2=x; CookieConsent={stamp:%27a=%27}"


def greets(origin: ScriptedOrigin, path: bytes, *lines: bytes) -> None:
    """A page that depends on a cookie and does not say so."""

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        cookie = request.get(b"cookie") or b""
        _, _, name = cookie.partition(b"session=")
        await request.respond(b"hello " + (name or b"guest"), *lines)


def ruled(mode: str = "default", **key: Any) -> SiteConfig:
    return SiteConfig(
        hosts=("site.test",),
        origins=(OriginEntry("http://unused"),),
        ttl=(TtlRule(ttl_ms=300_000, mode=mode),),
        key=KeyConfig(**key),
    )


WITHOUT_A_WORD = [
    pytest.param({}, (HTML, DATED), id="a guess"),
    pytest.param({"default_ttl_s": 300}, (HTML,), id="a default"),
    pytest.param({"default_ttl_s": 300}, (), id="a default, no type"),
    pytest.param({"default_ttl_s": 300}, (b"Content-Type: application/json",), id="an account"),
    pytest.param({"default_ttl_s": 300}, (b"Content-Type: application/pdf",), id="an invoice"),
    pytest.param({"rules": ruled()}, (HTML,), id="a rule"),
    pytest.param({"rules": ruled("override")}, (HTML, b"Cache-Control: no-cache"), id="override"),
]


@pytest.mark.parametrize(("options", "lines"), WITHOUT_A_WORD)
async def test_heuristic_ttl_applies_only_to_anonymous_requests(
    start_edge: StartEdge, origin: ScriptedOrigin, options: dict[str, Any], lines: tuple[bytes, ...]
) -> None:
    greets(origin, b"/", *lines)
    async with start_edge(origin.url, **options) as edge:
        for _ in range(2):
            assert (await edge.get(b"/", BOB)).body == b"hello bob"
            assert (await edge.get(b"/", ALICE)).body == b"hello alice"
            assert (await edge.get(b"/")).body == b"hello guest"
            assert (await edge.get(b"/", VISITOR)).body == b"hello guest"
            mixed = await edge.get(b"/", b"Cookie: _ga=1; session=carol")
            assert mixed.body == b"hello carol"
            assert b"detail=cookie-without-freshness" in mixed.cache_status
        assert b"hit" in (await edge.get(b"/", VISITOR)).cache_status
        assert origin.counts[b"/"] == 7


@pytest.mark.parametrize(
    ("options", "line", "is_shared"),
    [
        ({}, DATED, False),
        ({"default_ttl_s": 300}, HTML, False),
        ({"rules": ruled()}, HTML, False),
        ({}, STATED, True),
        ({"rules": ruled(ignored_headers=("Signature",))}, HTML, False),
        ({"rules": ruled(ignored_headers=("Signature",))}, STATED, True),
    ],
)
async def test_response_to_a_signed_request_is_shared_only_if_allowed(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    options: dict[str, Any],
    line: bytes,
    is_shared: bool,
) -> None:
    """An HTTP message signature (RFC 9421) can authenticate a client, as a cookie does."""

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"signed" if request.get(b"signature") else b"anonymous", line)

    async with start_edge(origin.url, **options) as edge:
        await edge.get(b"/", b'Signature-Input: a=();keyid="bob"', b"Signature: a=:YQ==:")
        assert (await edge.get(b"/")).body == (b"signed" if is_shared else b"anonymous")


@pytest.mark.parametrize(
    ("options", "control"),
    [
        ({}, b"must-revalidate"),
        ({"default_ttl_s": 300}, b"must-revalidate"),
        ({"rules": ruled()}, b"must-revalidate"),
        ({"rules": ruled("override")}, b"no-cache, must-revalidate"),
        ({"rules": ruled("override")}, b"public, max-age=0, must-revalidate"),
        ({"rules": ruled("override")}, b"s-maxage=0"),
    ],
)
async def test_what_took_credentials_is_kept_for_no_longer_than_the_origin_says(
    start_edge: StartEdge, origin: ScriptedOrigin, options: dict[str, Any], control: bytes
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"authorization") is None:
            await request.respond(b"who?", status=b"401 Unauthorized")
        else:
            await request.respond(b"account of bob", HTML, DATED, b"Cache-Control: " + control)

    async with start_edge(origin.url, **options) as edge:
        assert (await edge.get(b"/", b"Authorization: Basic Ym9iOng=")).body == b"account of bob"
        assert (await edge.get(b"/")).status == 401


OURS = b"Cookie: neurocache_ab12cd34=secret"


async def test_dashboard_cookie_is_never_forwarded(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """Browsers send the dashboard cookie to every port of a host. It is not a session cookie."""
    greets(origin, b"/", HTML)
    greets(origin, b"/own", HTML, b"Vary: Cookie", b"Cache-Control: max-age=60")
    async with start_edge(origin.url, default_ttl_s=300) as edge:
        for path in (b"/", b"/own"):
            assert b"stored" in (await edge.get(path, OURS)).cache_status
            assert b"; hit" in (await edge.get(path)).cache_status
            assert b"; hit" in (await edge.get(path, OURS)).cache_status
            assert (await edge.get(path, OURS + b"; session=bob")).body == b"hello bob"
        await edge.request(
            b"POST", b"/", b"Cookie: a=b; neurocache_1=secret; session=al", body=b"x"
        )
        await edge.get(b"/", OURS, b"Connection: Upgrade", b"Upgrade: websocket")
    assert origin.requests[-2].get(b"cookie") == b"a=b; session=al"
    assert not any(b"secret" in value for request in origin.requests for _, value in request.lines)
    assert [request.get(b"cookie") for request in origin.requests].count(b"session=bob") == 2


async def test_request_with_ignored_cookies_stores_a_public_response(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    greets(origin, b"/", HTML, DATED)
    assert b"stored" in (await edge.get(b"/", VISITOR)).cache_status
    assert b"hit" in (await edge.get(b"/")).cache_status


@pytest.mark.parametrize(
    "lines",
    [
        (HTML, STATED),
        (HTML, b"Expires: Thu, 01 Jan 2099 00:00:00 GMT"),
        (HTML, b"CDN-Cache-Control: max-age=600"),
        (HTML, b"Surrogate-Control: max-age=600"),
        (b"Content-Type: text/css",),
        (b"Content-Type: application/javascript; charset=utf-8",),
        (b"Content-Type: Image/PNG",),
        (b"Content-Type: font/woff2",),
    ],
)
async def test_what_the_origin_calls_fresh_and_static_files_stay_shared(
    start_edge: StartEdge, origin: ScriptedOrigin, lines: tuple[bytes, ...]
) -> None:
    greets(origin, b"/a", *lines)
    async with start_edge(origin.url, default_ttl_s=300) as edge:
        first = await (edge.get(b"/a", BOB) if HTML in lines else edge.get(b"/a"))
        again = await edge.get(b"/a", ALICE)
        assert again.body == first.body
        assert b"hit" in again.cache_status
        assert edge.service.stats()["hits_native"] == 1


@pytest.mark.parametrize(
    "rules",
    [
        ruled("force"),
        ruled(ignored_cookies=("sess*",)),
        ruled(ignored_cookies=("*",)),
    ],
)
async def test_the_operator_may_say_that_no_page_depends_on_a_cookie(
    start_edge: StartEdge, origin: ScriptedOrigin, rules: SiteConfig
) -> None:
    greets(origin, b"/", HTML)
    async with start_edge(origin.url, rules=rules) as edge:
        await edge.get(b"/")
        assert (await edge.get(b"/", BOB)).body == b"hello guest"


async def test_a_site_whose_server_sees_no_cookies_has_hits_for_who_sends_them(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    greets(origin, b"/", HTML)
    rules = replace(ruled(), request_headers=(RequestHeaderRule(remove=("Cookie",)),))
    async with start_edge(origin.url, rules=rules) as edge:
        for name in (BOB, ALICE, BOB):
            assert (await edge.get(b"/", name)).body == b"hello guest"
        assert edge.service.stats()["hits_native"] == 2


@pytest.mark.parametrize(("mode", "lines"), [("force", (HTML,)), ("cap", (HTML, STATED))])
async def test_other_nodes_know_what_is_for_all(
    start_edge: StartEdge, origin: ScriptedOrigin, mode: str, lines: tuple[bytes, ...]
) -> None:
    greets(origin, b"/", *lines)
    start = functools.partial(start_edge, rules=ruled(mode))
    async with run_cluster(start, origin.url, count=2) as group:
        owner, other = group.ranked(b"/")
        await owner.edge.get(b"/")
        for _ in range(3):
            assert (await other.edge.get(b"/", BOB)).body == b"hello guest"
        assert origin.counts[b"/"] == 1


async def test_peers_anonymous_copy_is_not_served_to_a_session(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    greets(origin, b"/", HTML)
    async with run_cluster(start_edge, origin.url, count=2, default_ttl_s=300) as group:
        owner, other = group.ranked(b"/")
        await owner.edge.get(b"/")
        for _ in range(3):
            assert (await other.edge.get(b"/")).body == b"hello guest"
            assert (await other.edge.get(b"/", BOB)).body == b"hello bob"
            assert (await owner.edge.get(b"/", ALICE)).body == b"hello alice"


@pytest.mark.parametrize("counting", ["currency", "currency*"])
async def test_a_cookie_in_the_key_says_nothing_of_the_others(
    start_edge: StartEdge, origin: ScriptedOrigin, counting: str
) -> None:
    """A shop that keys on a currency cookie still has customers who log in."""
    greets(origin, b"/", HTML)
    async with start_edge(origin.url, rules=ruled(cookies=(counting,))) as edge:
        for name in (b"bob", b"alice"):
            reply = await edge.get(b"/", b"Cookie: currency=eur; session=" + name)
            assert reply.body == b"hello " + name
        replies = [await edge.get(b"/", b"Cookie: currency=eur") for _ in range(2)]
        assert {reply.body for reply in replies} == {b"hello guest"}
        assert b"; hit" in replies[1].cache_status


async def test_a_cookie_in_the_key_does_not_undo_an_origins_vary_for_who_has_signed_in(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    greets(origin, b"/", HTML, STATED, b"Vary: Cookie")
    async with start_edge(origin.url, rules=ruled(cookies=("currency",))) as edge:
        for name in (b"alice", b"bob"):
            reply = await edge.get(b"/", b"Cookie: currency=eur; session=" + name)
            assert reply.body == b"hello " + name
        replies = [await edge.get(b"/", VISITOR + b"; currency=eur") for _ in range(3)]
        assert {reply.body for reply in replies} == {b"hello guest"}
        assert b"; hit" in replies[2].cache_status


@pytest.mark.parametrize("word", [b"private", b"no-store"])
async def test_header_removed_by_a_rule_still_prevents_storing(
    start_edge: StartEdge, origin: ScriptedOrigin, word: bytes
) -> None:
    greets(origin, b"/", HTML, DATED, b"Cache-Control: " + word)
    edit = ResponseHeaderRule(remove=("Cache-Control",))
    rules = SiteConfig(
        hosts=("site.test",), origins=(OriginEntry("http://unused"),), response_headers=(edit,)
    )
    async with start_edge(origin.url, rules=rules) as edge:
        for _ in range(2):
            reply = await edge.get(b"/")
            assert b"; hit" not in reply.cache_status
            assert reply.get(b"cache-control") == word


async def test_a_cap_leaves_the_origins_word_that_all_may_share(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    greets(origin, b"/", HTML, b"Cache-Control: max-age=6000")
    async with start_edge(origin.url, rules=ruled("cap")) as edge:
        await edge.get(b"/")
        assert b"hit" in (await edge.get(b"/", BOB)).cache_status


async def test_anonymous_variant_survives_any_number_of_sessions(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """As in Django, only responses that read the session send `Vary: Cookie`."""
    greets(origin, b"/", HTML, b"Vary: Cookie")
    async with start_edge(origin.url, default_ttl_s=300) as edge:
        await edge.get(b"/")
        for number in range(20):  # More than the variant limit of one URL.
            reply = await edge.get(b"/", b"Cookie: session=%d" % number)
            assert reply.body == b"hello %d" % number
        assert b"; hit" in (await edge.get(b"/")).cache_status


@pytest.mark.parametrize("word", [b"max-age=0", b"no-cache"])
async def test_no_cache_response_is_not_shared_when_the_origin_is_down(
    edge: Edge, origin: ScriptedOrigin, word: bytes
) -> None:
    greets(origin, b"/", HTML, DATED, b"Cache-Control: " + word)
    assert (await edge.get(b"/", BOB)).body == b"hello bob"
    await origin.stop()
    assert (await edge.get(b"/")).status in (502, 504)
    assert (await edge.get(b"/", ALICE)).status in (502, 504)


async def test_ttl_from_a_header_rule_does_not_make_a_response_public(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """A browser TTL of one minute does not make a private response shareable."""
    edit = ResponseHeaderRule(set=(("Cache-Control", "max-age=60"),))
    rules = SiteConfig(
        hosts=("site.test",), origins=(OriginEntry("http://unused"),), response_headers=(edit,)
    )
    greets(origin, b"/own", HTML, b"Cache-Control: private")
    greets(origin, b"/page", HTML)
    greets(origin, b"/a.css", b"Content-Type: text/css")
    async with start_edge(origin.url, rules=rules) as edge:
        for path, hits in ((b"/own", 0), (b"/page", 1), (b"/a.css", 2)):
            replies = [await edge.get(path, *who) for who in ((BOB,), (), (ALICE,), ())]
            expected = ([b"private"] * 4, [None, b"max-age=60"] * 2, [None, *[b"max-age=60"] * 3])[
                hits
            ]
            assert [reply.get(b"cache-control") for reply in replies] == expected
            if hits < 2:
                names = [reply.body.removeprefix(b"hello ") for reply in replies]
                assert names == [b"bob", b"guest", b"alice", b"guest"]
            assert (b"; hit" in replies[-1].cache_status) == bool(hits)


async def test_head_request_with_a_session_does_not_affect_others(
    edge: Edge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"cookie") is None:
            await request.respond(b"all", HTML, DATED)
        else:
            length = request.get(b"x-requested-with") or b"all"
            await request.respond(length, HTML, DATED, b"X-User: bob", b"Link: </bob>; rel=next")

    await edge.get(b"/")
    for lines in ((), (), (b"X-Requested-With: longer",)):
        await edge.get(b"/", BOB)
        assert (await edge.request(b"HEAD", b"/", BOB, *lines)).get(b"x-user") == b"bob"
        reply = await edge.get(b"/")
        assert (reply.body, reply.get(b"x-user"), reply.get(b"link")) == (b"all", None, None)
        assert b"; hit" in reply.cache_status


@pytest.mark.parametrize("word", [b"private", b"no-store"])
async def test_private_response_does_not_evict_the_shared_one(
    start_edge: StartEdge, origin: ScriptedOrigin, word: bytes
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        is_bob = request.get(b"cookie") is not None
        lines = [HTML, *([b"Cache-Control: " + word] if is_bob else [])]
        await request.respond(b"bob" if is_bob else b"all", *lines)

    async with start_edge(origin.url, default_ttl_s=300) as edge:
        await edge.get(b"/")
        assert (await edge.get(b"/", BOB)).body == b"bob"
        assert b"hit" in (await edge.get(b"/")).cache_status


async def test_session_request_forwards_only_the_clients_conditions(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """A careless origin compares the ETag of the template, not of the personalized page."""

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"if-none-match") is not None:
            await request.respond(b"", b'ETag: "1"', status=b"304 Not Modified")
        else:
            await request.respond(request.get(b"cookie") or b"all", HTML, b'ETag: "1"')

    async with start_edge(origin.url, default_ttl_s=300) as edge:
        await edge.get(b"/")
        assert (await edge.get(b"/", BOB)).body == b"session=bob"
        assert (await edge.get(b"/", BOB, b'If-None-Match: "1"')).status == 304


async def test_private_response_is_not_joined_while_streaming(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    release = asyncio.Event()

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"cookie") is None:
            await request.send(b"HTTP/1.1 200 OK\r\n" + HTML + b"\r\nContent-Length: 5\r\n\r\ngue")
            await release.wait()
            await request.send(b"st")
        else:
            await request.respond(b"bob's", HTML)

    async with start_edge(origin.url, default_ttl_s=300) as edge:
        clients = [await edge.connect() for _ in range(2)]
        replies = []
        for client, lines in zip(clients, ([], [VISITOR]), strict=True):
            client.send(b"GET", b"/", lines)
            replies.append(await client.read_head())
        assert (await edge.get(b"/", BOB)).body == b"bob's"
        release.set()
        for client, reply in zip(clients, replies, strict=True):
            await client.read_body(reply)
            assert reply.body == b"guest"
            client.close()
        assert origin.counts[b"/"] == 2


async def test_session_requests_collapse_only_for_public_responses(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    release = asyncio.Event()

    def holds(path: bytes, *lines: bytes) -> None:
        @origin.on(path)
        async def respond(request: OriginRequest) -> None:
            await release.wait()
            await request.respond(request.get(b"cookie") or b"", HTML, *lines)

    holds(b"/shared", STATED)
    holds(b"/own")
    async with start_edge(origin.url, default_ttl_s=300) as edge:
        names = [b"Cookie: session=%d" % number for number in range(20)]
        requested = [asyncio.create_task(edge.get(b"/shared", name)) for name in names]
        requested += [asyncio.create_task(edge.get(b"/own", name)) for name in names]
        await until(lambda: edge.begun_count == 40)
        release.set()
        replies = [await task for task in requested]
        assert len({reply.body for reply in replies[:20]}) == origin.counts[b"/shared"] == 1
        assert [b"Cookie: " + reply.body for reply in replies[20:]] == names


async def test_session_request_revalidates_a_public_response_anonymously(
    edge: Edge, origin: ScriptedOrigin, until: Until
) -> None:
    """If the origin stops sending a TTL when the response expires, the anonymous copy stays."""
    lines = [HTML, b"Cache-Control: max-age=5, stale-while-revalidate=600", b"Age: 9"]

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(b"cookie") or b"guest", *lines)

    await edge.get(b"/")
    lines[1:] = [DATED]
    assert (await edge.get(b"/", BOB)).body == b"guest"
    await until(lambda: origin.counts[b"/"] == 2)
    assert origin.requests[-1].get(b"cookie") is None
    assert (await edge.get(b"/")).body == b"guest"
    assert (await edge.get(b"/", BOB)).body == b"session=bob"


async def test_who_may_have_signed_in_can_pass_the_cache_whatever_his_cookie_is_called(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """Next.js lets all share a page that its middleware guards; a picture is shared by any rule."""
    greets(origin, b"/members", HTML, STATED)
    greets(origin, b"/avatar", b"Content-Type: image/png")
    greets(origin, b"/static/..%2fmembers", HTML, STATED)
    greets(origin, b"/static/a.css", b"Content-Type: text/css")
    rule = BypassRule(signed_in=True, unless=(Conditions(path=("/static/*",)),))
    async with start_edge(origin.url, rules=replace(ruled(), bypass=(rule,))) as edge:
        for path in (b"/members", b"/avatar", b"/static/..%2fmembers"):
            assert (await edge.get(path, BOB)).body == b"hello bob"
            assert (await edge.get(path)).body == b"hello guest"
            assert b"; hit" in (await edge.get(path, VISITOR)).cache_status
            assert (await edge.get(path, VISITOR + b"; session=al")).body == b"hello al"
        assert edge.service.stats()["hits_native"] == 3  # Analytics cookies do not prevent hits.
        await edge.get(b"/static/a.css")
        assert b"; hit" in (await edge.get(b"/static/a.css", ALICE)).cache_status
