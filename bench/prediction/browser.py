"""Replays visits as Chromium would, and counts the clicks that it had prefetched.

Unlike the load generator of the comparison, a visitor clicks only after the rules and the
prefetches have arrived. People read for many seconds, so a short replay must not make these late.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple

import h2.config
import h2.connection
import h2.events

from bench.comparison.measure import ACCEPT_ENCODING, decode_body, make_client_context

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Mapping, Sequence

READING_S: Final = 0.5
"""A node allows each client 2 requests for rules per second."""
TIMEOUT_S: Final = 60
NAVIGATION: Final = {
    "user-agent": "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) "
    "Chrome/140.0.0.0 Safari/537.36",
    "accept": "text/html,application/xhtml+xml,*/*;q=0.8",
    "accept-language": "en-US,en;q=0.5",
    "accept-encoding": ACCEPT_ENCODING,
    "sec-fetch-dest": "document",
    "sec-fetch-mode": "navigate",
    "sec-fetch-site": "none",
}
_RULES: Final = {"accept": "*/*", "sec-fetch-dest": "speculationrules", "sec-fetch-mode": "cors"}
_PREFETCH: Final = {"sec-purpose": "prefetch", "sec-speculation-tags": '"neurocache"'}
_TLS: Final = make_client_context()
_TLS.set_alpn_protocols(["h2"])


class Address(NamedTuple):
    """A site on a node that listens on loopback."""

    host: str
    port: int


@dataclass
class Response:
    """A response with its encoded body."""

    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""

    @property
    def is_ok(self) -> bool:
        """Whether the status is 200."""
        return int(self.headers[":status"]) == HTTPStatus.OK


@dataclass
class Counts:
    """The totals of all visits.

    Attributes:
        prefetches: Pages that were received because of an `immediate` rule.
        immediate_clicks: Clicks on one of those pages.
        hover_clicks: Other clicks, whose page was received because of a hover rule.
    """

    views: int = 0
    clicks: int = 0
    prefetches: int = 0
    immediate_clicks: int = 0
    hover_clicks: int = 0


class Connection:
    """An HTTP/2 connection for one task."""

    def __init__(
        self, host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.host = host
        self._reader = reader
        self._writer = writer
        self._http = h2.connection.H2Connection(h2.config.H2Configuration())
        self._http.initiate_connection()

    async def get(self, path: str, headers: Mapping[str, str]) -> Response:
        """Request one path."""
        return (await self.get_all([path], headers))[path]

    async def get_all(
        self, paths: Sequence[str], headers: Mapping[str, str]
    ) -> dict[str, Response]:
        """Request paths concurrently. Raises `OSError` after a timeout or a reset."""
        responses = {path: Response() for path in paths}
        pending = {}
        for path, response in responses.items():
            stream = self._http.get_next_available_stream_id()
            start = {":method": "GET", ":scheme": "https", ":authority": self.host, ":path": path}
            self._http.send_headers(stream, [*start.items(), *headers.items()], end_stream=True)
            pending[stream] = response
        async with asyncio.timeout(TIMEOUT_S):
            while pending:
                await self._receive(pending)
        return responses

    async def _receive(self, pending: dict[int, Response]) -> None:
        self._writer.write(self._http.data_to_send())
        data = await self._reader.read(1 << 16)
        if not data:
            raise ConnectionError("the node has closed the connection")
        for event in self._http.receive_data(data):
            match event:
                case h2.events.ResponseReceived(stream_id=stream, headers=headers):
                    pending[stream].headers = {n.decode(): v.decode() for n, v in headers}
                case h2.events.DataReceived(stream_id=stream):
                    pending[stream].body += event.data
                    self._http.acknowledge_received_data(event.flow_controlled_length, stream)
                case h2.events.StreamEnded(stream_id=stream):
                    del pending[stream]
                case h2.events.StreamReset():
                    raise ConnectionError("the node has reset a stream")


@contextlib.asynccontextmanager
async def connect(site: Address, client: int) -> AsyncIterator[Connection]:
    """Connect from the /24 of a client number below 32,768. The load generator uses other ones."""
    source = f"127.{128 + client // 256}.{client % 256}.7"
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", site.port, ssl=_TLS, server_hostname=site.host, local_addr=(source, 0)
    )
    try:
        yield Connection(site.host, reader, writer)
    finally:
        writer.transport.abort()
        await writer.wait_closed()


async def replay_visit(connection: Connection, paths: Sequence[str], counts: Counts) -> None:
    """View the pages in their order, and add to `counts`."""
    page = await connection.get(paths[0], NAVIGATION)
    for path, clicked in zip(paths, [*paths[1:], None], strict=True):
        if not page.is_ok:
            raise RuntimeError(f"{path} has status {page.headers[':status']}, expected 200")
        referer = f"https://{connection.host}{path}"
        headers = NAVIGATION | {"sec-fetch-site": "same-origin", "referer": referer}
        rules = await _fetch_rules(connection, page, headers)
        prefetched = await _prefetch(connection, rules["immediate"], headers)
        counts.views += 1
        counts.prefetches += len(prefetched)
        await asyncio.sleep(READING_S)
        if clicked is None:
            return
        counts.clicks += 1
        if clicked in prefetched:
            counts.immediate_clicks += 1
        elif clicked in rules["moderate"]:
            prefetched = await _prefetch(connection, [clicked], headers)
            counts.hover_clicks += len(prefetched)
        page = prefetched.get(clicked) or await connection.get(clicked, headers)


async def _fetch_rules(
    connection: Connection, page: Response, headers: dict[str, str]
) -> dict[str, list[str]]:
    """Return the URLs in a page's rules by their eagerness."""
    urls: dict[str, list[str]] = {"immediate": [], "moderate": []}
    path = page.headers.get("speculation-rules", "").strip('"')
    if not path:
        return urls
    response = await connection.get(path, headers | _RULES)
    if not response.is_ok:
        return urls
    body = decode_body(response.body, response.headers.get("content-encoding"))
    for rule in json.loads(body).get("prefetch", []):
        urls[rule["eagerness"]] += rule["urls"]
    return urls


async def _prefetch(
    connection: Connection, paths: Sequence[str], headers: dict[str, str]
) -> dict[str, Response]:
    """Return the pages whose prefetch the node has not declined."""
    responses = await connection.get_all(paths, headers | _PREFETCH)
    return {path: response for path, response in responses.items() if response.is_ok}
