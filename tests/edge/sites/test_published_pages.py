"""Details of the rules with `published_only`. test_default_responses.py tests them from outside."""

import asyncio
import contextlib
import gzip
import itertools
from collections import Counter
from random import Random

import pytest

from neuro.abi import calls
from neuro.abi.encoding import encode
from neuro.abi.records import Publication
from neuro.edge.parsing.robots import Robots
from tests.support.checked_lists import publish_list
from tests.support.edge import poll_until, run_edge
from tests.support.peer_cluster import run_cluster
from tests.support.seeds import choose_seed
from tests.support.site_toml import FRESH, TEXT, read_site

RECIPE = 'recipe = "website"\n'
BROWSER = (b"User-Agent: Rare/1", b"Referer: /search")


def run_site(origin, more=""):
    return run_edge(origin.url, rules=read_site(RECIPE + more))


def render_each(origin, target, template, *lines):
    """Let the origin replace `%d` in a page with a new number at each request."""
    numbers = itertools.count()

    @origin.on(target)
    async def respond(request):
        await request.respond(template % next(numbers), TEXT, *lines)


async def is_shared(edge, target, *lines):
    replies = [await edge.get(target, *BROWSER, *lines) for _ in range(3)]
    return b"; hit" in replies[-1].cache_status


async def get_from(edge, address, target):
    client = await edge.connect(local_addr=(address, 0))
    with contextlib.closing(client):
        client.send(b"GET", target, BROWSER)
        return await client.read()


async def test_link_counts_once_robots_txt_is_known(origin):
    origin.gives(b"/", b'<a href="/a?utm_source=home">', TEXT, FRESH)
    origin.gives(b"/a", b"", TEXT)
    async with run_site(origin) as edge:
        await edge.get(b"/")
        assert b"detail=unpublished" in (await edge.get(b"/a", *BROWSER)).cache_status
        publish_list(edge)
        assert await is_shared(edge, b"/a")


@pytest.mark.parametrize(
    ("lines", "status", "is_published"),
    [
        ((FRESH, b"Content-Encoding: gzip"), b"200 OK", True),
        ((FRESH, b"X-Robots-Tag: noindex, nofollow"), b"200 OK", False),
        ((FRESH,), b"404 Not Found", False),
        ((b"Cache-Control: no-cache", b'ETag: "1"'), b"200 OK", False),
    ],
)
async def test_only_a_shared_response_publishes(origin, lines, status, is_published):
    body = b"<a href=a>"
    is_encoded = b"Content-Encoding: gzip" in lines
    origin.gives(b"/b", gzip.compress(body) if is_encoded else body, TEXT, *lines, status=status)
    origin.gives(b"/a", b"", TEXT)
    async with run_site(origin) as edge:
        publish_list(edge)
        await edge.get(b"/b", b"Accept-Encoding: gzip")
        assert await is_shared(edge, b"/a") == is_published


@pytest.mark.parametrize("listed", [(), (b"/a",)])
async def test_only_the_redirect_of_a_published_url_publishes(origin, listed):
    origin.gives(b"/a", b"", FRESH, b"Location: http://site.test/a/", status=b"301 Moved")
    origin.gives(b"/a/", b"", TEXT)
    async with run_site(origin) as edge:
        publish_list(edge, *listed)
        await edge.get(b"/a")
        assert await is_shared(edge, b"/a/") == bool(listed)


async def test_engine_and_sitemap_reader_agree_on_robots_txt(origin):
    seed = choose_seed(1)
    rng = Random(seed)
    pieces = (b"a", b"b", b"/", b"%61", b"%2f", b"%2F", b"?x=")

    def make_path(*more):
        return b"/p" + b"".join(rng.choices((*pieces, *more), k=rng.randrange(4)))

    rules = [rng.choice((b"Allow: ", b"Disallow: ")) + make_path(b"*", b"$") for _ in range(12)]
    robots = Robots(b"\n".join((b"User-agent: *", *rules)))
    targets = {make_path() for _ in range(80)}
    origin.gives(b"/", b"".join(b'<a href="%b">' % each for each in targets), TEXT, FRESH)

    async def respond(request):
        await request.respond(b"", TEXT)

    origin.default = respond
    async with run_site(origin) as edge:
        site_id = edge.service.sites.find_id(*edge.service.sites.titles)
        calls.set_publication(edge.service.engine, site_id, encode(Publication(b"", robots.rules)))
        await edge.get(b"/")
        shared = {each for each in targets if await is_shared(edge, each)}
    assert shared == set(filter(robots.allows, targets)), f"seed {seed}"


@pytest.mark.parametrize(
    ("target", "lines", "is_static"),
    [
        (b"/a.gif", (), False),
        (b"/a.gif", (b"Accept-Ranges: bytes",), True),
        (b"/a.gif?v=1", (b'ETag: "1"',), True),
        (b"/a.gif?vote=1", (b"Accept-Ranges: bytes",), False),
    ],
)
async def test_static_file_needs_no_link(origin, target, lines, is_static):
    origin.gives(b"/a.gif", b"image", b"Content-Type: image/gif", *lines)
    async with run_site(origin) as edge:
        assert await is_shared(edge, target) == is_static


async def test_own_rule_shares_an_unpublished_page(origin):
    origin.gives(b"/search", b"", TEXT)
    async with run_site(origin, '[[site.ttl]]\npath = ["/search"]\nttl = "1m"') as edge:
        assert await is_shared(edge, b"/search?q=a")


async def test_owner_of_a_key_shares_a_page_whose_link_only_a_peer_has_seen(origin):
    def start_edge(origin_url, **options):
        rules = read_site(RECIPE + "checks.origin_percent = 0")
        return run_edge(origin_url, **options | {"rules": rules})

    async with run_cluster(start_edge, origin.url, count=3) as cluster:
        first = cluster.ranked(b"/")[0]
        targets = (b"/a%d" % number for number in itertools.count())
        target = next(each for each in targets if cluster.ranked(each)[0] is not first)
        origin.gives(b"/", b"<a href=%b>" % target, TEXT, FRESH)
        origin.gives(target, b"", TEXT)
        await first.edge.get(b"/")
        for _ in range(4):
            await first.edge.get(target, *BROWSER)
    assert origin.counts[target] == 2


@pytest.mark.parametrize("rejection", [(b"403 Forbidden",), (b"429 Slow Down", b"Retry-After: 60")])
async def test_ban_of_one_address_reaches_no_other_visitor(origin, rejection):
    counts = Counter()

    async def respond(request):
        counts[address := request.get(b"x-forwarded-for")] += 1
        status, *lines = rejection if counts[address] > 3 else (b"200 OK",)
        await request.respond(b"", TEXT, *lines, status=status)

    origin.default = respond
    targets = [b"/%d" % number for number in range(220)]
    async with run_site(origin) as edge:
        publish_list(edge, *targets)
        flood = [await get_from(edge, "127.0.0.2", each) for each in targets[:20]]
        others = [await get_from(edge, f"127.0.1.{n}", targets[n]) for n in range(20, 220)]
    assert flood[-1].status != 200
    assert {reply.status for reply in others} == {200}
    assert sum(b"; stored" in reply.cache_status for reply in others) > 150


@pytest.mark.parametrize(
    ("template", "request_count"),
    [
        (b"<!-- %d ms -->", 1),
        (b"<input name=harmless value=%d>", 1),
        (b"<input name=post value=7><p>%d views", 2),
    ],
)
async def test_page_with_constant_fields_is_stored_at_its_first_view(
    origin, template, request_count
):
    for target in (b"/a", b"/b"):
        render_each(origin, target, template)
    async with run_site(origin, 'key.ignored_fields = ["harm*"]') as edge:
        publish_list(edge, b"/a", b"/b")
        for target in (b"/a", b"/b"):
            assert b"; stored" in (await edge.get(target, *BROWSER)).cache_status
    assert origin.counts == {b"/a": request_count, b"/b": 1}


async def test_concurrent_visitors_do_not_share_a_field_at_the_end_of_a_slow_page(origin):
    numbers = itertools.count()

    @origin.on(b"/a")
    async def respond(request):
        body = b"words " * 100_000 + b"<input name=draft value=%d>" % next(numbers)
        await request.send(
            b"HTTP/1.1 200 OK\r\n%b\r\nContent-Length: %d\r\n\r\n" % (TEXT, len(body))
        )
        await request.send(body[:-30])
        await asyncio.sleep(0.05)
        await request.send(body[-30:])

    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        replies = await asyncio.gather(*(edge.get(b"/a", *BROWSER) for _ in range(8)))
    assert len({reply.body for reply in replies}) == 8
    assert all(b"detail=personal-form" in reply.cache_status for reply in replies)


async def test_page_for_one_network_is_reported_as_refused(origin):
    @origin.on(b"/a")
    async def respond(request):
        is_inside = request.get(b"x-forwarded-for") == b"127.0.0.1"
        await request.respond(b"", TEXT, status=b"200 OK" if is_inside else b"403 Forbidden")

    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        replies = [await edge.get(b"/a", *BROWSER) for _ in range(2)]
    assert all(b"200; detail=copy-refused" in reply.cache_status for reply in replies)


@pytest.mark.parametrize(
    ("body", "lines"),
    [(b"a" * (5 << 20), ()), (gzip.compress(b"a" * (5 << 20)), (b"Content-Encoding: gzip",))],
    ids=["plain", "gzip"],
)
async def test_page_that_is_too_large_to_read_is_delivered_and_not_shared(origin, body, lines):
    origin.gives(b"/a", body, TEXT, *lines)
    accepted = [b"Accept-Encoding: gzip"] if lines else []
    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        reply = await edge.get(b"/a", *BROWSER, *accepted)
    assert reply.body == body
    assert b"detail=unreadable-page" in reply.cache_status


async def test_visitors_with_the_same_consent_get_hits_after_one_comparison(origin):
    render_each(origin, b"/a", b"text <!-- %d ms -->")

    async def get(visitor, choice):
        cookie = b"Cookie: _ga=1; cookieyes-consent=consentid:visitor%d,analytics:%b" % (
            visitor,
            choice,
        )
        return (await edge.get(b"/a", *BROWSER, cookie)).cache_status

    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        assert b"detail=consent-cookie" in await get(1, b"yes")
        await poll_until(lambda: origin.counts[b"/a"] == 2)
        await poll_until(lambda: not calls.count_background(edge.service.engine))
        assert all([b"; hit" in await get(visitor, b"yes") for visitor in (2, 3)])
        assert b"detail=consent-cookie" in await get(4, b"no")
        assert b"; hit" in await get(5, b"no")
    assert [bool(each.get(b"cookie")) for each in origin.requests] == [True, False, True]


@pytest.mark.parametrize(
    ("status", "line"),
    [(b"301 Moved", b"Location: /wall"), (b"200 OK", b"Content-Security-Policy: frame-src 'none'")],
)
async def test_consent_that_changes_only_a_header_is_not_ignored(origin, status, line):
    @origin.on(b"/a")
    async def respond(request):
        if request.get(b"cookie"):
            await request.respond(b"", TEXT)
        else:
            await request.respond(b"", TEXT, line, status=status)

    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        assert await is_shared(edge, b"/a")
        replies = [await edge.get(b"/a", *BROWSER, b"Cookie: CookieConsent=yes") for _ in range(3)]
        assert b"; hit" in (await edge.get(b"/a", *BROWSER)).cache_status
    assert not any(reply.get(line.partition(b":")[0].lower()) for reply in replies)


async def test_form_field_that_depends_on_the_address_is_not_shared(origin):
    @origin.on(b"/a")
    async def respond(request):
        await request.respond(b"<input name=a value=%b>" % request.get(b"x-forwarded-for"), TEXT)

    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        assert not await is_shared(edge, b"/a")


@pytest.mark.parametrize(
    "lines",
    [
        (b"Cache-Control: public; max-age=1",),
        (b"CDN-Cache-Control: public", b"Cache-Control: max-age=1"),
    ],
)
async def test_recipe_supplies_no_ttl_in_place_of_an_ignored_one(origin, lines):
    origin.gives(b"/a", b"", TEXT, *lines)
    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        assert not await is_shared(edge, b"/a")


async def test_consent_cookie_that_the_site_ignores_is_not_compared(origin):
    origin.gives(b"/a", b"", TEXT)
    async with run_site(origin, 'key.ignored_cookies = ["CookieConsent"]') as edge:
        publish_list(edge, b"/a")
        for choice in (b"yes", b"no"):
            await edge.get(b"/a", *BROWSER, b"Cookie: CookieConsent=" + choice)
    assert origin.counts[b"/a"] == 1


async def test_visitor_with_consent_gets_the_shared_page_while_the_origin_is_down(origin):
    origin.gives(b"/a", b"page", TEXT)
    async with run_site(origin) as edge:
        publish_list(edge, b"/a")
        await edge.get(b"/a", *BROWSER)
        await origin.stop()
        assert (await edge.get(b"/a", *BROWSER, b"Cookie: CookieConsent=yes")).body == b"page"


@pytest.mark.parametrize(("line", "kept_count"), [(b"Cache-Control: no-store", 3), (FRESH, 1)])
async def test_tracking_parameter_reaches_the_origin_unless_the_response_is_shared(
    origin, line, kept_count
):
    @origin.on(b"/a")
    async def respond(request):
        await request.respond(request.target, TEXT, line)

    async with run_site(origin) as edge:
        targets = [b"/a?mkt_tok=%d" % number for number in range(3)]
        bodies = [(await edge.get(each, *BROWSER)).body for each in targets]
    assert bodies == [*targets[:kept_count], b"/a", b"/a"][:3]
