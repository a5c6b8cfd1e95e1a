"""Simulated visitors, which browse the demo site as Chromium would.

A visitor has its own loopback address. It loads each page with its subresources, follows the
speculation rules, may open a photo, pauses, and picks a random link, preferring the first ones. It
knows the site only from the responses, and its choice never depends on what a node has predicted.
"""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import json
import re
from http import HTTPStatus
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

import h11
import zstandard

if TYPE_CHECKING:
    from collections.abc import Sequence

VISITOR_COUNT: Final = 30
_PAUSE_S: Final = (1.0, 3.0)
_VIEWS: Final = (3, 14)
"""Ranges of the time on a page, and of the pages in a visit."""
_POSITION_EXPONENT: Final = 1.7
"""The n-th link is chosen with a weight of 1/n to this power."""
_PHOTO_SHARE: Final = 0.4
"""The share of the page views that open a photo. The caches then fill up in about 40 s, which is
after all pages have been fetched. Background checks add no page to a full cache.
"""
_TIMEOUT_S: Final = 5.0
_BROWSER: Final = {
    "User-Agent": "Mozilla/5.0 (simulated visitor of the NeuroCache demo)",
    "Accept-Encoding": "gzip, deflate, br, zstd",
}
_NAVIGATION: Final = {
    "Accept": "text/html,*/*;q=0.8",
    "Sec-Fetch-Dest": "document",
    "Sec-Fetch-Mode": "navigate",
}
_LINK: Final = re.compile(r'<a href="(/[^"]*)"')
_PHOTO: Final = re.compile(r'<a class="photo" href="(/[^"]*)"')
_SUBRESOURCE: Final = re.compile(r'(?:src|"stylesheet" href)="(/[^"]*)"')


class _Response(NamedTuple):
    headers: dict[bytes, bytes]
    body: bytes


async def simulate_visitors(ports: Sequence[int], host: str, count: int = VISITOR_COUNT) -> None:
    """Keep `count` visitors on the site `host` until cancelled. `ports` are the nodes' edges."""

    async def visit_repeatedly(rng: Random) -> None:
        while True:
            await asyncio.sleep(rng.uniform(0, _PAUSE_S[1]))
            # The user may configure the site so that its responses cannot be decoded here.
            with (
                contextlib.closing(_Visitor(ports, host, rng)) as visitor,
                contextlib.suppress(KeyError, ValueError, zstandard.ZstdError),
            ):
                await visitor.browse()

    async with asyncio.TaskGroup() as group:
        for _ in range(count):
            group.create_task(visit_repeatedly(Random()))


class _Visitor:
    """One visit. It stays on one node until that fails, like a browser with several A records."""

    def __init__(self, ports: Sequence[int], host: str, rng: Random) -> None:
        self._ports = rng.sample(ports, len(ports))
        self._host = host
        self._rng = rng
        self._address = f"127.{rng.randint(1, 254)}.{rng.randint(0, 255)}.{rng.randint(1, 254)}"
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def browse(self) -> None:
        path, loaded, prefetched = "/", set[str](), dict[str, _Response | None]()
        for _ in range(self._rng.randint(*_VIEWS)):
            if (page := prefetched.get(path) or await self._get(path, _NAVIGATION)) is None:
                return
            html = page.body.decode()
            prefetched = await self._follow_rules(page)
            for each in _SUBRESOURCE.findall(html):
                if each not in loaded:
                    loaded.add(each)
                    await self._get(each, {"Accept": "*/*"})
            if (photos := _PHOTO.findall(html)) and self._rng.random() < _PHOTO_SHARE:
                await self._get(self._rng.choice(photos), {"Accept": "image/*"})
            await asyncio.sleep(self._rng.uniform(*_PAUSE_S))
            if not (links := _LINK.findall(html)):
                return
            weights = [(n + 1) ** -_POSITION_EXPONENT for n in range(len(links))]
            (path,) = self._rng.choices(links, weights)

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None

    async def _follow_rules(self, page: _Response) -> dict[str, _Response | None]:
        path = page.headers.get(b"speculation-rules", b"").decode().strip('"')
        if not path or not (rules := await self._get(path, {"Sec-Fetch-Dest": "speculationrules"})):
            return {}
        headers = _NAVIGATION | {"Sec-Purpose": "prefetch"}
        return {
            url: await self._get(url, headers | {"Sec-Speculation-Tags": f'"{rule["tag"]}"'})
            for rule in json.loads(rules.body).get("prefetch", ())
            if rule["eagerness"] == "immediate"
            for url in rule["urls"]
        }

    async def _get(self, path: str, headers: dict[str, str]) -> _Response | None:
        """Return the decoded response, or None if its status is not 200 or no node responds."""
        for _ in self._ports:
            try:
                async with asyncio.timeout(_TIMEOUT_S):
                    return await self._exchange(path, {"Host": self._host} | _BROWSER | headers)
            except OSError, h11.ProtocolError:
                self.close()
                self._ports = [*self._ports[1:], self._ports[0]]
        return None

    async def _exchange(self, path: str, headers: dict[str, str]) -> _Response | None:
        reader, writer = self._streams = self._streams or await asyncio.open_connection(
            "127.0.0.1", self._ports[0], local_addr=(self._address, 0)
        )
        if writer.is_closing():
            raise ConnectionResetError
        http = h11.Connection(h11.CLIENT)
        writer.write(http.send(h11.Request(method="GET", target=path, headers=[*headers.items()])))
        status, received, body = 0, dict[bytes, bytes](), b""
        while not isinstance(event := http.next_event(), h11.EndOfMessage):
            if isinstance(event, h11.Response):
                status, received = event.status_code, dict(event.headers)
            elif isinstance(event, h11.Data):
                body += event.data
            elif event is h11.NEED_DATA:
                http.receive_data(await reader.read(1 << 18))
        if received.get(b"content-encoding") == b"zstd":
            body = zstandard.ZstdDecompressor().decompressobj().decompress(body)
        elif received.get(b"content-encoding") == b"gzip":
            body = gzip.decompress(body)
        return _Response(received, body) if status == HTTPStatus.OK else None
