"""Tests that each mutant still applies to the source and is caught by its recorded seed."""

from __future__ import annotations

import functools
import importlib.util
import subprocess
import sys
from collections.abc import Iterator
from multiprocessing.pool import Pool
from pathlib import Path

import pytest

from tests.kvstore.sim.mutants.catalogue import MUTANTS, Mutant
from tests.kvstore.sim.mutants.runner import hunt, open_grounds, plant
from tests.kvstore.sim.mutants.table import read_catches
from tests.kvstore.sim.simulation import Simulation
from tests.support.repository import ROOT

FURTHER_SEED_COUNT = 80
"""Seeds to try if a source change has shifted the random draws. Most mutants need one or two."""
every_bug = pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)


@pytest.mark.slow
@every_bug
def test_mutant_applies_to_the_source(mutant: Mutant) -> None:
    for edit in mutant.edits:
        spec = importlib.util.find_spec(edit.module)
        assert spec is not None
        assert spec.origin is not None
        source = Path(spec.origin).read_text(encoding="utf-8")
        compile(plant(source, edit), edit.module, "exec")


@pytest.fixture(scope="module")
def pool() -> Iterator[Pool]:
    with open_grounds(1) as pool:
        yield pool
        pool.close()
        pool.join()


@functools.cache
def find_violation(seed: int) -> str | None:
    return Simulation(seed, may_repair=False).run().violation


@pytest.mark.release
@every_bug
def test_mutant_is_caught(mutant: Mutant, pool: Pool) -> None:
    kept_seed, _ = read_catches().get(mutant.name, (0, ""))
    seed, _ = pool.apply(hunt, (mutant, kept_seed, FURTHER_SEED_COUNT))
    assert seed, f"find it a new seed: python -m tests.kvstore.sim.mutants {mutant.name!r} --write"
    assert not find_violation(seed), f"seed {seed} also fails without the mutant"


SHRINKING = """
from tests.kvstore.sim.mutants.catalogue import MUTANTS
from tests.kvstore.sim.mutants.runner import plant_here

plant_here(next(bug for bug in MUTANTS if bug.name == "a leader serves reads without a quorum").edits)

from tests.kvstore.sim.shrink import Search, describe

searches = (Search(seed) for seed in range(1, 100))
search = next(s for s in searches if s.report.violation and len(s.shape.strikes) >= 4)
before, caught_by = search.shape, search.report.violation
search.shrink()
assert search.report.violation == caught_by
assert set(search.shape.strikes) < set(before.strikes)
assert len(search.shape.strikes) <= len(before.strikes) // 2, search.shape.strikes
assert search.shape.swarm.client_count == 1
assert all(strike.fault in describe(search) for strike in search.shape.strikes)
"""


@pytest.mark.release
def test_shrinking_keeps_what_breaks_and_drops_the_rest() -> None:
    """Runs in a subprocess, because a mutant cannot be undone."""
    command = [sys.executable, "-c", SHRINKING]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
