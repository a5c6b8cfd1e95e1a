"""The origin of the configuration benchmark. A segment of the path selects the kind of response.

It supports keep-alive, `If-None-Match` and single byte ranges. `GET /count` returns the number of
other requests so far. The port is plaintext on 127.0.0.1 and 127.0.0.3, and TLS on 127.0.0.2.

Usage: python origin.py PORT CERTIFICATE
"""

from __future__ import annotations

import asyncio
import random
import re
import ssl
import sys
from typing import Final, NamedTuple

PAGE_BYTES: Final = 12_288
PHOTO_BYTES: Final = 300_000
BIG_BYTES: Final = 2_000_000
STALE_AFTER_S: Final = 2
_PUBLIC: Final = "Cache-Control: public, max-age=3600\r\n"
_HTML: Final = "text/html; charset=utf-8"
_MEDIA_TYPES: Final = {"ts": "video/mp2t", "deb": "application/vnd.debian.binary-package"}
_RANGE: Final = re.compile(r"\r\nrange: bytes=(\d+)-(\d*)\r\n", re.IGNORECASE)
_ETAG: Final = '"bench"'


class Resource(NamedTuple):
    """The response for all paths that contain one segment."""

    body: bytes
    headers: str = _PUBLIC
    media_type: str = _HTML
    status: str = "200 OK"


def make_resources() -> dict[str, Resource]:
    """Return the resources by path segment. The page compresses about as well as real HTML."""
    rng = random.Random(1)
    words = ["".join(rng.choices("etaoinshrdlu", k=rng.randint(2, 9))) for _ in range(400)]
    page = "".join(
        f'<p><a href="/{rng.choice(words)}/">{" ".join(rng.choices(words, k=8))}</a></p>\n'
        for _ in range(300)
    ).encode()[:PAGE_BYTES]
    stale = f"Cache-Control: public, max-age={STALE_AFTER_S}, stale-while-revalidate=3600\r\n"
    return {
        "page": Resource(page),
        "swr": Resource(page, stale),
        "tagged": Resource(page, f"{_PUBLIC}Surrogate-Key: post-7 home\r\n"),
        "cart": Resource(page, "Cache-Control: no-store\r\nSet-Cookie: cart=1; Path=/\r\n"),
        "account": Resource(page, "Cache-Control: private, no-cache\r\n"),
        "gone": Resource(b"<h1>Not found</h1>", status="404 Not Found"),
        "photo": Resource(rng.randbytes(PHOTO_BYTES), media_type="image/jpeg"),
        "big": Resource(rng.randbytes(BIG_BYTES), media_type="image/jpeg"),
    }


class Origin:
    """The request handler and its request counter."""

    def __init__(self) -> None:
        self._resources = make_resources()
        self._count = 0

    def respond(self, head: str) -> bytes:
        """Return the complete response to a request head."""
        path = head.split(" ", 2)[1].partition("?")[0]
        if path == "/count":
            return b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n%12d" % self._count
        self._count += 1
        segment = next((each for each in path.split("/") if each in self._resources), "gone")
        body, headers, media_type, status = self._resources[segment]
        media_type = _MEDIA_TYPES.get(path.rpartition(".")[2], media_type)
        if media_type == _HTML:
            reads_session = path.startswith(("/django/", "/wiki/"))
            headers += f"Vary: {'Cookie, ' * reads_session}Accept-Encoding\r\n"
        if status == "200 OK":
            headers += f"ETag: {_ETAG}\r\nAccept-Ranges: bytes\r\n"
            if f"\r\nif-none-match: {_ETAG}" in head.lower():
                return f"HTTP/1.1 304 Not Modified\r\n{headers}\r\n".encode()
            if found := _RANGE.search(head):
                first, last = int(found[1]), min(int(found[2] or len(body)), len(body) - 1)
                headers += f"Content-Range: bytes {first}-{last}/{len(body)}\r\n"
                body, status = body[first : last + 1], "206 Partial Content"
        headers += f"Content-Type: {media_type}\r\nContent-Length: {len(body)}\r\n"
        return f"HTTP/1.1 {status}\r\n{headers}\r\n".encode() + body

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection until the cache closes it."""
        try:
            while True:
                writer.write(self.respond((await reader.readuntil(b"\r\n\r\n")).decode("latin-1")))
                await writer.drain()
        except asyncio.IncompleteReadError, OSError:
            pass
        finally:
            writer.close()


async def main(port: int, certificate: str) -> None:
    """Listen on loopback until killed."""
    origin, context = Origin(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    async with (
        await asyncio.start_server(origin.serve, "127.0.0.2", port, ssl=context),
        await asyncio.start_server(origin.serve, ["127.0.0.3", "127.0.0.1"], port) as plain,
    ):
        await plain.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1]), sys.argv[2]))
