"""The origin of the comparison. It has latency but unlimited capacity, and does not compress.

`GET /count` returns the number of requests for the site, and `GET /time` the sum of their latencies
in milliseconds. `GET /edit/PATH` changes a page and returns its new version.
`X-Resource` names the path of a response, and whether it is private.
`X-Version` is its version. The load generator compares that with the file VERSIONS, which has two
32-bit integers for each page: its current version, and its version one scaled minute ago.

Usage: python -m bench.comparison.origin PORT VERSIONS SEED TTL_S two-kinds|log-normal [WIKISPEEDIA]

With a TTL_S of 0, pages have neither a TTL nor a validator, like those of WordPress. The next
argument is the distribution of their change rates. The last is the data file of another site.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import mmap
import random
import sys
import time
from email.utils import formatdate
from functools import lru_cache
from pathlib import Path
from typing import Final, cast

import uvloop

from bench.comparison.site import MINUTE_S, PAGE_COUNT, PAGE_TTL_S, Site, list_change_rates
from bench.comparison.wikispeedia import Wikispeedia

_MEDIA_TYPES: Final = {
    "": "text/html; charset=utf-8",
    "css": "text/css",
    "js": "text/javascript",
    "woff2": "font/woff2",
    "txt": "text/plain",
    "xml": "application/xml",
    "jpg": "image/jpeg",
}
_FILE_TTL_S: Final = 86_400
_NUMBER: Final = b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n%12d"
_format_date: Final = lru_cache(1)(formatdate)


class Origin:
    """The site, the versions of its pages and the request counter."""

    def __init__(
        self,
        versions: Path,
        seed: int,
        page_ttl_s: int = PAGE_TTL_S,
        changes: str = "two-kinds",
        site: Site | None = None,
    ) -> None:
        self._site, self._page_ttl_s = site or Site(), page_ttl_s
        rates = list_change_rates(is_log_normal=changes == "log-normal")[: len(self._site.slugs)]
        self._cumulative_rates = list(itertools.accumulate(rates))
        with versions.open("w+b") as file:
            file.truncate(2 * 4 * PAGE_COUNT)
            numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("I")
        self._versions, self._versions_a_minute_ago = numbers[0::2], numbers[1::2]
        self._latencies, self._changes = random.Random(seed), random.Random(f"changes {seed}")
        self._sitemaps = self._site.make_sitemaps()
        self._count, self._time_s = 0, 0.0

    async def change_pages(self) -> None:
        """Keep changing pages without a purge, each at Poisson times."""
        rng, due_s = self._changes, time.monotonic()
        while True:
            due_s += rng.expovariate(self._cumulative_rates[-1])
            await asyncio.sleep(due_s - time.monotonic())
            pages = range(len(self._cumulative_rates))
            self._change(*rng.choices(pages, cum_weights=self._cumulative_rates))

    def _change(self, page: int) -> None:
        def record_a_minute_later() -> None:
            self._versions_a_minute_ago[page] += 1

        self._versions[page] += 1
        asyncio.get_running_loop().call_later(MINUTE_S, record_a_minute_later)

    def serve(self, head: str, transport: asyncio.Transport) -> None:
        """Respond to a request. A 304 takes as long as a 200, because the page is rendered."""
        path = head.split(" ", 2)[1].partition("?")[0]
        page = self._site.find_page(path.removeprefix("/edit"))
        if path == "/count":
            transport.write(_NUMBER % self._count)
        elif path == "/time":
            transport.write(_NUMBER % (1_000 * self._time_s))
        elif page is not None and path.startswith("/edit/"):
            self._change(page)
            transport.write(_NUMBER % self._versions[page])
        else:
            self._count += 1
            latency_s = self._site.sample_latency_s(page, self._latencies)
            self._time_s += latency_s
            asyncio.get_running_loop().call_later(
                latency_s, self._send, transport, head, path, page
            )

    def _send(self, transport: asyncio.Transport, head: str, path: str, page: int | None) -> None:
        if not transport.is_closing():
            version = 0 if page is None else self._versions[page]
            transport.writelines(self._make_response(head, path, version))

    def _make_response(self, head: str, path: str, version: int) -> list[bytes]:
        extension = path.partition(".")[2]
        tag = f'"version-{version}"'
        if not extension and "wordpress_logged_in" in head:
            headers = f"Cache-Control: private, no-store\r\nX-Resource: private {path}\r\n"
        else:
            headers = f"X-Resource: public {path}\r\n"
            if ttl_s := _FILE_TTL_S if extension else self._page_ttl_s:
                headers += f"Cache-Control: public, max-age={ttl_s}\r\nETag: {tag}\r\n"
        headers += f"X-Version: {version}\r\n"
        headers += f"Date: {_format_date(int(time.time()), usegmt=True)}\r\n"
        if tag in head:
            return [f"HTTP/1.1 304 Not Modified\r\n{headers}\r\n".encode()]
        try:
            body = self._sitemaps.get(path) or self._site.make_body(path, version)
        except KeyError:
            return [b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"]
        headers += f"Content-Type: {_MEDIA_TYPES[extension]}\r\nContent-Length: {len(body)}\r\n"
        return [f"HTTP/1.1 200 OK\r\n{headers}\r\n".encode(), body]


class _Connection(asyncio.Protocol):
    def __init__(self, origin: Origin) -> None:
        self._origin, self._received = origin, ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        *heads, self._received = (self._received + data.decode("latin-1")).split("\r\n\r\n")
        for head in heads:
            self._origin.serve(head, self._transport)


async def main(port: int, origin: Origin) -> None:
    """Listen on loopback until killed."""
    loop = asyncio.get_running_loop()
    gc.freeze()  # A collection that scans the site would show in the latencies.
    server = await loop.create_server(lambda: _Connection(origin), "127.0.0.1", port, backlog=4096)
    await asyncio.gather(server.serve_forever(), origin.change_pages())


if __name__ == "__main__":
    port, versions, seed, ttl_s, changes, *file = sys.argv[1:]
    site = Wikispeedia(Path(*file)) if file else Site()
    uvloop.run(main(int(port), Origin(Path(versions), int(seed), int(ttl_s), changes, site)))
