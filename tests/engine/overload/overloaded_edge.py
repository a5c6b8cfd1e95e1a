"""A real edge with an overloaded origin and a manually advanced clock."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from neuro.config.sites.site_loader import read_sites
from neuro.overload.admission import Admission, AdmissionController
from neuro.overload.waiting_page import WAITING_PAGE
from neuro.util.clock import SystemClock
from tests.support.edge import Edge, Reply, poll_until, run_edge
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

PAGE = WAITING_PAGE.sandbox_html
"""The waiting page for `BROWSER`, whose headers do not say which site has started a request."""
BROWSER = (b"User-Agent: Mozilla/5.0 (X11; Linux x86_64)", b"Accept: text/html,*/*;q=0.8")
_addresses = (f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}" for n in itertools.count(1))


class FrozenClock(SystemClock):
    """Frozen clock whose wall time starts at the real time, which the engine uses."""

    def __init__(self) -> None:
        self.passed_ms, self._begun_ms = 0, super().wall_ms()

    def monotonic_ms(self) -> int:
        return self.passed_ms

    def wall_ms(self) -> int:
        return self._begun_ms + self.passed_ms

    def pass_s(self, seconds: float) -> None:
        self.passed_ms += round(1_000 * seconds)


class OverloadedSite:
    """Test site. `/hold` responds when the test releases it and `/page` at once. Neither is
    cacheable.
    """

    def __init__(self, edge: Edge, origin: ScriptedOrigin, clock: FrozenClock) -> None:
        self.edge, self.origin, self.clock = edge, origin, clock
        self.controller: AdmissionController = edge.service.overload.get_controller(origin.url)
        self.tasks: list[asyncio.Task[Reply]] = []
        self.held: list[asyncio.Event] = []
        origin.gives(b"/page", b"page", b"Cache-Control: no-store")
        origin.gives(b"/cached", b"cached", b"Cache-Control: max-age=600")

        def record_response(admission: Admission, status: int, first_byte_s: float) -> None:
            """Replace the engine's measurement with one by the frozen clock."""
            first_byte_s = self.controller.limiter.now_s() - (admission.sent_s or 0)
            AdmissionController.record_response(self.controller, admission, status, first_byte_s)

        self.controller.record_response = record_response  # type: ignore[method-assign]

        @origin.on(b"/hold")
        async def hold(request: OriginRequest) -> None:
            self.held.append(event := asyncio.Event())
            await event.wait()
            await request.respond(b"held", b"Cache-Control: no-store")

    def start_request(
        self, target: bytes, *lines: bytes, client: str = "", method: bytes = b"GET"
    ) -> asyncio.Task[Reply]:
        """Start a request, from a new address unless `client` is given."""
        told = b"X-Forwarded-For: " + (client or next(_addresses)).encode()
        body = b"form" if method == b"POST" else b""
        self.tasks.append(
            asyncio.create_task(self.edge.request(method, target, told, *lines, body=body))
        )
        return self.tasks[-1]

    def browse(self, target: bytes, *lines: bytes, client: str = "") -> asyncio.Task[Reply]:
        return self.start_request(target, *BROWSER, *lines, client=client)

    def queue_all_requests(self) -> None:
        """Deny the engine direct slots, so that latencies are measured by the frozen clock."""
        for pool in self.edge.service._pools.values():
            pool.slots.direct_max = 0
            pool.slots.synchronize()

    def overload(self) -> None:
        """Report a normal second and then a slow, busy one, as the engine would."""
        limiter = self.controller.limiter
        limiter.baseline_latency_s = 0.2
        self.clock.pass_s(1)
        limiter.engine_in_flight = 50
        limiter.record_latency(10 * 1.0, 10)
        limiter.engine_in_flight = 0
        assert limiter.is_overloaded

    async def hold(self, count: int, client: str = "") -> None:
        """Add `count` requests that stay in flight at the origin."""
        known = len(self.held)
        for _ in range(count):
            self.start_request(b"/hold?%d" % len(self.tasks), client=client)
        await poll_until(lambda: len(self.held) == known + count)

    async def fill(self) -> None:
        """Overload the origin and occupy all its slots."""
        self.overload()
        await self.hold(self.controller.limiter.limit)

    async def wait_until_queued(self, task: asyncio.Task[Reply]) -> asyncio.Task[Reply]:
        """Wait until the request that was just started is queued."""
        count = self.controller.limiter.waiting_count
        await poll_until(lambda: self.controller.limiter.waiting_count > count or task.done())
        assert not task.done(), task.result()
        return task

    async def response_after(self, task: asyncio.Task[Reply], seconds: float) -> Reply:
        """Advance the clock by `seconds` and return the queued request's response."""
        await self.wait_until_queued(task)
        self.clock.pass_s(seconds + 0.001)
        return await task

    async def fetch_queue_cookie(self, client: str = "") -> bytes:
        """Return the queue cookie from the waiting page. This takes 1 s."""
        reply = await self.response_after(
            self.browse(b"/page?%d" % len(self.tasks), client=client), 1
        )
        return (reply.get(b"set-cookie") or b"").partition(b";")[0]

    async def make_returning_client(self, client: str) -> str:
        """Make `client` a returning client with three hits."""
        for _ in range(3):
            await self.browse(b"/cached", client=client)
        await poll_until(lambda: self.edge.service.overload.clients.is_returning(client))
        return client

    async def serve_all(self, *tasks: asyncio.Task[Reply]) -> list[bytes]:
        """Free one slot, and return the query strings of the requests in admission order."""
        known = len(self.origin.requests)
        next(event for event in self.held if not event.is_set()).set()
        assert [reply.status for reply in await asyncio.gather(*tasks)] == [200] * len(tasks)
        return [request.target.partition(b"?")[2] for request in self.origin.requests[known:]]

    async def close(self) -> None:
        for event in self.held:
            event.set()
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)


def read_site(directory: Path, **tables: Any) -> Any:
    site = {"hosts": ["*"], "origins": ["http://localhost"], **tables}
    sites, faults = read_sites([site], lambda *_path: "", directory.joinpath)
    assert not faults
    return sites[0]


@contextlib.asynccontextmanager
async def open_overloaded_site(
    origin: ScriptedOrigin, directory: Path, connections_max: int = 8_192, **tables: Any
) -> AsyncIterator[OverloadedSite]:
    """With these tables of `[[site]]`."""
    clock = FrozenClock()
    async with run_edge(
        origin.url,
        clock=clock,
        data_dir=directory,
        trusted_proxies=("127.0.0.1",),
        connections_max=connections_max,
        rules=read_site(directory, **tables),
    ) as edge:
        crowded = OverloadedSite(edge, origin, clock)
        try:
            yield crowded
        finally:
            await crowded.close()
