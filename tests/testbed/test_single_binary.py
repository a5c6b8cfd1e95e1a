"""Tests that the single binary can start, check, measure and stop a cluster."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support.program import find_single_binary

pytestmark = pytest.mark.slow

DEADLINE_S = 250.0


def test_single_binary_needs_no_other_files(tmp_path: Path) -> None:
    program = find_single_binary()
    environment = {"HOME": str(tmp_path), "PATH": "/nowhere", "LC_ALL": "C.UTF-8"}

    def run(*words: str) -> str:
        done = subprocess.run(
            [str(program), "test", *words],
            env=environment,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    try:
        run("start", "--auto-ports", "--memory", "16MiB")
        assert run("test").splitlines()[-1].startswith("PASS: ")
        words = ("--duration", "1", "--warmup", "0.2", "--target", "errors=0")
        assert run("bench", *words).splitlines()[-1] == "PASS"
    finally:
        run("stop", "--all")
    assert list((tmp_path / ".local/state/neurocache/clusters").iterdir()) == []
