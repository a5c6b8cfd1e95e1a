"""A short run of the engine simulation. `make sim NAME=engine` runs many more seeds."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest

from tests.engine.sim.mutants import MUTANTS, Mutant
from tests.engine.sim.runner import PROTOCOLS, build, run_seed
from tests.support.repository import ROOT
from tests.support.seeds import choose_seed

REACHED = (
    *("HIT", "MISS", "COLLAPSED", "REVALIDATED", "STALE", "BYPASS"),
    *("HTTP/2 requests", "uploads", "tunnels", "multipart", "image", "peer responses"),
    *("purges", "prefetches", "slot-acquire", "allocation failures", "abandoned", "broken"),
    *("checked cold fetches", "expired responses"),
)
"""Counters that show that the workload still reaches each feature."""
FUZZED = ("frames", "responses", "stream resets", "origin requests", "closed by the node")
FUZZED_OVER_QUIC = ("HTTP/3 frames", "path challenges", "key updates", "retries", "0-RTT packets")


@pytest.fixture(scope="module")
def program() -> Path:
    return build("debug")


def check_seeds(
    program: Path, seeds: range, count: int, workload: str = "requests"
) -> Counter[str]:
    """Run the seeds, and the first two a second time. Return the sum of the counters."""
    totals: Counter[str] = Counter()
    for seed in seeds:
        result = run_seed(program, seed, count, workload=workload)
        assert not result.failure, result.describe_failure()
        if seed in seeds[:2]:
            assert run_seed(program, seed, count, workload=workload) == result
        totals.update(result.summary)
    return totals


@pytest.mark.slow
def test_short_runs_pass_and_repeat_exactly(program: Path) -> None:
    totals = check_seeds(program, range(1, 33), 250)
    assert not [name for name in REACHED if not totals[name]]


# As one test, the 80 seeds would exceed the time limit for a test on a busy host.
@pytest.mark.parametrize("usual_seed", [100, 120, 140, 160])
@pytest.mark.slow
def test_more_seeds_pass(program: Path, usual_seed: int) -> None:
    first = choose_seed(usual_seed)
    check_seeds(program, range(first, first + 20), 400)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@pytest.mark.slow
def test_fuzzed_connections_do_not_abort_the_node(program: Path, protocol: str) -> None:
    totals = check_seeds(program, range(1, 9), 40, protocol)
    expected = FUZZED if protocol == "http2" else (*FUZZED, *FUZZED_OVER_QUIC)
    assert not [name for name in expected if not totals[name]]


@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_mutant_applies_to_the_source(mutant: Mutant) -> None:
    assert mutant.name in mutant.apply((ROOT / "zig/src" / mutant.file).read_text())
