"""Tests that acknowledged writes survive `kill -9` of a real process at random moments."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from neuro.kvstore.log import offline_recovery
from neuro.kvstore.log.filesystem_interface import RealDisk
from tests.support.repository import ROOT

LIVES = 6
ACKNOWLEDGED_MAX = 400


def run_once(directory: Path, random: Random) -> tuple[list[int], list[int]]:
    """Run the process once, and return what it recovered and what it acknowledged."""
    process = subprocess.Popen(
        [sys.executable, "-m", "tests.kvstore.member_process", str(directory), "16"],
        stdout=subprocess.PIPE,
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        text=True,
    )
    assert process.stdout is not None
    try:
        word, *numbers = process.stdout.readline().split()
        assert word == "ready"
        enough = random.randrange(1, ACKNOWLEDGED_MAX)
        lines = [process.stdout.readline() for _ in range(enough)]
    finally:
        process.kill()
    rest = process.stdout.read().splitlines(keepends=True)
    process.stdout.close()
    process.wait()
    acknowledged = [int(line) for line in (*lines, *rest) if line.endswith("\n")]
    return [int(number) for number in numbers], acknowledged


@pytest.mark.slow
def test_what_was_acknowledged_before_a_kill_is_there_after_it(tmp_path: Path) -> None:
    random = Random(7)
    directory = tmp_path / "data"
    promised: set[int] = set()
    for life in range(LIVES):
        remembered, acknowledged = run_once(directory, random)
        assert promised <= set(remembered), life
        assert len(remembered) == len(set(remembered))
        assert acknowledged
        promised |= set(remembered) | set(acknowledged)
    disk = RealDisk(directory)
    report = offline_recovery.verify(disk)
    disk.close()
    assert report.last_index >= len(promised)
    assert report.snapshot_index > 1
