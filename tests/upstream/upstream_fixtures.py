"""Shared helpers that send requests to an origin the way the edge does."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any

from neuro import native
from neuro.engine.settings import OriginSettings, UpstreamTimeouts
from neuro.upstream.engine_request_bridge import Exchanges
from neuro.upstream.pool import OriginPool
from neuro.upstream.request import UpstreamRequest
from tests.engine.engine_driver import listen_settings

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Iterator

CALM = UpstreamTimeouts(20_000, 20_000, 20_000, idle_ms=5_000)
"""Long timeouts, because both ends share an event loop that may stall. Deadline tests shorten one.
"""


_running: list[Exchanges] = []


@contextlib.contextmanager
def run_engine() -> Iterator[None]:
    """Run an engine without clients that serves this event loop's origin pools."""
    slab, loop = native.Slab(16 << 20, object_bytes_max=1 << 20), asyncio.get_running_loop()
    engine = native.Engine(slab, listen_settings(port=0))
    exchanges = Exchanges(engine, listen_settings())

    def handle_events() -> None:
        for event in engine.poll(256):
            exchanges.handle_event(event)  # type: ignore[arg-type]

    loop.add_reader(engine.event_fd, handle_events)
    engine.start()
    _running.append(exchanges)
    try:
        yield
    finally:
        for pool in _running.pop().pools.values():
            pool.close()  # type: ignore[attr-defined]
        loop.remove_reader(engine.event_fd)
        engine.stop()
        slab.close()


def get_exchanges() -> Exchanges:
    return _running[-1]


def open_pool(settings: OriginSettings) -> OriginPool:
    return OriginPool(settings, _running[-1])


def make_pool(origin: Any, **options: Any) -> OriginPool:
    options.setdefault("timeouts", CALM)
    return open_pool(OriginSettings(url=origin.url, **options))


def read_counts(pool: OriginPool, *names: str) -> tuple[int, ...]:
    stats = pool.read_stats()
    return tuple(stats[name] for name in names)


def get(target: bytes = b"/", **options: Any) -> UpstreamRequest:
    return UpstreamRequest(b"GET", target, [(b"Host", b"o")], **options)


async def fetch(
    pool: OriginPool, request: UpstreamRequest | None = None
) -> tuple[int, bytes, bool]:
    response = await pool.fetch(request or get())
    body = b""
    while data := await response.read():
        body += data
    return response.head.status, body, response.is_clean


async def pieces(*parts: bytes) -> AsyncIterator[bytes]:
    for part in parts:
        yield part


OK = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"
