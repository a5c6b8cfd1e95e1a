"""The demo origin: an HTTP server for the demo site, which generates a body for any other path.

Those bodies are derived from the path, so tests and benchmarks can verify a response byte for byte
without contacting the origin. Query parameters control the response:

    bytes=N     Body size (default: 256 bytes to 32 KiB, derived from the path).
    ttl=N       Cache-Control max-age in seconds (default: 1 hour); 0 sends `no-store`.
    tag=T       Surrogate-Key, in addition to the first path segment.
    delay=MS    Delay before the response.

A request with a matching If-None-Match gets a 304. `/_stats` returns the number of requests
received and body bytes sent, excluding its own.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import re
import time
import zlib
from functools import lru_cache
from typing import Final, cast
from urllib.parse import parse_qs, urlsplit

from neuro.testbed.demo.forms import FORM_PATHS, Forms, make_deploy_url
from neuro.testbed.demo.site import Resource, Site, find_resource

STATS_PATH: Final = "/_stats"
_TTL_S: Final = 3_600
_BYTES_MAX: Final = 256 << 20
_DELAY_MS_MAX: Final = 60_000
_REQUEST_BYTES_MAX: Final = 64 << 10
_SIZE_STEP: Final = 256
_HEADER: Final = re.compile(
    r"\r\n(content-length|cookie|host|if-none-match): *([^\r]+)", re.IGNORECASE
)
_CACHED_RESPONSES: Final = 4_096


def make_body(path: str, size_bytes: int) -> bytes:
    """Generate the deterministic body that the demo origin serves for `path`."""
    seed = hashlib.sha256(path.encode()).digest()
    return (seed * (size_bytes // len(seed) + 1))[:size_bytes]


def default_body_size(path: str) -> int:
    """Return the default body size for `path`: 256 bytes to 32 KiB, biased toward small sizes."""
    number = zlib.crc32(path.encode())
    return _SIZE_STEP << (number % 8) if number % 3 else _SIZE_STEP << (number % 4)


@lru_cache(maxsize=_CACHED_RESPONSES)
def make_response(target: str) -> tuple[bytes, bytes, int]:
    """Build the response for a request target, as (message head, body, delay in milliseconds)."""
    parts = urlsplit(target)
    query = {name: values[-1] for name, values in parse_qs(parts.query).items()}
    size = min(_read_number(query.get("bytes"), default_body_size(parts.path)), _BYTES_MAX)
    ttl_s = _read_number(query.get("ttl"), _TTL_S)
    tags = [parts.path.strip("/").partition("/")[0] or "root"]
    if "tag" in query:
        tags.append(query["tag"])
    policy = f"public, max-age={ttl_s}" if ttl_s else "no-store"
    delay_ms = min(_read_number(query.get("delay"), 0), _DELAY_MS_MAX)
    body = make_body(parts.path, size)
    return _encode(Resource(body, "application/octet-stream", policy, delay_ms), tags)


def _encode(resource: Resource, tags: list[str]) -> tuple[bytes, bytes, int]:
    body = resource.body
    lines = [
        f"HTTP/1.1 {resource.status} {resource.status.phrase}",
        *resource.headers,
        f"Content-Type: {resource.media_type}",
        f"Content-Length: {len(body)}",
        f"Cache-Control: {resource.cache_control}",
        f'ETag: "{zlib.crc32(body):08x}"',
        f"Surrogate-Key: {' '.join(tags)}",
    ]
    head = ("\r\n".join(lines) + "\r\n\r\n").encode("latin-1", errors="replace")
    return head, body, resource.delay_ms


def _make_not_modified(head: bytes) -> bytes:
    """Turn the message head of a 200 response into a 304 by dropping the `Content-*` headers."""
    _, *lines = head.split(b"\r\n")
    kept = [line for line in lines if not line.startswith(b"Content-")]
    return b"\r\n".join((b"HTTP/1.1 304 Not Modified", *kept))


def _read_number(text: str | None, default: int) -> int:
    return int(text) if text is not None and text.isdecimal() and len(text) < 12 else default


class _Connection(asyncio.Protocol):
    """One client connection. It handles requests sequentially."""

    def __init__(self, origin: Origin) -> None:
        self._origin = origin
        self._data = b""
        self._transport: asyncio.Transport | None = None
        self._is_waiting = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Use `cast`, not `isinstance`: uvloop's transports have a different base class.
        self._transport = cast("asyncio.Transport", transport)

    def connection_lost(self, _: Exception | None) -> None:
        self._transport = None

    def data_received(self, data: bytes) -> None:
        self._data += data
        self._process_requests()

    def _process_requests(self) -> None:
        while self._transport is not None and not self._is_waiting:
            data, found, rest = self._data.partition(b"\r\n\r\n")
            head = data.decode("latin-1")
            headers = {name.lower(): value for name, value in _HEADER.findall(head)}
            length = _read_number(headers.get("content-length"), 0)
            if not found or len(rest) < length:
                if len(self._data) > _REQUEST_BYTES_MAX:
                    self._transport.close()
                return
            self._data = rest[length:]
            match head.partition("\r\n")[0].split(" "):
                case ["GET" | "HEAD" as method, target, _]:
                    self._respond(target, headers, is_head=method == "HEAD")
                case ["POST", target, _] if target in FORM_PATHS:
                    self._respond(target, headers, form=rest[:length].decode("latin-1"))
                case _:
                    self._send(b"HTTP/1.1 405 Method Not Allowed\r\nContent-Length: 0\r\n\r\n")

    def _respond(
        self,
        target: str,
        headers: dict[str, str],
        *,
        is_head: bool = False,
        form: str | None = None,
    ) -> None:
        if target == STATS_PATH:
            text = json.dumps(self._origin.stats()).encode()
            head = b"HTTP/1.1 200 OK\r\nCache-Control: no-store\r\nContent-Length: %d\r\n\r\n"
            self._send(head % len(text) + text)
            return
        self._origin.request_count += 1
        resource = (
            self._origin.forms.respond(target, headers.get("cookie", ""), form, time.time())
            if target in FORM_PATHS
            else find_resource(self._origin.site, target, time.time(), headers.get("host", ""))
        )
        etag = headers.get("if-none-match", "").removeprefix("W/").encode("latin-1")
        head, body, delay_ms = _encode(resource, ["site"]) if resource else make_response(target)
        if etag and b"\r\nETag: " + etag + b"\r\n" in head:
            head, is_head = _make_not_modified(head), True
        self._origin.body_bytes += 0 if is_head else len(body)
        data = head if is_head else head + body
        if not delay_ms:
            self._send(data)
            return
        self._is_waiting = True
        asyncio.get_running_loop().call_later(delay_ms / 1_000, self._respond_delayed, data)

    def _respond_delayed(self, data: bytes) -> None:
        self._is_waiting = False
        self._send(data)
        self._process_requests()

    def _send(self, data: bytes) -> None:
        if self._transport is not None:
            self._transport.write(data)


class Origin:
    """The demo origin server. It counts the requests and body bytes that reach it."""

    def __init__(self, port: int) -> None:
        self._port = port
        self.request_count = 0
        self.body_bytes = 0
        self.site = Site(make_deploy_url(port))
        self.forms = Forms(self.site)

    def stats(self) -> dict[str, int]:
        """Return the numbers of requests received and body bytes sent since startup."""
        return {"requests": self.request_count, "body_bytes": self.body_bytes}

    async def serve(self) -> None:
        """Serve HTTP on loopback until cancelled.

        Raises:
            OSError: The port is in use.
        """
        loop = asyncio.get_running_loop()
        server = await loop.create_server(lambda: _Connection(self), "127.0.0.1", self._port)
        async with server:
            with contextlib.suppress(asyncio.CancelledError):
                await server.serve_forever()
