"""Extracting links and subresources from HTML pages and Link headers."""

from __future__ import annotations

import pytest

from neuro.edge.parsing.references import DOCUMENT_BYTES_MAX, LINKS_MAX, SUBRESOURCES_MAX
from tests.support.parsing import parse_page

PAGE = "http://example.org/shop/index.html"


def find_subresources(url: str, link_headers: list[str], html: bytes) -> list[str]:
    return parse_page(url, html, *link_headers).subresources


@pytest.mark.parametrize(
    ("html", "part"),
    [
        ('<link rel="stylesheet" href="/a.css">', "/a.css"),
        ("<LINK HREF=a.css REL='alternate stylesheet'>", "/shop/a.css"),
        ('<script defer src="../app.js?v=1&amp;w=2"></script>', "/app.js?v=1&w=2"),
        ('<img alt="a>b" src="//example.org/i.png">', "/i.png"),
        ('<img src="//example.org/i j.png" alt="">', "/i%20j.png"),
        ("<img src=\"/a[1]|2.png?s[]=1|2&n='x'&t={}\">", "/a[1]|2.png?s[]=1|2&n=%27x%27&t={}"),
        ('<img loading="Lazy" src="/late.png">', ""),
        ('<script src="https://cdn.example.net/x.js"></script>', ""),
        ('<link rel="canonical" href="/other">', ""),
        ('<img src="data:image/png;base64,AAAA">', ""),
        ('<img src="http://[broken/">', ""),
        ("<script>var a = 1</script>", ""),
    ],
)
def test_same_host_subresources_are_found(html: str, part: str) -> None:
    expected = [f"http://example.org{part}"] if part else []
    assert find_subresources(PAGE, [], html.encode()) == expected


@pytest.mark.parametrize(
    "text",
    [
        "<!-- a > b -- %s -->",
        "<textarea rows=2>%s</textarea>",
        "<TITLE>%s</TITLE>",
        "<script type=application/json>{'comment': '%s'}</script>",
        "<script src=data:,>'<!--' + '%s</scripts>'</script >",
        "<style>%s</style>",
        "<noscript>%s</noscript>",
        "<template>%s</template>",
        "<iframe srcdoc=''>%s</iframe>",
        "<script data-text='%s'></script>",
        """<div data-text='a="%s"'></div>""",
        '<p title = "%s">',
    ],
)
def test_raw_text_elements_name_no_urls(text: str) -> None:
    """For example, a user's comment that the page shows verbatim."""
    html = text % "<img src=/intern/report.txt><a href=/draft>" + "<img src=/a.png>"
    found = parse_page(PAGE, html.encode())
    assert (found.subresources, found.links) == (["http://example.org/a.png"], [])


@pytest.mark.parametrize("start", ["<!-- ", "<textarea>", "<p title='", '<p title="'])
def test_a_text_may_continue_where_the_page_was_cut_off(start: str) -> None:
    html = start + "<img src=/a.png>" + " " * DOCUMENT_BYTES_MAX
    assert find_subresources(PAGE, [], html.encode()) == []


@pytest.mark.parametrize(
    ("base", "part"),
    [
        ("<base href=/>", "http://example.org/a.js"),
        ("<base target=_top><base href='/x/y'><base href=/z/>", "http://example.org/x/a.js"),
        ("<base href=//cdn.example.net/>", ""),
    ],
)
def test_subresources_resolve_against_the_base_url(base: str, part: str) -> None:
    found = find_subresources(PAGE, [], base.encode() + b"<script src=a.js></script>")
    assert found == ([part] if part else [])


def test_link_headers_come_first() -> None:
    headers = ['</a.css>; rel=preload; as=style, </next>; rel="next"', "<b.js>;rel=modulepreload"]
    found = find_subresources(PAGE, headers, b'<script src="/c.js">')
    assert [url.removeprefix("http://example.org") for url in found] == [
        *("/a.css", "/shop/b.js", "/c.js"),
    ]


def test_a_page_of_many_tags_is_read_only_so_far() -> None:
    html = b"<img src=/1.png " * 100_000 + b"<img src='/2.png'>" * 100_000
    assert len(find_subresources(PAGE, ["<" * 50_000], html)) <= SUBRESOURCES_MAX
    late = b" " * DOCUMENT_BYTES_MAX + b"<img src='/2.png'>"
    assert find_subresources(PAGE, [], late) == []


@pytest.mark.parametrize(
    "html",
    [
        "<a href=https://example.org/b>",
        "<base href=https://example.org><a href=b>",
        "<map><area href=/b></map>",
    ],
)
def test_link_has_the_scheme_of_its_page(html: str) -> None:
    assert parse_page(PAGE, html.encode()).links == ["http://example.org/b"]


def test_links_are_distinct_and_limited() -> None:
    html = "".join(f"<a href=/{n}#top></a><a href='../{n}'></a>" for n in range(2 * LINKS_MAX))
    links = parse_page(PAGE, html.encode()).links
    assert links == [f"http://example.org/{n}" for n in range(LINKS_MAX)]
