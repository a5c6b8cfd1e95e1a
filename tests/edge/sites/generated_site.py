"""A generated site, which is the oracle of test_default_responses.py.

Each page names its rendering in a comment, so a response shows which request has produced it.
"""

import itertools
import re
import secrets
import time
from random import Random
from typing import NamedTuple

from tests.support.recording_origin import RecordingOrigin

OFFICE = "127.77."
PLAYER_REFERER = "http://www.other.test/"
RENDERING_S = 0.01
"""Long enough for concurrent visitors to arrive during a fetch."""
VIDEO = Random(0).randbytes(3 << 20)

LIFETIMES = {
    "Cache-Control: max-age=1": 1,
    "Cache-Control: public, s-maxage=1": 1,
    "Cache-Control: max-age=0": 0,
    "Cache-Control: public, max-age=0, must-revalidate": 0,
    "Cache-Control: private, must-revalidate, max-age=0": 0,
    "Cache-Control: no-cache": 0,
    "Expires: Thu, 01 Jan 2015 00:00:00 GMT": 0,
}
PUBLISHED = {
    "listed": "",
    "link": '<a href="{}">a</a>',
    "absolute link": "<A class=x HREF='https://site.test{}#top'>a</A>",
}
UNPUBLISHED = {
    "unknown": "",
    "nofollow": '<a rel="ugc nofollow" href="{}">a</a>',
    "disallowed": '<a href="{}">a</a>',
    "commented": '<!-- <a href="{}">a</a> -->',
    "in a script": "<script>write('<a href=\"{}\">')</script>",
    "method": '<a data-method="post" href="{}">a</a>',
    "form action": '<form action="{}"></form>',
    "from a private page": "",
    "from a nofollow page": "",
}
FIELDS = (
    '<input type="hidden" name="draft" value="{}">',
    "<input name={} value=1>",
    '<form method="post" action="/drafts/{}">',
    "<textarea name=code>{}</textarea>",
    '<meta name="csrf-token" content="{}">',
)
CONSENTS = (
    ("CookieConsent=yes", "CookieConsent=no"),
    ("cmplz_marketing=allow", "cmplz_marketing=deny"),
    ("OptanonConsent=id=ID&groups=C0004%3A1", "OptanonConsent=id=ID&groups=C0004%3A0"),
)
_CONSENTED = re.compile(r"=yes|=allow|C0004%3A1")


class Page(NamedTuple):
    """`kind` is `plain`, `office`, `form`, `consent` or `action`. `header` may be empty."""

    target: str
    kind: str
    publication: str
    header: str = ""
    field: str = ""


class Rendering(NamedTuple):
    page: Page
    release: int
    target: str
    headers: dict[str, str]
    at_s: float


def make_pages(rng):
    serials = itertools.count()

    def make(kind, publication, **more):
        directory = "/closed/" if publication == "disallowed" else "/"
        name = rng.choice(("page-{}/", "a/b/{}.html", "index.php?id={}&x=1"))
        return Page(directory + name.format(next(serials)), kind, publication, **more)

    pages = [Page("/", "plain", "listed")]
    pages += [make("plain", each) for each in (*PUBLISHED, *PUBLISHED)]
    pages += [make("plain", rng.choice([*PUBLISHED]), header=each) for each in LIFETIMES]
    pages += [make("form", rng.choice([*PUBLISHED]), field=each) for each in FIELDS]
    for kind in ("office", "consent"):
        pages += [make(kind, each) for each in (*PUBLISHED, rng.choice([*UNPUBLISHED]))]
    return pages + [make("action", each) for each in UNPUBLISHED]


def render(page, release, headers):
    """Return the status and the text that a request gets, without the parts that always differ."""
    if page.kind == "office" and not headers["x-forwarded-for"].startswith(OFFICE):
        return 403, "Forbidden"
    has_consented = page.kind == "consent" and _CONSENTED.search(headers.get("cookie", ""))
    text = f'<link rel="stylesheet" href="/style-{release}.css"><h1>{page.target}</h1>'
    text += "<p>Some words of an article.</p>" * 40 + '<input name="search" value="">'
    return 200, text + ("<video>" if has_consented else "")


class GeneratedSite(RecordingOrigin):
    def __init__(self, pages):
        super().__init__()
        self.pages = {page.target: page for page in pages}
        self.renderings = {}
        self.release = 1
        self.default = self._respond
        self._serials = itertools.count()

    def _list_links(self, *publications):
        markups = PUBLISHED | UNPUBLISHED
        return "".join(
            (markups[page.publication] or PUBLISHED["link"]).format(
                page.target.replace("&", "&amp;")
            )
            for page in self.pages.values()
            if page.publication in publications
        )

    def _respond(self, request):
        headers = {name.decode().lower(): value.decode() for name, value in request.lines}
        target = request.target.decode()
        status, body, *lines = self._make_response(request.method, target, headers)
        request.respond(
            body if isinstance(body, bytes) else body.encode(),
            *(line.encode() for line in lines if line),
            status=b"%d Status" % status,
        )

    def _make_response(self, method, target, headers):
        html = "Content-Type: text/html"
        if method == b"POST":
            self.release += 1
            return 500, "The mail server is down", html
        if page := self.pages.get(re.sub(r"[?&]utm_source=.*", "", target)):
            return self._make_page(page, target, headers)
        if target == "/robots.txt":
            return 200, "User-agent: *\nDisallow: /closed/*\n", "Content-Type: text/plain"
        if target == "/sitemap.xml":
            listed = (page.target for page in self.pages.values() if page.publication == "listed")
            urls = (f"<url><loc>http://site.test{each}</loc></url>" for each in listed)
            body = f"<urlset>{''.join(urls)}</urlset>".replace("&", "&amp;")
            return 200, body, "Content-Type: text/xml"
        if target == "/account/":
            return 200, self._list_links("from a private page"), html, "Cache-Control: private"
        if target == "/comments/":
            body = self._list_links("from a nofollow page") + "<meta name=robots content=nofollow>"
            return 200, body, html, "Cache-Control: max-age=600"
        if target == f"/style-{self.release}.css":
            return 200, "p {}", "Content-Type: text/css", "Cache-Control: max-age=31536000"
        if target == "/film.avi":
            return self._make_video(headers)
        return 404, "Not found", html

    def _make_page(self, page, target, headers):
        serial, release = next(self._serials), self.release
        status, body = render(page, release, headers)
        if page.target == "/":
            links = self._list_links(
                *(name for name, tag in (PUBLISHED | UNPUBLISHED).items() if tag)
            )
            body += f"<nav>{links}</nav>"
        if page.field:
            body += f"<aside>{page.field.format(secrets.token_hex(8))}</aside>"
        self.renderings[serial] = Rendering(page, release, target, headers, time.time())
        time.sleep(RENDERING_S)
        policy = f"Content-Security-Policy: report-to release-{release}"
        body += f"<!-- rendering {serial} -->"
        return status, body, "Content-Type: text/html", policy, page.header

    def _make_video(self, headers):
        if headers.get("referer") != PLAYER_REFERER:
            return 403, "No hotlinking"
        lines = ["Content-Type: video/x-msvideo", 'ETag: "1"', "Cache-Control: max-age=600"]
        lines.append("Accept-Ranges: bytes")
        if not (found := re.fullmatch(r"bytes=(\d+)-(\d*)", headers.get("range", ""))):
            return 200, VIDEO, *lines
        first, last = int(found[1]), min(int(found[2] or len(VIDEO)), len(VIDEO) - 1)
        return (
            206,
            VIDEO[first : last + 1],
            *lines,
            f"Content-Range: bytes {first}-{last}/{len(VIDEO)}",
        )
