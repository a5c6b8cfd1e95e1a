"""A node's reader of robots.txt, sitemaps and feeds."""

from __future__ import annotations

import contextlib
import gzip
import zlib
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.abi.encoding import decode
from neuro.abi.records import FetchOutcome
from neuro.config.sites.checks import ChecksConfig
from neuro.edge.parsing import worker
from neuro.edge.parsing.robots import Robots
from neuro.edge.parsing.sitemap_listing import Url, list_feed, list_robots, list_sitemap
from neuro.edge.sitemap_files import decode_listing
from neuro.engine.background_fetches import FetchResult
from neuro.features.freshness.sitemaps import listed_pages, sitemap
from neuro.features.freshness.sitemaps.listed_pages import ListedPages, PageDecoder
from neuro.features.freshness.sitemaps.sitemap import Sitemap, SitemapReader
from tests.features.freshness.checked_edge import BASE, PAGE, run_checked_edge

if TYPE_CHECKING:
    from neuro.engine.http.headers import Headers
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

A, B, C = BASE + b"/a", BASE + b"/b", BASE + b"/c"


def urlset(*urls: bytes, lastmod: bytes = b"") -> bytes:
    entry = b"<url><loc>%b</loc><lastmod>%b</lastmod></url>"
    return b"<urlset>%b</urlset>" % b"".join(entry % (url, lastmod) for url in urls)


def index(*urls: bytes, lastmod: bytes = b"") -> bytes:
    body = urlset(*urls, lastmod=lastmod)
    return body.replace(b"urlset>", b"sitemapindex>").replace(b"url>", b"sitemap>")


def make_site(configured: str = "") -> Any:
    table = SimpleNamespace(make_key=lambda *parts: b"%b://%b%b" % parts)
    config = SimpleNamespace(hosts=["site.test"], checks=SimpleNamespace(sitemap=configured))
    return SimpleNamespace(rules=SimpleNamespace(table=table, config=config))


class Files:
    """A reader with an origin that takes 0.1 s per request, and the worker's tasks in process."""

    def __init__(self, configured: str = "") -> None:
        self.requested: list[bytes] = []
        self.task_count = 0
        self._responses: dict[bytes, FetchResult] = {}
        parser: Any = self
        self.reader = SitemapReader(make_site(configured), BASE, parser, self._download)

    def give(self, path: bytes, body: bytes, line: bytes = b"A: b", status: int = 200) -> None:
        self._responses[path] = FetchResult(
            FetchOutcome.DOWNLOADED, status, 0, 100_000, header_lines=line + b"\r\n", body=body
        )

    async def read(self, *, is_complete: bool = False, time_s_max: float = 0) -> Sitemap:
        self.requested.clear()
        self.task_count = 0
        return await self.reader.read(is_complete=is_complete, time_s_max=time_s_max)

    async def read_changes(self) -> tuple[list[bytes], list[bytes], list[bytes]]:
        found = await self.read()
        return found.added, found.removed, found.modified

    async def run_task(self, name: str, body: bytes, *arguments: object) -> Any:
        self.task_count += 1
        return msgpack.unpackb(msgpack.packb(worker._TASKS[name](body, *arguments)))

    async def _download(self, url: bytes, _: Headers) -> FetchResult:
        self.requested.append(url.removeprefix(BASE))
        return self._responses.get(self.requested[-1], FetchResult(status=404))


@pytest.fixture
def files() -> Files:
    return Files()


@pytest.mark.parametrize("is_redirected", [False, True])
async def test_sitemap_and_front_page_are_found_in_a_subdirectory(
    files: Files, *, is_redirected: bool
) -> None:
    pages = [BASE + b"/blog/", BASE + b"/blog/a"]
    files.give(b"/blog/", b"<html>")
    files.give(b"/blog/sitemap.xml", urlset(*pages))
    if is_redirected:
        files.give(b"/", b"", b"Location: /blog/", 302)
    else:
        files.reader.record_directory(b"/other/")
        assert (await files.read()).detail.startswith("http://site.test/sitemap.xml ")
        files.reader.record_directory(b"/blog/")
    found = await files.read()
    assert (found.state, [*found.pages], found.front_page) == ("found", pages, pages[0])
    files.reader.record_directory(b"/other/")
    assert (await files.read()).pages is found.pages
    assert files.requested == [b"/blog/sitemap.xml"]


async def test_only_allowed_pages_of_the_site_are_listed(origin: ScriptedOrigin) -> None:
    rules = b"User-agent: *\nDisallow: /cart\nSitemap: https://site.test:8443/old"
    origin.gives(b"/robots.txt", gzip.compress(rules), b"Content-Encoding: gzip")
    origin.gives(b"/old", b"", b"Location: index", status=b"301 Moved")
    children = BASE + b"/1.gz", BASE + b"/old", b"http://other.test/2"
    origin.gives(b"/index", index(*children), b"Cache-Control: no-store", b"Set-Cookie: a=b")
    paths = "/café /%d0%b0 / /a?b&c=1&amp;d /cart/1 /x/../cart /%63art".encode().split()
    urls = [b"https://SITE.test:8443" + path for path in (*paths, b"")]
    urls += [b"/relative", b"http://site.test@other.test/", b"http://www.site.test:80/w"]
    origin.gives(b"/1.gz", gzip.compress(urlset(*urls)), b'ETag: "1"')
    async with run_checked_edge(origin.url, checks=ChecksConfig()) as edge:
        reader = edge.make_sitemap_reader()
        found = await reader.read(is_complete=True, time_s_max=0)
        assert len(origin.requests) == 4
        assert await reader.read(is_complete=True, time_s_max=0) == found
    assert [each.target for each in origin.requests[4:]] == [b"/index", b"/1.gz"]
    assert (found.state, found.listed_base) == ("found", b"https://site.test:8443")
    listed = [BASE + path for path in (b"/caf%C3%A9", b"/%d0%b0", b"/", b"/a?b&c=1&d")]
    assert [*found.pages] == [*listed, b"http://www.site.test/w"]
    assert [reason for _, reason in found.skipped] == [
        "not on a host of this site",
        "disallowed by robots.txt",
        "has a dot segment",
        "disallowed by robots.txt",
        "not an absolute HTTP URL",
        "invalid or too long",
    ]


async def test_redirect_to_https_is_followed_to_the_feed(origin: ScriptedOrigin) -> None:
    bodies = {
        b"/robots.txt": b"",
        b"/sitemap.xml": b"<html>",
        b"/": b'<link rel="alternate" type="application/rss+xml" href="feed">',
        b"/feed": b"<rss><channel><item><link>https://site.test/a</link></item></channel></rss>",
    }

    async def respond(request: OriginRequest) -> None:
        if request.get(b"x-forwarded-proto") == b"https":
            await request.respond(bodies[request.target], *PAGE)
        else:
            location = b"Location: https://site.test" + request.target
            await request.respond(b"", location, status=b"301 Moved")

    origin.paths.update(dict.fromkeys(bodies, respond))
    async with run_checked_edge(origin.url, checks=ChecksConfig()) as edge:
        found = await edge.make_sitemap_reader().read(is_complete=True, time_s_max=0)
    assert (found.listed_base, [*found.pages]) == (b"https://site.test", [A])


async def test_unchanged_sitemap_costs_one_request_and_no_parsing(files: Files) -> None:
    files.give(b"/sitemap.xml", b"", b"Location: /wp-sitemap.xml", 302)
    files.give(b"/wp-sitemap.xml", urlset(A))
    first = await files.read()
    assert not first.has_changed
    with patch("asyncio.to_thread", side_effect=AssertionError):
        assert (await files.read()).pages is first.pages
    assert (files.requested, files.task_count) == ([b"/wp-sitemap.xml"], 0)


async def test_changes_are_reported_once_and_failures_remove_nothing(files: Files) -> None:
    files.give(b"/sitemap.xml", urlset(A, B))
    await files.read()
    for status, body in ((429, b""), (404, b""), (500, b""), (200, b""), (200, urlset(A)[:-1])):
        files.give(b"/sitemap.xml", body, status=status)
        found = await files.read()
        assert ([*found.pages], found.has_changed) == ([A, B], False)
        assert found.state != "found"
    files.give(b"/sitemap.xml", urlset(B, C, lastmod=b"1"))
    assert await files.read_changes() == ([C], [A], [B])
    assert await files.read_changes() == ([], [], [])


async def test_lastmod_that_changes_at_every_read_is_not_a_modification(files: Files) -> None:
    counts = []
    for lastmod in (b"1", b"2", b"3", b"4", b"4", b"5"):
        files.give(b"/sitemap.xml", urlset(A, lastmod=lastmod))
        counts.append(len((await files.read()).modified))
    assert counts == [0, 1, 1, 0, 1, 1]  # The second and the last of a series may be edits.


async def test_children_with_a_lastmod_are_requested_when_it_changes_and_in_turn(
    files: Files, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sitemap, "FEW_FILES_MAX", 3)  # The index itself is the fourth.
    paths = [b"/1", b"/2", b"/3"]
    for lastmod in (b"T10:00", b"T11:00", b"T12:00"):
        files.give(b"/sitemap.xml", index(*(BASE + path for path in paths), lastmod=lastmod))
        for path in paths:
            files.give(path, urlset(A + path, lastmod=lastmod))
        assert len((await files.read()).modified) == (0 if lastmod == b"T10:00" else len(paths))
        await files.read(is_complete=True)
        await files.read(is_complete=True)
        assert len(files.requested) == 2
    files.give(b"/2", urlset())  # The index does not show a removal.
    assert [key for _ in paths for key in (await files.read()).removed] == [A + b"/2"]


@pytest.mark.parametrize("lastmod", [b"", b"2026-01-01", b"T10:NOW"])
async def test_children_without_a_usable_lastmod_rotate(files: Files, lastmod: bytes) -> None:
    paths = [b"/1", b"/2", b"/3", b"/4"]
    for path in paths:
        files.give(path, urlset(A + path))
    requested = []
    for now, time_s_max in enumerate((0, 9, 0, 0, 0.25, 9)):
        dated = lastmod.replace(b"NOW", b"%d" % now)
        files.give(b"/sitemap.xml", index(*(BASE + path for path in paths), lastmod=dated))
        await files.read(time_s_max=time_s_max)
        requested.append(b"".join(files.requested[1:]))
    assert requested[2:] == [b"/1", b"/2", b"/3/4", b"/1/2/3/4"]
    await files.read(is_complete=True)
    assert files.requested[1:] == paths


async def test_page_that_moves_to_another_child_is_only_modified(files: Files) -> None:
    files.give(b"/sitemap.xml", index(BASE + b"/1", BASE + b"/2"))
    files.give(b"/1", urlset(A, B))
    files.give(b"/2", urlset(C))
    await files.read()
    files.give(b"/1", urlset(A))
    files.give(b"/2", urlset(B, lastmod=b"1"))
    found = await files.read(is_complete=True)
    assert (found.added, found.removed, found.modified) == ([], [C], [B])
    files.give(b"/sitemap.xml", index(BASE + b"/2"))
    assert await files.read_changes() == ([], [A], [])


async def test_missing_sitemap_is_searched_again_only_by_a_complete_read(files: Files) -> None:
    assert (await files.read()).state == "missing"
    files.give(b"/sitemap.xml", urlset(A))
    assert ((await files.read()).state, files.requested) == ("missing", [])
    assert (await files.read(is_complete=True)).added == [A]


async def test_configured_sitemap_replaces_the_search() -> None:
    files = Files("/blog/map.xml")
    files.give(b"/robots.txt", b"Sitemap: /other.xml")
    files.give(b"/blog/map.xml", urlset(A))
    assert [*(await files.read()).pages] == [A]
    assert files.requested == [b"/robots.txt", b"/blog/map.xml"]


async def test_feed_does_not_hide_an_unusable_sitemap(files: Files) -> None:
    files.give(b"/", b'<link rel="alternate" type="application/atom+xml" href="/feed">')
    files.give(b"/feed", b"<feed></feed>")
    for url, state in ((b"http://localhost:8000/", "foreign"), (b"/relative", "invalid")):
        files.give(b"/sitemap.xml", urlset(url))
        assert (await files.read(is_complete=True)).state == state


async def test_feed_replaces_a_missing_sitemap(files: Files) -> None:
    def give_feed(text: bytes, *urls: bytes) -> None:
        entry = b'<entry><link rel="edit" href="/x"/><link href="%b"/><summary>%b</summary></entry>'
        files.give(b"/feed?a&b", b"<feed>%b</feed>" % b"".join(entry % (u, text) for u in urls))

    link = b'<link rel="alternate" type="application/atom+xml" href="%b">'
    files.give(b"/", link % b"//other.test/feed" + link % b"/feed?a&amp;b")
    give_feed(b"old", A, B + b"?diff=1")
    found = await files.read()
    assert (found.state, [*found.pages], found.has_changed) == ("found", [A], False)
    assert "feed" in found.detail
    give_feed(b"old", A, B + b"?diff=2")
    found = await files.read()
    assert (found.has_changed, found.added, files.requested) == (True, [], [b"/feed?a&b"])
    give_feed(b"new", A, B + b"?diff=2")
    assert await files.read_changes() == ([], [], [A])
    assert not (await files.read(is_complete=True)).has_changed


@pytest.mark.slow
async def test_unusable_sitemap_lists_nothing_and_says_why(files: Files) -> None:
    for state, detail, status, body, *lines in (
        ("missing", "status 404", 404, b""),
        ("missing", "HTML page", 200, b"<!doctype html><html>"),
        ("missing", "too often", 302, b"", b"Location: /sitemap.xml"),
        ("foreign", "other.test", 302, b"", b"Location: //other.test/"),
        ("foreign", "localhost:2368", 200, urlset(b"http://localhost:2368/")),
        ("invalid", "invalid URL", 302, b"", b"Location: http://[/"),
        ("invalid", "DOCTYPE", 200, b'<!DOCTYPE urlset [<!ENTITY a "b">]><urlset/>'),
        ("invalid", "is invalid", 200, b'<?xml version="1.0" encoding="x"?><urlset/>'),
        ("invalid", "50 MiB", 200, gzip.compress(bytes(51 << 20), 1)),
        ("invalid", "no URL", 200, urlset()),
        ("unavailable", "status 500", 500, b""),
    ):
        files.give(b"/sitemap.xml", body, b"".join(lines) or b"A: b", status)
        found = await files.read(is_complete=True)
        assert (found.state, len(found.pages)) == (state, 0)
        assert detail in found.detail


async def test_denied_sitemap_is_missing(origin: ScriptedOrigin) -> None:
    origin.gives(b"/robots.txt", b"", status=b"404 Not Found")
    origin.gives(b"/sitemap.xml", b"", b"Location: /.well-known/neurocache/x", status=b"302 Found")
    origin.gives(b"/", b"<html></html>", b"Content-Type: text/html")
    async with run_checked_edge(origin.url, checks=ChecksConfig()) as edge:
        found = await edge.make_sitemap_reader().read(is_complete=True, time_s_max=0)
    assert (found.state, "site's rules" in found.detail) == ("missing", True)


async def test_nothing_is_listed_while_robots_txt_fails(files: Files) -> None:
    """RFC 9309 section 2.3.1.4."""
    files.give(b"/robots.txt", b"", status=500)
    assert (await files.read()).state == "unavailable"
    assert files.requested == [b"/robots.txt"]


@pytest.mark.parametrize(
    ("limit", "value", "published_count"), [("URLS_MAX", 600, 6_000), ("FILES_MAX", 3, 600)]
)
async def test_large_sitemap_is_truncated(
    files: Files, monkeypatch: pytest.MonkeyPatch, limit: str, value: int, published_count: int
) -> None:
    for module in (sitemap, listed_pages):
        monkeypatch.setattr(module, limit, value, raising=False)
    files.give(b"/sitemap.xml", index(*(BASE + b"/%d" % file for file in range(20))))
    for file in range(20):
        files.give(b"/%d" % file, urlset(*(BASE + b"/%d/%d" % (file, n) for n in range(300))))
    found = await files.read()
    assert (found.state, len(found.pages)) == ("truncated", 600)
    listed, _ = decode(found.publication)
    assert len(listed) == 8 * published_count


@pytest.mark.parametrize(
    ("rules", "allowed", "denied"),
    [
        ("Disallow: /a\nAllow: /a/b", "/a/b/c", "/a/c"),
        ("Disallow: /\nDisallow: /a\nAllow: /a", "/a", "/b"),
        ("Disallow: /*.pdf$ # Note\nDisallow:", "/a.pdf/b", "/a/b.pdf"),
        ("Disallow: /a$", "/ab", "/a"),
        ("Disallow: /é/a%2fb", "/%C3%A9/a/b", "/%c3%a9/%61%2Fb"),
        ("Disallow: /a\nUser-agent: NeuroCache\nUser-agent: x\nDisallow: /b", "/a", "/b"),
        ("Allow: /c\nUser-agent: x\nDisallow: /a\nUser-agent: *\nDisallow: /b", "/a", "/b"),
        ("Disallow: /" + "*a" * 30 + "b", "/" + "a" * 90, "/" + "a" * 90 + "b"),
    ],
)
def test_longest_rule_of_the_own_group_decides(rules: str, allowed: str, denied: str) -> None:
    """RFC 9309 section 2.2."""
    robots = Robots(f"User-agent: *\n{rules}".encode())
    assert robots.allows(allowed.encode())
    assert not robots.allows(denied.encode())


PIECES = b"/ ? # % * $ @ : . \xff \xc3\xa9 &#13; & <![CDATA[ ]]> <a> User-agent:* Disallow: Sitemap:".split()
TEXT = st.lists(st.sampled_from([*PIECES, BASE, b"\n", b" "])).map(b"".join)


DECODER = PageDecoder(make_site(), Url(BASE, b"site.test", b"/"))
FEED = TEXT.map(lambda text: b"<rss><item><link>%b%b</link></item></rss>" % (BASE, text))


@given(TEXT | TEXT.map(BASE.__add__).map(urlset) | FEED | st.binary(), TEXT)
def test_fuzzed_files_list_only_pages_of_the_site(data: bytes, rules: bytes) -> None:
    decode_listing(list_robots(rules, None, [b"site.test"], BASE))
    for list_entries in (list_sitemap, list_feed):
        with contextlib.suppress(ValueError):
            for block in list_entries(data, None, [b"site.test"], rules, None).blocks:
                lines = zlib.decompress(block).split(b"\n")
                assert len([*DECODER.decode(block)]) == len(lines)


@pytest.mark.slow
@given(st.lists(st.none() | st.binary() | TEXT.map(b"1 ".__add__).map(zlib.compress)))
def test_malformed_listing_cannot_break_a_request_line(blocks: Any) -> None:
    with contextlib.suppress(ValueError):
        for block in decode_listing([[], blocks, [], 0, b"", False, 0]).blocks:
            for page in DECODER.decode(block):
                assert page.key.startswith(BASE + b"/")
                assert not set(page.key) & set(b"# \n")


@given(st.lists(st.binary(max_size=2)))
def test_listed_pages_behave_like_an_ordered_set(keys: list[bytes]) -> None:
    pages = ListedPages(len(keys))
    for key in keys:
        pages.add(key)
    assert [*pages] == [*dict.fromkeys(keys)]
    assert all(key in pages for key in keys)
    assert b"absent" not in pages
