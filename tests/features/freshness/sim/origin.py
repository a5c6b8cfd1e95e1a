"""The model of a site's origin. It renders real HTML and XML, and logs each request."""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Final, NamedTuple
from zlib import crc32

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from tests.features.freshness.sim.scenario import Scenario

HOST: Final = "site.test"
BASE: Final = f"http://{HOST}"
SECOND_HOST: Final = f"www.{HOST}"
TRANSLATION: Final = "de"
FILES: Final = ("/style.css", "/upload.png")
FEED_ENTRIES: Final = 10
TIMEOUT_S: Final = 30.0
SEARCH_S: Final = 3.0
BAN_REQUESTS: Final = 30
BAN_WINDOW_S: Final = 3.0
BAN_S: Final = 10.0
"""An origin with a rate limit bans a node for this time after too many checks in the window."""
_PUBLISHED_S: Final = 1_700_000_000
_ARTICLE: Final = "Words of an article that is long enough to look like a page. " * 25
_TYPES: Final = {"css": "text/css", "png": "image/png"}


def spell(number: int) -> str:
    """Return a word that stands for a number, so that an edit does not look like a counter."""
    return "".join(chr(ord("a") + int(digit)) for digit in str(number))


class Url(NamedTuple):
    """What a client or a check requests."""

    path: str
    host: str = HOST
    language: str = ""

    @property
    def key(self) -> bytes:
        """The primary cache key."""
        return f"http://{self.host}{self.path}".encode()

    def __str__(self) -> str:
        host = "" if self.host == HOST else self.host
        return f"{host}{self.path}" + (f" ({self.language})" if self.language else "")


class Content(NamedTuple):
    """What one server has at a path. The revisions are known only to the checkers."""

    revision: int = 0
    translated_revision: int = 0
    status: int = 200
    text: str = "first"
    translation: str = "first"
    price: int = 10
    menu: str = "Menu 0"
    stylesheet: str = "first"
    is_private: bool = False
    build: int = 0
    modified_s: int = _PUBLISHED_S
    """The date of its own text, which a new menu does not affect."""

    def show(self, language: str) -> tuple[object, ...]:
        """Return what a visitor sees in a language."""
        if self.status != 200:
            return (self.status,)
        return self.translation if language else self.text, self.price, self.menu, self.stylesheet


class Entry(NamedTuple):
    """A page in the sitemap or the feed."""

    modified_s: float = _PUBLISHED_S
    summary: str = "first"


class Response(NamedTuple):
    status: int
    revision: int = 0
    body: bytes = b""
    content_type: str = "text/html"
    etag: bytes = b""
    is_private: bool = False
    retry_after_s: int = 0
    last_modified: int = 0
    location: str = ""

    @property
    def validators(self) -> tuple[bytes, int] | None:
        return (self.etag, self.last_modified) if self.etag or self.last_modified else None


class LoggedRequest(NamedTuple):
    started_s: float
    duration_s: float
    region: int
    site: str
    url: Url


@dataclass
class Load:
    """The origin time that the checks of one site have taken in one region."""

    share: float
    total_s: float = 0.0
    deficit_max_s: float = 0.0
    _deficit_s: float = 0.0
    _updated_s: float = 0.0

    def find_deficit_s(self, now_s: float) -> float:
        """Return the part that the budget's income has not made up for yet."""
        return max(0.0, self._deficit_s - self.share * (now_s - self._updated_s))

    def add(self, duration_s: float, now_s: float) -> None:
        self.total_s += duration_s
        self._deficit_s = self.find_deficit_s(now_s) + duration_s
        self._updated_s = now_s
        self.deficit_max_s = max(self.deficit_max_s, self._deficit_s)


@dataclass
class Server:
    """The files of one origin server."""

    contents: dict[str, Content]
    entries: dict[str, Entry]
    build: int = 0
    """The build that has written the sitemap."""
    rendered: dict[str, bytes] = field(default_factory=dict)
    """The sitemap's files, until `entries` changes."""


class Origin:
    """The servers of the site, and their faults."""

    def __init__(self, scenario: Scenario, random: Random, wall_s: Callable[[], float]) -> None:
        self.scenario = scenario
        self.pages = ["/", *(f"/post-{spell(n)}/" for n in range(1, scenario.page_count))]
        self.unlisted = [f"/tag/{spell(n)}/" for n in range(3)]
        listed = {"none": [], "feed": self.pages[:FEED_ENTRIES]}.get(scenario.sitemap, self.pages)
        contents = dict.fromkeys([*self.pages, *self.unlisted, *FILES], Content())
        self.servers = [
            Server(dict(contents), dict.fromkeys(listed, Entry()))
            for _ in range(scenario.server_count)
        ]
        self.checks: list[LoggedRequest] = []
        self.loads = defaultdict[tuple[str, int], Load](lambda: Load(scenario.budget_share))
        """By site and region."""
        self.checked_languages: set[str] = set()
        self.checked_urls: set[Url] = set()
        domain = HOST if scenario.are_neighbors_related else "test"
        self.neighbors = [f"shop-{n}.{domain}" for n in range(scenario.neighbor_count)]
        self.outage_status: int | None = None
        """The response to all requests during an outage. 0 is a refused connection."""
        self.refuses_checks = False
        self.failing: dict[str, int] = {}
        """The status of single URLs. With 0, they hang."""
        self.durations_s: dict[str, float] = {}
        """The response times of single paths."""
        self.intercept: Callable[[Url], Response | None] = lambda _: None
        """Lets a script respond in place of the site."""
        self.render_footer: Callable[[str], str] = self._render_noise
        """Returns the end of the page at a path."""
        self._random = random
        self._wall_s = wall_s
        self.file_numbers = {path: n % scenario.file_count for n, path in enumerate(self.pages)}
        self._recent_checks: dict[int, deque[float]] = {}
        self._banned_until_s: dict[int, float] = {}
        self._request_count = 0

    async def request(
        self, url: Url, node: int, *, is_check: bool, validators: tuple[bytes, int] | None = None
    ) -> Response:
        """Respond to a node. The engine sends checks to the first server."""
        started_s = asyncio.get_running_loop().time()
        self._request_count += 1
        server = self.servers[0 if is_check else self._request_count % len(self.servers)]
        is_neighbor = url.host in self.neighbors
        path = "" if is_neighbor else url.path
        duration_s = self.scenario.render_s * self._random.uniform(0.95, 1.05)
        if path.startswith("/?s="):
            duration_s = SEARCH_S
        elif self.failing.get(path) == 0:
            duration_s = TIMEOUT_S
        duration_s = self.durations_s.get(path, duration_s)
        if is_check:
            site, region = url.host if is_neighbor else HOST, self.scenario.find_region(node)
            self.checks.append(LoggedRequest(started_s, duration_s, region, site, url))
            self.loads[site, region].add(duration_s, started_s)
            if path in server.contents:
                self.checked_languages.add(url.language)
                self.checked_urls.add(url)
        response = self._fail(path, node, started_s, is_check=is_check) or self.intercept(url)
        if response is None:
            response = self._render_neighbor(url) if is_neighbor else self._render(server, url)
        if validators is not None and response.validators == validators:
            response = response._replace(status=304, body=b"")
        await asyncio.sleep(duration_s)
        return response

    def has_variants(self, url: Url) -> bool:
        """Whether the response for a URL varies by `Accept-Language`."""
        is_page = url.host not in self.neighbors and url.path.endswith("/")
        return self.scenario.has_translations and is_page

    def _fail(self, path: str, node: int, now_s: float, *, is_check: bool) -> Response | None:
        if is_check and self.scenario.has_rate_limit:
            recent = self._recent_checks.setdefault(node, deque(maxlen=BAN_REQUESTS))
            if len(recent) == BAN_REQUESTS and now_s - recent[0] < BAN_WINDOW_S:
                self._banned_until_s[node] = now_s + BAN_S
            recent.append(now_s)
        if now_s < self._banned_until_s.get(node, 0) or (is_check and self.refuses_checks):
            return Response(403)
        if self.outage_status is not None:
            return Response(self.outage_status)
        if (status := self.failing.get(path)) is not None:
            return Response(status, retry_after_s=3_600 if status == 503 else 0)
        return None

    def _render_neighbor(self, url: Url) -> Response:
        if url.path == "/sitemap.xml":
            pages = self.pages[: self.scenario.neighbor_page_count]
            rows = "".join(f"<url><loc>http://{url.host}{page}</loc></url>" for page in pages)
            return Response(200, 0, f"<urlset>{rows}</urlset>".encode(), "application/xml")
        if not url.path.endswith("/"):
            return Response(404)
        return Response(200, 0, f"<html><h1>{url}</h1><p>{_ARTICLE}</p></html>".encode())

    def _render(self, server: Server, url: Url) -> Response:
        path = url.path
        if path == "/robots.txt":
            return Response(200, body=b"User-agent: *\n", content_type="text/plain")
        if path.endswith(".xml"):
            return self._render_listing(server, path)
        content = server.contents.get("/" if path.startswith("/?") else path, Content(status=404))
        revision = content.translated_revision if url.language else content.revision
        if content.status != 200:
            return Response(content.status, revision, location="/" if content.status == 302 else "")
        if path in FILES:
            body = content.text.encode()
            return Response(200, revision, body, _TYPES[path[-3:]], b'"%b"' % body)
        body = self._render_page(url, content).encode()
        return Response(
            200,
            revision,
            body,
            etag=self._make_etag(body, content.build),
            is_private=content.is_private,
            last_modified=content.modified_s if self.scenario.validators == "date" else 0,
        )

    def _make_etag(self, body: bytes, build: int) -> bytes:
        if self.scenario.validators == "true":
            return b'"%x-%x"' % (build, crc32(body))
        return b'"constant"' if self.scenario.validators == "constant" else b""

    def _render_page(self, url: Url, content: Content) -> str:
        text = f"{url.language}: {content.translation}" if url.language else content.text
        price = f"<b>{content.price} euros</b>" if self.scenario.has_prices else ""
        version = f"?ver={int(self._wall_s())}" if self.scenario.noise == "time version" else ""
        feed = '<link rel="alternate" type="application/atom+xml" href="/feed.xml">'
        return (
            f'<html><head><link rel="stylesheet" href="/{content.stylesheet}.css{version}">'
            f"{feed if self.scenario.sitemap == 'feed' else ''}</head><body>"
            f"<nav>{content.menu}</nav><h1>{url.path} {text}</h1>{price}<p>{_ARTICLE}</p>"
            f"{self.render_footer(url.path)}</body></html>"
        )

    def _render_noise(self, path: str) -> str:
        if self.scenario.is_noise_only_on_front and path != "/":
            return ""
        minute = int(self._wall_s() + crc32(path.encode()) % 60) // 60
        match self.scenario.noise:
            case "nonce":
                return f'<input type="hidden" name="token" value="{self._random.random()}">'
            case "clock":
                return f"<time>Posted {minute % 59 + 1} minutes ago</time>"
            case "counter":
                return f"<small>{minute} readers</small>"
            case "teasers":
                return f"<aside>{spell(self._random.getrandbits(30))}</aside>"
            case "large teasers":
                return f"<aside>{spell(self._random.getrandbits(30)) * 50}</aside>"
        return ""

    # ----------------------------------------------------- sitemaps and feeds

    def show_entry(self, entry: Entry | None) -> str | None:
        """Return what the sitemap or the feed shows of an entry, apart from its URL."""
        if entry is None:
            return None
        if self.scenario.sitemap == "feed":
            return entry.summary
        match self.scenario.lastmod:
            case "true":
                return _format_time(entry.modified_s)
            case "date":
                return _format_time(entry.modified_s)[:10]
            case "constant":
                return _format_time(_PUBLISHED_S)
            case "regenerated":
                return _format_time(self._wall_s())
        return ""

    def _render_listing(self, server: Server, path: str) -> Response:
        body = server.rendered.get(path)
        if body is None or self.scenario.lastmod == "regenerated":
            body = server.rendered[path] = self._write_listing(server, path).encode()
        if not body:
            return Response(404)
        return Response(200, 0, body, "application/xml", self._make_etag(body, server.build))

    def _write_listing(self, server: Server, path: str) -> str:
        match self.scenario.sitemap, path:
            case "feed", "/feed.xml":
                rows = "".join(
                    f'<entry><link href="{BASE}{page}"/><summary>{entry.summary}</summary></entry>'
                    for page, entry in server.entries.items()
                )
                return f"<feed>{rows}</feed>"
            case "file", "/sitemap.xml":
                return self._write_file(server, 0)
            case "index", "/sitemap.xml":
                rows = "".join(
                    f"<sitemap><loc>{BASE}/part-{number}.xml</loc>"
                    f"<lastmod>{self._date_file(server, number)}</lastmod></sitemap>"
                    for number in range(self.scenario.file_count)
                )
                return f"<sitemapindex>{rows}</sitemapindex>"
            case "index", _ if path.startswith("/part-"):
                return self._write_file(server, int(path.removeprefix("/part-")[:-4]))
        return ""

    def find_file(self, page: str) -> int:
        """Return the number of the sitemap file that may list a page."""
        return self.file_numbers.get(page, 0)

    def _write_file(self, server: Server, number: int) -> str:
        rows = "".join(
            f"<url><loc>{BASE}{page}</loc><lastmod>{self.show_entry(entry)}</lastmod></url>"
            for page, entry in server.entries.items()
            if self.find_file(page) == number
        )
        return f"<urlset>{rows}</urlset>"

    def _date_file(self, server: Server, number: int) -> str:
        if self.scenario.index_lastmod != "true":
            return _format_time(_PUBLISHED_S) if self.scenario.index_lastmod == "constant" else ""
        entries = server.entries.items()
        times_s = [entry.modified_s for page, entry in entries if self.find_file(page) == number]
        return _format_time(max(times_s, default=_PUBLISHED_S))


def _format_time(unix_s: float) -> str:
    return datetime.fromtimestamp(unix_s, UTC).isoformat(timespec="milliseconds")
