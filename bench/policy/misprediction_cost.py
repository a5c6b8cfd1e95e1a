"""Measures the cost of a bad predictor, and the CPU overhead of tuning.

Run `python -m bench.policy.misprediction_cost --traces DIR [--write]`. Public logs are replayed
through the simulated cache of `bench.prediction`, controlled by a node's tuning policy. `--write`
adds the results to docs/benchmarks/policy.md.

A client that waits for a miss costs 1, and each origin request costs 0.25, as with
`policy.origin_cost = "normal"`.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.policy import report
from bench.prediction import traces
from bench.prediction.next_request import client_hash
from bench.prediction.simulated_cache import Candidate, Cell, Method
from bench.results import PAGES, load_results, save_results
from neuro.config import load_config
from neuro.prefetch.predictors.online_predictor import Predictor
from neuro.prefetch.predictors.prefetch_budget import Budgets
from neuro.prefetch.predictors.refresh_ahead import RefreshTable
from neuro.server.node import Node
from neuro.tuning.core.controller import (
    WINDOW_REQUESTS,
    WINDOW_S,
    NodeStats,
    PolicySettings,
    TuningController,
)

WITH_CLOCK: Final = ("nasa", "epa", "cran")
REQUESTS_MAX: Final = 40_000
LIFETIME_S: Final = 300
CACHE_SHARE: Final = 0.1
ORIGIN_WORK: Final = 0.25
P_MIN: Final = 0.03
LIE: Final = 0.99
TURNS: Final = 2_000


class OverconfidentPredictor(RefreshTable):
    """A faulty predictor that claims that every object will be requested again."""

    def probability(self, cell: int) -> float:  # noqa: ARG002
        """Return the same high probability, regardless of past outcomes."""
        return LIE


class Variant(NamedTuple):
    """One cache configuration in the comparison."""

    name: str
    has_faulty_predictor: bool = False
    is_off: bool = False


VARIANTS: Final = (
    Variant("off", is_off=True),
    Variant("rule"),
    Variant("liar", has_faulty_predictor=True),
)


class GovernedCell(Cell):
    """A simulated cache whose prefetching is controlled by the tuning policy."""

    def __init__(self, variant: Variant, capacity_bytes: int, sizes: list[int]) -> None:
        super().__init__(Method(variant.name, 0.0, True, True), capacity_bytes, LIFETIME_S, sizes)
        self.variant = variant
        self.policy = TuningController(PolicySettings(origin_cost=f"{ORIGIN_WORK}"), 0)
        self.budget.ledger = self.policy.reward
        if variant.has_faulty_predictor:
            self._refresh = OverconfidentPredictor()
        if variant.is_off:
            off = {"refresh_threshold": "off", "prefetch_threshold": "off"}
            self.policy.knobs.change(off, [], 0)
        self._steer()

    def request(self, url: int, now_s: int) -> None:
        """Process one client request, then let the policy update."""
        super().request(url, now_s)
        counters = self.counters
        stats = NodeStats(counters.requests, counters.hits, counters.bytes)
        if self.policy.observe(stats, now_s, now_s):
            self._steer()

    def _steer(self) -> None:
        knobs = self.policy.knobs
        self.budget.floor = knobs["origin_cost"] / 2
        extra, wasted = knobs["extra_requests"] / 100, knobs["wasted_bytes"] / 100
        self.budget.set_budgets(Budgets(extra, wasted_bytes=wasted))
        self.budget.multipliers["refresh"] = knobs["refresh_threshold"]
        self.budget.multipliers["prefetch"] = knobs["prefetch_threshold"]

    @property
    def cost(self) -> float:
        """The mean cost per request, in units of one client wait."""
        counters = self.counters
        misses = counters.requests - counters.hits
        return (
            misses + ORIGIN_WORK * (misses + counters.fetched - counters.late)
        ) / counters.requests


def measure_harm(trace: traces.Trace) -> dict[str, Any]:
    """Replay a trace with each configuration, and return its cost."""
    requests = trace.requests[:REQUESTS_MAX]
    numbers: dict[str, int] = {}
    for request in requests:
        numbers.setdefault(request.url, len(numbers))
    sizes = [1] * len(numbers)
    for request in requests:
        sizes[numbers[request.url]] = request.size_bytes
    cells = [
        GovernedCell(variant, max(1, int(sum(sizes) * CACHE_SHARE)), sizes) for variant in VARIANTS
    ]
    predictor = Predictor()
    for request in requests:
        client = client_hash(request.client)
        for cell in cells:
            cell.request(numbers[request.url], request.at_s)
        predictor.observe(
            client, request.url, request.at_s, request.size_bytes, is_page=request.is_page
        )
        found = predictor.candidates(client, request.at_s, P_MIN)
        for cell in cells:
            offers = [
                Candidate(
                    numbers[each.url],
                    LIE if cell.variant.has_faulty_predictor else each.p,
                    each.size_bytes,
                )
                for each in found
            ]
            valued = [(cell.budget.benefit_ratio(each.p, each.size_bytes), each) for each in offers]
            cell.offer(sorted(valued, reverse=True), request.at_s)
        predictor.learn()
    return {
        "name": trace.name,
        "requests": len(requests),
        "costs": {cell.variant.name: round(cell.cost, 4) for cell in cells},
    }


def measure_window() -> float:
    """Return the CPU microseconds needed to close a window."""
    policy = TuningController(PolicySettings(), 0)
    began_s = time.thread_time()
    for window in range(1, TURNS + 1):
        stats = NodeStats(WINDOW_REQUESTS * window, 200 * window, 10**6 * window)
        policy.observe(stats, WINDOW_S * window, WINDOW_S * window)
    return (time.thread_time() - began_s) / TURNS * 1e6


async def measure_iteration() -> float:
    """Return the CPU microseconds of one tuning iteration in a node, when no window closes."""
    with tempfile.TemporaryDirectory() as directory:
        flags = {"--data": directory, "--memory": "16MiB", "--cluster": "false"}
        flags |= dict.fromkeys(("--edge", "--admin"), "127.0.0.1:0")
        loaded = load_config(flags, {}, directory=Path(directory))
        node = Node(loaded, lambda: loaded, log_records_dropped=lambda: 0)
        await node.start()
        try:
            policy = node.policy
            assert policy is not None
            began_s = time.thread_time()
            for _ in range(TURNS):
                policy.tick()
            return (time.thread_time() - began_s) / TURNS * 1e6
        finally:
            await node.stop(1_000)


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark from the command line and return the exit code."""
    parser = argparse.ArgumentParser(prog="bench.policy.misprediction_cost", description=__doc__)
    parser.add_argument("--traces", type=Path, help="directory with the public traces")
    parser.add_argument("--write", action="store_true", help="write docs/benchmarks/policy.md")
    options = parser.parse_args(arguments)
    found = [traces.generated()]
    if options.traces:
        found = [traces.load(name, options.traces) for name in WITH_CLOCK]
    harm = {
        "turn_us": round(asyncio.run(measure_iteration())),
        "window_us": round(measure_window()),
        "traces": [measure_harm(trace) for trace in found],
    }
    print("\n".join(report.render_harm(harm)))
    if options.write:
        measured = load_results("policy")
        if measured is None:
            sys.exit("no stored policy results: run `python -m bench.policy.run --write` first")
        save_results("policy", measured | {"harm": harm})
        (PAGES / "policy.md").write_text(report.render(measured | {"harm": harm}))
    return 0


if __name__ == "__main__":
    sys.exit(main())
