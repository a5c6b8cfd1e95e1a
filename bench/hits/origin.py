"""The origin server for all caches in the hit benchmark. It never runs on the measured core.

- `GET /<size>[?delay=<ms>...]` returns `size` bytes after the delay, cacheable for 1 hour.
- `GET /count` returns the number of bodies requested, to verify that a run had only hits.
- `GET /events?delay=<ms>` streams the monotonic clock at that interval, indefinitely.

Usage: python origin.py PORT
"""

from __future__ import annotations

import asyncio
import sys
import time
from urllib.parse import parse_qs, urlsplit

_state = {"count": 0}


async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Serve one keep-alive connection until the cache closes it."""
    try:
        while True:
            head = await reader.readuntil(b"\r\n\r\n")
            target = urlsplit(head.split(b" ", 2)[1].decode())
            delay_ms = int(parse_qs(target.query).get("delay", ["0"])[0])
            if target.path == "/events":
                await send_events(writer, delay_ms)
            if target.path == "/count":
                body = str(_state["count"]).encode()
                fields = "Cache-Control: no-store\r\n"
            else:
                _state["count"] += 1
                if delay_ms:
                    await asyncio.sleep(delay_ms / 1000)
                body = b"x" * int(target.path.strip("/") or 0)
                fields = 'Cache-Control: max-age=3600\r\nETag: "bench"\r\n'
            head_text = (
                "HTTP/1.1 200 OK\r\nContent-Type: application/octet-stream\r\n"
                f"{fields}Content-Length: {len(body)}\r\n\r\n"
            )
            writer.write(head_text.encode() + body)
            await writer.drain()
    except (asyncio.IncompleteReadError, ConnectionError):
        pass
    finally:
        writer.close()


async def send_events(writer: asyncio.StreamWriter, delay_ms: int) -> None:
    """Stream timestamp events every `delay_ms` until the connection closes."""
    writer.write(
        b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nCache-Control: no-store\r\n\r\n"
    )
    while True:
        writer.write(b"data: %d\n\n" % time.monotonic_ns())
        await writer.drain()
        await asyncio.sleep(delay_ms / 1000)


async def main(port: int) -> None:
    """Listen on loopback until killed."""
    server = await asyncio.start_server(handle_connection, "127.0.0.1", port, backlog=4096)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(int(sys.argv[1])))
