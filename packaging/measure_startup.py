"""Measures the single binary's size and startup times for docs/benchmarks/distribution.md.

Results are medians on loopback, with private data and cache directories. The start time of bare
Python is measured too, to show how busy the host was.

    python packaging/measure_startup.py dist/neurocache
"""

from __future__ import annotations

import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent.parent))

from neuro.testbed.port_reservation import reserve_ports
from neuro.util.linux_process import list_children

RUN_COUNT = 9
START_COUNT = 3
DEADLINE_S = 120.0


def time_runs(command: list[str], environment: dict[str, str]) -> str:
    """Run `command` several times, and format its median wall-clock and CPU times."""
    clock, processor = list[float](), list[float]()
    for _ in range(RUN_COUNT):
        before, started = used_s(), time.perf_counter()
        subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)
        clock.append(time.perf_counter() - started)
        processor.append(used_s() - before)
    shown = [f"{statistics.median(times) * 1_000:.0f} ms" for times in (clock, processor)]
    return " | ".join(shown)


def used_s() -> float:
    """Return the total CPU seconds used by child processes that have exited."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def time_ready(program: str, args: list[str], environment: dict[str, str]) -> str:
    """Start and stop a node several times, and format the median time until it logs `ready`."""
    clock, processor = list[float](), list[float]()
    command = [program, "serve", "--set", "log.format=json", *args]
    for _ in range(START_COUNT):
        started = time.perf_counter()
        with subprocess.Popen(command, env=environment, stderr=subprocess.PIPE, text=True) as node:
            assert node.stderr is not None
            for line in node.stderr:
                if '"ready"' in line:
                    break
            clock.append(time.perf_counter() - started)
            ticks = 0
            for pid in (node.pid, *list_children(node.pid)):
                stat = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
                ticks += sum(map(int, stat[11:13]))
            processor.append(ticks / os.sysconf("SC_CLK_TCK"))
            node.terminate()
            node.stderr.read()
    shown = [f"{statistics.median(times) * 1_000:.0f} ms" for times in (clock, processor)]
    return " | ".join(shown)


def measure(program: str) -> dict[str, str]:
    """Measure `program`, and return the formatted results by row name."""
    edge, admin, client, raft = reserve_ports(4)
    with tempfile.TemporaryDirectory() as folder:
        environment = {**os.environ, "NEUROCACHE_CACHE_DIR": f"{folder}/cache"}
        environment["NEUROCACHE_ENDPOINTS"] = f"127.0.0.1:{client}"
        rows = {"file": f"{Path(program).stat().st_size / 1e6:.0f} MB | "}
        started, before = time.perf_counter(), used_s()
        subprocess.run([program, "--version"], env=environment, check=True, capture_output=True)
        first = (time.perf_counter() - started, used_s() - before)
        rows["first start, including unpacking"] = " | ".join(f"{taken:.1f} s" for taken in first)
        unpacked = sum(file.lstat().st_size for file in Path(folder, "cache").rglob("*"))
        rows["unpacked"] = f"{unpacked / 1e6:.0f} MB | "
        args = [f"--data={folder}/data", "--memory=64MiB", f"--edge=127.0.0.1:{edge}"]
        args += [f"--admin=127.0.0.1:{admin}", f"--client-bind=127.0.0.1:{client}"]
        args += [f"--raft-bind=127.0.0.1:{raft}"]
        rows["`serve` until it is ready"] = time_ready(program, args, environment)
        rows["`--help`"] = time_runs([program, "--help"], environment)
        with subprocess.Popen(
            [program, "serve", *args], env=environment, stderr=subprocess.DEVNULL
        ) as node:
            ctl_command = [program, "ctl"]
            deadline = time.monotonic() + DEADLINE_S
            while subprocess.run(
                [*ctl_command, "put", "k", "v"], env=environment, check=False
            ).returncode:
                assert time.monotonic() < deadline, "the node takes no write"
            rows["`ctl get k` on a live node"] = time_runs([*ctl_command, "get", "k"], environment)
            rows["`ctl put k v` on a live node"] = time_runs(
                [*ctl_command, "put", "k", "v"], environment
            )
            node.terminate()
    bare = [sys.executable, "-S", "-E", "-c", ""]
    rows["an empty Python interpreter, for comparison"] = time_runs(bare, dict(os.environ))
    rows["load average"] = f"{os.getloadavg()[0]:.1f} | "
    return rows


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: measure_startup.py PROGRAM")
    for name, figure in measure(str(Path(sys.argv[1]).resolve())).items():
        print(f"| {name} | {figure} |")
