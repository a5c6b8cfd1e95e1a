"""Runs the control planes of hundreds of members against a real etcd, and kills a third of them.

A member is a node's `EtcdControlPlane` and `MemberMonitor`, with its own sockets. It has no cache,
so it applies a purge by decoding it. Three processes share the members. The exit code is 1 if a
survivor misses a purge or loses its lease, or a cost per member is twice that of the first cluster.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gc
import multiprocessing
import resource
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

import uvloop

from bench.cpu_time import cpu_time_us
from neuro.cluster.lifecycle.etcd_control_plane import EtcdControlPlane
from neuro.config import Config, load_config
from neuro.engine.cache.purge_rule import Purge, Selector, SelectorKind
from neuro.errors import NeuroCacheError
from neuro.features.purge.cluster_purge import APPLIED_WAIT_S
from neuro.server.lifecycle import GC_THRESHOLDS
from neuro.server.reports.member_monitor import MemberMonitor
from neuro.util.clock import SystemClock
from neuro.util.fd_limits import raise_limit
from neuro.util.tasks import wait_until
from tests.support.etcd_server import EtcdServer

PROCESS_COUNT: Final = 3
RECEIVER_COUNT: Final = 3
"""Members that receive the purges in turn."""
IDLE_S, PURGE_S, LOSS_S, SETTLE_S = 10, 20, 15, 120
COST_RATIO_MAX: Final = 2
HEADER: Final = """\
| Members | Idle: entries | CPU per member (ms/s) | Per member and purge: messages | CPU (µs) \
| etcd's CPU (µs) | Confirmed in time | Median (ms) | After the loss: confirmed in time \
| Applied by all survivors | Leases that they lost |
|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|"""
_NO_ORIGINS: Final[Any] = SimpleNamespace(
    down=(), confirmed_up=(), are_all_down=False, watch=lambda *_, **__: None
)


class Members:
    """The members of one process. The parent calls the public methods through a pipe."""

    def __init__(self) -> None:
        self._stack = contextlib.AsyncExitStack()
        self._controls: list[EtcdControlPlane] = []
        self._epochs: list[int] = []
        self._applied: list[set[bytes]] = []

    async def start(self, url: str, nodes: range) -> None:
        gc.set_threshold(*GC_THRESHOLDS)
        flags = dict.fromkeys(("--raft-bind", "--client-bind"), "127.0.0.1:0")
        flags["cluster.control_plane"] = url
        for node in nodes:
            await self._add(load_config(flags | {"--id": str(node)}, {}).config)

    async def _add(self, config: Config) -> None:
        control = await self._stack.enter_async_context(EtcdControlPlane(config))
        await self._stack.enter_async_context(
            MemberMonitor(config, control, _NO_ORIGINS, SystemClock(), find_reasons=tuple, dns=None)
        )
        self._controls.append(control)
        purges = control.plane.purges
        self._applied.append(applied := set())

        def apply() -> None:
            for purge in purges.replay(purges.position).purges:
                applied.add(purge.selectors[0].text)
                purges.mark_applied(purge.sequence)

        purges.watch_purges(apply)
        control.plane.watch_epoch(self._epochs.append)
        await wait_until(lambda: control.plane.own, SETTLE_S)

    async def settle(self, count: int) -> bool:
        """Wait until each member has the leases and health reports of exactly `count` members."""
        planes = [control.plane for control in self._controls]
        for _ in range(SETTLE_S):
            await asyncio.sleep(1)
            if all(len(each.list_leases()) == len(each.health.read()) == count for each in planes):
                return True
        return False

    async def count_messages(self) -> int:
        """Count what the members have sent and received: calls, requests and watch events."""
        total = 0
        for control in self._controls:
            etcd = control.describe()
            total += 2 * (control.plane.calls.count + etcd["requests"]) + etcd["revision"]
        return total

    async def count_lost_leases(self) -> int:
        return len(self._epochs) - len(self._controls)

    async def count_applied(self) -> int:
        """Count the distinct purges that all members of this process have applied."""
        return min(map(len, self._applied))

    async def purge(self, rate: float, seconds: int) -> list[tuple[int, float]]:
        """Purge at a fixed rate. Return the confirmations and the seconds of each purge."""
        started_s = time.monotonic()

        async def send(number: int) -> tuple[int, float]:
            await asyncio.sleep(number / rate)
            purges, applied_count = self._controls[number % RECEIVER_COUNT].plane.purges, 0
            selector = Selector(SelectorKind.TAG, b"%f-%d" % (started_s, number))
            with contextlib.suppress(NeuroCacheError):
                sequence = await purges.append(Purge(0, 0, False, "bench", (selector,)))
                applied_count = len((await purges.wait_applied(sequence, APPLIED_WAIT_S)).applied)
            return applied_count, time.monotonic() - started_s - number / rate

        return await asyncio.gather(*map(send, range(int(rate * seconds))))


def serve(pipe: Connection) -> None:
    async def run_commands() -> None:
        members = Members()
        while True:
            name, arguments = await asyncio.to_thread(pipe.recv)
            pipe.send(await getattr(members, name)(*arguments))

    uvloop.run(run_commands())


class Worker(NamedTuple):
    process: multiprocessing.Process
    pipe: Connection

    def call(self, name: str, *arguments: object) -> Any:
        self.pipe.send((name, arguments))
        return self.pipe.recv()


@contextlib.contextmanager
def run_cluster(count: int) -> Iterator[tuple[EtcdServer, list[Worker]]]:
    with contextlib.ExitStack() as stack:
        etcd = EtcdServer(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        stack.callback(etcd.kill)
        etcd.start()
        workers = []
        for first in range(1, PROCESS_COUNT + 1):
            pipe, other_end = multiprocessing.Pipe()
            (process := multiprocessing.Process(target=serve, args=(other_end,))).start()
            stack.callback(process.kill)
            other_end.close()
            workers.append(Worker(process, pipe))
            pipe.send(("start", (etcd.url, range(first, count + 1, PROCESS_COUNT))))
        for worker in workers:
            worker.pipe.recv()
        if not all(worker.call("settle", count) for worker in workers):
            sys.exit(f"the {count} members did not learn of each other")
        yield etcd, workers


def read_costs(etcd: EtcdServer, workers: list[Worker]) -> tuple[int, int, int]:
    """Return the messages, the members' CPU time and etcd's, in microseconds."""
    cpu_us = sum(cpu_time_us(worker.process.pid or 0) for worker in workers)
    return sum(worker.call("count_messages") for worker in workers), cpu_us, cpu_time_us(etcd.pid)


def run(count: int, rate: float) -> tuple[bool, float, float]:
    """Print one row. Return whether all went well, and the messages and CPU time per purge."""
    with run_cluster(count) as (etcd, workers):
        index, start = etcd.read_log_index(), read_costs(etcd, workers)
        time.sleep(IDLE_S)
        idle, idle_entries = read_costs(etcd, workers), etcd.read_log_index() - index
        purges = workers[-1].call("purge", rate, PURGE_S)
        pairs = zip(read_costs(etcd, workers), idle, strict=True)
        messages, cpu_us, etcd_us = ((new - old) / count / len(purges) for new, old in pairs)
        workers.pop(0).process.kill()
        survivor_count = count - len(range(1, count + 1, PROCESS_COUNT))
        later = workers[-1].call("purge", rate, LOSS_S)
        is_settled = all(worker.call("settle", survivor_count) for worker in workers)
        lost_count = sum(worker.call("count_lost_leases") for worker in workers)
        applied_count = min(worker.call("count_applied") for worker in workers)
    sent_count = len(purges) + len(later)
    confirmed = sum(applied == count for applied, _ in purges)
    confirmed_later = sum(applied == survivor_count for applied, _ in later)
    print(
        f"| {count} | {idle_entries} | {(idle[1] - start[1]) / count / IDLE_S / 1_000:.2f} "
        f"| {messages:.1f} | {cpu_us:.0f} | {etcd_us:.0f} | {confirmed} of {len(purges)} "
        f"| {1_000 * statistics.median(seconds for _, seconds in purges):.0f} "
        f"| {confirmed_later} of {len(later)} | {applied_count} of {sent_count} | {lost_count} |",
        flush=True,
    )
    return applied_count == sent_count and is_settled and not lost_count, messages, cpu_us


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--members", type=int, nargs="+", default=[21, 100, 300])
    parser.add_argument("--rate", type=float, default=10, help="purges per second")
    args = parser.parse_args()
    raise_limit(resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    print(HEADER, flush=True)
    successes, *costs = zip(*(run(count, args.rate) for count in args.members), strict=True)
    return 0 if all(successes) and all(max(c) <= COST_RATIO_MAX * c[0] for c in costs) else 1


if __name__ == "__main__":
    sys.exit(main())
