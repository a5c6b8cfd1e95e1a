"""Tests of what the origin learns about a client if a rule may share the response."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from tests.support.edge import run_edge
from tests.support.site_toml import FRESH, TEXT, read_site

if TYPE_CHECKING:
    from tests.support.scripted_origin import ScriptedOrigin

TTL = '[[site.ttl]]\nttl = "5m"\n'
HEADER_RULE = "[[site.response_headers]]\n"
OVERRIDE_PRIVATE = TTL + 'mode = "override"\ncache_control = ["private"]\n'
PRIVATE = b"Cache-Control: private"
ANONYMOUS = b"_ga=1; theme=dark; CookieConsent=yes"
SIGNED_IN = b"_ga=1; session=bob"
IGNORE_THEME = '[site.key]\nignored_cookies = ["theme"]\n'
NONCE = b"Content-Security-Policy: default-src 'self'; script-src 'Nonce-abc'"


@pytest.mark.parametrize(
    ("rules", "options", "sent", "received"),
    [
        ("", {}, ANONYMOUS, ANONYMOUS),
        (TTL, {}, ANONYMOUS, None),
        (TTL + 'mode = "cap"', {}, ANONYMOUS, None),
        (TTL + 'path = ["/static/*"]', {}, ANONYMOUS, ANONYMOUS),
        (TTL + '[[site.bypass]]\npath = ["/page"]', {}, ANONYMOUS, ANONYMOUS),
        (TTL, {}, SIGNED_IN, SIGNED_IN),
        (TTL + 'mode = "force"', {}, SIGNED_IN, b"session=bob"),
        ("", {"default_ttl_s": 60}, ANONYMOUS, None),
        ("", {"negative_ttl_s": 60}, ANONYMOUS, None),
        ('cookies = ["CookieConsent"]', {}, ANONYMOUS, b"CookieConsent=yes"),
        (HEADER_RULE + 'set.Cache-Control = "max-age=60"', {}, ANONYMOUS, None),
        (HEADER_RULE + 'remove = ["Vary"]', {}, ANONYMOUS, None),
        (HEADER_RULE + 'set.Cache-Control = "no-store"', {}, ANONYMOUS, ANONYMOUS),
        (HEADER_RULE + 'set.Content-Language = "en"', {}, ANONYMOUS, ANONYMOUS),
    ],
)
async def test_ignored_cookies_are_removed_only_if_a_rule_may_share_the_response(
    origin: ScriptedOrigin, rules: str, options: dict[str, Any], sent: bytes, received: bytes | None
) -> None:
    origin.gives(b"/page", b"", TEXT)
    async with run_edge(origin.url, rules=read_site(IGNORE_THEME + rules), **options) as edge:
        await edge.get(b"/page", b"Cookie: " + sent)
        await edge.request(b"POST", b"/page", b"Cookie: " + sent)
    assert [request.get(b"cookie") for request in origin.requests] == [received, sent]


async def test_visitors_with_different_ignored_cookies_share_a_variant(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/", b"", TEXT, b"Vary: Cookie")
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        for cookie in (b"Cookie: _ga=1", b"Cookie: _ga=2", b"DNT: 1"):
            await edge.get(b"/", cookie)
    assert origin.counts[b"/"] == 1


async def test_private_is_overridden_for_a_fetch_without_details_of_the_client(
    origin: ScriptedOrigin,
) -> None:
    rules = OVERRIDE_PRIVATE + '[[site.request_headers]]\nset.X-Real-IP = "$remote_addr"\n'
    rules += '[site.key]\nheaders = ["X-Tenant"]'
    details = [b"X-Forwarded-For: 203.0.113.9", b"CF-Connecting-IP: 203.0.113.9"]
    details += [b"CF-IPCountry: NZ", b"Referer: /search", b"User-Agent: Rare/1", b"Cookie: _ga=1"]
    selecting = (b"X-Tenant: a", b"Accept-Language: de")
    origin.gives(b"/", b"", TEXT, PRIVATE, b"Vary: Accept-Language")
    async with run_edge(
        origin.url, rules=read_site(rules), trusted_proxies=("127.0.0.0/8",)
    ) as edge:
        await edge.get(b"/", *details, *selecting)
        assert b"hit" in (await edge.get(b"/", *selecting)).cache_status
    (request,) = origin.requests
    assert request.get(b"x-forwarded-for") == request.get(b"x-real-ip") == b"192.88.99.1"
    assert (request.get(b"x-tenant"), request.get(b"accept-language")) == (b"a", b"de")
    values = {value for _, value in request.lines}
    assert values.isdisjoint(line.partition(b": ")[2] for line in details)


@pytest.mark.parametrize(
    "line", [b"Cookie: session=bob", b"Authorization: Basic eA==", b"X-Api-Key: 1"]
)
async def test_request_with_credentials_keeps_its_address_and_its_private_response(
    origin: ScriptedOrigin, line: bytes
) -> None:
    origin.gives(b"/", b"", TEXT, PRIVATE, b"Vary: X-Api-Key")
    async with run_edge(origin.url, rules=read_site(OVERRIDE_PRIVATE)) as edge:
        for _ in range(2):
            assert (await edge.get(b"/", line)).get(b"cache-control") == b"private"
    assert [each.get(b"x-forwarded-for") for each in origin.requests] == [b"127.0.0.1"] * 2


@pytest.mark.parametrize(
    ("path", "content_type", "is_stored"),
    [
        (b"/a.css", b"text/css; charset=utf-8", True),
        (b"/account.php/a.css", b"text/html", False),
        (b"/account.php/a.css?v=1", b"application/json", False),
        (b"/export.php/a.css", b"application/octet-stream", False),
        (b"/a.avi", b"video/x-msvideo", True),
        (b"/account.php/a.avi", b"text/html", False),
        (b"/a.html", b"text/html", True),
        (b"/account/public/Node.js", b"text/html", True),
    ],
)
async def test_extension_that_exempts_from_a_bypass_must_match_the_type(
    origin: ScriptedOrigin, path: bytes, content_type: bytes, is_stored: bool
) -> None:
    rules = '[[site.bypass]]\nheaders = ["Referer"]\nunless.path = ["*.css", "*.avi", "*.html"]\n'
    rules += '[[site.bypass]]\npath = ["/account/*"]\nunless.path = ["/account/public/*"]'
    origin.gives(path.partition(b"?")[0], b"", FRESH, b"Content-Type: " + content_type)
    referer = [b"Referer: /"] if b"public" not in path else []
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        reply = await edge.get(path, *referer)
        assert (b"detail=content-type" not in reply.cache_status) == is_stored
        assert (b"hit" in (await edge.get(path)).cache_status) == is_stored


@pytest.mark.parametrize("line", [b"Cookie: session=bob", b"Authorization: Basic eA=="])
async def test_page_of_a_user_is_not_stored_under_the_name_of_a_file(
    origin: ScriptedOrigin, line: bytes
) -> None:
    origin.gives(b"/account.php/a.png", b"", TEXT, b"Cache-Control: public, max-age=600")
    async with run_edge(origin.url) as edge:
        assert b"detail=content-type" in (await edge.get(b"/account.php/a.png", line)).cache_status
        assert b"hit" not in (await edge.get(b"/account.php/a.png")).cache_status


@pytest.mark.parametrize(
    ("rules", "lines"),
    [
        (TTL, (TEXT, NONCE)),
        (TTL, (NONCE,)),
        (TTL, (TEXT, b"Content-Security-Policy: img-src *", NONCE)),
        (TTL, (TEXT, NONCE.replace(b"Policy", b"Policy-Report-Only"))),
        (TTL + 'mode = "override"', (TEXT, NONCE, b"Cache-Control: max-age=0", b'ETag: "1"')),
        (TTL + 'mode = "force"', (TEXT, NONCE)),
        (TTL + 'mode = "cap"\nstale_while_revalidate = "1h"', (TEXT, NONCE)),
        (OVERRIDE_PRIVATE, (TEXT, NONCE, PRIVATE)),
        (HEADER_RULE + 'set.Cache-Control = "max-age=60"', (TEXT, NONCE)),
        ("", (TEXT, NONCE, b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT")),
    ],
)
async def test_page_with_a_nonce_is_not_stored_without_a_ttl_from_the_origin(
    origin: ScriptedOrigin, rules: str, lines: tuple[bytes, ...]
) -> None:
    origin.gives(b"/", b"", *lines)
    async with run_edge(origin.url, rules=read_site(rules), default_ttl_s=60) as edge:
        for _ in range(2):
            reply = await edge.get(b"/")
            assert b"detail=csp-nonce" in reply.cache_status
            assert b"max-age=60" not in (reply.get(b"cache-control") or b"")


@pytest.mark.parametrize(
    ("lines", "ttl_s"),
    [
        ((TEXT, NONCE, b"Cache-Control: max-age=100"), 100),
        ((TEXT, b"Content-Security-Policy: script-src 'self' 'sha256-nonce-'"), 300),
        ((b"Content-Type: text/css", NONCE), 300),
    ],
)
async def test_nonce_keeps_the_ttl_of_the_origin_and_concerns_only_pages(
    origin: ScriptedOrigin, lines: tuple[bytes, ...], ttl_s: int
) -> None:
    origin.gives(b"/", b"", *lines)
    async with run_edge(origin.url, rules=read_site(TTL + 'mode = "override"')) as edge:
        await edge.get(b"/")
        stored = edge.service.store.find(b"http://site.test/")
        assert stored is not None
        with stored:
            assert stored.head.expires - stored.head.born == ttl_s
