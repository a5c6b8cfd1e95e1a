"""Tests of what the content recipes share, with the headers that real applications send."""

from __future__ import annotations

import itertools
from typing import TYPE_CHECKING

import pytest

from neuro.config.sites.recipe_detection import suggest_recipe
from neuro.config.sites.recipes import RECIPES
from neuro.edge.files.responses import TTL_S
from neuro.engine.cache.purge_rule import parse_selector
from tests.features.learning.stale.edge_budget import trust_origin
from tests.support.checked_lists import publish_list
from tests.support.edge import run_edge
from tests.support.site_toml import MEDIAWIKI_WITH_RULE, TEXT, read_site
from tests.support.video import MIB

if TYPE_CHECKING:
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

CONTENT_RECIPES = [name for name, recipe in RECIPES.items() if "[site.checks]" in recipe.text]
ZERO = b"Cache-Control: public, max-age=0"
PAST = b"Expires: Sat, 1 Jan 2000 00:00:00 GMT"
PREVIEW = b"/p/0b9f2c1e-5a47-4d0c-9c1b-7e3f6a8d2b10/"
WIKI = (
    TEXT,
    b"Cache-Control: private, must-revalidate, max-age=0",
    b"Expires: Thu, 01 Jan 1970 00:00:00 GMT",
    b"Last-Modified: Thu, 01 Jan 2015 00:00:00 GMT",
    b"Vary: Accept-Encoding, Cookie",
)
Responses = dict[bytes, tuple[bytes, ...]]
SHARED: dict[str, Responses] = {
    "website": {
        b"/wagtail/": (TEXT, b"Vary: Cookie"),
        b"/logo.png": (b"Content-Type: image/png",),
    },
    "ghost": dict.fromkeys((b"/a/", b"/tag/ghost/", b"/blog/", b"/blog/tag/email/"), (TEXT, ZERO)),
    "wordpress": {b"/blog/": (TEXT,)},
    "mediawiki": dict.fromkeys(
        (b"/wiki/A", b"/index.php/Caf%C3%A9_(1)", b"/index.php?title=A"), WIKI
    ),
}
UNSHARED: dict[str, Responses] = {
    "website": {
        b"/form": (TEXT, ZERO, b"Set-Cookie: csrftoken=1"),
        b"/gitea": (TEXT, b"Cache-Control: max-age=0, private, must-revalidate, no-transform"),
        b"/wiki": WIKI,
        b"/live": (TEXT, b"Cache-Control: no-cache, max-age=0"),
        b"/targeted": (TEXT, ZERO, b"CDN-Cache-Control: max-age=0"),
        b"/api/time": (b"Content-Type: application/json",),
        b"/admin/": (TEXT,),
        b"/admin": (TEXT,),
        b"/administrator?page=users": (TEXT,),
    },
    "ghost": {
        directory + path: (TEXT, ZERO)
        for directory in (b"", b"/blog")
        for path in (b"/ghost/", PREVIEW, PREVIEW + b"tag/", b"/members/api/member/", b"/email/1/")
    },
    "wordpress": {
        b"/cart/": (TEXT, b"Cache-Control: no-cache, must-revalidate, max-age=0", PAST),
        b"/blog/wp-admin/": (TEXT,),
        b"/blog/wp-login.php": (TEXT,),
    },
    "mediawiki": {
        b"/wiki/Spezial:X": WIKI,
        b"/wiki/Special%3aX": WIKI,
        b"/wiki/Special%26colon;X": WIKI,
        b"/index.php?title=Special%3AX": WIKI,
        b"/index.php?title=A&action=edit": WIKI,
        b"/wiki/Session": (*WIKI, b"Set-Cookie: wiki_session=1"),
        b"/wiki/Denied": (TEXT, b"Cache-Control: no-cache, no-store, max-age=0, must-revalidate"),
    },
}


@pytest.mark.parametrize("recipe", SHARED)
async def test_only_anonymous_public_responses_are_shared(
    origin: ScriptedOrigin, recipe: str
) -> None:
    responses, serials = SHARED[recipe] | UNSHARED[recipe], itertools.count()

    async def respond(request: OriginRequest) -> None:
        await request.respond(b"%d" % next(serials), *responses[request.target])

    sessions = (b"Cookie: id=1", b"Cookie: csrftoken=1")
    rules = MEDIAWIKI_WITH_RULE if recipe == "mediawiki" else f'recipe = "{recipe}"'
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        publish_list(edge, *responses)
        for target, lines in responses.items():
            origin.on(target.partition(b"?")[0])(respond)
            own = [
                await edge.get(target, line) for line in (*sessions, b"Authorization: Basic eA==")
            ]
            _, first, second = [await edge.get(target, b"Cookie: _ga=%d" % n) for n in range(3)]
            own += [await edge.get(target, line) for line in sessions]
            assert (first.body == second.body) == (target in SHARED[recipe]), target
            assert len({reply.body for reply in (first, *own)}) == 1 + len(own), target
            if WIKI[1] in lines:
                assert all(b"private" in (each.get(b"cache-control") or b"") for each in own)


async def test_past_expires_is_overridden_like_max_age_0(origin: ScriptedOrigin) -> None:
    cases = {
        (b"Cache-Control: max-age=0",): True,
        (PAST,): True,
        (b"Expires: -1",): True,
        (PAST, b"Pragma: no-cache"): False,
        (PAST, b"Cache-Control: must-revalidate"): False,
        (PAST, b"Cache-Control: no-cache"): False,
        (PAST, b"CDN-Cache-Control: max-age=0"): False,
        (PAST, b"Set-Cookie: session=1"): False,
    }
    async with run_edge(origin.url, rules=read_site('recipe = "ghost"')) as edge:
        for number, (lines, is_shared) in enumerate(cases.items()):
            path = b"/%d" % number
            publish_list(edge, path)
            origin.gives(path, b"page", TEXT, *lines)
            for _ in range(2):
                await edge.get(path)
            assert (origin.counts[path] == 1) == is_shared, lines


@pytest.mark.parametrize("recipe", CONTENT_RECIPES)
async def test_consent_cookie_reaches_an_endpoint_that_is_not_cached(
    origin: ScriptedOrigin, recipe: str
) -> None:
    origin.gives(b"/", b"{}", b"Content-Type: application/json", b"Cache-Control: no-store")
    async with run_edge(origin.url, rules=read_site(f'recipe = "{recipe}"')) as edge:
        await edge.get(b"/", b"Cookie: cookie_notice_accepted=true")
    assert [each.get(b"cookie") for each in origin.requests] == [b"cookie_notice_accepted=true"]


@pytest.mark.parametrize(
    ("recipe", "path"),
    [
        ("wordpress", b"/blog/wp-includes/a.css"),
        ("ghost", b"/blog/assets/built/a.css"),
        ("mediawiki", b"/w/skins/a.css"),
        ("django", b"/static/admin/css/a.css"),
        ("nextjs", b"/shop/_next/static/a.css"),
    ],
)
async def test_logged_in_user_gets_cached_files_in_a_subdirectory(
    origin: ScriptedOrigin, recipe: str, path: bytes
) -> None:
    origin.gives(path, b"a{}", b"Content-Type: text/css", b"Cache-Control: max-age=60")
    async with run_edge(origin.url, rules=read_site(f'recipe = "{recipe}"')) as edge:
        await edge.get(path)
        assert b"; hit" in (await edge.get(path, b"Cookie: session=1")).cache_status


@pytest.mark.parametrize(
    ("recipe", "path"),
    [
        ("wordpress", b"/api/me/wp-includes/a"),
        ("wordpress", b"/api/me/wp-content/themes/a.json"),
        ("nextjs", b"/api/me/_next/static/a"),
        ("nextjs", b"/api/me/_next/static/a.js"),
        ("ghost", b"/tag/public/"),
    ],
)
async def test_directory_name_of_static_files_does_not_share_account_data(
    origin: ScriptedOrigin, recipe: str, path: bytes
) -> None:
    @origin.on(path)
    async def _(request: OriginRequest) -> None:
        lines = (b"Content-Type: application/json", b"Cache-Control: max-age=60")
        await request.respond(request.get(b"cookie") or b"anonymous", *lines)

    async with run_edge(origin.url, rules=read_site(f'recipe = "{recipe}"')) as edge:
        await edge.get(path, b"Cookie: session=1")
        assert (await edge.get(path)).body == b"anonymous"


async def test_api_response_does_not_get_the_ttl_of_build_assets(origin: ScriptedOrigin) -> None:
    path = b"/api/me/_next/static/a"
    origin.gives(path, b"{}", b"Content-Type: application/json")
    async with run_edge(origin.url, rules=read_site('recipe = "nextjs"')) as edge:
        for _ in range(2):
            await edge.get(path)
    assert origin.counts[path] == 2


@pytest.mark.parametrize("total_bytes", [4, 4 * MIB], ids=["whole", "sliced"])
async def test_file_that_is_first_requested_with_a_range_gets_the_ttl_for_status_200(
    origin: ScriptedOrigin, total_bytes: int
) -> None:
    """Video players send `Range: bytes=0-`, so the origin responds with 206."""
    part = b"x" * min(total_bytes, MIB)
    content_range = b"Content-Range: bytes 0-%d/%d" % (len(part) - 1, total_bytes)

    @origin.on(b"/0.ts")
    async def _(request: OriginRequest) -> None:
        if request.get(b"if-none-match"):
            await request.respond(b"", b'ETag: "1"', status=b"304 Not Modified")
        else:
            await request.respond(part, content_range, b'ETag: "1"', status=b"206 Partial Content")

    async with run_edge(origin.url, rules=read_site('recipe = "video"'), slice_bytes=MIB) as edge:
        for _ in range(2):  # The TTL needs a request without the viewer's address.
            await edge.get(b"/0.ts", b"Range: bytes=0-3")
        reply = await edge.get(b"/0.ts", b"Range: bytes=0-3")
    assert (reply.body, origin.counts[b"/0.ts"]) == (b"xxxx", 2)


async def test_wiki_article_is_revalidated_without_its_date(origin: ScriptedOrigin) -> None:
    @origin.on(b"/wiki/A")
    async def _(request: OriginRequest) -> None:
        await request.respond(request.get(b"if-modified-since") or b"none", *WIKI)

    async with run_edge(origin.url, rules=read_site(MEDIAWIKI_WITH_RULE)) as edge:
        publish_list(edge, b"/wiki/A")
        await edge.get(b"/wiki/A")
        await edge.service.purger.purge([parse_selector("all", "")], is_soft=True, actor="test")
        reply = await edge.get(b"/wiki/A")
        assert reply.body == b"none" and b"fwd=stale" in reply.cache_status


@pytest.mark.parametrize("target", [b"/feed/", b"/?feed=rss2"])
async def test_wordpress_feed_is_revalidated_without_its_etag(
    origin: ScriptedOrigin, target: bytes
) -> None:
    @origin.on(target.partition(b"?")[0])
    async def _(request: OriginRequest) -> None:
        feed = b"Content-Type: application/rss+xml"
        await request.respond(request.get(b"if-none-match") or b"none", feed, b'ETag: "1"')

    async with run_edge(origin.url, rules=read_site('recipe = "wordpress"')) as edge:
        publish_list(edge, target)
        await edge.get(target)
        await edge.service.purger.purge([parse_selector("all", "")], is_soft=True, actor="test")
        reply = await edge.get(target)
        assert reply.body == b"none" and b"fwd=stale" in reply.cache_status


async def test_website_recipe_leaves_the_ttl_of_a_directory_final(origin: ScriptedOrigin) -> None:
    lines = TEXT, b"Cache-Control: max-age=0, s-maxage=%d, must-revalidate" % TTL_S
    async with run_edge(origin.url, rules=read_site('recipe = "website"')) as edge:
        trust_origin(edge)
        for body in (b"old", b"new"):
            origin.gives(b"/", body, *lines, b"Age: %d" % TTL_S)
            assert (await edge.get(b"/")).body == body
        origin.gives(b"/", b"", status=b"404 Not Found")
        assert (await edge.get(b"/")).status == 404


@pytest.mark.parametrize(
    ("line", "body", "expected"),
    [
        (b'Link: <http://a/wp-json/>; rel="https://api.w.org/"', b"", "wordpress"),
        (b"X-Powered-By: Next.js", b"", "nextjs"),
        (TEXT, b'<meta name="generator" content="Ghost 5.130">', "ghost"),
        (TEXT, b"<p>Ghost stories", "website"),
        (b"Content-Type: application/json", b"{}", ""),
    ],
)
def test_response_suggests_a_recipe(line: bytes, body: bytes, expected: str) -> None:
    assert suggest_recipe(200, [line.partition(b": ")[::2]], body) == expected
