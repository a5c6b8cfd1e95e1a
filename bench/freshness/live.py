"""Checks that a real node keeps to its staleness budget: `python -m bench.freshness.live`.

It simulates one hour of a site whose pages change at known times, including a deploy and an
editor's purges. The traffic is sped up by `--pace` and sent to two nodes, one with a budget and one
without. Clients detect outdated responses from the bodies, independently of the nodes' own
counters.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import tempfile
import time
from bisect import bisect, insort
from collections import Counter
from itertools import accumulate
from pathlib import Path
from random import Random
from typing import Final

from bench.freshness.scenario_sampler import sample_times
from neuro.engine.http.dates import format_date
from tests.support.edge import Client, Reply
from tests.support.node_process import ServedNode, served
from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

HOUR_S: Final = 3_600
LIFETIME_S: Final = 300
REQUESTS_PER_S: Final = 5
PAGES: Final = 2_000
UNCHANGED_S: Final = 86_400
FRONT_UNCHANGED_S: Final = 600
DEPLOY_S: Final = 2_200
EDIT_EVERY_S: Final = 400
LATENCY_S: Final = 0.02
ONE_IN: Final = 1_000
TOLERANCE: Final = 1.5
_AGENT: Final = b"User-Agent: Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Firefox/140.0"


class Site:
    """The simulated origin. Times are simulated seconds. Odd-numbered pages have no validator."""

    def __init__(self, speed: int) -> None:
        self.origin = ScriptedOrigin()
        self.origin.on(b"/page")(self._respond)
        self.began_s = time.monotonic()
        self.speed = speed
        random = Random(1)
        means_s = [FRONT_UNCHANGED_S, *[UNCHANGED_S] * (PAGES - 1)]
        self.changes = [sorted([DEPLOY_S, *sample_times(random, 0, HOUR_S, s)]) for s in means_s]

    @property
    def now_s(self) -> float:
        return (time.monotonic() - self.began_s) * self.speed

    def current_version(self, page: int) -> int:
        return bisect(self.changes[page], self.now_s)

    async def _respond(self, request: OriginRequest) -> None:
        await asyncio.sleep(LATENCY_S)
        page = int(request.target.partition(b"?")[2])
        version = self.current_version(page)
        lines = [
            b"Cache-Control: max-age=%d" % (LIFETIME_S // self.speed),
            b"Content-Type: text/html",
        ]
        lines += [b"Date: " + format_date(int(time.time()))]
        lines += [] if page % 2 else [b'ETag: "%d"' % version]
        if request.get(b"if-none-match") == b'"%d"' % version:
            await request.respond(b"", *lines, status=b"304 Not Modified")
        else:
            await request.respond(b"%-500d" % version, *lines)


class Clients:
    """The simulated clients of one node."""

    def __init__(self, node: ServedNode, site: Site) -> None:
        self.node = node
        self.counts = Counter[str]()
        self._site = site
        self._idle: list[Client] = []

    async def visit(self, page: int) -> None:
        current = self._site.current_version(page)
        reply = await self._request(b"GET", page)
        is_expired = int(reply.get(b"age") or 0) >= LIFETIME_S // self._site.speed
        self.counts["requests"] += 1
        self.counts["at once"] += b"; hit" in reply.cache_status
        self.counts["outdated"] += is_expired and int(reply.body) < current

    async def purge_and_verify(self, page: int) -> None:
        current = self._site.current_version(page)
        await self._request(b"PURGE", page)
        self.counts["edits"] += 1
        self.counts["edits not seen"] += int((await self._request(b"GET", page)).body) < current

    def close(self) -> None:
        for client in self._idle:
            client.close()

    async def _request(self, method: bytes, page: int) -> Reply:
        edge = self.node.edge
        client = self._idle.pop(0) if self._idle else None
        client = client or Client(*await asyncio.open_connection(edge.host, edge.port))
        client.send(method, b"/page?%d" % page, [_AGENT])
        reply = await client.read()
        if reply.get(b"connection") == b"close":
            client.close()
        else:
            self._idle.append(client)
        return reply


async def simulate(site: Site, client_sets: list[Clients]) -> None:
    """Send the same sequence of requests to every node."""
    random = Random(2)
    shares = list(accumulate(rank**-0.9 for rank in range(1, PAGES + 1)))
    site.began_s, edit_s = time.monotonic(), EDIT_EVERY_S
    async with asyncio.TaskGroup() as tasks:
        for at_s in sample_times(random, 0, HOUR_S, 1 / REQUESTS_PER_S):
            await asyncio.sleep(max(0.0, at_s - site.now_s) / site.speed)
            page = random.choices(range(PAGES), cum_weights=shares)[0]
            if is_edit := at_s >= edit_s:
                edit_s += EDIT_EVERY_S
                insort(site.changes[page], site.now_s)
            for each in client_sets:
                tasks.create_task(each.purge_and_verify(page) if is_edit else each.visit(page))


async def measure(speed: int) -> bool:
    """Run the simulation, print the results, and return whether the guarantees held."""
    site = Site(speed)
    await site.origin.start()
    words = (
        "--origin",
        site.origin.url,
        "--set",
        "admin.purge_from=127.0.0.1",
    )
    with contextlib.ExitStack() as stack:
        client_sets = {}
        for allowed in ("off", f"1/{ONE_IN}"):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            node = stack.enter_context(
                served(directory, *words, "--set", f"policy.outdated_max={allowed}")
            )
            client_sets[allowed] = Clients(node, site)
            stack.callback(client_sets[allowed].close)
        await simulate(site, list(client_sets.values()))
        for allowed, each in client_sets.items():
            print(f"{allowed}: the clients count {dict(each.counts)}")
            print(f"  the node: {each.node.get_json('/api/v1/policy')[1]['stale']['budgets']}")
    await asyncio.sleep(10 * LATENCY_S)  # Let in-flight responses finish.
    await site.origin.stop()
    counts = client_sets[f"1/{ONE_IN}"].counts
    is_kept = counts["outdated"] <= TOLERANCE * counts["requests"] / ONE_IN
    return is_kept and not counts["edits not seen"]


def main(arguments: list[str] | None = None) -> int:
    """Run the check from the command line. Return 1 if a guarantee was violated."""
    parser = argparse.ArgumentParser(prog="bench.freshness.live", description=__doc__)
    parser.add_argument("--pace", type=int, default=30, help="replay speed; 1 takes an hour")
    return int(not asyncio.run(measure(parser.parse_args(arguments).pace)))


if __name__ == "__main__":
    sys.exit(main())
