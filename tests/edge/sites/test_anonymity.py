"""Tests of what the origin learns about a client if a rule may share the response."""

from __future__ import annotations

import asyncio
import contextlib
from email.utils import formatdate
from typing import TYPE_CHECKING, Any

import pytest

from neuro.abi.records import FetchOutcome
from neuro.edge.browser_headers import BROWSER_HEADERS
from tests.support.checked_lists import publish_list
from tests.support.edge import poll_until, run_edge
from tests.support.peer_cluster import SITE_KEY
from tests.support.site_toml import FRESH, MEDIAWIKI_WITH_RULE, TEXT, read_site

if TYPE_CHECKING:
    from tests.support.edge import Edge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

TTL = '[[site.ttl]]\nttl = "5m"\n'
SCRIPT_TTL = TTL + 'path = ["*.js"]'
HEADER_RULE = "[[site.response_headers]]\n"
OVERRIDE_PRIVATE = TTL + 'mode = "override"\ncache_control = ["private"]\n'
PRIVATE = b"Cache-Control: private"
NO_STORE = b"Cache-Control: no-store"
SCRIPT = b"Content-Type: text/javascript"
BROWSER = (b"User-Agent: Rare/1", b"Referer: /search", b"Cookie: CookieConsent=yes")
CHECKS = "[site.checks]\norigin_percent = 5\n"
PAGES = (b"/a/", b"/b/", b"/c/", b"/d/")
ANONYMOUS = b"_ga=1; theme=dark; CookieConsent=yes"
SIGNED_IN = b"_ga=1; session=bob"
IGNORE_THEME = '[site.key]\nignored_cookies = ["theme"]\n'
NONCE = b"Content-Security-Policy: default-src 'self'; script-src 'Nonce-abc'"


def format_age(age_s: int) -> bytes:
    """Return the HTTP date that is this long before a fixed time."""
    return formatdate(1_700_000_000 - age_s, usegmt=True).encode()


def list_sent(origin: ScriptedOrigin, name: bytes) -> list[bytes | None]:
    return [request.get(name) for request in origin.requests]


async def get_twice(edge: Edge, target: bytes, *lines: bytes) -> list[bytes]:
    """Return the bodies of two requests. If a rule shares the response, the second stores it."""
    return [(await edge.get(target, *lines)).body for _ in range(2)]


def echo(origin: ScriptedOrigin, name: bytes, *lines: bytes, status: bytes = b"200 OK") -> None:
    """Let the origin respond to every request with the value of one header."""

    async def respond(request: OriginRequest) -> None:
        await request.respond(request.get(name) or b"", *lines, status=status)

    origin.default = respond


@pytest.mark.parametrize(
    ("rules", "options", "sent", "shared"),
    [
        (TTL, {}, ANONYMOUS, b""),
        (TTL + 'mode = "force"', {}, SIGNED_IN, b""),
        ("", {"default_ttl_s": 60}, ANONYMOUS, b""),
        ('cookies = ["CookieConsent"]\n' + TTL, {}, ANONYMOUS, b"CookieConsent=yes"),
        (HEADER_RULE + 'set.Cache-Control = "max-age=60"', {}, ANONYMOUS, b""),
    ],
)
async def test_client_gets_its_own_response_and_the_cache_an_anonymous_one(
    origin: ScriptedOrigin, rules: str, options: dict[str, Any], sent: bytes, shared: bytes
) -> None:
    echo(origin, b"cookie", TEXT)
    async with run_edge(origin.url, rules=read_site(IGNORE_THEME + rules), **options) as edge:
        assert await get_twice(edge, b"/page", b"Cookie: " + sent) == [sent, shared]
    assert list_sent(origin, b"x-forwarded-for") == [b"127.0.0.1"] * 2


@pytest.mark.parametrize(
    ("lines", "status"),
    [
        ((TEXT, NO_STORE), b"200 OK"),
        ((TEXT, PRIVATE), b"200 OK"),
        ((TEXT, b"Set-Cookie: session=new"), b"200 OK"),
        ((TEXT, b"Cache-Control: no-cache", b'ETag: "1"'), b"200 OK"),
        ((b"Content-Type: application/json",), b"200 OK"),
        ((TEXT, b"Location: /"), b"302 Found"),
        ((TEXT,), b"404 Not Found"),
    ],
)
@pytest.mark.parametrize("target", [b"/confirm/a1b2", b"/?token=1"])
async def test_request_without_a_shared_response_is_sent_once_and_complete(
    origin: ScriptedOrigin, lines: tuple[bytes, ...], status: bytes, target: bytes
) -> None:
    for path in PAGES:
        origin.gives(path, b"", TEXT)
    echo(origin, b"cookie", *lines, status=status)
    async with run_edge(origin.url, rules=read_site('recipe = "wordpress"')) as edge:
        for path in PAGES:
            await get_twice(edge, path, *BROWSER)
        origin.requests.clear()
        assert await get_twice(edge, target, *BROWSER) == [b"CookieConsent=yes"] * 2
    assert list_sent(origin, b"referer") == [b"/search"] * 2
    assert list_sent(origin, b"user-agent") == [b"Rare/1"] * 2


async def test_response_that_the_origin_declares_public_needs_one_complete_request(
    origin: ScriptedOrigin,
) -> None:
    echo(origin, b"referer", TEXT, FRESH)
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        assert await get_twice(edge, b"/", *BROWSER) == [b"/search"] * 2
    assert origin.counts[b"/"] == 1


async def test_known_url_needs_one_reduced_request(origin: ScriptedOrigin) -> None:
    echo(origin, b"referer", TEXT)
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await get_twice(edge, b"/?p=1", *BROWSER)
        await edge.request(b"POST", b"/?p=1")
        origin.requests.clear()
        assert await get_twice(edge, b"/?p=1", *BROWSER, b"CDN-Loop: other") == [b""] * 2
    (request,) = origin.requests
    assert dict(request.lines) == {
        b"Host": b"site.test",
        b"User-Agent": b"Mozilla/5.0 (compatible; cache)",
        b"CDN-Loop": b"neurocache-1",
        b"X-Forwarded-For": b"127.0.0.1",
        b"X-Forwarded-Host": b"site.test",
        b"X-Forwarded-Proto": b"http",
        b"Surrogate-Capability": b'NeuroCache="Surrogate/1.0"',
    }


async def test_listed_page_is_stored_at_its_first_view(origin: ScriptedOrigin) -> None:
    echo(origin, b"referer", TEXT)
    async with run_edge(origin.url, rules=read_site(TTL + CHECKS)) as edge:
        publish_list(edge, b"/listed")
        assert await get_twice(edge, b"/listed", *BROWSER) == [b"", b""]
        assert await get_twice(edge, b"/other", *BROWSER) == [b"/search", b""]
    assert origin.counts == {b"/listed": 1, b"/other": 2}


@pytest.mark.parametrize("status", [b"200 OK", b"403 Forbidden", b"429 Slow Down", b"503 Busy"])
async def test_url_that_is_no_longer_public_gets_one_more_reduced_request(
    origin: ScriptedOrigin, status: bytes
) -> None:
    echo(origin, b"cookie", TEXT)
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await edge.get(b"/", *BROWSER)
        echo(origin, b"cookie", TEXT, NO_STORE, status=status)
        assert await get_twice(edge, b"/", *BROWSER) == [b"CookieConsent=yes"] * 2
    assert list_sent(origin, b"referer") == [b"/search", None, b"/search", b"/search"]


async def test_file_with_only_an_etag_gets_its_ttl_after_a_reduced_revalidation(
    origin: ScriptedOrigin,
) -> None:
    @origin.on(b"/a.js")
    async def respond(request: OriginRequest) -> None:
        is_same = request.get(b"if-none-match") == b'"1"'
        status = b"304 Not Modified" if is_same else b"200 OK"
        await request.respond(b"" if is_same else b"code", SCRIPT, b'ETag: "1"', status=status)

    async with run_edge(origin.url, rules=read_site(SCRIPT_TTL)) as edge:
        assert [(await edge.get(b"/a.js", *BROWSER)).body for _ in range(3)] == [b"code"] * 3
    assert list_sent(origin, b"if-none-match") == [None, b'"1"']
    assert list_sent(origin, b"referer") == [b"/search", b"http://site.test/"]


@pytest.mark.parametrize(
    ("rules", "sent", "lines"),
    [
        (SCRIPT_TTL, BROWSER, (SCRIPT, b"Last-Modified: %b" % format_age(100))),
        (TTL + 'mode = "override"', BROWSER, (SCRIPT, b"Cache-Control: max-age=10", b'ETag: "1"')),
        (TTL + 'mode = "override"', BROWSER, (TEXT, b"Cache-Control: max-age=10")),
        (TTL + 'mode = "force"', (b"Cookie: sid=1",), (TEXT, b"Cache-Control: max-age=10")),
    ],
)
async def test_rule_does_not_extend_the_ttl_of_a_response_to_a_complete_request(
    origin: ScriptedOrigin, rules: str, sent: tuple[bytes, ...], lines: tuple[bytes, ...]
) -> None:
    target = b"/a.js" if SCRIPT in lines else b"/"
    origin.gives(target, b"", b"Date: %b" % format_age(0), *lines)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        await edge.get(target, *sent)
        stored = edge.service.store.find(SITE_KEY + target)
        assert (stored is not None) == (SCRIPT in lines)
        if stored is not None:
            with stored:
                assert stored.head.expires - stored.head.born == 10


@pytest.mark.parametrize(
    "agent", [b"", b"neurocache/666 (bot)", b"Mozilla/5.0 (compatible; cache)"]
)
async def test_client_cannot_choose_what_a_shared_request_lacks(
    origin: ScriptedOrigin, agent: bytes
) -> None:
    echo(origin, b"user-agent", SCRIPT)
    sent = [b"User-Agent: " + agent] if agent else []
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await get_twice(edge, b"/a.js", *sent)
        assert (await edge.get(b"/a.js", *BROWSER)).body == b"Mozilla/5.0 (compatible; cache)"
    assert list_sent(origin, b"referer")[-1] == b"http://site.test/"


async def test_overload_neither_causes_a_repeat_nor_turns_the_cache_off(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/", b"", TEXT)
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await edge.get(b"/", *BROWSER)
        origin.gives(b"/", b"", TEXT, b"Retry-After: 1", status=b"503 Service Unavailable")
        assert (await edge.get(b"/", *BROWSER)).status == 503
        assert origin.counts[b"/"] == 2
        origin.gives(b"/", b"", TEXT)
        await get_twice(edge, b"/", *BROWSER)
        assert b"hit" in (await edge.get(b"/", *BROWSER)).cache_status


async def test_download_after_a_public_page_is_not_requested_twice(origin: ScriptedOrigin) -> None:
    origin.gives(b"/export", b"not ready", TEXT)
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await edge.get(b"/export", *BROWSER)
        origin.gives(b"/export", b"data", b"Content-Type: application/zip", NO_STORE)
        assert (await edge.get(b"/export", *BROWSER)).body == b"data"
    assert origin.counts[b"/export"] == 2


async def test_device_in_the_key_reaches_the_origin_without_the_user_agent(
    origin: ScriptedOrigin,
) -> None:
    echo(origin, b"user-agent", TEXT)
    async with run_edge(origin.url, rules=read_site("[site.key]\ndevice = true\n" + TTL)) as edge:
        await edge.get(b"/", *BROWSER)
        for agent, shown in ((b"Rare/1 Mobile", b"Mobile"), (b"Rare/1 iPad", b"Tablet")):
            body = (await edge.get(b"/", b"User-Agent: " + agent)).body
            assert shown in body and b"Rare" not in body


async def test_check_borrows_a_header_only_for_pages_that_vary_by_it(
    origin: ScriptedOrigin,
) -> None:
    borrowed = BROWSER_HEADERS.append(b"Accept-Language", b"de")
    async with run_edge(origin.url, rules=read_site(TTL + CHECKS)) as edge:

        async def check(path: bytes, *lines: bytes) -> list[bytes | None]:
            origin.requests.clear()
            echo(origin, b"accept-language", TEXT, *lines)
            fetch = edge.service.freshness.fetcher.check(SITE_KEY + path, borrowed)
            assert fetch is not None and (await fetch).outcome == FetchOutcome.STORED
            return list_sent(origin, b"accept-language")

        assert await check(b"/plain/") == [None]
        sent = [await check(path, b"Vary: Accept-Language") for path in PAGES]
        assert sent == [[None, b"de"]] * 3 + [[b"de"]]
        assert await check(b"/last/") == [b"de", None]
        assert (await edge.get(b"/last/", b"Accept-Language: de")).body == b""


@pytest.mark.parametrize("rules", [TTL, SCRIPT_TTL])
@pytest.mark.parametrize("name", [b"Accept-Language", b"user-agent", b"Sec-CH-UA-Mobile", b"RSC"])
async def test_header_in_vary_selects_a_cached_variant(
    origin: ScriptedOrigin, rules: str, name: bytes
) -> None:
    echo(origin, name, SCRIPT, b"Vary: " + name)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for value in (b"de", b"fr"):
            lines = (name + b": " + value, b"Referer: /search")
            assert await get_twice(edge, b"/a.js", *lines) == [value] * 2
        count = len(origin.requests)
        for value in (b"de", b"fr"):
            assert (await edge.get(b"/a.js", name + b": " + value)).body == value
    assert len(origin.requests) == count


async def test_origin_header_reaches_the_origin_and_selects_a_variant(
    origin: ScriptedOrigin,
) -> None:
    echo(origin, b"origin", SCRIPT)
    async with run_edge(origin.url, rules=read_site(SCRIPT_TTL)) as edge:
        for value in (b"https://a.example", b"https://b.example"):
            assert await get_twice(edge, b"/a.js", b"Origin: " + value, *BROWSER) == [value] * 2
    assert origin.counts[b"/a.js"] == 3


async def test_header_in_the_key_reaches_the_origin(origin: ScriptedOrigin) -> None:
    echo(origin, b"referer", TEXT)
    rules = read_site('[site.key]\nheaders = ["Referer"]\n' + TTL)
    async with run_edge(origin.url, rules=rules) as edge:
        for value in (b"/a", b"/b"):
            lines = (b"Referer: " + value, b"User-Agent: Rare/1")
            assert await get_twice(edge, b"/", *lines) == [value] * 2


async def test_stale_response_is_not_renewed_by_a_complete_request(origin: ScriptedOrigin) -> None:
    """A 304 can replace the stored headers."""
    origin.gives(b"/", b"page", TEXT, b"Cache-Control: no-cache", b'ETag: "1"')
    rules = TTL + 'mode = "override"\ncache_control = ["public, max-age=0"]'
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        await edge.get(b"/")

        @origin.on(b"/")
        async def confirm(request: OriginRequest) -> None:
            link = b"Link: <%b>" % (request.get(b"referer") or b"/")
            lines = (b"Cache-Control: public, max-age=0", b'ETag: "1"', link)
            await request.respond(b"", *lines, status=b"304 Not Modified")

        assert (await edge.get(b"/", *BROWSER)).body == b"page"
        reply = await edge.get(b"/")
    assert (reply.body, reply.get(b"link")) == (b"page", b"</>")
    assert list_sent(origin, b"referer") == [None, b"/search", None]


@pytest.mark.parametrize(
    ("sent", "lines"),
    [
        ((), (b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT",)),
        ((), (b"Cache-Control: max-age=0", b'ETag: "1"')),
        (BROWSER, (b"Cache-Control: no-cache", b'ETag: "1"')),
    ],
)
@pytest.mark.parametrize("later", [b"304 Not Modified", b"502 Bad Gateway"])
async def test_response_without_a_ttl_does_not_return_after_a_304_or_in_an_outage(
    origin: ScriptedOrigin, sent: tuple[bytes, ...], lines: tuple[bytes, ...], later: bytes
) -> None:
    origin.gives(b"/cart", b"secret", b"Content-Type: application/json", *lines)
    async with run_edge(origin.url, rules=read_site('recipe = "wordpress"')) as edge:
        await edge.get(b"/cart", *sent)
        origin.gives(b"/cart", b"", TEXT, status=later)
        assert (await edge.get(b"/cart")).body == b""


@pytest.mark.parametrize(
    ("pattern", "lines"),
    [
        (b"/confirm/%d9f86d081884c", ()),
        (b"/confirm/%d550e840-e29b-41d4-a716-446655440000/", ()),
        (b"/confirm?token=%d", ()),
        (b"/download?token=%d", (b"Range: bytes=0-",)),
        (b"/qr.png?token=%d", ()),
    ],
)
async def test_one_time_link_is_requested_once_after_cacheable_errors(
    origin: ScriptedOrigin, pattern: bytes, lines: tuple[bytes, ...]
) -> None:
    echo(origin, b"x-none", TEXT)
    async with run_edge(origin.url, rules=read_site('recipe = "wordpress"')) as edge:
        for number in range(5):
            await get_twice(edge, pattern % number, *BROWSER)
        echo(origin, b"referer", TEXT, NO_STORE)
        assert (await edge.get(pattern % 9, *BROWSER, *lines)).body == b"/search"
    assert origin.counts[pattern % 9] == 1


async def test_response_is_not_stored_if_its_request_has_kept_a_header_in_vain(
    origin: ScriptedOrigin,
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        vary = [b"Vary: Referer"] if request.get(b"user-agent") == b"Rare/1" else []
        await request.respond(request.get(b"referer") or b"", TEXT, *vary)

    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await get_twice(edge, b"/", *BROWSER)
        assert await get_twice(edge, b"/", *BROWSER) == [b""] * 2


async def test_origin_that_rejects_reduced_requests_gets_few_of_them(
    origin: ScriptedOrigin,
) -> None:
    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"", TEXT, status=b"200 OK" if request.get(b"referer") else b"403 No")

    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        for number in range(10):
            client = await edge.connect(local_addr=(f"127.0.0.{10 + number // 3}", 0))
            with contextlib.closing(client):
                client.send(b"GET", b"/", BROWSER)
                assert (await client.read()).status == 200
    # The first rejection could be the fault of its client. A part of the client's hash identifies
    # it, so the second client may be taken for the first.
    assert list_sent(origin, b"referer").count(None) in (2, 3)


async def test_background_revalidation_has_no_header_of_its_client(origin: ScriptedOrigin) -> None:
    echo(origin, b"accept-language", TEXT, b"Age: 400")
    rules = read_site(TTL + 'stale_while_revalidate = "1h"')
    async with run_edge(origin.url, rules=rules) as edge:
        await edge.get(b"/")
        await edge.get(b"/", *BROWSER, b"Accept-Language: de")
        await poll_until(lambda: len(origin.requests) == 2)
    assert list_sent(origin, b"accept-language") == [None, None]
    assert b"Rare/1" not in list_sent(origin, b"user-agent")


@pytest.mark.parametrize(("rules", "lines"), [(TTL, ()), (OVERRIDE_PRIVATE, (PRIVATE,))])
async def test_concurrent_first_requests_cause_two_origin_requests(
    origin: ScriptedOrigin, rules: str, lines: tuple[bytes, ...]
) -> None:
    may_respond = asyncio.Event()

    @origin.on(b"/")
    async def respond(request: OriginRequest) -> None:
        await may_respond.wait()
        await request.respond(request.get(b"referer") or b"shared", TEXT, *lines)

    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        await edge.get(b"/other", b"Cache-Control: only-if-cached")  # Opens the site.
        replies = asyncio.gather(*(edge.get(b"/", *BROWSER) for _ in range(8)))
        await poll_until(lambda: edge.begun_count == 8)
        may_respond.set()
        assert sorted(reply.body for reply in await replies) == [b"/search", *[b"shared"] * 7]
    assert origin.counts[b"/"] == 2


async def test_visitors_with_different_ignored_cookies_share_a_variant(
    origin: ScriptedOrigin,
) -> None:
    echo(origin, b"cookie", TEXT, FRESH, b"Vary: Cookie")
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        lines = (b"Cookie: _ga=1", b"Cookie: _ga=2", b"DNT: 1")
        assert [(await edge.get(b"/", line)).body for line in lines] == [b"_ga=1", b"", b""]
    assert origin.counts[b"/"] == 2


async def test_private_is_overridden_only_for_a_fetch_without_details_of_the_client(
    origin: ScriptedOrigin,
) -> None:
    rules = OVERRIDE_PRIVATE + '[[site.request_headers]]\nset.X-Real-IP = "$remote_addr"\n'
    rules += '[site.key]\nheaders = ["X-Tenant"]'
    details = [b"X-Forwarded-For: 203.0.113.9", b"CF-Connecting-IP: 203.0.113.9"]
    details += [b"CF-IPCountry: NZ", b"Referer: /search", b"User-Agent: Rare/1", b"Cookie: _ga=1"]
    selecting = (b"X-Tenant: a", b"Accept-Language: de")
    echo(origin, b"x-real-ip", TEXT, PRIVATE, b"Vary: Accept-Language")
    async with run_edge(
        origin.url, rules=read_site(rules), trusted_proxies=("127.0.0.0/8",)
    ) as edge:
        own = await edge.get(b"/", *details, *selecting)
        assert (own.body, own.get(b"cache-control")) == (b"203.0.113.9", b"private")
        assert (await edge.get(b"/", *selecting)).body.startswith(b"192.88.99.")
    complete, anonymous = origin.requests
    assert complete.get(b"x-forwarded-for") == b"203.0.113.9"
    assert (anonymous.get(b"x-tenant"), anonymous.get(b"accept-language")) == (b"a", b"de")
    values = {value for _, value in anonymous.lines}
    assert values.isdisjoint(line.partition(b": ")[2] for line in details)


async def test_request_for_a_missing_page_never_has_the_address_of_the_node(
    origin: ScriptedOrigin,
) -> None:
    echo(origin, b"referer", TEXT, PRIVATE, status=b"404 Not Found")
    async with run_edge(origin.url, rules=read_site(MEDIAWIKI_WITH_RULE)) as edge:
        await get_twice(edge, b"/backup", *BROWSER)
    assert list_sent(origin, b"x-forwarded-for") == [b"127.0.0.1"] * 2


async def test_response_to_a_post_gets_no_ttl_from_a_rule(origin: ScriptedOrigin) -> None:
    echo(origin, b"referer", TEXT, b"Content-Location: /page")
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await edge.request(b"POST", b"/page", b"Referer: /search")
        assert (await edge.get(b"/page")).body == b""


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
