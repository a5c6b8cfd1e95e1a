"""Tests of site rules over real sockets: keys, TTLs, headers, redirects, bypasses, access."""

# mypy: disable-error-code="possibly-undefined"
# (a loop over constants always runs)
from __future__ import annotations

import asyncio
import gzip
import ipaddress
import zlib
from dataclasses import replace
from pathlib import Path
from typing import Any

import brotli
import pytest
import zstandard

from neuro.config.sites.access import AccessRule, LimitsConfig, SignedConfig, SigningKey
from neuro.config.sites.rules import (
    BypassRule,
    CompressionConfig,
    CorsConfig,
    ErrorPage,
    RedirectRule,
    RequestHeaderRule,
    ResponseHeaderRule,
    RewriteRule,
    TtlRule,
)
from neuro.config.sites.schema import KeyConfig, SiteCacheConfig, SiteConfig
from neuro.config.sites.site_value_types import Rate, StatusRange
from neuro.edge.sites import signed_urls as rules_signed
from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import FRESH, TEXT, site
from tests.support.waiting import Until


async def native_hits(edge: Edge) -> int:
    return int(edge.service.stats()["hits_native"])


# ------------------------------------------------------------------ hosts


async def test_an_unknown_host_gets_nothing_even_if_the_url_was_stored(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"mine", FRESH)
    async with start_edge(origin.url, rules=site()) as edge:
        for _ in range(2):
            assert (await edge.get(b"/a")).status == 200
        client = await edge.connect()
        for host in (b"other.test", b"sub.site.test", b"site.test.evil", b"127.0.0.1"):
            client.writer.write(b"GET /a HTTP/1.1\r\nHost: " + host + b"\r\n\r\n")
            reply = await client.read()
            assert reply.status == 404
            assert b"unknown-host" in reply.cache_status
        client.close()
    assert origin.counts[b"/a"] == 1


# ------------------------------------------------------------------- keys


async def test_tracking_parameters_neither_split_the_cache_nor_reach_the_origin(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"page", FRESH)
    key = KeyConfig(ignore_tracking_parameters=True, query_sort=True)
    async with start_edge(origin.url, rules=site(key=key)) as edge:
        await edge.get(b"/a?utm_source=x&b=2&a=1")
        for query in (b"a=1&b=2", b"b=2&gclid=7&a=1", b"fbclid=&a=1&&b=2", b"a=1&b=2&utm_x=1;c=3"):
            reply = await edge.get(b"/a?" + query)
            assert b"hit" in reply.cache_status
        assert await native_hits(edge) == 4
        await edge.get(b"/a?utm_x=1")
        await edge.get(b"/a")
    assert [request.target for request in origin.requests] == [b"/a?a=1&b=2", b"/a"]


async def test_only_the_start_of_a_user_agent_decides_the_device_class(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.respond(request.require(b"x-device-class"), b"Cache-Control: no-store")

    async with start_edge(origin.url, rules=site(key=KeyConfig(device=True))) as edge:
        for agent, device in (
            (b"(Linux; Android 14) Mobile Safari", b"mobile"),
            (b"(Linux; Android 14) Safari", b"tablet"),
            (b"Mobile Silk/3", b"tablet"),
            (b"Android" * 4_000 + b"Mobile", b"tablet"),
        ):
            assert (await edge.get(b"/a", b"User-Agent: " + agent)).body == device


async def test_key_headers_cookies_and_device_separate_responses(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        words = [
            request.get(name) or b"-" for name in (b"x-currency", b"cookie", b"x-device-class")
        ]
        assert not [name for name, _ in request.lines if b"neurocache" in name.lower()]
        await request.respond(b" ".join(words), FRESH)

    key = KeyConfig(headers=("X-Currency",), cookies=("lang",), device=True)
    async with start_edge(origin.url, rules=site(key=key)) as edge:
        phone = b"User-Agent: Mozilla/5.0 (iPhone; CPU) Mobile/15E148"
        first = await edge.get(b"/a", b"X-Currency: eur", b"Cookie: lang=de; x=1")
        assert first.body == b"eur lang=de; x=1 desktop"
        assert first.get(b"vary") == b"X-Currency, Cookie, User-Agent"
        again = await edge.get(b"/a", b"X-Currency: eur", b"Cookie: y=2; lang=de")
        assert again.body == first.body
        assert b"hit" in again.cache_status
        for lines in (
            [b"X-Currency: usd", b"Cookie: lang=de"],
            [b"X-Currency: eur", b"Cookie: lang=en"],
            [b"X-Currency: eur", b"Cookie: lang=de", phone],
            [b"X-Currency: eur"],
            # A client cannot claim another's key.
            [b"X-Currency: eur", b"X-NeuroCache-Cookie-lang: v6465", b"Cookie: lang=fr"],
        ):
            assert b"hit" not in (await edge.get(b"/a", *lines)).cache_status
        forged = await edge.get(
            b"/a", b"X-Currency: eur", b"Cookie: lang=de", b"X-Device-Class: mobile"
        )
        assert forged.body == first.body


async def test_what_was_stored_before_a_key_got_a_header_is_not_used(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", FRESH)
    async with start_edge(origin.url, rules=site()) as edge:
        await edge.get(b"/a")
        assert b"hit" in (await edge.get(b"/a")).cache_status
        key = KeyConfig(headers=("X-Currency",))
        await reload_site(edge, site(key=key))
        assert b"hit" not in (await edge.get(b"/a", b"X-Currency: eur")).cache_status
        assert b"hit" in (await edge.get(b"/a", b"X-Currency: eur")).cache_status
        assert b"hit" not in (await edge.get(b"/a", b"X-Currency: usd")).cache_status


async def reload_site(edge: Edge, rules: SiteConfig) -> None:
    """Activate other rules, as a reload does."""

    settings = edge.service.settings
    sites = (replace(settings.sites[0], rules=rules),)
    await edge.service.reload(replace(settings, sites=sites))


# --------------------------------------------------------------- lifetimes


@pytest.mark.parametrize(
    ("rule", "lines", "status", "is_hit"),
    [
        (TtlRule(ttl_ms=60_000), [], 200, True),
        (TtlRule(ttl_ms=60_000), [], 503, False),
        (TtlRule(ttl_ms=60_000, status=(StatusRange(500, 599),)), [], 503, True),
        (TtlRule(ttl_ms=60_000, status=(StatusRange(302, 302),)), [], 302, True),
        (TtlRule(ttl_ms=60_000), [b"Cache-Control: max-age=0"], 200, False),
        (TtlRule(ttl_ms=60_000, mode="override"), [b"Cache-Control: max-age=0"], 200, True),
        (TtlRule(ttl_ms=60_000, mode="override"), [b"Cache-Control: no-cache"], 200, True),
        (TtlRule(ttl_ms=60_000), [b"Cache-Control: no-cache"], 200, False),
        (TtlRule(ttl_ms=60_000, mode="cap"), [b"Cache-Control: no-cache"], 200, False),
        (
            TtlRule(ttl_ms=60_000, mode="override"),
            [b"Cache-Control: no-cache, private"],
            200,
            False,
        ),
        (TtlRule(ttl_ms=60_000, mode="override"), [b"Cache-Control: no-store"], 200, False),
        (TtlRule(ttl_ms=60_000, mode="override"), [b"Cache-Control: private"], 200, False),
        (TtlRule(ttl_ms=60_000, mode="force"), [b"Cache-Control: private, no-store"], 200, True),
        (TtlRule(ttl_ms=60_000, mode="force"), [b"Set-Cookie: a=1"], 200, False),
        (TtlRule(ttl_ms=0, mode="cap"), [FRESH], 200, False),
        (TtlRule(ttl_ms=60_000, mode="cap"), [], 200, False),
        (TtlRule(ttl_ms=60_000, path=("/b/*",)), [], 200, False),
        (TtlRule(ttl_ms=60_000), [b"NeuroCache-Control: no-store"], 200, True),
        (TtlRule(ttl_ms=60_000, status=(StatusRange(400, 499),)), [], 400, False),
    ],
)
async def test_ttl_rules(
    start_edge: StartEdge,
    origin: ScriptedOrigin,
    rule: TtlRule,
    lines: list[bytes],
    status: int,
    is_hit: bool,
) -> None:
    origin.gives(b"/a/x", b"body", *lines, status=b"%d x" % status)
    async with start_edge(origin.url, rules=site(ttl=(rule,))) as edge:
        for _ in range(2):
            reply = await edge.get(b"/a/x")
            assert reply.get(b"neurocache-control") is None
            assert reply.status == status
        assert (b"hit" in reply.cache_status) is is_hit


async def test_no_spelling_of_a_private_path_becomes_a_stylesheet(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    """Scenario 22 of the edge: an extension alone never makes a response storable."""
    rule = TtlRule(ttl_ms=60_000, path=("*.css",), mode="override")
    paths = (b"/account/x.css", b"/account;x.css", b"/account%2f..%2fx.css", b"/account%00.css")
    for path in paths:
        origin.gives(path, b"private", TEXT)
    origin.gives(b"/site.css", b"a{}", b"Content-Type: text/css")
    edit = ResponseHeaderRule(path=("*.css",), set=(("Cache-Control", "public, max-age=60"),))
    async with start_edge(origin.url, rules=site(response_headers=(edit,))) as edge:
        for path in paths[1:]:
            for _ in range(2):
                assert b"hit" not in (await edge.get(path)).cache_status
    async with start_edge(origin.url, rules=site(ttl=(rule,))) as edge:
        for path in paths:
            for _ in range(2):
                assert b"hit" not in (await edge.get(path)).cache_status
        for _ in range(2):
            reply = await edge.get(b"/site.css")
        assert b"hit" in reply.cache_status


# ------------------------------------------------- edits, targets, bypasses


async def test_headers_are_edited_both_ways_and_stored_so(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", FRESH, b"Server: secret/1", b"X-Old: 1")
    rules = site(
        request_headers=(RequestHeaderRule(remove=("X-Debug",), set=(("X-Real-IP", "edge"),)),),
        response_headers=(
            ResponseHeaderRule(remove=("Server",), set=(("X-Old", "2"),)),
            ResponseHeaderRule(path=("/b",), set=(("X-B", "1"),)),
        ),
        x_cache=True,
    )
    async with start_edge(origin.url, rules=rules) as edge:
        for word in (b"MISS", b"HIT"):
            reply = await edge.get(b"/a", b"X-Debug: 1", b"X-Real-IP: forged")
            assert reply.get(b"x-cache") == word
            assert reply.get(b"server") is None
            assert reply.get(b"x-b") is None
            assert reply.get(b"x-old") == b"2"
        assert await native_hits(edge) == 1
    assert origin.requests[0].get(b"x-debug") is None
    assert origin.requests[0].get(b"x-real-ip") == b"edge"


async def test_rewrites_change_the_target_and_not_the_key(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/public/logo.png", b"png", FRESH)
    rules = site(rewrite=(RewriteRule(path="/assets/*", to="/public/$1"),))
    async with start_edge(origin.url, rules=rules) as edge:
        for _ in range(2):
            reply = await edge.get(b"/assets/logo.png?v=1")
            assert reply.body == b"png"
        assert await native_hits(edge) == 1
    assert origin.requests[0].target == b"/public/logo.png?v=1"


async def test_redirects_come_before_what_is_stored(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/old/a", b"x", FRESH)
    async with start_edge(origin.url, rules=site()) as edge:
        await edge.get(b"/old/a")
        rule = RedirectRule(path="/old/*", to="https://new.test/$1", status=301)
        await reload_site(edge, site(redirect=(rule,)))
        reply = await edge.get(b"/old/a?q=1")
        assert (reply.status, reply.get(b"location")) == (301, b"https://new.test/a?q=1")
        split = await edge.get(b"/old/a%0d%0aSet-Cookie:x")
        assert split.get(b"location") == b"https://new.test/a%0d%0aSet-Cookie:x"
        assert split.get(b"set-cookie") is None
        rules = (
            RedirectRule(path="/up/*", to="/$1"),
            RedirectRule(path="/with/*", to="/x?from=$1"),
        )
        await reload_site(edge, site(redirect=rules))
        for path, location in (
            (b"/up/a", b"/a"),
            (b"/up//evil.test/a", b"/evil.test/a"),
            (b"/up/\\evil.test", b"/evil.test"),
            (b"/up///\\/evil.test", b"/evil.test"),
            (b"/with/a?b=1", b"/x?from=a&b=1"),
        ):
            assert (await edge.get(path)).get(b"location") == location


async def test_bypasses_hold_for_every_spelling_of_a_path(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    paths = (b"/account/a", b"/%61ccount/a", b"//account/a", b"/x/../account/a", b"/account;v/a")
    for path in paths:
        origin.gives(path, b"x", FRESH)
    origin.gives(b"/free", b"x", FRESH)
    rules = site(bypass=(BypassRule(path=("/account/*",)), BypassRule(cookies=("session*",))))
    async with start_edge(origin.url, rules=rules) as edge:
        for path in paths:
            for _ in range(2):
                reply = await edge.get(path)
                assert b"detail=rule" in reply.cache_status
        for _ in range(2):
            await edge.get(b"/free")
        assert await native_hits(edge) == 1
        reply = await edge.get(b"/free", b"Cookie: a=1; session_id=2")
        assert b"detail=rule" in reply.cache_status
        assert b"hit" in (await edge.get(b"/free", b"Cookie: a=1")).cache_status


async def test_set_cookie_is_rejected_or_stripped(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", FRESH, b"Set-Cookie: id=1")
    for policy, is_hit in (("no-store", False), ("strip", True)):
        rules = site(cache=SiteCacheConfig(set_cookie=policy))
        async with start_edge(origin.url, rules=rules) as edge:
            for _ in range(2):
                reply = await edge.get(b"/a")
            assert (b"hit" in reply.cache_status) is is_hit
            assert (reply.get(b"set-cookie") is None) is is_hit


# -------------------------------------------------------------- compression


def decode(reply: Any) -> bytes:
    coding = reply.get(b"content-encoding")
    if coding == b"gzip":
        return gzip.decompress(reply.body)
    if coding == b"br":
        return bytes(brotli.decompress(reply.body))
    if coding == b"zstd":
        return zstandard.ZstdDecompressor().decompressobj().decompress(reply.body)
    return bytes(reply.body)


async def test_each_encoding_becomes_a_stored_variant(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = b"all work and no play " * 5_000
    origin.gives(b"/a", body, FRESH, TEXT, b'ETag: "1"')
    rules = site(compression=CompressionConfig(encodings=("zstd", "br", "gzip")))
    async with start_edge(origin.url, rules=rules) as edge:
        for accepted, coding in (
            (b"gzip, deflate, br, zstd", b"zstd"),
            (b"gzip;q=0.5, br", b"br"),
            (b"x-gzip", b"gzip"),
            (b"identity, gzip;q=0", None),
            (b"*;q=0.1, identity;q=0", b"zstd"),
        ):
            line = b"Accept-Encoding: " + accepted
            for _ in range(2):
                reply = await edge.get(b"/a", line)
                assert reply.get(b"content-encoding") == coding
                assert decode(reply) == body
                assert reply.get(b"vary") == b"Accept-Encoding"
            assert b"hit" in reply.cache_status
            assert reply.get(b"etag") == (b'"1"' if coding is None else b'W/"1+nc"')
            if coding is not None:
                assert len(reply.body) < len(body) // 20
                same = await edge.get(b"/a", line, b'If-None-Match: W/"1"')
                assert same.status == 304
        assert decode(await edge.get(b"/a")) == body
    assert origin.counts[b"/a"] == 4


@pytest.mark.parametrize(
    ("body", "lines"),
    [
        (b"x" * 5_000, [b"Content-Type: image/png"]),
        (b"x" * 100, [TEXT]),
        (gzip.compress(b"x" * 5_000) + b"\0" * 2_000, [TEXT, b"Content-Encoding: gzip"]),
        (b"x" * 5_000, [TEXT, b"Cache-Control: no-transform"]),
    ],
)
async def test_what_must_not_be_compressed_is_left_alone(
    start_edge: StartEdge, origin: ScriptedOrigin, body: bytes, lines: list[bytes]
) -> None:
    origin.gives(b"/a", body, *lines)
    rules = site(compression=CompressionConfig(encodings=("gzip",)))
    async with start_edge(origin.url, rules=rules) as edge:
        reply = await edge.get(b"/a", b"Accept-Encoding: gzip")
        assert reply.body == body
        assert reply.get(b"content-length") == b"%d" % len(body)


async def test_compressed_variant_is_revalidated_by_a_304(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    body = b"all work " * 5_000

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        if request.get(b"if-none-match") is not None:
            assert request.get(b"if-none-match") == b'"1"'
            line = b'HTTP/1.1 304 Not Modified\r\nETag: "1"\r\nCache-Control: max-age=600\r\n\r\n'
            await request.send(line)
        else:
            await request.respond(body, b"Cache-Control: max-age=0", TEXT, b'ETag: "1"')

    rules = site(compression=CompressionConfig(encodings=("gzip",)))
    async with start_edge(origin.url, rules=rules) as edge:
        for _ in range(4):
            reply = await edge.get(b"/a", b"Accept-Encoding: gzip")
            assert zlib.decompress(reply.body, 31) == body
    assert origin.counts[b"/a"] == 2
    assert b"hit" in reply.cache_status


async def test_a_body_that_breaks_off_is_cut_when_compressed_too(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await request.send(
            b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nCache-Control: max-age=60\r\n"
            b"Content-Length: 100000\r\n\r\n" + b"x" * 50_000
        )
        request.cut()

    rules = site(compression=CompressionConfig(encodings=("gzip",)))
    async with start_edge(origin.url, rules=rules) as edge:
        for _ in range(2):
            await edge.assert_cut(b"/a", b"Accept-Encoding: gzip")
    assert origin.counts[b"/a"] == 2


# ------------------------------------------------- access, limits, signatures


async def test_networks_are_let_in_or_not_also_for_what_is_stored(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", FRESH)
    async with start_edge(origin.url, rules=site()) as edge:
        await edge.get(b"/a")
        for access, status in (
            (AccessRule(deny=(ipaddress.ip_network("127.0.0.0/8"),)), 403),
            (AccessRule(allow=(ipaddress.ip_network("10.0.0.0/8"),)), 403),
            (AccessRule(allow=(ipaddress.ip_network("127.0.0.1"),)), 200),
        ):
            await reload_site(edge, site(access=(access,)))
            assert (await edge.get(b"/a")).status == status


async def test_a_client_over_its_rate_gets_429_with_retry_after(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", FRESH)
    limits = LimitsConfig(client_rate=Rate(1, 3_600_000), client_burst=3)
    async with start_edge(origin.url, rules=site(limits=limits)) as edge:
        statuses = [(await edge.get(b"/a")).status for _ in range(3)]
        assert statuses == [200, 200, 200]
        reply = await edge.get(b"/a")
        assert reply.status == 429
        assert 3_500 < int(reply.get(b"retry-after") or b"0") <= 3_600
        only_misses = LimitsConfig(
            client_rate=Rate(1, 3_600_000), client_burst=1, applies_to="misses"
        )
        await reload_site(edge, site(limits=only_misses))
        assert [(await edge.get(b"/a")).status for _ in range(5)] == [200] * 5
        await edge.get(b"/b?1")
        assert (await edge.get(b"/b?2")).status == 429


async def test_requests_in_flight_of_a_client_are_bounded_and_given_back(
    start_edge: StartEdge, origin: ScriptedOrigin, until: Until
) -> None:
    go_on = asyncio.Event()

    @origin.on(b"/a")
    async def respond(request: OriginRequest) -> None:
        await go_on.wait()
        await request.respond(b"x")

    rules = site(limits=LimitsConfig(client_in_flight_max=2))
    async with start_edge(origin.url, rules=rules) as edge:
        first = [asyncio.create_task(edge.get(b"/a?%d" % index)) for index in range(2)]
        await until(lambda: len(origin.requests) == 2)
        assert (await edge.get(b"/a?3")).status == 429
        go_on.set()
        assert [(await task).status for task in first] == [200, 200]
        assert (await edge.get(b"/a?4")).status == 200


async def test_only_a_valid_signature_opens_a_signed_path(
    start_edge: StartEdge, origin: ScriptedOrigin, tmp_path: Path
) -> None:
    for path in (b"/clip/a", b"/clip/b", b"/free"):
        origin.gives(path, path, FRESH)
    keys = []
    for name in ("old", "new"):
        file = tmp_path / name
        file.write_text(f"secret-of-{name}-0123456789")
        keys.append(SigningKey(id=name, file=file))
    rules = site(signed=SignedConfig(paths=("/clip/*",), key=tuple(keys)))

    def sign(target: bytes, name: str = "new", expires_s: int = 1 << 33, **more: Any) -> bytes:
        secret = f"secret-of-{name}-0123456789".encode()
        return rules_signed.sign(secret, name, b"site.test", target, expires_s, **more)

    async with start_edge(origin.url, rules=rules) as edge:
        for name in ("old", "new"):
            reply = await edge.get(sign(b"/clip/a?q=1", name))
            assert (reply.status, reply.body) == (200, b"/clip/a")
        assert b"hit" in reply.cache_status
        prefix = sign(b"/clip/a", prefix=b"/clip/").partition(b"?")[2]
        assert (await edge.get(b"/clip/b?" + prefix)).status == 200
        good = sign(b"/clip/a?q=1")
        for bad in (
            b"/clip/a?q=1",
            good.replace(b"q=1", b"q=2"),
            good.replace(b"/clip/a", b"/clip/b"),
            good[:-1] + (b"A" if good[-1:] != b"A" else b"B"),
            good + b"&nc_expires=99999999999",
            sign(b"/clip/a?q=1", expires_s=1),
            sign(b"/clip/a", "gone"),
            b"/%63lip/a?q=1",
            b"//clip/a?q=1",
            b"/clip/../clip/a?q=1",
            b"/clip/x/..%2f..%2fother/a?" + prefix,
            b"/clip/x/%252e%252e/%252e%252e/other/a?" + prefix,
            b"/CLIP/a",
            b"/Clip/a?q=1",
            b"/%2563lip/a",
            b"/%252563lip/a",
            b"/x/%252e%252e/clip/a",
            b"/x%253b/..%255cclip/a",
        ):
            assert (await edge.get(bad)).status == 403, bad
        assert (await edge.get(b"/free")).status == 200
    assert {request.target for request in origin.requests} == {
        b"/clip/a?q=1",
        b"/clip/b",
        b"/free",
    }


async def test_cors_headers_match_the_requesting_origin(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/a", b"x", FRESH, b"Access-Control-Allow-Origin: https://wrong.test")
    cors = CorsConfig(
        origins=("https://a.test", "https://b.test"), headers=("X-Own",), credentials=True
    )
    allow = b"access-control-allow-origin"
    async with start_edge(origin.url, rules=site(cors=cors)) as edge:
        for page, allowed in (
            (b"https://a.test", b"https://a.test"),
            (b"https://b.test", b"https://b.test"),
            (b"https://evil.test", None),
            (b"null", None),
        ):
            for _ in range(2):
                reply = await edge.get(b"/a", b"Origin: " + page)
                assert reply.get(allow) == allowed
                assert reply.get(b"vary") == b"Origin"
        assert (await edge.get(b"/a")).get(allow) is None
        requests = (b"Origin: https://a.test", b"Access-Control-Request-Method: PUT")
        preflight = await edge.request(b"OPTIONS", b"/a", *requests)
        assert preflight.status == 204
        assert preflight.get(b"access-control-allow-methods") == b"GET, HEAD, POST"
        assert preflight.get(b"access-control-allow-headers") == b"X-Own"
        assert preflight.get(b"access-control-allow-credentials") == b"true"
    assert origin.counts[b"/a"] == 1


async def test_error_pages_stand_for_our_errors_and_for_the_origins(
    start_edge: StartEdge, origin: ScriptedOrigin, tmp_path: Path
) -> None:
    page = tmp_path / "sorry.html"
    page.write_text("<h1>Sorry</h1>")
    origin.gives(b"/gone", b"nginx", TEXT, b'ETag: "1"', status=b"404 x")

    @origin.on(b"/dead")
    async def respond(request: OriginRequest) -> None:
        request.cut()

    pages = (
        ErrorPage(status=(StatusRange(500, 599),), file=page),
        ErrorPage(status=(StatusRange(404, 404),), file=page, replace_origin=True),
    )
    async with start_edge(origin.url, rules=site(error_page=pages)) as edge:
        for path, status in ((b"/dead", 502), (b"/gone", 404)):
            reply = await edge.get(path)
            assert (reply.status, reply.body) == (status, b"<h1>Sorry</h1>")
            assert reply.get(b"content-type") == b"text/html; charset=utf-8"
            assert reply.get(b"etag") is None
