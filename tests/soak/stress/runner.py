"""Runs a workload: provides its origins and nodes, and checks the nodes when it ends."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import traceback
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.soak.stress.state import Run
from tests.support.cluster import Cluster
from tests.support.node_process import ServedNode, wait_until
from tests.support.program import SOURCES
from tests.support.purge_client import TOKEN
from tests.support.scripted_origin import Handler, ScriptedOrigin

_IDLE_BUFFER_BYTES_MAX = 1 << 20


@dataclass
class Workload(ABC):
    """Traffic, faults and the checks of the responses. Its fields are its command line options."""

    @abstractmethod
    async def drive(self, run: Run, setup: Setup) -> None:
        """Send the traffic. A failure is either raised or added to `run.failures`."""

    def make_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.new_event_loop()


class Setup:
    """The origins and nodes of one run. `stack` ends them."""

    def __init__(
        self, directory: Path, program: Sequence[str], stack: contextlib.AsyncExitStack
    ) -> None:
        self.directory, self.stack, self._program = directory, stack, program
        self.cluster: Cluster | None = None

    async def start_origin(
        self, handler: Handler | None, host: str = "127.0.0.1", **options: Any
    ) -> ScriptedOrigin:
        """Start an origin. The options are those of `asyncio.start_server`."""
        origin = ScriptedOrigin(is_recording=False, host=host)
        origin.default = handler
        await origin.start(**options)
        self.stack.push_async_callback(origin.wait_until_idle)
        self.stack.push_async_callback(origin.stop)
        return origin

    async def start_nodes(self, *args: str, count: int = 1, **options: Any) -> Cluster:
        """Start the nodes, and wait until they are ready. The options are those of `Cluster`."""
        options.setdefault("threads", 0)
        self.cluster = Cluster(self.directory, *args, count=count, program=self._program, **options)
        await asyncio.to_thread(self.stack.enter_context(self.cluster).start)
        return self.cluster

    def write_purge_token(self) -> tuple[str, str]:
        """Return the arguments that make a node accept `purge_client.TOKEN`."""
        (file := self.directory / "purge.token").touch(mode=0o600)
        file.write_text(TOKEN)
        return "--set", f"admin.purge_token_file={file}"


def run_workload(
    workload: Workload, seed: int, directory: Path, program: Sequence[str] = SOURCES
) -> Run:
    """Run a workload to its end or its first failure, and return the results."""
    run = Run(seed)

    async def drive() -> None:
        async with contextlib.AsyncExitStack() as stack:
            setup = Setup(directory, program, stack)
            await workload.drive(run, setup)
            nodes = setup.cluster.nodes.values() if setup.cluster else ()
            await asyncio.gather(*(asyncio.to_thread(_check_node, run, node) for node in nodes))

    try:
        with asyncio.Runner(loop_factory=workload.make_loop) as runner:
            runner.run(drive())
    except Exception as error:
        run.failures.append("".join(traceback.format_exception(error)))
    return run


def list_errors(node: ServedNode) -> list[str]:
    """Return the errors in a node's log. Faults of origins and peers are warnings at most."""
    lines = node.log_file.read_text(errors="replace").splitlines()
    crashes = [line for line in lines if "Traceback" in line or "panic" in line]
    return crashes + [str(line) for line in node.log() if line["level"] in ("error", "critical")]


def read_resident_bytes(node: ServedNode, kind: str = "RssAnon") -> int:
    """Return the worker's memory: `RssAnon` excludes the slab, and `VmRSS` includes it."""
    text = Path(f"/proc/{node.process.worker_pid}/status").read_text()
    return int(text.split(f"{kind}:")[1].split()[0]) * 1024


def _check_node(run: Run, node: ServedNode) -> None:
    """Check that the node frees its buffers, stops cleanly, and has not crashed in between."""
    if node.process.poll() is None:
        wait_until(lambda: node.read_metric("requests_in_flight") == 0, "all requests end")
        wait_until(
            lambda: node.read_metric("buffer_bytes") < _IDLE_BUFFER_BYTES_MAX, "buffers are freed"
        )
        node.signal(signal.SIGTERM)
    if status := node.wait():
        run.failures.append(f"the node exited with status {status}")
    run.failures += list_errors(node)
    if reloads := node.find_all("configuration reloaded"):
        run.counts["reloads"] = len(reloads)
