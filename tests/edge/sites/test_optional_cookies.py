"""A response that sets only keyed or ignored cookies is shared, and its cookies are not."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

import pytest

from neuro.engine.cache.purge_rule import parse_selector
from tests.support.checked_lists import publish_list
from tests.support.edge import poll_until, run_edge
from tests.support.site_toml import TEXT, read_site
from tests.support.video import SLICE, Video

if TYPE_CHECKING:
    from tests.support.edge import Edge, Reply
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

WEBSITE = 'recipe = "website"'
OVERRIDE_PRIVATE = (
    WEBSITE + '\nttl = [{ cache_control = ["private, max-age=0"], mode = "override", ttl = "5m" }]'
)
ENGLISH = b"Set-Cookie: django_language=en; Max-Age=31536000; Path=/"
ANALYTICS = b"Set-Cookie: _fbp=fb.1.1700000000000.123456789"
FRESH = b"Cache-Control: max-age=600"


def list_cookies(*replies: Reply) -> list[bytes]:
    return [cookie for reply in replies if (cookie := reply.get(b"set-cookie"))]


async def expire(edge: Edge) -> None:
    await edge.service.purger.purge([parse_selector("all", "")], is_soft=True, actor="test")


@pytest.mark.parametrize(
    ("rules", "lines"),
    [
        (WEBSITE, (ENGLISH, ANALYTICS, b"Vary: Cookie")),
        ('recipe = "django"', (ENGLISH, b"Cache-Control: max-age=60")),
        ('recipe = "wordpress"', (b"Set-Cookie: pll_language=de; path=/; SameSite=Lax",)),
        (OVERRIDE_PRIVATE, (ANALYTICS, b"Cache-Control: private, max-age=0")),
        ('key.ignored_cookies = ["ab_*"]', (b"Set-Cookie: ab_1=x", FRESH)),
    ],
)
async def test_page_is_shared_without_its_cookies(
    origin: ScriptedOrigin, rules: str, lines: tuple[bytes, ...]
) -> None:
    origin.gives(b"/a", b"page", TEXT, *lines)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        publish_list(edge, b"/a?page=2")
        first, second = [await edge.get(b"/a?page=2") for _ in range(2)]
    assert b"hit" in second.cache_status and second.body == b"page"
    assert not list_cookies(second)
    is_complete = origin.requests[0].get(b"x-forwarded-for") == b"127.0.0.1"
    assert any(name == b"Set-Cookie" for name, _ in first.lines) == is_complete


@pytest.mark.parametrize(
    ("rules", "target", "sent", "lines"),
    [
        (WEBSITE, b"/", (), (ENGLISH, b"Set-Cookie: sessionid=1")),
        (WEBSITE, b"/", (), (b"Set-Cookie: sessionid=1; django_language=en", ANALYTICS)),
        (WEBSITE, b"/", (), (ENGLISH, b"Set-Cookie2: sessionid=1")),
        (WEBSITE, b"/", (), (b"Set-Cookie: =_ga",)),
        (WEBSITE, b"/", (), (ENGLISH, b"Cache-Control: private")),
        (WEBSITE, b"/", (), (ENGLISH, b"Cache-Control: no-cache", b'ETag: "1"')),
        (WEBSITE, b"/?a=b&lang=en", (), (ENGLISH,)),
        (WEBSITE, b"/", (b"Cookie: django_language=de",), (ENGLISH,)),
        (WEBSITE, b"/admin/", (), (ENGLISH,)),
        ("", b"/", (b"Cookie: session=1",), (ANALYTICS, FRESH)),
        ('key.cookies = ["id"]', b"/", (), (b"Set-Cookie: id=0123456789abcdef", FRESH)),
        ('key.cookies = ["id"]', b"/", (), (b"Set-Cookie: id=1042", FRESH)),
        ('key.cookies = ["user"]', b"/", (), (b"Set-Cookie: user=alice", FRESH)),
        ('key.ignored_cookies = ["XSRF-*"]', b"/", (), (b"Set-Cookie: XSRF-TOKEN=a", FRESH)),
        (WEBSITE, b"/login", (), (b"Set-Cookie: wordpress_test_cookie=WP%20Cookie%20check",)),
        (WEBSITE, b"/withdraw", (), (b"Set-Cookie: cookie_consent=deleted; Max-Age=0",)),
        (WEBSITE, b"/withdraw", (), (b"Set-Cookie: cookie_consent=; Path=/",)),
        ('key.ignored_cookies = ["*"]', b"/", (), (b"Set-Cookie: session=1", FRESH)),
        ('request_headers = [{ remove = ["Cookie"] }]', b"/", (), (b"Set-Cookie: a=1", FRESH)),
        ('request_headers = [{ remove_cookies = ["a"] }]', b"/", (), (b"Set-Cookie: a=1", FRESH)),
    ],
)
async def test_page_with_a_required_cookie_keeps_all_cookies_and_is_not_stored(
    origin: ScriptedOrigin,
    rules: str,
    target: bytes,
    sent: tuple[bytes, ...],
    lines: tuple[bytes, ...],
) -> None:
    origin.gives(target.partition(b"?")[0], b"page", TEXT, *lines)
    async with run_edge(origin.url, rules=read_site(rules)) as edge:
        for _ in range(2):
            reply = await edge.get(target, *sent)
            assert b"stored" not in reply.cache_status and b"hit" not in reply.cache_status
            assert set(lines) <= {b"%b: %b" % line for line in reply.lines}


async def test_redirect_keeps_its_cookie_and_a_404_does_not(origin: ScriptedOrigin) -> None:
    origin.gives(b"/english", b"", b"Location: /", ENGLISH, FRESH, status=b"301 Moved")
    origin.gives(b"/favicon.ico", b"", TEXT, ENGLISH, status=b"404 Not Found")
    async with run_edge(origin.url, rules=read_site(WEBSITE)) as edge:
        for _ in range(2):
            assert list_cookies(await edge.get(b"/english"))
            assert not list_cookies(await edge.get(b"/favicon.ico"))


async def test_response_to_a_script_keeps_its_cookie(origin: ScriptedOrigin) -> None:
    origin.gives(b"/json", b"{}", b"Content-Type: application/json", ENGLISH)
    origin.gives(b"/empty", b"", TEXT, ENGLISH, status=b"204 No Content")
    async with run_edge(origin.url, rules=read_site('recipe = "django"')) as edge:
        for path in (b"/json", b"/empty"):
            assert list_cookies(await edge.get(path)), path


async def test_negotiated_language_is_a_variant_although_the_origin_sends_no_vary(
    origin: ScriptedOrigin,
) -> None:
    async def respond(request: OriginRequest) -> None:
        language = b"de" if request.target == b"/de/" else request.get(b"accept-language") or b"en"
        await request.respond(language, TEXT, b"Set-Cookie: django_language=" + language)

    origin.default = respond
    async with run_edge(origin.url, rules=read_site(WEBSITE)) as edge:
        publish_list(edge, b"/", b"/de/")
        for language in (b"fr", b"en", b"fr", b"en"):
            assert (await edge.get(b"/", b"Accept-Language: " + language)).body == language
            assert (await edge.get(b"/de/", b"Accept-Language: " + language)).body == b"de"
    assert (origin.counts[b"/"], origin.counts[b"/de/"]) == (3, 1)


async def test_collapsed_revalidated_and_stale_responses_have_no_cookie(
    origin: ScriptedOrigin,
) -> None:
    may_respond = asyncio.Event()

    @origin.on(b"/")
    async def _(request: OriginRequest) -> None:
        await may_respond.wait()
        if request.get(b"if-none-match"):
            await request.send(b'HTTP/1.1 304 OK\r\nETag: "1"\r\n%b\r\n\r\n' % ANALYTICS)
        else:
            await request.respond(b"page", TEXT, b'ETag: "1"', ANALYTICS)

    async with run_edge(origin.url, rules=read_site(WEBSITE)) as edge:
        publish_list(edge, b"/")
        waiting = asyncio.gather(*(edge.get(b"/") for _ in range(3)))
        await poll_until(lambda: edge.begun_count == 3)
        may_respond.set()
        replies = await waiting
        await expire(edge)
        replies += [await edge.get(b"/") for _ in range(2)]
        assert b"fwd-status=304" in replies[-2].cache_status
        assert origin.counts[b"/"] == 2
        await expire(edge)
        origin.gives(b"/", b"", ANALYTICS, status=b"502 Bad Gateway")
        replies.append(await edge.get(b"/"))
    assert {reply.body for reply in replies} == {b"page"}
    assert not list_cookies(*replies)


async def test_cached_slices_have_no_cookie(origin: ScriptedOrigin) -> None:
    video = Video(origin, 3 * SLICE)
    video.lines.append(ANALYTICS)
    ranges = (b"Range: bytes=0-9", b"Range: bytes=70000-70009") * 2
    async with run_edge(origin.url, slice_bytes=SLICE) as edge:
        replies = [await edge.get(b"/clip", line) for line in ranges]
    assert [reply.body for reply in replies] == [video.body[:10], video.body[70_000:70_010]] * 2
    assert len(video.ranges) == 2 and not list_cookies(*replies[1:])
