"""A real edge with many clients, whose origin responds when the test allows it."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from neuro.config.sites.site_loader import read_sites
from tests.support.edge import Edge, Reply, poll_until, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

BROWSER = (b"User-Agent: Mozilla/5.0 (X11; Linux x86_64)", b"Accept: text/html,*/*;q=0.8")
_addresses = (f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}" for n in itertools.count(1))


class CrowdedSite:
    """Test site. `/hold` responds when the test releases it and `/page` at once. Only `/cached` is
    cacheable.
    """

    def __init__(self, edge: Edge, origin: ScriptedOrigin) -> None:
        self.edge, self.origin = edge, origin
        self.tasks: list[asyncio.Task[Reply]] = []
        self.held: list[asyncio.Event] = []
        origin.gives(b"/page", b"page", b"Cache-Control: no-store")
        origin.gives(b"/cached", b"cached", b"Cache-Control: max-age=600")

        @origin.on(b"/hold")
        async def hold(request: OriginRequest) -> None:
            self.held.append(event := asyncio.Event())
            await event.wait()
            await request.respond(b"held", b"Cache-Control: no-store")

    def start_request(
        self, target: bytes, *lines: bytes, client: str = "", method: bytes = b"GET"
    ) -> asyncio.Task[Reply]:
        """Start a request, from a new address unless `client` is given."""
        forwarded = b"X-Forwarded-For: " + (client or next(_addresses)).encode()
        body = b"form" if method == b"POST" else b""
        self.tasks.append(
            asyncio.create_task(self.edge.request(method, target, forwarded, *lines, body=body))
        )
        return self.tasks[-1]

    def browse(self, target: bytes, *lines: bytes, client: str = "") -> asyncio.Task[Reply]:
        return self.start_request(target, *BROWSER, *lines, client=client)

    async def hold(self, count: int) -> None:
        """Add `count` requests that stay in flight at the origin."""
        known = len(self.held)
        for _ in range(count):
            self.start_request(b"/hold?%d" % len(self.tasks))
        await poll_until(lambda: len(self.held) == known + count)

    def release_held(self) -> None:
        for event in self.held:
            event.set()

    async def close(self) -> None:
        self.release_held()
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


@contextlib.asynccontextmanager
async def open_crowded_site(
    origin: ScriptedOrigin, directory: Path, **tables: Any
) -> AsyncIterator[CrowdedSite]:
    """Run an edge whose site has these tables of `[[site]]`."""
    table = {"hosts": ["*"], "origins": ["http://localhost"], **tables}
    (rules,), faults = read_sites([table], lambda *_path: "", directory.joinpath)
    assert not faults
    async with (
        run_edge(
            origin.url,
            data_dir=directory,
            trusted_proxies=("127.0.0.1",),
            connections_max=8_192,
            rules=rules,
        ) as edge,
        contextlib.AsyncExitStack() as stack,
    ):
        site = CrowdedSite(edge, origin)
        stack.push_async_callback(site.close)
        yield site
