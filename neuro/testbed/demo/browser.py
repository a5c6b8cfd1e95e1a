"""A simulated Chromium behind a simulated network link.

The browser loads a page and then its subresources in parallel, and keeps files for their `max-age`.
It follows the speculation rules and the image preloads of the page that it shows, and cancels them
at the next click. It does not prefetch on hover. It knows a cache only from the responses, so it
behaves the same with every cache.

The requests are real, and go over loopback. The link delays them by its round-trip time, and
transfers one response at a time, so a useless preload can delay a file for which the visitor waits.
Handshakes, packet loss and rendering are not simulated.
"""

from __future__ import annotations

import asyncio
import contextlib
import gzip
import json
import re
import time
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

import h11
import zstandard

if TYPE_CHECKING:
    from collections.abc import Sequence

LINK_BITS_PER_S: Final = 9_000_000
ROUND_TRIP_S: Final = 0.1
"""The faster of the two links in docs/benchmarks/clicks.md, which is a typical 4G connection."""
TIMEOUT_S: Final = 5.0
_READ_BYTES: Final = 1 << 18
_COMMON: Final = {
    "User-Agent": "Mozilla/5.0 (simulated visitor of the NeuroCache demo) AppleWebKit/537.36 "
    "Chrome/140.0.0.0",
    "Accept-Encoding": "gzip, deflate, br, zstd",
}
_NAVIGATION: Final = {
    "Accept": "text/html,*/*;q=0.8",
    "Sec-Fetch-Dest": "document",
    "Sec-Fetch-Mode": "navigate",
}
_RULES: Final = {"Sec-Fetch-Dest": "speculationrules"}
_IMAGE: Final = {"Accept": "image/*,*/*;q=0.8", "Sec-Fetch-Dest": "image"}
_STYLESHEET: Final = {"Accept": "text/css,*/*;q=0.1", "Sec-Fetch-Dest": "style"}
_SCRIPT: Final = {"Accept": "*/*", "Sec-Fetch-Dest": "script"}
_HEADERS_BY_TAG: Final = {"img": _IMAGE, "link": _STYLESHEET, "script": _SCRIPT}
_SUBRESOURCE: Final = re.compile(r'<(img|link|script) [^>]*?(?:src|href)="(/[^"]*)"')
_IMAGE_PRELOAD: Final = re.compile(r"<(/[^>]*)>; rel=preload; as=image")
_MAX_AGE: Final = re.compile(r"\bmax-age=(\d+)")

type _Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class LoadFailed(Exception):
    """A page or a file has not arrived, or has an unexpected status."""


class _Response(NamedTuple):
    status: int
    headers: dict[str, str]
    """By lowercase name. The values of a repeated header are joined with commas."""
    body: bytes
    transferred_bytes: int


class Browser:
    """The browser of one visit. It stays on one node until that fails, as with several A records.

    Args:
        ports: The edges of the nodes, in the order in which they are tried.
        address: The loopback address from which it connects.
    """

    def __init__(self, ports: Sequence[int], host: str, address: str) -> None:
        self._ports = list(ports)
        self._host = host
        self._address = address
        self.received_bytes = 0
        self._link_free_at_s = 0.0
        self._fresh_until_s: dict[str, float] = {}
        self._speculations: list[asyncio.Task[None]] = []
        self._prefetches: dict[str, asyncio.Task[_Response | None]] = {}
        # A node predicts from the pages that were viewed over one connection. With HTTP/2, that is
        # all of them, so pages and their rules share a connection here too.
        self._page_lock = asyncio.Lock()
        self._idle_for_pages: list[_Connection] = []
        self._idle_for_files: list[_Connection] = []

    async def open_page(self, path: str) -> str:
        """Load a page and its subresources, and return its HTML.

        Raises:
            LoadFailed: The page or one of its subresources is missing.
        """
        prefetch = self._prefetches.pop(path, None)
        self._cancel_speculations()
        page = await prefetch if prefetch else None
        if page is None:
            page = await self._get_document(path, _NAVIGATION)
        if page is None:
            raise LoadFailed(path)
        self._start_speculations(page)
        html = page.body.decode(errors="replace")
        files = _SUBRESOURCE.findall(html)
        loads = (self._load_file(file, _HEADERS_BY_TAG[tag]) for tag, file in files)
        if not all(await asyncio.gather(*loads)):
            raise LoadFailed(path)
        return html

    async def open_image(self, path: str) -> None:
        """Load an image into the current page, or raise `LoadFailed`."""
        if not await self._load_file(path, _IMAGE):
            raise LoadFailed(path)

    def close(self) -> None:
        """Cancel all requests, and close the connections."""
        self._cancel_speculations()
        self._close_idle_connections()

    # -- Speculative loads

    def _start_speculations(self, page: _Response) -> None:
        if rules := page.headers.get("speculation-rules"):
            self._speculations.append(asyncio.create_task(self._follow_rules(rules.strip('"'))))
        for path in _IMAGE_PRELOAD.findall(page.headers.get("link", "")):
            self._speculations.append(asyncio.create_task(self._preload_image(path)))

    def _cancel_speculations(self) -> None:
        for task in (*self._speculations, *self._prefetches.values()):
            task.cancel()
        self._speculations.clear()
        self._prefetches.clear()

    async def _follow_rules(self, path: str) -> None:
        if (rules := await self._get_document(path, _RULES)) is None:
            return
        for rule in json.loads(rules.body).get("prefetch", ()):
            if rule["eagerness"] != "immediate":
                continue
            purpose = {"Sec-Purpose": "prefetch", "Sec-Speculation-Tags": f'"{rule["tag"]}"'}
            for url in rule["urls"]:
                prefetch = self._get_document(url, _NAVIGATION | purpose)
                self._prefetches[url] = asyncio.create_task(prefetch)

    async def _preload_image(self, path: str) -> None:
        response = await self._request(path, _IMAGE)
        if response and response.status == HTTPStatus.TEMPORARY_REDIRECT:
            await self._load_file(response.headers["location"], _IMAGE)

    # -- Requests

    async def _get_document(self, path: str, headers: dict[str, str]) -> _Response | None:
        """Return a page or a rule file, or None unless its status is 200."""
        response = await self._request(path, headers, is_document=True)
        return response if response and response.status == HTTPStatus.OK else None

    async def _load_file(self, path: str, headers: dict[str, str]) -> bool:
        """Request a file unless the browser's cache has it, and return whether it is available."""
        if time.monotonic() < self._fresh_until_s.get(path, 0):
            return True
        response = await self._request(path, headers)
        if response is None or response.status != HTTPStatus.OK:
            return False
        if max_age := _MAX_AGE.search(response.headers.get("cache-control", "")):
            age = response.headers.get("age", "")
            remaining_s = int(max_age[1]) - (int(age) if age.isdecimal() else 0)
            self._fresh_until_s[path] = time.monotonic() + remaining_s
        return True

    async def _request(
        self, path: str, headers: dict[str, str], *, is_document: bool = False
    ) -> _Response | None:
        """Send a request over the simulated link. Return None if no node responds."""
        await asyncio.sleep(ROUND_TRIP_S / 2)
        if is_document:
            async with self._page_lock:
                response = await self._try_nodes(self._idle_for_pages, path, headers)
        else:
            response = await self._try_nodes(self._idle_for_files, path, headers)
        if response is None:
            return None
        self.received_bytes += response.transferred_bytes
        now_s = time.monotonic()
        first_byte_s = max(now_s + ROUND_TRIP_S / 2, self._link_free_at_s)
        self._link_free_at_s = first_byte_s + 8 * response.transferred_bytes / LINK_BITS_PER_S
        await asyncio.sleep(self._link_free_at_s - now_s)
        return response

    async def _try_nodes(
        self, idle: list[_Connection], path: str, headers: dict[str, str]
    ) -> _Response | None:
        for _ in range(len(self._ports)):
            port = self._ports[0]
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    return await self._send(port, idle, path, headers)
            except OSError, h11.ProtocolError, zstandard.ZstdError:
                if port == self._ports[0]:  # A parallel request may already have moved on.
                    self._ports = [*self._ports[1:], port]
                    self._close_idle_connections()
        return None

    async def _send(
        self, port: int, idle: list[_Connection], path: str, headers: dict[str, str]
    ) -> _Response:
        if idle:
            reader, writer = idle.pop()
        else:
            source = (self._address, 0)
            reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=source)
        with contextlib.ExitStack() as on_error:
            on_error.callback(writer.close)
            response = await _exchange(
                reader, writer, path, {"Host": self._host} | _COMMON | headers
            )
            on_error.pop_all()
        if response.headers.get("connection") == "close":
            writer.close()
        else:
            idle.append((reader, writer))
        return response

    def _close_idle_connections(self) -> None:
        for idle in (self._idle_for_pages, self._idle_for_files):
            while idle:
                _, writer = idle.pop()
                writer.close()


async def _exchange(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, path: str, headers: dict[str, str]
) -> _Response:
    if writer.is_closing():
        raise ConnectionResetError
    http = h11.Connection(h11.CLIENT)
    writer.write(http.send(h11.Request(method="GET", target=path, headers=[*headers.items()])))
    status = 0
    received: dict[str, str] = {}
    body = b""
    transferred_bytes = 0
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if isinstance(event, h11.Response):
            status = event.status_code
            received = _join_headers(event.headers)
        elif isinstance(event, h11.Data):
            body += event.data
        elif event is h11.NEED_DATA:
            data = await reader.read(_READ_BYTES)
            transferred_bytes += len(data)
            http.receive_data(data)
    if received.get("content-encoding") == "zstd":
        body = zstandard.ZstdDecompressor().decompressobj().decompress(body)
    elif received.get("content-encoding") == "gzip":
        body = gzip.decompress(body)
    elif "content-encoding" in received:
        # A page that is not decoded would seem to have no files, and so to load quickly.
        raise h11.RemoteProtocolError(f"cannot decode `{received['content-encoding']}`")
    return _Response(status, received, body, transferred_bytes)


def _join_headers(lines: Sequence[tuple[bytes, bytes]]) -> dict[str, str]:
    values: dict[str, list[str]] = {}
    for name, value in lines:
        values.setdefault(name.decode("latin-1"), []).append(value.decode("latin-1"))
    return {name: ", ".join(each) for name, each in values.items()}
