"""Entry points of the testbed's helper processes, run as `neurocache test role NAME`.

Helpers are instances of this same program, so the single binary needs no other executables.
"""

from __future__ import annotations

import asyncio
import signal
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import uvloop

from neuro.testbed.cluster_state import ClusterLocation
from neuro.testbed.demo.origin import Origin
from neuro.testbed.detached_processes import ProcessId

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence


def run_role(args: Sequence[str]) -> int:
    """Run the helper named by `args[0]` until it finishes or is signaled, and return the exit code.

    Raises:
        OSError: A port is in use.
    """
    name, *rest = args
    if name == "origin":
        return _run_until_stopped(Origin(int(rest[0])).serve())
    if name == "demo":
        return _run_demo_helper(Path(rest[0]), *map(int, rest[1:]))
    if name == "monitor":
        from neuro.testbed.monitoring.monitor import run_monitor  # noqa: PLC0415 (imports most of the rest)
        from neuro.testbed.monitoring.prometheus_grafana import ToolPorts  # noqa: PLC0415

        directory = Path(rest[0])
        location = ClusterLocation(directory.name, directory.parent)
        tool_ports = ToolPorts(int(rest[3]), int(rest[4]))
        return _run_until_stopped(run_monitor(location, float(rest[1]), int(rest[2]), tool_ports))
    if name == "load":
        from neuro.testbed.load.worker import run_job  # noqa: PLC0415 (only this helper needs it)

        return _run_until_stopped(run_job(sys.stdin.buffer, sys.stdout))
    raise ValueError(name)


def _run_demo_helper(directory: Path, site_port: int, dashboard_port: int, *owner: int) -> int:
    from neuro.testbed.cluster import LocalCluster  # noqa: PLC0415 (imports most of the rest)
    from neuro.testbed.demo_cluster import Demo, locate_plain_cache  # noqa: PLC0415

    cluster = LocalCluster.open(ClusterLocation(directory.name, directory.parent))
    plain_cache = LocalCluster.open(locate_plain_cache(cluster.location))
    demo = Demo(cluster, plain_cache, site_port, dashboard_port)
    return _run_until_stopped(demo.run_helper(ProcessId(*owner)))


def _run_until_stopped(work: Coroutine[Any, Any, None]) -> int:
    async def run() -> None:
        task = asyncio.ensure_future(work)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, task.cancel)
        await asyncio.wait({task})
        if not task.cancelled() and (error := task.exception()) is not None:
            raise error

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run())
    return 0
