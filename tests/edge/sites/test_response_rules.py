"""Header rules, TTL rules and cookie stripping apply only to the responses they are meant for."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager

import pytest
import pytest_asyncio

from tests.support.edge import Edge, StartEdge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site
from tests.support.waiting import Until

YEAR = b"public, max-age=31536000"
FRESH = b"Cache-Control: max-age=600"
COOKIE = b"Set-Cookie: session=1"
HTML = b"Content-Type: text/html"
CACHING = (b"cache-control", b"cdn-cache-control", b"expires")
SET_YEAR = f"""
[[site.response_headers]]
remove = ["Pragma"]
[site.response_headers.set]
Cache-Control = "{YEAR.decode()}"
CDN-Cache-Control = "max-age=31536000"
Surrogate-Control = "max-age=31536000"
Expires = "Thu, 31 Dec 2099 00:00:00 GMT"
X-Frame-Options = "DENY"
"""
STRIP = 'cache.set_cookie = "strip"\n'

RunSite = Callable[[str], AbstractAsyncContextManager[Edge]]


@pytest_asyncio.fixture
async def run(start_edge: StartEdge, origin: ScriptedOrigin) -> AsyncIterator[RunSite]:
    """Starts a node with the given site rules."""
    yield lambda text: start_edge(origin.url, rules=read_site(text))


async def test_ttl_is_not_set_on_errors_or_temporary_redirects(
    run: RunSite, origin: ScriptedOrigin
) -> None:
    async with run(SET_YEAR) as edge:
        for status in (302, 303, 307, 400, 403, 404, 410, 429, 500, 502, 503):
            path = b"/%d" % status
            origin.gives(path, b"bad", status=b"%d X" % status)
            response = await edge.get(path)
            assert [response.get(name) for name in CACHING] == [None] * 3, status
            assert response.get(b"x-frame-options") == b"DENY"
            origin.gives(path, b"good")
            for _ in range(2):
                response = await edge.get(path)
                assert (response.body, response.get(b"cache-control")) == (b"good", YEAR)
            assert origin.counts[path] == 2


async def test_ttl_is_not_set_on_personal_responses(run: RunSite, origin: ScriptedOrigin) -> None:
    cases = [
        (b"GET", (), b"Cache-Control: private"),
        (b"GET", (), b"Cache-Control: no-store"),
        (b"GET", (), COOKIE),
        (b"GET", (b"Authorization: Bearer 1",), b"X-A: 1"),
        (b"GET", (b"Cookie: session=1",), b"X-A: 1"),
        (b"GET", (b"X-Api-Key: 1",), b"X-A: 1"),
        (b"POST", (), b"X-A: 1"),
    ]
    async with run(SET_YEAR) as edge:
        for number, (method, sent, line) in enumerate(cases):
            origin.gives(b"/%d" % number, b"mine", HTML, line, b"Pragma: no-cache")
            response = await edge.request(method, b"/%d" % number, *sent)
            expected = line.partition(b"Cache-Control: ")[2] or None
            assert [response.get(name) for name in CACHING] == [expected, None, None], number
            assert response.get(b"pragma") == b"no-cache"
        origin.gives(b"/a.css", b"all", b"Content-Type: text/css")
        assert (await edge.get(b"/a.css", b"Cookie: session=1")).get(b"cache-control") is None


async def test_ttl_is_set_if_a_custom_header_is_keyed(run: RunSite, origin: ScriptedOrigin) -> None:
    origin.gives(b"/", b"", HTML, b"Vary: X-Currency")
    async with run('key.headers = ["X-Tenant"]' + SET_YEAR) as edge:
        response = await edge.get(b"/", b"X-Currency: EUR", b"X-Tenant: 1")
        assert response.get(b"cache-control") == YEAR


async def test_wildcard_keeps_the_headers_that_describe_the_body(
    run: RunSite, origin: ScriptedOrigin
) -> None:
    lines = (b"Content-Range: bytes 0-1/9", b"Content-Encoding: gzip", b"Content-Language: en")
    origin.gives(b"/", b"ab", *lines, status=b"206 X")
    async with run('[[site.bypass]]\n[[site.response_headers]]\nremove = ["Content-*"]') as edge:
        response = await edge.get(b"/", b"Range: bytes=0-1", b"Accept-Encoding: gzip")
        values = [response.get(line.partition(b":")[0].lower()) for line in lines]
        assert values == [b"bytes 0-1/9", b"gzip", None]


async def test_restrictions_are_not_removed_from_errors_or_private_responses(
    run: RunSite, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/private", b"", b"Cache-Control: private")
    origin.gives(b"/missing", b"", b"Cache-Control: no-store", status=b"404 X")
    async with run('[[site.response_headers]]\nremove = ["Cache-*"]') as edge:
        assert (await edge.get(b"/private")).get(b"cache-control") == b"private"
        assert (await edge.get(b"/missing")).get(b"cache-control") == b"no-store"


@pytest.mark.parametrize("value", ["no-store", "max-age=60"])
async def test_rule_that_shortens_a_ttl_applies_to_errors(
    run: RunSite, origin: ScriptedOrigin, value: str
) -> None:
    origin.gives(b"/", b"", FRESH, status=b"404 X")
    async with run(f'[[site.response_headers]]\nset.Cache-Control = "{value}"') as edge:
        assert (await edge.get(b"/")).get(b"cache-control") == value.encode()


async def test_forced_ttl_lets_a_header_rule_replace_private(
    run: RunSite, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/", b"", b"Cache-Control: private")
    async with run('[[site.ttl]]\nttl = "1h"\nmode = "force"' + SET_YEAR) as edge:
        assert (await edge.get(b"/")).get(b"cache-control") == YEAR


@pytest.mark.parametrize("mode", ["default", "override", "force"])
async def test_ttl_rule_without_status_does_not_store_errors(
    start_edge: StartEdge, origin: ScriptedOrigin, mode: str
) -> None:
    rules = read_site(f'[[site.ttl]]\nttl = "1h"\nmode = "{mode}"')
    async with start_edge(origin.url, rules=rules) as edge:
        for status in (200, 301, 404, 405, 410, 414, 501):
            origin.gives(b"/%d" % status, b"", status=b"%d X" % status)
            await edge.get(b"/%d" % status)
            is_hit = b"hit" in (await edge.get(b"/%d" % status)).cache_status
            assert is_hit is (status < 400), status


async def test_ttl_rule_without_status_still_shortens_errors(
    start_edge: StartEdge, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/", b"", FRESH, status=b"404 X")
    rules = read_site('[[site.ttl]]\nttl = "0s"\nmode = "override"')
    async with start_edge(origin.url, rules=rules) as edge:
        await edge.get(b"/")
        assert b"hit" not in (await edge.get(b"/")).cache_status


async def test_strip_keeps_the_cookie_of_a_response_that_is_not_shared(
    run: RunSite, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/private", b"", COOKIE, b"Cache-Control: private, no-store")
    origin.gives(b"/login", b"", COOKIE, b"Location: /", status=b"302 X")
    origin.gives(b"/plain", b"", COOKIE)
    origin.gives(b"/validated", b"", COOKIE, b"Cache-Control: no-cache", b'ETag: "1"')
    origin.gives(b"/bypassed", b"", COOKIE, FRESH)
    origin.gives(b"/shared", b"", COOKIE, FRESH)
    async with run(STRIP + '[[site.bypass]]\npath = ["/bypassed"]') as edge:
        for path in (b"/private", b"/login", b"/plain", b"/validated", b"/bypassed") * 2:
            assert (await edge.get(path)).get(b"set-cookie") == b"session=1", path
        assert (await edge.get(b"/shared", b"X-Unkeyed: 1")).get(b"set-cookie") == b"session=1"
        for _ in range(2):
            assert (await edge.get(b"/shared")).get(b"set-cookie") is None
        assert origin.counts[b"/shared"] == 2


async def test_stale_if_error_does_not_strip_the_cookie_of_a_login(
    run: RunSite, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/", b"", COOKIE, b"Cache-Control: max-age=0", b'ETag: "1"')
    async with run(STRIP + '[[site.ttl]]\nttl = "1m"\nmode = "cap"\nstale_if_error = "1h"') as edge:
        for _ in range(2):
            assert (await edge.get(b"/")).get(b"set-cookie") == b"session=1"


async def test_cookie_that_is_kept_does_not_get_a_public_ttl(
    run: RunSite, origin: ScriptedOrigin
) -> None:
    origin.gives(b"/", b"", COOKIE)
    async with run(STRIP + SET_YEAR) as edge:
        own = await edge.get(b"/", b"X-Unkeyed: 1")
        assert (own.get(b"set-cookie"), own.get(b"cache-control")) == (b"session=1", None)
        shared = await edge.get(b"/")
        assert (shared.get(b"set-cookie"), shared.get(b"cache-control")) == (None, YEAR)


@pytest.mark.parametrize("sent", [(), (b"X-Unkeyed: 1",)], ids=["plain", "unkeyed"])
async def test_cookie_of_a_304_reaches_only_its_client(
    run: RunSite, origin: ScriptedOrigin, sent: tuple[bytes, ...]
) -> None:
    lines = (b"Cache-Control: no-cache", b'ETag: "1"')
    origin.gives(b"/", b"page", *lines)
    async with run(STRIP) as edge:
        await edge.get(b"/")
        origin.gives(b"/", b"", *lines, COOKIE, status=b"304 X")
        own = await edge.get(b"/", *sent)
        assert (own.body, own.get(b"set-cookie")) == (b"page", b"session=1")
        origin.gives(b"/", b"page", *lines)
        assert (await edge.get(b"/")).get(b"set-cookie") is None


async def test_collapsed_requests_each_get_their_own_cookie(
    run: RunSite, origin: ScriptedOrigin, until: Until
) -> None:
    release = asyncio.Event()

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await release.wait()
        cookie = b"Set-Cookie: " + request.require(b"user-agent")
        await request.respond(b"", cookie, b"Cache-Control: private")

    names = [b"user=%d" % number for number in range(4)]
    async with run(STRIP) as edge:
        pending = asyncio.gather(*(edge.get(b"/", b"User-Agent: " + name) for name in names))
        await until(lambda: edge.begun_count >= len(names))
        release.set()
        assert [response.get(b"set-cookie") for response in await pending] == names
