"""How many people are served while crawlers flood a slow origin: `make bench NAME=overload`.

The configuration comes from docs/guides/traffic/origin-overload.md, which also has the result.
All of 127.0.0.0/8 is local, so every request comes from a new address without a trusted proxy.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import ipaddress
import itertools
import math
import multiprocessing
import os
import random
import re
import statistics
import sys
import tempfile
import time
from concurrent.futures import Executor, ProcessPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.util.service import cancel_tasks
from tests.support.edge import Client, Reply
from tests.support.node_process import served
from tests.support.proof_of_work import solve
from tests.support.repository import ROOT
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Sequence

GUIDE: Final = ROOT / "docs" / "guides" / "traffic" / "origin-overload.md"
WORKERS: Final = 4
PAGE_S: Final = 0.2
CRAWLERS_PER_S: Final = 200
PEOPLE_PER_S: Final = 1.5
TIMEOUT_S: Final = 5.0
"""A person who has no page after this time counts as not served."""
SERVED_SHARE_MIN: Final = 0.95

_AGENT: Final = b"User-Agent: Mozilla/5.0 (X11; Linux x86_64)"
NAVIGATION: Final = (_AGENT, b"Accept: text/html", b"Sec-Fetch-Mode: navigate")
SCRIPT: Final = (_AGENT, b"Sec-Fetch-Mode: cors", b"Sec-Fetch-Site: same-origin")
"""The headers of a page's `fetch()`, which the challenge admits at a limited rate."""
_HEADER: Final = """\
| Configuration | People served within 5 s | Median wait | Crawler requests at the origin |
|---|---:|---:|---:|"""


@dataclass(frozen=True)
class Result:
    """The outcome of one flood."""

    waits_s: Sequence[float | None]
    """For each person, the time until the page arrived; None if it did not."""
    crawled_count: int
    crawler_count: int

    @property
    def served_s(self) -> list[float]:
        """The waits of the people who were served."""
        return [each for each in self.waits_s if each is not None]

    def render(self, title: str) -> str:
        """Return a row of the guide's table."""
        median = f"{statistics.median(self.served_s):.1f} s" if self.served_s else "-"
        people = f"{len(self.served_s)} of {len(self.waits_s)}"
        crawled = f"{self.crawled_count:,} of {self.crawler_count:,}"
        return f"| {title} | {people} | {median} | {crawled} |"


class Clients:
    """People and crawlers. Each requests one uncached page from a new address."""

    def __init__(self, port: int, solver: Executor, crawler_lines: Sequence[bytes]) -> None:
        self._port = port
        self._solver = solver
        self._crawler_lines = crawler_lines
        self._addresses = map(ipaddress.IPv4Address, itertools.count(0x7F01_0001))

    async def crawl(self) -> None:
        """Request a page without running its script."""
        address = str(next(self._addresses))
        await self._get(address, f"/crawler?{address}", self._crawler_lines)

    async def visit(self) -> float | None:
        """Open a page, and return the wait for the node's responses; None if there is no page.

        Solving the puzzle does not count, because all simulated people share one CPU core for it.
        """
        address = str(next(self._addresses))
        target = f"/person?{address}"
        reply, wait_s = await self._navigate(address, target)
        if reply is not None and (puzzle := reply.get(b"set-cookie")):
            cookie = await asyncio.wrap_future(self._solver.submit(solve, puzzle.decode()))
            reply, second_s = await self._navigate(address, target, b"Cookie: " + cookie.encode())
            wait_s += second_s
        is_served = reply is not None and reply.body == target.encode()
        return wait_s if is_served and wait_s <= TIMEOUT_S else None

    async def _navigate(
        self, address: str, target: str, *lines: bytes
    ) -> tuple[Reply | None, float]:
        reply, began_s = None, time.monotonic()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                reply = await self._get(address, target, (*NAVIGATION, *lines))
        return reply, time.monotonic() - began_s

    async def _get(self, address: str, target: str, lines: Sequence[bytes]) -> Reply:
        streams = await asyncio.open_connection("127.0.0.1", self._port, local_addr=(address, 0))
        with contextlib.closing(Client(*streams)) as client:
            client.send(b"GET", target.encode(), lines)
            return await client.read()


async def _arrive(per_s: float, seconds: float = math.inf) -> AsyncIterator[None]:
    """Yield at Poisson times."""
    rng, began_s, at_s = random.Random(1), time.monotonic(), 0.0
    while (at_s := at_s + rng.expovariate(per_s)) < seconds:
        await asyncio.sleep(began_s + at_s - time.monotonic())
        yield


async def _flood(clients: Clients, seconds: float) -> tuple[list[float | None], int]:
    """Crawl until the last person has finished. Return the waits and the crawler's requests."""

    async def send_people() -> list[float | None]:
        arrivals = _arrive(PEOPLE_PER_S, seconds)
        return await asyncio.gather(*[asyncio.create_task(clients.visit()) async for _ in arrivals])

    people = asyncio.create_task(send_people())
    crawlers = []
    async for _ in _arrive(CRAWLERS_PER_S):
        if people.done():
            break
        crawlers.append(asyncio.create_task(clients.crawl()))
    await cancel_tasks(*crawlers)
    return people.result(), len(crawlers)


async def _start_origin(is_over: asyncio.Event) -> ScriptedOrigin:
    """Start an origin that, like real applications, also finishes abandoned requests."""
    origin, workers = ScriptedOrigin(), asyncio.Semaphore(WORKERS)

    async def respond(request: OriginRequest) -> None:
        async with workers:
            if not is_over.is_set():
                await asyncio.sleep(PAGE_S)
        await request.respond(request.target, b"Cache-Control: max-age=600")

    origin.default = respond
    await origin.start(backlog=4_096)
    return origin


async def measure(
    rules: str, crawler_lines: Sequence[bytes], seconds: float, solver: Executor
) -> Result:
    """Flood a new node whose site has these settings."""
    is_over = asyncio.Event()
    origin = await _start_origin(is_over)
    with tempfile.TemporaryDirectory() as name:
        file = Path(name) / "site.toml"
        file.write_text(f'[[site]]\nhosts = ["*"]\norigins = ["{origin.url}"]\n{rules}')
        with served(Path(name), "--no-cluster", "--config", str(file)) as node:
            clients = Clients(node.edge.port, solver, crawler_lines)
            waits_s, crawler_count = await _flood(clients, seconds)
    is_over.set()
    # asyncio leaks a connection that it is still accepting when the server closes. The node has
    # exited, so a few iterations of the event loop accept the last ones.
    for _ in range(5):
        await asyncio.sleep(0)
    await origin.stop()
    await origin.wait_until_idle()
    crawled_count = sum(each.target.startswith(b"/crawler") for each in origin.requests)
    return Result(waits_s, crawled_count, crawler_count)


def read_guide() -> tuple[str, str]:
    """Return the guide's settings for the limit, and those for the challenge."""
    limit, challenge = re.findall(r"```toml\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    return re.sub(r"(?m)^(\[\[site\]\]|hosts =.*|origins =.*)\n", "", limit), challenge


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the guide's table. Return 1 if its configuration serves too few people."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=15, help="how long people arrive")
    seconds = parser.parse_args(arguments).seconds
    limit, challenge = read_guide()
    print(f"Measured on {time.strftime('%F')}, at a load average of {os.getloadavg()[0]:.1f}.\n")
    print(_HEADER)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as solver:

        def report(title: str, rules: str, crawler_lines: Sequence[bytes] = NAVIGATION) -> Result:
            result = asyncio.run(measure(rules, crawler_lines, seconds, solver))
            print(result.render(title), flush=True)
            return result

        report("Default settings", "")
        report("Limit", limit)
        guided = report("Limit and challenge", limit + challenge)
        report("The same, if the crawler imitates `fetch()`", limit + challenge, SCRIPT)
    return 0 if len(guided.served_s) >= SERVED_SHARE_MIN * len(guided.waits_s) else 1


if __name__ == "__main__":
    sys.exit(main())
