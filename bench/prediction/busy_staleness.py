"""Measures whether the staleness budget keeps its gain and its limit on busy nodes.

Real nodes with the default settings serve a synthetic site whose pages expire often and change
rarely. The reference is the product's simulator on the same requests, which has the same policies
and no limit on their work. docs/benchmarks/busy-site.md has the results.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import sys
import time
from bisect import bisect
from itertools import accumulate
from random import Random
from typing import Final

import uvloop

from bench.prediction.busy_site import KEPT_SHARE_MIN, Deployment, read_cpu_s, run_nodes
from neuro.learning.stale.change_history import PAGE
from neuro.learning.train.simulation.prediction_annotated_trace import Request, TraceObject, Traffic
from neuro.learning.train.simulation.scenario_simulation import Conditions, Scenario, Simulation
from neuro.learning.train.simulation.simulated_origin import BASELINE_LATENCY_S
from tests.learning.train.scenario_sampler import sample_times
from tests.support.program import SOURCES

PAGES: Final = 4_000
ZIPF_EXPONENT: Final = 0.8
TTL_S: Final = 8
VOLATILE_EVERY: Final = 50
CHANGE_S, VOLATILE_CHANGE_S = 1_000 * TTL_S, 3 * TTL_S
"""Mean time between the changes of an ordinary page, and of every 50th."""
_SLEEP_S_MIN: Final = 0.004


def make_scenario(rate: int, duration_s: int, one_in: int) -> Scenario:
    """Return independent requests at `rate` per second, and the changes of each page."""
    random = Random(1)
    weights = list(accumulate(rank**-ZIPF_EXPONENT for rank in range(1, PAGES + 1)))
    pages = random.choices(range(PAGES), cum_weights=weights, k=rate * duration_s)
    requests = [Request(1 + index / rate, page, False, ()) for index, page in enumerate(pages)]
    means_s = (
        CHANGE_S if (page + 1) % VOLATILE_EVERY else VOLATILE_CHANGE_S for page in range(PAGES)
    )
    changes = [tuple(sample_times(random, 0, duration_s + 1, mean_s)) for mean_s in means_s]
    objects = [TraceObject(f"/{page}.html", 800, PAGE) for page in range(PAGES)]
    conditions = {0: Conditions(one_in=one_in)}
    return Scenario("", Traffic(requests, objects), [TTL_S] * PAGES, changes, conditions)


class ChangingSite(Deployment):
    """A deployment whose responses carry the version of their page."""

    def __init__(self, scenario: Scenario) -> None:
        super().__init__({})
        self.start_s = 0.0
        self._changes = scenario.changes

    async def serve_origin(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Respond on one connection."""
        with (
            contextlib.closing(writer),
            contextlib.suppress(OSError, EOFError, asyncio.CancelledError),
        ):
            while True:
                target = (await reader.readuntil(b"\r\n\r\n")).split(b" ")[1]
                await asyncio.sleep(BASELINE_LATENCY_S)
                version = self._find_version(int(target.strip(b"/.html") or 0))
                writer.write(
                    "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: 800\r\n"
                    f"Cache-Control: max-age={TTL_S}\r\n\r\n{version:800}".encode()
                )

    async def request(self, page: int, client: int) -> None:
        """Request a page, and compare a stale response with the origin's version."""
        version = self._find_version(page)
        headers, body = await self._get(f"/{page}.html", client)
        # A response of a peer can reach this age by rounding, so the count is an upper bound.
        self.counts["outdated"] += int(headers.get("age", 0)) >= TTL_S and int(body) < version

    def _find_version(self, page: int) -> int:
        return bisect(self._changes[page] or (), time.monotonic() - self.start_s)


async def measure(scenario: Scenario, nodes: int, one_in: int) -> tuple[int, int, float]:
    """Return the stale and the outdated responses, and the CPU time of the nodes in seconds."""
    site = ChangingSite(scenario)
    async with await asyncio.start_server(site.serve_origin, "127.0.0.1", backlog=1_024) as server:
        port, budget = server.sockets[0].getsockname()[1], f"--set=policy.outdated_max=1/{one_in}"
        with run_nodes(port, nodes, SOURCES, budget, predicts=True) as cluster:
            site.edges = [node.edge for node in cluster.nodes.values()]
            pids = [node.process.pid for node in cluster.nodes.values()]
            await asyncio.sleep(3)
            site.start_s, before_s = time.monotonic(), sum(map(read_cpu_s, pids))
            async with asyncio.TaskGroup() as tasks:
                for client, (at_s, page, *_) in enumerate(scenario.traffic.requests):
                    if (ahead_s := site.start_s + at_s - time.monotonic()) > _SLEEP_S_MIN:
                        await asyncio.sleep(ahead_s)
                    tasks.create_task(site.request(page, client))
            cpu_s = sum(map(read_cpu_s, pids)) - before_s
            states = [node.get_json("/api/v1/policy")[1] for node in cluster.nodes.values()]
    stale = sum(state["stale"]["active"]["served_stale"] for state in states)
    return stale, site.counts["outdated"], cpu_s


def main() -> int:
    """Run the benchmark, and return 1 if the nodes lose too much gain or exceed the budget."""
    parser = argparse.ArgumentParser(prog="bench.prediction.busy_staleness", description=__doc__)
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--rate", type=int, default=1_000, help="requests per second")
    parser.add_argument("--seconds", type=int, default=60)
    parser.add_argument("--one-in", type=int, default=1_000, help="the staleness budget")
    options = parser.parse_args()
    scenario = make_scenario(options.rate, options.seconds, options.one_in)
    stale, outdated, cpu_s = uvloop.run(measure(scenario, options.nodes, options.one_in))
    simulation, count = Simulation(scenario), len(scenario.traffic.requests)
    for _ in range(scenario.window_count):
        simulation.step()
    expected = simulation.cache.budget.tally.served_stale
    print(
        f"served stale: {stale / count:.1%}, simulated: {expected / count:.1%}, "
        f"kept: {stale / max(1, expected):.0%}\n"
        f"outdated: {outdated}, simulated: {simulation.cache.counters.outdated}, "
        f"allowed: {count // options.one_in}\nCPU per request: {1e6 * cpu_s / count:.0f} µs"
    )
    return int(stale < KEPT_SHARE_MIN * expected or outdated > count // options.one_in)


if __name__ == "__main__":
    sys.exit(main())
