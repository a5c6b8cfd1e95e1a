"""Shared helpers that send requests to an origin the way health checks do."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING, Any

from neuro import native
from neuro.edge.origins.pool import OriginPool, Upstreams
from neuro.engine.settings import OriginSettings, UpstreamTimeouts
from neuro.telemetry.stat_declarations import read_counter
from tests.engine.engine_driver import listen_settings
from tests.support.scripted_origin import ScriptedOrigin

if TYPE_CHECKING:
    from collections.abc import Iterator

CALM = UpstreamTimeouts(20_000, 20_000, 20_000, idle_ms=5_000)
"""Long timeouts, because both ends share an event loop that may stall. Deadline tests shorten one.
"""


_running: list[Upstreams] = []


@contextlib.contextmanager
def run_engine() -> Iterator[None]:
    """Run an engine without clients that serves this event loop's origin pools."""
    slab, loop = native.Slab(16 << 20, object_bytes_max=1 << 20), asyncio.get_running_loop()
    engine = native.Engine(slab, listen_settings(port=0))
    upstreams = Upstreams(engine)

    def handle_events() -> None:
        for event in engine.poll(256):
            upstreams.handle_event(event)  # type: ignore[arg-type]

    loop.add_reader(engine.event_fd, handle_events)
    engine.start()
    _running.append(upstreams)
    try:
        yield
    finally:
        for pool in _running.pop().pools.values():
            pool.close()
        loop.remove_reader(engine.event_fd)
        engine.stop()
        slab.close()


def get_upstreams() -> Upstreams:
    return _running[-1]


def open_pool(settings: OriginSettings) -> OriginPool:
    return OriginPool(settings, _running[-1])


def make_pool(origin: ScriptedOrigin, **options: Any) -> OriginPool:
    options.setdefault("timeouts", CALM)
    return open_pool(OriginSettings(url=origin.url, **options))


def read_counts(pool: OriginPool, *names: str) -> tuple[int, ...]:
    stats = pool.read_stats()
    return tuple(read_counter(stats, name) for name in names)


async def fetch(pool: OriginPool) -> tuple[int, bytes]:
    with await pool.open(b"GET", b"/", [(b"Host", b"o")]) as response:
        body = b""
        while data := await response.read():
            body += data
        return response.status, body


OK = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello"
