"""Demo traffic for the dashboard's tests and screenshots: a small shop origin and its clients.

`python -m tests.operations.web.demo_traffic PORT...` sends requests to the nodes on these ports until Ctrl-C.
The origin listens on port 9000.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator

ORIGIN_PORT = 9000
WWW = "www.shop.example"
IMAGES = "img.shop.example"
PRODUCTS = 997
WORKERS = 6
_PAUSE_S = 0.15
_AGAIN_S = 0.5
_BROWSERS = (
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 Chrome/140.0.0.0 Safari/537.36",
    "Mozilla/5.0 (iPhone; CPU iPhone OS 18_6 like Mac OS X) AppleWebKit/605.1.15 Safari/604.1",
    "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0",
)
SCRAPER = "127.66.0.6"
"""Address of a client that requests the uncacheable search without pause."""


async def serve_shop(port: int) -> asyncio.Server:
    """Start an origin with pages, images, an uncacheable search and a dead link."""
    return await asyncio.start_server(_respond, "127.0.0.1", port)


async def _respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            path = head.split(b" ", 2)[1].decode("latin-1")
            await asyncio.sleep(random.uniform(0.01, 0.06))
            status, kept, kind, size = _describe(path)
            headers = f'Cache-Control: {kept}\r\nCache-Tag: shop\r\nETag: "1"\r\n'
            if b"if-none-match" in head.lower() and status == "200 OK":
                writer.write(f"HTTP/1.1 304 Not Modified\r\n{headers}\r\n".encode())
                continue
            headers += f"Content-Type: {kind}\r\nContent-Length: {size}\r\n"
            writer.write(f"HTTP/1.1 {status}\r\n{headers}\r\n".encode() + b" " * size)
            await writer.drain()
    writer.close()


def _describe(path: str) -> tuple[str, str, str, int]:
    """Status, Cache-Control, type and length of a page."""
    if path.startswith("/search"):
        return "200 OK", "no-store", "text/html", 4_000
    if path == "/old-page":
        return "404 Not Found", "max-age=5", "text/html", 200
    if path.startswith("/checkout"):
        return "200 OK", "private", "text/html", 3_000
    if path.startswith("/img/"):
        size = 20_000 + 997 * (len(path) * 37 % 90)
        return "200 OK", "max-age=86400", "image/webp", size
    if path.startswith("/assets/"):
        return "200 OK", "max-age=3600", f"text/{path.rpartition('.')[2]}", 30_000
    return "200 OK", "max-age=20", "text/html", 9_000


def wander() -> Iterator[tuple[str, str]]:
    """Yield the requests of one session, with skewed popularity and common sequences."""
    yield from ((WWW, path) for path in ("/", "/assets/app.css", "/assets/app.js"))
    if random.random() < 0.3:
        yield WWW, random.choice(("/sale", "/sale", "/old-page"))
    number = _choose_product()
    while random.random() < 0.85:
        if random.random() < 0.2:
            yield WWW, f"/search?q={number}"
        yield WWW, f"/product/{number}"
        yield IMAGES, f"/img/product-{number}.webp"
        is_led_on = random.random() < 0.7
        number = number * 3 % PRODUCTS + 1 if is_led_on else _choose_product()
    if random.random() < 0.1:
        yield WWW, "/checkout/cart"


def _choose_product() -> int:
    return int(random.paretovariate(0.9)) % PRODUCTS + 1


async def visit(ports: list[int], *, worker_count: int = WORKERS) -> None:
    """Send requests until cancelled."""
    async with asyncio.TaskGroup() as cluster:
        for index in range(worker_count):
            cluster.create_task(_browse(ports[index % len(ports)]))
        cluster.create_task(_browse(ports[0], is_scraper=True))


async def _browse(port: int, *, is_scraper: bool = False) -> None:
    """Run sessions in sequence, each from a different address."""
    while True:
        own = f"127.1.{random.randrange(256)}.{random.randrange(1, 255)}"
        agent, requests = random.choice(_BROWSERS), wander()
        if is_scraper:
            own, agent = SCRAPER, "python-requests/2.32"
            requests = ((WWW, f"/search?q={number}") for number in range(PRODUCTS))
        headers = f"User-Agent: {agent}\r\nAccept: text/html,*/*\r\n"
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(own, 0))
        except OSError:
            await asyncio.sleep(_AGAIN_S)
            continue
        with (
            contextlib.closing(writer),
            contextlib.suppress(OSError, asyncio.IncompleteReadError, ValueError),
        ):
            for host, path in requests:
                writer.write(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n".encode())
                head = (await reader.readuntil(b"\r\n\r\n")).lower()
                length = int(head.partition(b"content-length: ")[2].partition(b"\r\n")[0])
                await reader.readexactly(length)
                await asyncio.sleep(0 if is_scraper else random.expovariate(1 / _PAUSE_S))


async def _run(ports: list[int]) -> None:
    server = await serve_shop(ORIGIN_PORT)
    async with server:
        await visit(ports)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_run([int(word) for word in sys.argv[1:]]))
