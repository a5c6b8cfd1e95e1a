"""A logged site: its requests, an origin that serves its objects, and visitors that replay it.

The figures do not rely on any header of the cache, or on the speed of the host. Each response
states when the origin sent it and which version it is. A visitor has waited if the response was
sent after its request began. It is outdated if it had expired and a newer version existed.
"""

from __future__ import annotations

import asyncio
import ipaddress
import re
import time
from bisect import bisect
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import quote

from bench.prediction import traces
from neuro.learning.sessions.access_log_parser import AccessLogReader
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

if TYPE_CHECKING:
    from collections.abc import Sequence
    from pathlib import Path

PAGE_TTL_S: Final = 600
ASSET_TTL_S: Final = 30 * 86_400
"""TTLs on the log's clock. That of pages is the one in the WordPress recipe."""
PAGE_LATENCY_S: Final = 0.08
ASSET_LATENCY_S: Final = 0.001
"""Origin latencies in real time."""
_PAGE_GAP_S: Final = 0.05
_ASSET_GAP_S: Final = 0.01
"""Shortest real time from a request to the next one of the same client."""
_TEXT: Final = b"".join(Random(n).randbytes(256).ljust(1_024) for n in range(64))
"""The longest body. It compresses to about 25%, as HTML does."""
_BYPASSED: Final = re.compile(r"/wp-admin/|/wp-[^?]*\.php|/xmlrpc\.php|[?&]utm_|\?$")
"""URLs that the recipe passes through or normalizes, so that nginx would do different work."""
_BROWSER: Final = "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"
_STAMP: Final = re.compile(rb"\r\nX-Generated: (\S+) (\d+)", re.IGNORECASE)
_FIRST_CLIENT: Final = ipaddress.IPv4Address("127.16.0.1")


class Resource(NamedTuple):
    """An object of the site, with the times on the log's clock at which it changes."""

    target: bytes
    is_page: bool
    size_bytes: int
    changes_s: Sequence[float]


class Visit(NamedTuple):
    """One logged request. Clients are numbered in the order of their first request."""

    at_s: float
    client: int
    agent: str
    resource: Resource


class Result(NamedTuple):
    """What the visitors and the origin of one cache have observed."""

    page_views: int
    no_wait_percent: float
    """Share of the page views after the warm-up that did not wait for the origin."""
    outdated_percent: float
    """Share of all responses."""
    origin_requests: int
    errors: int


def load_visits(name: str, directory: Path | None, log: Path | None = None) -> list[Visit]:
    """Load the public trace `name` from `directory`, or else an access log."""
    if directory is not None:
        accesses, changed = traces.load_site(name, directory)
        log = directory / name / "access.log.gz"
    else:
        assert log is not None
        accesses, changed = traces.load_log(log)
    agents: dict[str, str] = {}
    if log.exists():
        with log.open("rb") as file:
            agents = {each.client: each.agent for each in AccessLogReader(file)}
    clients: dict[str, int] = {}
    visits = []
    for each in accesses:
        if each.url.startswith("/") and not _BYPASSED.search(each.url):
            target = quote(each.url, safe="/?=&,~+:%", encoding="latin-1").encode()
            resource = Resource(target, each.is_page, each.size_bytes, changed.get(each.url, ()))
            client = clients.setdefault(each.client, len(clients))
            visits.append(Visit(each.at_s, client, agents.get(each.client) or _BROWSER, resource))
    return visits


def pace(visits: Sequence[Visit], speed: int) -> list[Visit]:
    """Delay a client's requests so that they do not overload the host at this speed."""
    paced, free_s = [], dict[int, float]()
    for visit in visits:
        at_s = max(visit.at_s, free_s.get(visit.client, 0))
        free_s[visit.client] = at_s + speed * (
            _PAGE_GAP_S if visit.resource.is_page else _ASSET_GAP_S
        )
        paced.append(visit._replace(at_s=at_s))
    return sorted(paced, key=lambda visit: visit.at_s)


class Site:
    """The objects of a log, and its clock, which runs `speed` times faster than real time."""

    def __init__(self, visits: Sequence[Visit], speed: int) -> None:
        self.visits, self.speed = visits, speed
        self.resources = {visit.resource.target: visit.resource for visit in visits}
        self.started_s = time.monotonic()
        self.late_count = 0

    @property
    def now_s(self) -> float:
        """The current time on the log's clock."""
        return self.visits[0].at_s + (time.monotonic() - self.started_s) * self.speed

    def make_sitemap(self) -> bytes:
        """Return a sitemap with all pages of the log, in alphabetical order."""
        targets = sorted(each.target for each in self.resources.values() if each.is_page)
        entries = b"".join(b"<url><loc>http://site.test%b</loc></url>" % each for each in targets)
        return b"<urlset>%b</urlset>" % entries.replace(b"&", b"&amp;")

    def get_version(self, resource: Resource) -> int:
        """Return how often an object has changed so far."""
        return bisect(resource.changes_s, self.now_s)

    def get_ttl_s(self, resource: Resource) -> int:
        """Return an object's TTL in real time."""
        return (PAGE_TTL_S if resource.is_page else ASSET_TTL_S) // self.speed


class Replay:
    """The origin and the visitors of one cache.

    Args:
        is_nginx: nginx serves an object through the second in which it expires, so it gets a
            `max-age` that is 1 s shorter.
        stale_s: The `stale-while-revalidate` period on the log's clock.
    """

    def __init__(self, site: Site, *, is_nginx: bool = False, stale_s: int = 0) -> None:
        self._site, self._is_nginx, self._stale_s = site, is_nginx, stale_s
        self.origin = ScriptedOrigin(is_recording=False)
        self.origin.default = self._respond
        self.ports: list[int] = []
        """The cache's nodes. Each client stays on one of them."""
        self._page_views = self._waits = self._outdated = self._origin_requests = self._errors = 0

    async def visit(self, visit: Visit, *, is_scored: bool) -> None:
        """Send a logged request from its client's own address, and count the result."""
        resource, began_s = visit.resource, time.time()
        version = self._site.get_version(resource)
        stamp = _STAMP.search(await self._fetch(visit))
        if stamp is None:
            self._errors += 1
            return
        sent_s = float(stamp[1])
        has_expired = began_s >= int(sent_s) + self._site.get_ttl_s(resource)
        self._outdated += has_expired and int(stamp[2]) < version
        if is_scored and resource.is_page:
            self._page_views += 1
            self._waits += sent_s > began_s

    def summarize(self) -> Result:
        """Return the figures of the replay."""
        return Result(
            self._page_views,
            100 - 100 * self._waits / max(1, self._page_views),
            100 * self._outdated / len(self._site.visits),
            self._origin_requests,
            self._errors,
        )

    async def _fetch(self, visit: Visit) -> bytes:
        head = (
            f"GET {visit.resource.target.decode()} HTTP/1.1\r\nHost: site.test\r\n"
            f"User-Agent: {visit.agent}\r\nAccept: */*\r\n"
            "Accept-Encoding: gzip, deflate, br, zstd\r\n"
            f"Cookie: _ga=GA1.1.{visit.client}\r\nConnection: close\r\n\r\n"
        )
        port, address = self.ports[visit.client % len(self.ports)], _FIRST_CLIENT + visit.client
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, local_addr=(str(address), 0)
        )
        try:
            writer.write(head.encode("latin-1"))
            return await reader.read()
        finally:
            writer.close()

    async def _respond(self, request: OriginRequest) -> None:
        self._origin_requests += 1
        site = self._site
        if request.target == b"/sitemap.xml":
            await request.respond(site.make_sitemap(), b"Content-Type: application/xml")
            return
        if (resource := site.resources.get(request.target)) is None:
            await request.respond(status=b"404 Not Found")
            return
        await asyncio.sleep(PAGE_LATENCY_S if resource.is_page else ASSET_LATENCY_S)
        if request.writer.is_closing():  # The run has ended.
            return
        directives = b"max-age=%d" % (site.get_ttl_s(resource) - self._is_nginx)
        if self._stale_s:
            directives += b", stale-while-revalidate=%d" % (self._stale_s // site.speed)
        version = site.get_version(resource)
        await request.respond(
            b"%d %b" % (version, _TEXT[: resource.size_bytes]),
            b"Cache-Control: " + directives,
            b"Content-Type: " + (b"text/html" if resource.is_page else b"image/gif"),
            b"X-Generated: %f %d" % (time.time(), version),
        )
