"""Short version of `bench/restart`: tens of kills, crashes and corrupt files."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Any

import pytest

from bench.restart.crash import run_crashes
from bench.restart.run import (
    CRASHES,
    KILLS,
    LIFE_MS_MAX,
    SPEED,
    main,
    measure_speed,
    read_tables,
    run_kills,
    to_page,
)
from neuro.native import Slab
from tests.support.seeds import choose_seed

pytestmark = pytest.mark.slow

SEED = choose_seed(1)


def test_nothing_wrong_is_served_after_random_kills(tmp_path: Path) -> None:
    report = run_kills(tmp_path, 30, SEED)
    assert report.restored > 0, f"seed {SEED}"


def test_kills_reach_stored_objects_on_a_slow_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def open_slowly(*args: Any, **options: Any) -> Slab:
        time.sleep(2 * LIFE_MS_MAX / 1_000)
        return Slab(*args, **options)

    monkeypatch.setattr("bench.restart.run.Slab", open_slowly)
    assert run_kills(tmp_path, 12, seed=1).restored > 0


def test_nothing_wrong_is_served_after_machine_crashes(tmp_path: Path) -> None:
    assert run_crashes(tmp_path, 12, SEED).images == 12


def test_corrupt_files_are_rejected_or_give_complete_objects(tmp_path: Path) -> None:
    assert run_crashes(tmp_path, 12, SEED, is_damaged=True).images == 12


def test_the_speed_of_a_restart_is_measured(tmp_path: Path) -> None:
    speed = measure_speed(tmp_path, 2_000)
    assert speed.objects == 2_000
    assert speed.first_hit_s > 0


def test_partial_run_keeps_the_other_results_in_the_report() -> None:
    page = to_page({KILLS: ["| kills | 9 |"], SPEED: ["| a | 1 |", "| b | 2 |"]})
    assert list(read_tables(page)) == [SPEED, KILLS]
    later = to_page(read_tables(page) | {SPEED: ["| a | 3 |"], CRASHES: ["| images | 4 |"]})
    assert "| b | 2 |" not in later
    assert [title in later for title in ("| a | 3 |", "| kills | 9 |", "| images | 4 |")] == [
        True
    ] * 3


def test_the_command_says_how_many_it_tried(tmp_path: Path) -> None:
    args = [
        "--kills",
        "1",
        "--crashes",
        "0",
        "--damaged",
        "0",
        "--objects",
        "100",
        "--rounds",
        "1",
    ]
    assert main([*args, "--directory", str(tmp_path), "--seed", str(SEED)]) == 0
