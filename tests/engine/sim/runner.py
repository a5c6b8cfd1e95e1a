"""Builds zig/sim.zig and runs it, with one process for each seed."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.engine.sim.sites import encode_input
from tests.support.repository import ROOT

if TYPE_CHECKING:
    from pathlib import Path

OUT = ROOT / "build" / "out"
PROTOCOLS = ("quic", "http3", "http2")
"""The workloads that fuzz a protocol. The other one is `requests`."""
COUNT_PER_SEED = {"requests": 4000} | dict.fromkeys(PROTOCOLS, 500)
"""The default number of requests, or of fuzzed connections."""


@dataclass(frozen=True)
class Result:
    """The outcome of one seed."""

    workload: str
    seed: int
    count: int
    summary: dict[str, int]
    """The trace hash and the counters of a run that has passed."""
    failure: str | None = None
    """The message of a run that has failed."""

    def describe_failure(self) -> str:
        """Return the failure and the command that replays it."""
        options = f"--workload {self.workload} --seed {self.seed} --count {self.count} --trace"
        command = f'make sim NAME=engine SIM_ARGS="{options}"'
        return f"seed {self.seed} failed: {self.failure}\nReplay it with: {command}"


def build(mode: str, sources: Path = ROOT / "zig", prefix: Path = OUT) -> Path:
    """Compile the simulation in the mode `debug` or `safe`, and return the program."""
    command = [sys.executable, "build/zig_build.py", "sim"]
    options = ["--build-file", str(sources / "build.zig"), "--prefix", str(prefix)]
    environment = os.environ | {"NEUROCACHE_ZIG_OPTIMIZE": mode}
    subprocess.run([*command, *options], cwd=ROOT, env=environment, check=True)
    return prefix / "bin" / f"sim-{mode}"


def run_seed(
    program: Path,
    seed: int,
    count: int | None = None,
    *,
    workload: str = "requests",
    mutant: str = "",
    trace: bool = False,
) -> Result:
    """Run one seed. With `trace`, its events and its failure go to standard error."""
    count = count or COUNT_PER_SEED[workload]
    done = subprocess.run(
        [program, workload, str(seed), str(count), *(["trace"] if trace else [])],
        input=encode_input(),
        stdout=subprocess.PIPE,
        stderr=None if trace else subprocess.PIPE,
        cwd=tempfile.gettempdir(),  # The engine creates and unlinks its spill files there.
        env={"MUTANT": mutant},
        check=False,
    )
    if done.returncode == 0:
        return Result(workload, seed, count, json.loads(done.stdout))
    message = (done.stderr or b"").decode(errors="replace").strip()
    return Result(
        workload, seed, count, {}, message or f"signal: {signal.strsignal(abs(done.returncode))}"
    )
