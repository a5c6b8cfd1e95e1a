"""Builds zig/sim.zig and runs it, with one process for each seed."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.engine.sim.sites import compile_sites
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

OUT = ROOT / "build" / "out"
REQUESTS_PER_SEED = 4000
TIMEOUT_S = 120
"""Ends an endless loop within one task. A seed takes about a second in a debug build."""


@dataclass(frozen=True)
class Result:
    """The outcome of one seed."""

    seed: int
    summary: dict[str, int]
    """The trace hash and the counters of a run that has passed."""
    failure: str | None = None
    """The message of a run that has failed."""

    def describe_failure(self) -> str:
        """Return the failure and the command that replays it."""
        command = f'make sim NAME=engine SIM_ARGS="--seed {self.seed} --trace"'
        return f"seed {self.seed} failed: {self.failure}\nReplay it with: {command}"


def build(mode: str, sources: Path = ROOT / "zig", prefix: Path = OUT) -> Path:
    """Compile the simulation in the mode `debug` or `safe`, and return the program."""
    command = ["env", f"NEUROCACHE_ZIG_OPTIMIZE={mode}", sys.executable, "build/zig_archive.py"]
    options = ["--build-file", str(sources / "build.zig"), "--prefix", str(prefix)]
    subprocess.run([*command, "sim", *options], cwd=ROOT, check=True)
    return prefix / "bin" / f"sim-{mode}"


def run_seed(program: Path, seed: int, *, mutant: str = "", trace: bool = False) -> Result:
    """Run one seed. With `trace`, its events and its failure go to standard error."""
    try:
        done = subprocess.run(
            [program, str(seed), str(REQUESTS_PER_SEED), *(["trace"] if trace else [])],
            input=compile_sites(),
            stdout=subprocess.PIPE,
            stderr=None if trace else subprocess.PIPE,
            cwd=tempfile.gettempdir(),  # The engine creates and unlinks its spill files there.
            env={"MUTANT": mutant},
            timeout=None if trace else TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return Result(seed, {}, f"no result after {TIMEOUT_S} s")
    if done.returncode == 0:
        return Result(seed, json.loads(done.stdout))
    message = (done.stderr or b"").decode(errors="replace").strip()
    return Result(seed, {}, message or f"exit status {done.returncode}")
