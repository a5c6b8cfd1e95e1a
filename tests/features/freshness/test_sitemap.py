"""A node's reader of robots.txt and sitemaps."""

from __future__ import annotations

import contextlib
import gzip
import zlib
from typing import TYPE_CHECKING, Any
from unittest.mock import patch
from urllib.parse import urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.edge.parsing.robots import Robots
from neuro.edge.parsing.sitemap_listing import list_robots, list_sitemap
from neuro.features.freshness.listed_pages import ListedPages
from neuro.features.freshness.sitemap import Permit, Sitemap, SitemapReader
from neuro.features.learning.checks import sitemap
from tests.features.freshness.checked_edge import BASE, PAGE, CheckedEdge, run_checked_edge

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin


def urlset(*urls: bytes, lastmod: bytes = b"") -> bytes:
    entry = b"<url><loc>%b</loc><lastmod>%b</lastmod></url>"
    return b"<urlset>%b</urlset>" % b"".join(entry % (url, lastmod) for url in urls)


def index(*urls: bytes) -> bytes:
    return urlset(*urls).replace(b"urlset>", b"sitemapindex>").replace(b"url>", b"sitemap>")


class Reader:
    def __init__(self, edge: CheckedEdge) -> None:
        self.edge, self.permits = edge, list[Permit]()
        self._reader = SitemapReader(edge.fetcher, edge.service.learning.parser)

    async def read(self) -> Sitemap:
        site = self.edge.fetcher.get_sites().find(b"site.test")
        assert site is not None
        self.permits.clear()
        return await self._reader.read(site, BASE, self._acquire_permit)

    @contextlib.asynccontextmanager
    async def _acquire_permit(self) -> AsyncIterator[Permit]:
        self.permits.append(permit := Permit())
        yield permit


@pytest.fixture
async def reader(origin: ScriptedOrigin) -> AsyncIterator[Reader]:
    origin.gives(b"/robots.txt", b"", status=b"404 Not Found")
    async with run_checked_edge(origin.url) as edge:
        yield Reader(edge)


async def test_only_allowed_pages_of_the_site_are_listed(
    reader: Reader, origin: ScriptedOrigin
) -> None:
    rules = b"User-agent: *\nDisallow: /cart\nSitemap: https://site.test:8443/old"
    origin.gives(b"/robots.txt", gzip.compress(rules), b"Content-Encoding: gzip")
    origin.gives(b"/old", b"", b"Location: index", status=b"301 Moved")
    children = BASE + b"/1.gz", BASE + b"/old", b"http://other.test/2"
    origin.gives(b"/index", index(*children), b"Cache-Control: no-store", b"Set-Cookie: a=b")
    paths = "/café".encode(), b"", b"/", b"/a?b", b"/cart/1", b"/x/../cart", b"/%63art"
    urls = [b"https://SITE.test:8443" + path for path in paths]
    urls += [b"http://other.test/", b"http://site.test@other.test/", b"http://www.site.test:80/w"]
    origin.gives(b"/1.gz", gzip.compress(urlset(*urls)))
    found = await reader.read()
    assert (found.state, found.listed_base) == ("found", b"https://site.test:8443")
    assert [*found.pages] == [BASE + b"/caf%C3%A9", BASE + b"/", b"http://www.site.test/w"]
    assert [permit.status for permit in reader.permits] == [200, 301, 200, 200]
    assert len(origin.requests) == 4


async def test_redirect_to_https_is_followed(reader: Reader, origin: ScriptedOrigin) -> None:
    async def respond(request: OriginRequest) -> None:
        if request.get(b"x-forwarded-proto") == b"https":
            await request.respond(urlset(b"https://site.test/a"))
        else:
            location = b"Location: https://site.test" + request.target
            await request.respond(b"", location, status=b"301 Moved")

    origin.paths.update(dict.fromkeys((b"/robots.txt", b"/sitemap.xml"), respond))
    assert (await reader.read()).listed_base == b"https://site.test"
    assert [permit.status for permit in reader.permits] == [301, 200, 200]


async def test_later_read_is_current_and_parses_only_changed_files(
    reader: Reader, origin: ScriptedOrigin
) -> None:
    key, parser = BASE + b"/a", reader.edge.service.learning.parser
    origin.gives(b"/sitemap.xml", urlset(key), PAGE[1], b'ETag: "1"')
    await reader.edge.get(b"/sitemap.xml")
    first = await reader.read()
    assert first.pages == {key: 0}
    with patch.object(parser, "run_task", side_effect=AssertionError):
        assert (await reader.read()).pages is first.pages
        for status, state in ((304, "found"), (429, "unavailable")):
            origin.gives(b"/sitemap.xml", b"", b"Retry-After: 7", status=b"%d X" % status)
            found = await reader.read()
            assert (found.state, found.pages) == (state, first.pages)
            assert reader.permits == [Permit(status, 7)]
    origin.gives(b"/sitemap.xml", urlset(key, lastmod=b"2026-01-01"))
    assert (await reader.read()).pages[key] != 0


async def test_unusable_sitemap_lists_nothing_and_says_why(
    reader: Reader, origin: ScriptedOrigin
) -> None:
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
        ("unavailable", "site's rules", 302, b"", b"Location: /.neurocache/x"),
    ):
        origin.gives(b"/sitemap.xml", body, *lines, status=b"%d X" % status)
        found = await reader.read()
        assert (found.state, found.pages) == (state, {})
        assert detail in found.detail


async def test_nothing_is_listed_while_robots_txt_fails(
    reader: Reader, origin: ScriptedOrigin
) -> None:
    """RFC 9309 section 2.3.1.4."""
    origin.gives(b"/robots.txt", b"", status=b"500 Error")
    assert (await reader.read()).state == "unavailable"
    assert len(origin.requests) == 1


@pytest.mark.parametrize(("limit", "value"), [("URLS_MAX", 600), ("FILES_MAX", 3)])
async def test_large_sitemap_is_truncated(
    reader: Reader, origin: ScriptedOrigin, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(sitemap, limit, value)
    origin.gives(b"/sitemap.xml", index(*(BASE + b"/%d" % file for file in range(20))))
    for file in range(20):
        origin.gives(b"/%d" % file, urlset(*(BASE + b"/%d/%d" % (file, n) for n in range(300))))
    found = await reader.read()
    assert (found.state, len(found.pages)) == ("truncated", 600)
    assert len(origin.requests) < 10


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


PIECES = b"/ ? # % * $ @ : . \xff \xc3\xa9 &#13; <a> User-agent:* Disallow: Sitemap:".split()
TEXT = st.lists(st.sampled_from([*PIECES, BASE, b"\n", b" "])).map(b"".join)


@given(TEXT | TEXT.map(BASE.__add__).map(urlset) | st.binary(), TEXT)
def test_fuzzed_files_list_only_pages_of_the_site(data: bytes, rules: bytes) -> None:
    sitemap.decode_listing(list_robots(rules, None, [b"site.test"], BASE))
    with contextlib.suppress(ValueError):
        for block in list_sitemap(data, None, [b"site.test"], rules, None).blocks:
            assert {urlsplit(each[0]).hostname for each in sitemap.decode_block(block)} == {
                b"site.test"
            }


@given(st.lists(st.none() | st.binary() | TEXT.map(b"1 ".__add__).map(zlib.compress)))
def test_malformed_listing_cannot_break_a_request_line(blocks: Any) -> None:
    with contextlib.suppress(ValueError):
        for block in sitemap.decode_listing([[], blocks, b"", False]).blocks:
            assert not any(set(path) & set(b"? \n") for _, path, _ in sitemap.decode_block(block))


@given(st.lists(st.binary(max_size=2)))
def test_listed_pages_behave_like_a_dict(keys: list[bytes]) -> None:
    pages, expected = ListedPages(len(keys)), dict[bytes, int]()
    for value, key in enumerate(keys):
        pages.add(key, value)
        expected.setdefault(key, value)
    assert [*pages.items()] == [*expected.items()]
    assert b"absent" not in pages
