"""Short runs of the lifecycle test in `tests.soak.sites`.

The seeds were chosen so that a few steps include all kinds of restarts, and several recoveries.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.soak.sites import run
from tests.support.seeds import choose_seed


@pytest.mark.slow
@pytest.mark.usefixtures("crashes_expected")
@pytest.mark.parametrize(("nodes", "steps", "seed"), [(1, 100, 413), (3, 50, 369)])
def test_random_changes_and_faults_cause_no_difference(
    tmp_path: Path, nodes: int, steps: int, seed: int
) -> None:
    seed = choose_seed(seed)
    assert not run(tmp_path, nodes=nodes, steps=steps, seed=seed).differences, f"seed {seed}"
