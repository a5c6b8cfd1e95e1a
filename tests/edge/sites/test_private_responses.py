"""A lifetime that the origin did not set never shares the response to a logged-in user."""

from __future__ import annotations

import asyncio
import itertools
import re
from typing import Any

import pytest

from neuro.config.sites.recipes import RECIPES
from neuro.features.explain.config_suggestions import suggest_for_uncacheable
from neuro.telemetry.miss_causes import suggest_for_causes
from tests.features.images.samples import PHOTO, decode
from tests.support.edge import poll_until, run_edge
from tests.support.explain import explain
from tests.support.peer_cluster import run_cluster
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin
from tests.support.site_toml import read_site
from tests.support.video import SLICE, Video

SESSION = b"Cookie: sid=alice"
LOGINS = (SESSION, b"Authorization: Bearer alice", b"Signature: alice", b"X-Api-Key: alice")
VALIDATORS = (b"Last-Modified: Wed, 01 Jan 2020 00:00:00 GMT", b'ETag: "1"')
TYPES = {
    b"jpg": b"image/jpeg",
    b"mp4": b"video/mp4",
    b"css": b"text/css",
    b"js": b"text/javascript",
    b"woff2": b"font/woff2",
    b"html": b"text/html",
}
TTL = 'ttl = [{ ttl = "5m" }]'
HEADER_RULE = 'response_headers = [{ set.Cache-Control = "public, max-age=600" }]\n'
CAP = 'ttl = [{ ttl = "1m", mode = "cap" }]'
OVERRIDE = 'ttl = [{ ttl = "5m", mode = "override" }]'
STALE = 'ttl = [{ ttl = "5m", stale_while_revalidate = "5m" }]'


def protect(origin: ScriptedOrigin, path: bytes, *lines: bytes, status: bytes = b"200 OK") -> None:
    """Serve a file to Alice, and 401 to all other clients."""
    lines = (*lines, *VALIDATORS, b"Content-Type: " + TYPES[path.rpartition(b".")[2]])

    @origin.on(path)
    async def respond(request: OriginRequest) -> None:
        if not any(b"alice" in value for _, value in request.lines):
            await request.respond(b"log in", status=b"401 Unauthorized")
        elif request.get(b"if-none-match"):
            await request.respond(b"", *lines, status=b"304 Not Modified")
        elif request.get(b"range"):
            part = b"Content-Range: bytes 0-6/7"
            await request.respond(b"private", *lines, part, status=b"206 Partial Content")
        else:
            await request.respond(b"private", *lines, status=status)


@pytest.mark.parametrize(
    ("rules", "directives", "options"),
    [
        ("", b"", {}),
        ("", b"", {"default_ttl_s": 60, "heuristic_percent": 0}),
        (TTL, b"", {}),
        (TTL, b"public", {}),
        ('ttl = [{ path = ["/files/*"], status = [200], ttl = "5m" }]', b"", {}),
        ('ttl = [{ ttl = "0s", stale_while_revalidate = "5m" }]', b"", {}),
        (STALE, b"public, max-age=0", {}),
        (STALE, b"s-maxage=0", {}),
        (STALE, b"max-age=0, must-revalidate", {}),
        (STALE, b"public, no-cache", {}),
        (OVERRIDE, b"no-cache", {}),
        (OVERRIDE, b"public, max-age=0", {}),
        (HEADER_RULE, b"", {}),
        (HEADER_RULE + CAP, b"", {}),
        (HEADER_RULE + CAP, b"max-age=0, stale-if-error=5", {}),
    ],
)
async def test_file_behind_a_login_is_not_stored(
    origin: ScriptedOrigin, rules: str, directives: bytes, options: dict[str, Any]
) -> None:
    lines = [b"Cache-Control: " + directives] if directives else []
    cases = itertools.product(TYPES, LOGINS, ((), (b"Range: bytes=0-",)))
    async with run_edge(origin.url, rules=read_site(rules), **options) as edge:
        for number, (extension, login, ranges) in enumerate(cases):
            protect(origin, path := b"/files/%d.%b" % (number, extension), *lines)
            own = await edge.get(path, login, *ranges)
            assert own.body == b"private"
            assert directives or own.get(b"cache-control") is None
            assert (await edge.get(path, *ranges)).status == 401, (path, login)


@pytest.mark.parametrize("rules", ["", 'ttl = [{ status = [404], ttl = "5m" }]'])
async def test_error_behind_a_login_is_not_stored(origin: ScriptedOrigin, rules: str) -> None:
    protect(origin, b"/a.jpg", status=b"404 Not Found")
    async with run_edge(origin.url, rules=read_site(rules), negative_ttl_s=60) as edge:
        assert (await edge.get(b"/a.jpg", SESSION)).status == 404
        assert (await edge.get(b"/a.jpg")).status == 401


@pytest.mark.parametrize("name", sorted(RECIPES.keys() - {"bucket"}))
async def test_no_recipe_shares_a_file_behind_a_login(origin: ScriptedOrigin, name: str) -> None:
    rules = re.sub(r"\[\[site\.route\]\].*?\n\n", "", RECIPES[name].rules, flags=re.DOTALL)
    prefixes = {"/", *re.findall(r'"\*?(/[^"*]+/)\*', rules)}
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for prefix, extension in itertools.product(prefixes, TYPES):
            protect(origin, path := prefix.encode() + b"a." + extension)
            await edge.get(path, SESSION)
            assert (await edge.get(path)).status == 401, path


@pytest.mark.parametrize(
    ("rules", "lines"),
    [
        (TTL, (b"Cache-Control: max-age=600",)),
        (CAP, (b"Cache-Control: max-age=600",)),
    ],
)
async def test_ttl_of_the_origin_allows_sharing(
    origin: ScriptedOrigin, rules: str, lines: tuple[bytes, ...]
) -> None:
    protect(origin, b"/a.jpg", *lines)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        await edge.get(b"/a.jpg", SESSION)
        assert b"hit" in (await edge.get(b"/a.jpg")).cache_status


@pytest.mark.parametrize("other_rules", ["", HEADER_RULE])
async def test_force_rule_does_not_publish_what_needs_a_login(
    origin: ScriptedOrigin, other_rules: str
) -> None:
    protect(origin, b"/a.jpg")
    rules = read_site(other_rules + 'ttl = [{ ttl = "5m", mode = "force" }]')
    async with run_edge(origin.url, rules=rules) as edge:
        assert (await edge.get(b"/a.jpg", SESSION)).status == 200
        assert (await edge.get(b"/a.jpg")).status == 401


async def test_logged_in_user_gets_the_image_of_an_anonymous_request(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/a.jpg", b"public", b"Content-Type: image/jpeg")
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        assert b"cookie-without-freshness" in (await edge.get(b"/a.jpg", SESSION)).cache_status
        await edge.get(b"/a.jpg")
        assert b"hit" in (await edge.get(b"/a.jpg", SESSION)).cache_status


@pytest.mark.parametrize("login", LOGINS)
@pytest.mark.parametrize("method", [b"GET", b"HEAD"])
async def test_revalidation_with_a_login_does_not_extend_the_ttl(
    origin: ScriptedOrigin, login: bytes, method: bytes
) -> None:
    lines = (b"Content-Type: image/jpeg", b"Cache-Control: public", b"Age: 400", *VALIDATORS)
    origin.gives(b"/a.jpg", b"private", *lines)
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        assert b"stored" in (await edge.get(b"/a.jpg")).cache_status
        protect(origin, b"/a.jpg")
        own = await edge.request(method, b"/a.jpg", login)
        assert (await edge.get(b"/a.jpg")).status == 401
        assert own.status == 200 and b"stored" not in own.cache_status


async def test_collapsed_request_does_not_get_another_users_image(origin: ScriptedOrigin) -> None:
    release = asyncio.Event()

    @origin.on(b"/a.jpg")
    async def respond(request: OriginRequest) -> None:
        await release.wait()
        await request.respond(request.get(b"cookie") or b"", b"Content-Type: image/jpeg")

    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        cookies = [b"sid=%d" % number for number in range(4)]
        replies = asyncio.gather(*(edge.get(b"/a.jpg", b"Cookie: " + each) for each in cookies))
        await poll_until(lambda: edge.begun_count == len(cookies))
        release.set()
        assert [reply.body for reply in await replies] == cookies


async def test_no_peer_stores_a_file_behind_a_login(origin: ScriptedOrigin) -> None:
    protect(origin, b"/a.jpg")
    options = {node: {"rules": read_site(TTL)} for node in (1, 2)}
    async with run_cluster(run_edge, origin.url, count=2, own_options=options) as cluster:
        owner, other = cluster.ranked(b"/a.jpg")
        assert (await other.edge.get(b"/a.jpg", SESSION)).body == b"private"
        for member in (owner, other):
            assert (await member.edge.get(b"/a.jpg")).status == 401


@pytest.mark.parametrize("rules", ["", 'ttl = [{ ttl = "5m", stale_if_error = "1d" }]'])
async def test_file_behind_a_login_is_not_served_during_an_outage(
    origin: ScriptedOrigin, rules: str
) -> None:
    """`sendFile` of Express sends this Cache-Control by default."""
    protect(origin, b"/a.jpg", b"Cache-Control: public, max-age=0")
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for login in LOGINS:
            assert (await edge.get(b"/a.jpg", login)).body == b"private"
        await origin.stop()
        assert (await edge.get(b"/a.jpg")).status == 502


@pytest.mark.parametrize("login", LOGINS)
async def test_revalidation_with_a_login_keeps_the_anonymous_copy(
    origin: ScriptedOrigin, login: bytes
) -> None:
    lines = (b"Content-Type: image/jpeg", b"Cache-Control: public", b"Age: 400", *VALIDATORS)
    origin.gives(b"/a.jpg", b"public", *lines)
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await edge.get(b"/a.jpg")
        protect(origin, b"/a.jpg")
        await edge.get(b"/a.jpg", login)
        assert b"fwd=stale" in (await edge.get(b"/a.jpg")).cache_status


@pytest.mark.usefixtures("patient_peers")
@pytest.mark.parametrize("rules", [TTL, HEADER_RULE])
async def test_revalidation_through_a_peer_does_not_extend_the_ttl(
    origin: ScriptedOrigin, rules: str
) -> None:
    origin.gives(b"/a.jpg", b"private", b"Content-Type: image/jpeg", b"Age: 700", *VALIDATORS)
    options = {node: {"rules": read_site(rules)} for node in (1, 2)}
    async with run_cluster(run_edge, origin.url, count=2, own_options=options) as cluster:
        owner, other = cluster.ranked(b"/a.jpg")
        await owner.edge.get(b"/a.jpg")
        protect(origin, b"/a.jpg")
        for _ in range(4):
            assert (await other.edge.get(b"/a.jpg", SESSION)).body == b"private"
        assert origin.counts[b"/a.jpg"] == 5
        for member in (other, owner):
            assert (await member.edge.get(b"/a.jpg")).status == 401


@pytest.mark.parametrize("login", LOGINS)
async def test_slices_that_are_fetched_with_a_login_are_not_stored(
    origin: ScriptedOrigin, login: bytes
) -> None:
    video = Video(origin, 4 * SLICE)
    video.cache_control = b"public"
    async with run_edge(origin.url, rules=read_site(TTL), slice_bytes=SLICE) as edge:
        await edge.get(b"/clip", b"Range: bytes=0-0")
        assert (await edge.get(b"/clip", login)).body == video.body
        assert any(b"alice" in value for _, value in origin.requests[-1].lines)
        origin.requests.clear()
        assert (await edge.get(b"/clip")).body == video.body
    assert [each.get(b"range") for each in origin.requests] == [b"bytes=%d-" % SLICE]


@pytest.mark.parametrize("login", LOGINS)
async def test_image_behind_a_login_is_not_stored_in_any_variant(
    origin: ScriptedOrigin, login: bytes
) -> None:
    @origin.on(b"/a.jpg")
    async def respond(request: OriginRequest) -> None:
        if any(b"alice" in value for _, value in request.lines):
            await request.respond(PHOTO, b"Content-Type: image/jpeg", *VALIDATORS)
        else:
            await request.respond(b"", status=b"401 Unauthorized")

    rules = read_site(TTL + '\nimages = { path = ["/*"], widths = [100], wait = "1m" }')
    accepts = (b"Accept: image/webp", b"Accept: */*")
    async with run_edge(origin.url, rules=rules) as edge:
        for target, accept in itertools.product((b"/a.jpg", b"/a.jpg?width=100"), accepts):
            assert (await edge.request(b"HEAD", target, accept, login)).status == 200
            body = (await edge.get(target, accept, login)).body
            assert decode(body)[1] == 100 if b"width" in target else body == PHOTO
            assert (await edge.get(target, accept)).status == 401


@pytest.mark.parametrize(
    ("login", "reason"),
    [
        (SESSION, "cookie-without-freshness"),
        (b"Authorization: Bearer alice", "authorization"),
        (b"X-Api-Key: alice", "unkeyed-header"),
    ],
)
async def test_explain_says_why_a_file_behind_a_login_is_not_stored(
    origin: ScriptedOrigin, login: bytes, reason: str
) -> None:
    protect(origin, b"/a.jpg")
    async with run_edge(origin.url, rules=read_site(TTL)) as edge:
        await edge.get(b"/a.jpg", login)
        await poll_until(lambda: explain(edge, b"/a.jpg")["storability"] is not None)
        report = explain(edge, b"/a.jpg", login)
        assert (report["stored"], report["decision"]["cache_status"]) == (None, "MISS")
        assert report["storability"]["reason"] == reason
        assert "force" not in str(report["advice"])


@pytest.mark.parametrize("login", LOGINS[:2])
@pytest.mark.parametrize("status", [b"302 Found", b"401 Unauthorized", b"403 Forbidden"])
async def test_missing_slice_that_now_needs_a_login_goes_to_that_user_only(
    origin: ScriptedOrigin, login: bytes, status: bytes
) -> None:
    video = Video(origin, 4 * SLICE)
    video.cache_control = b"public"
    async with run_edge(origin.url, rules=read_site(TTL), slice_bytes=SLICE) as edge:
        await edge.get(b"/clip", b"Range: bytes=0-0")

        @origin.on(b"/clip")
        async def respond(request: OriginRequest) -> None:
            if any(b"alice" in value for _, value in request.lines):
                await video.respond(request)
            else:
                await request.respond(b"", status=status)

        assert (await edge.get(b"/clip", b"Range: bytes=-9", login)).body == video.body[-9:]
        assert (await edge.get(b"/clip", b"Range: bytes=-9")).status >= 300


async def test_suggestion_of_explain_caches_only_public_files(origin: ScriptedOrigin) -> None:
    suggestion = suggest_for_causes("/files/*", "cookie-without-freshness", ["session-cookie:sid"])
    assert suggestion is not None
    protect(origin, b"/files/private.jpg")
    origin.gives(b"/files/public.jpg", b"public", b"Content-Type: image/jpeg")
    async with run_edge(origin.url, rules=read_site("\n".join([TTL, *suggestion.lines]))) as edge:
        for path in (b"/files/private.jpg", b"/files/public.jpg"):
            await edge.get(path, SESSION)
        assert (await edge.get(b"/files/private.jpg")).status == 401
        assert b"; hit" in (await edge.get(b"/files/public.jpg", SESSION)).cache_status
    assert suggest_for_uncacheable("/files/*", "no-explicit-freshness", 403) is None


async def test_public_paths_are_shared_but_never_fetched_with_a_session(
    origin: ScriptedOrigin,
) -> None:
    origin.gives(b"/lib/css.php", b"a {}", b"Content-Type: text/css")
    protect(origin, b"/lib/a.jpg")
    rules = read_site('recipe = "php"\npublic_paths = ["/lib/*"]')
    async with run_edge(origin.url, rules=rules) as edge:
        for cookie in (SESSION, b"Cookie: other=2", b"Cookie: other=3"):
            assert (await edge.get(b"/lib/css.php", cookie)).body == b"a {}"
        assert [request.get(b"cookie") for request in origin.requests] == [None, None]
        assert (await edge.get(b"/lib/a.jpg", SESSION)).status == 401


async def test_public_paths_do_not_replace_a_session(origin: ScriptedOrigin) -> None:
    for path in (b"/lib/css.php", b"/login"):
        origin.gives(path, b"", b"Set-Cookie: session=new", b"Cache-Control: max-age=60")
    async with run_edge(origin.url, rules=read_site('public_paths = ["/lib/*"]')) as edge:
        for _ in range(2):
            assert (await edge.get(b"/lib/css.php", SESSION)).get(b"set-cookie") is None
        assert len(origin.requests) == 2
        assert (await edge.get(b"/login", SESSION)).get(b"set-cookie")
