"""Settings and clients for tests that trigger background requests."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from neuro.engine.cpu_budget import CpuBudget
from neuro.engine.settings import PredictionSettings
from neuro.features.learning.site_loads import SiteLoads
from tests.support.edge import Edge

if TYPE_CHECKING:
    import pytest

    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.cpu_budget import Load

CHROMIUM = (
    "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 "
    "Safari/537.36"
)
"""The `User-Agent` of a browser that gets speculation rules."""
AGENT = b"User-Agent: " + CHROMIUM.encode()
TTL_S = 1
GENEROUS = PredictionSettings()


async def request_many(edge: Edge, address: str, targets: list[bytes], rounds: int) -> None:
    """Pipeline all requests from one client on one connection."""
    reader, writer = await asyncio.open_connection(
        "127.0.0.1", edge.service.port, local_addr=(address, 0)
    )
    request = b"GET %b HTTP/1.1\r\nHost: site.test\r\n" + AGENT + b"\r\n\r\n"
    last = request.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n")

    async def read() -> None:
        while await reader.read(1 << 20):
            pass

    reading = asyncio.create_task(read())
    for _ in range(rounds):
        for target in targets:
            writer.write(request % target)
        await writer.drain()
    writer.write(last % targets[0])
    await reading
    writer.close()


OWN = (b"neurocache-purpose", b"prefetch")


async def refresh(edge: Edge, key: bytes) -> FetchResult:
    """Run a refresh-ahead request and return its outcome."""
    fetch = edge.prediction.fetcher.revalidate(key)
    assert fetch is not None
    return await asyncio.wait_for(fetch, 30)


def expire(edge: Edge, target: bytes) -> None:
    """End a cached object's TTL. With a TTL of 1 s instead, it could expire before it is stored."""
    pinned = edge.slab.acquire(b"http://site.test" + target, touch=False)
    assert pinned is not None
    ttl_s = pinned.expires - pinned.born
    pinned.refresh(pinned.born - ttl_s, pinned.born, 0, 0)
    pinned.release()


def set_load(edge: Edge, monkeypatch: pytest.MonkeyPatch, load: Load) -> None:
    """Fix the load of the node and of `site.test`, whatever CPU time learning takes."""
    monkeypatch.setattr(CpuBudget, "get_load", lambda _: load)
    monkeypatch.setattr(SiteLoads, "review", lambda *_: None)
    site = edge.prediction.predictor.loads.find_site(b"http://site.test/")
    site.level_max = load.level
