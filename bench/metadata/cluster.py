"""Measures how quickly metadata propagates across ten node processes.

An initial set of entries is announced as fast as the cluster accepts it, and the rest at a fixed
rate by all nodes at once. The result is the time from the last announcement until every node has
every entry. Seven nodes are voters and the others learners, as in a large cluster.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import time
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro.testbed.port_reservation import reserve_ports

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROOT: Final = Path(__file__).resolve().parents[2]
VOTERS: Final = 7
DEADLINE_S: Final = 600.0
STOP_S: Final = 10.0
_POLL_S: Final = 0.02
SIZE_BYTES: Final = 20_000
EXPIRES_AT: Final = 2_000_000_000


@dataclass(frozen=True, slots=True)
class ClusterResult:
    """Results for the whole cluster. `resident_bytes` is the maximum over all nodes."""

    nodes: int
    entries: int
    preload_s: float
    load_per_s: int
    load_s: float
    converged_after_s: float
    resident_bytes: int
    table_bytes: int


class Node:
    """A member process, controlled with lines on its standard input and output."""

    def __init__(self, number: int, data: Path, peers: str) -> None:
        data.mkdir()
        command = [sys.executable, "-m", "bench.metadata.member", str(number), str(data), peers]
        self._process = subprocess.Popen(
            [*command, str(VOTERS)],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )

    def send(self, command: str) -> None:
        """Send one command line to the process."""
        if self._process.stdin is None:
            raise RuntimeError("a node without standard input")
        self._process.stdin.write(command + "\n")
        self._process.stdin.flush()

    def receive(self) -> dict[str, Any]:
        """Read the JSON response to the oldest pending command."""
        if self._process.stdout is None or not (line := self._process.stdout.readline()):
            raise RuntimeError("a node ended")
        response: dict[str, Any] = json.loads(line)
        return response

    def resident_bytes(self) -> int:
        """Return the process's resident set size in bytes."""
        status = Path(f"/proc/{self._process.pid}/status").read_text(encoding="ascii")
        line = next(each for each in status.splitlines() if each.startswith("VmRSS"))
        return int(line.split()[1]) * 1024

    def stop(self) -> None:
        """Stop the member process."""
        try:
            self._process.communicate(timeout=STOP_S)
        except (BrokenPipeError, subprocess.TimeoutExpired):
            self._process.kill()
            self._process.communicate()


@contextlib.contextmanager
def running_cluster(directory: Path, count: int) -> Iterator[list[Node]]:
    """Run a cluster of `count` member processes for the duration of the context."""
    peers = ",".join(
        f"{number}=127.0.0.1:{port}" for number, port in enumerate(reserve_ports(count), 1)
    )
    nodes = [Node(number, directory / str(number), peers) for number in range(1, count + 1)]
    try:
        yield nodes
    finally:
        for node in nodes:
            node.stop()


def query_all(nodes: list[Node], make_command: Callable[[int], str]) -> list[dict[str, Any]]:
    """Send a command to all nodes concurrently, and return their responses."""
    for number, node in enumerate(nodes):
        node.send(make_command(number))
    return [node.receive() for node in nodes]


def wait_for(nodes: list[Node], name: str, wanted: int) -> list[dict[str, Any]]:
    """Poll until every node reports the value `wanted` for the counter `name`."""
    until_s = time.monotonic() + DEADLINE_S
    while True:
        responses = query_all(nodes, lambda _: "count")
        if all(response[name] == wanted for response in responses):
            return responses
        if time.monotonic() > until_s:
            raise RuntimeError(f"not every node has {wanted} {name}: {responses}")
        time.sleep(_POLL_S)


def measure_cluster(
    directory: Path, *, nodes: int, entries: int, load_per_s: int, load_s: float
) -> ClusterResult:
    """Measure metadata propagation. `entries` and `load_per_s` are totals over all nodes."""
    loaded = int(load_per_s * load_s) // nodes
    preloaded = entries // nodes - loaded
    with running_cluster(directory, nodes) as fleet:
        wait_for(fleet, "nodes", nodes)

        def make_command(number: int, first: int, count: int, rate: int) -> str:
            first += number * (preloaded + loaded)
            return f"announce {first} {first + count} {rate}"

        began = time.monotonic()
        query_all(fleet, lambda number: make_command(number, 0, preloaded, 0))
        wait_for(fleet, "entries", preloaded * nodes)
        preload_s = time.monotonic() - began
        began = time.monotonic()
        query_all(
            fleet, lambda number: make_command(number, preloaded, loaded, load_per_s // nodes)
        )
        ended = time.monotonic()
        responses = wait_for(fleet, "entries", (preloaded + loaded) * nodes)
        converged = time.monotonic()
        return ClusterResult(
            nodes=nodes,
            entries=(preloaded + loaded) * nodes,
            preload_s=preload_s,
            load_per_s=load_per_s,
            load_s=ended - began,
            converged_after_s=converged - ended,
            resident_bytes=max(node.resident_bytes() for node in fleet),
            table_bytes=max(response["table_bytes"] for response in responses),
        )


# -- Synthetic objects for the metadata benchmarks.


def key_of(number: int) -> bytes:
    """Return a uniformly distributed key hash for the synthetic object `number`."""
    return blake2b(number.to_bytes(8, "big"), digest_size=16).digest()
