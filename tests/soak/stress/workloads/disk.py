"""A cache ten times the size of memory, with kills. Needs root for a cgroup."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Final

from tests.engine.disk import kernel
from tests.engine.disk.cgroup import MemoryCgroup, cgroup_skip_reason, limit_memory
from tests.soak.stress.runner import Setup, Workload, list_errors
from tests.soak.stress.state import Run
from tests.soak.stress.workloads.disk_client import BROKEN, CheckingClient
from tests.soak.stress.workloads.disk_site import MIB, PICTURE, File, Site
from tests.support.cluster import Cluster
from tests.support.node_process import wait_until
from tests.support.recording_origin import RecordingOrigin

CLIENTS: Final = 16
FILLERS: Final = 4
_THREADS: Final = {"serving threads": "nc-edge", "event loop": None}


@dataclass
class Disk(Workload):
    """Fill a cache that exceeds the node's memory, then load and kill the node.

    The node runs in a cgroup of `memory_mib`. It is filled until it evicts, and then gets
    `requests` at `rate` per second. Every byte is checked. After each of the `kills`, its file is
    dropped from the page cache, and a hit must follow within `first_hit_s_max`, unless that is 0.
    Only a kill may break a request or end the process.
    """

    requests: int = 72_000
    rate: float = 20.0
    cache_mib: int = 20 << 10
    memory_mib: int = 2 << 10
    kills: int = 4
    first_hit_s_max: float = 0.0

    async def drive(self, run: Run, setup: Setup) -> None:
        why = cgroup_skip_reason()
        assert not why, why
        group = setup.stack.enter_context(limit_memory(self.memory_mib * MIB))
        # The origin and the clients use threads, so that large bodies do not delay other requests.
        origin = setup.stack.enter_context(RecordingOrigin())
        cluster = await setup.start_nodes(
            *("--origin", origin.url, "--no-cluster", "--cache-size", f"{self.cache_mib}MiB"),
            *setup.write_purge_token(),
            origin=origin,
            memory="",
            launcher=group.launcher,
        )
        await asyncio.to_thread(_Traffic(self, run, cluster, group).send)


class _Traffic:
    """The site and the clients of one run, and the kills between their requests."""

    def __init__(self, options: Disk, run: Run, cluster: Cluster, group: MemoryCgroup) -> None:
        self._options, self._run, self._cluster, self._group = options, run, cluster, group
        self._site = Site(options.cache_mib * MIB, run.number)
        self._origin, self.node = cluster.origin, cluster.nodes[1]
        self._origin.default, self._edge = self._site.respond, self.node.edge
        self._visitors = [
            CheckingClient(self._site, self._edge, run.number + n) for n in range(CLIENTS)
        ]
        self._is_up, self._is_over = threading.Event(), threading.Event()
        self._kill_count = 0
        self._errors: list[Exception] = []
        self._first_hits_s: list[float] = []
        self._faults: Counter[str] = Counter()
        self._faults_seen: dict[str, int] = {}
        self._begun_s = time.monotonic()

    def send(self) -> None:
        self._fill()
        self._is_up.set()
        with ThreadPoolExecutor(CLIENTS) as clients:
            try:
                for number in range(CLIENTS):
                    clients.submit(self._visit, number)
                self._watch()
            finally:
                self._is_over.set()
                self._is_up.set()
        self._check()
        for visitor in self._visitors:
            self._run.counts.update(visitor.counts)
        first_hit_s = max(self._first_hits_s, default=0)
        self._run.counts["slowest first hit in ms"] = int(1_000 * first_hit_s)
        assert first_hit_s <= (self._options.first_hit_s_max or first_hit_s), "a late first hit"

    def _fill(self) -> None:
        files = [file for files in self._site.files.values() for file in files]
        self._run.shuffle(files)

        def read(visitor: CheckingClient, some: list[File]) -> None:
            for file in some:
                visitor.read(file, 0, file.length)
            visitor.close()

        self._count_faults()
        with ThreadPoolExecutor(FILLERS) as clients:
            for tenth in range(10):
                shares = [files[tenth::10][n::FILLERS] for n in range(FILLERS)]
                list(clients.map(read, self._visitors, shares))
                self._check()
                self._print(f"filling: {self._describe()}")
        assert self._read_metric("evictions_total"), "the cache has evicted nothing: it is not full"
        self._faults.clear()
        for visitor in self._visitors:
            visitor.counts.clear()
        self._print("the cache is full; resetting the clock and the counters")
        self._begun_s = time.monotonic()

    def _visit(self, number: int) -> None:
        visitor, period_s = self._visitors[number], CLIENTS / self._options.rate
        due_s, life = time.monotonic() + period_s * number / CLIENTS, 0
        with contextlib.closing(visitor):
            while not self._is_over.wait(max(0.0, due_s - time.monotonic())):
                # In this order: a kill takes `_is_up` away before it counts.
                kill_count = self._kill_count
                if not self._is_up.is_set():
                    self._is_up.wait()
                    due_s = time.monotonic() + period_s * number / CLIENTS
                    continue
                if life != kill_count:
                    life = kill_count
                    visitor.close()
                due_s = max(due_s, time.monotonic() - period_s) + period_s
                try:
                    visitor.visit()
                except Exception as error:
                    if not isinstance(error, BROKEN) or life == self._kill_count:
                        self._errors.append(error)
                        self._is_over.set()
                    visitor.counts["cut by kills"] += 1

    def _watch(self) -> None:
        """Kill the node after equal shares of the requests, and print progress once a minute."""
        lives = self._options.kills + 1
        for life in range(lives):
            if life:
                self._kill_and_start()
            goal, report_s = self._options.requests * (life + 1) // lives, time.monotonic() + 60
            while sum(visitor.counts["requests"] for visitor in self._visitors) < goal:
                self._is_over.wait(0.2)
                self._check()
                if time.monotonic() > report_s:
                    report_s += 60
                    self._print(self._describe())
            self._print(self._describe())
            if life:
                wait_until(lambda: self.node.find("cache restored"), "the scan ends")
                self._print(f"after the kill: {self.node.find('cache restored')}")

    def _kill_and_start(self) -> None:
        held = self._read_metric('cache_objects{state="live"}')
        self._count_faults()
        self._is_up.clear()
        self._kill_count += 1
        killed_s = time.monotonic()
        self.node.signal(signal.SIGKILL)
        assert self.node.wait() == -signal.SIGKILL, "the node had ended by itself"
        ending_s = time.monotonic() - killed_s
        self._check_log()
        kernel.reclaim(str(self._cluster.make_directory(1) / "data" / "arena"))
        started_s = time.monotonic()
        self.node, self._faults_seen = self._cluster.spawn(1), {}
        miss_count = self._wait_for_hit()
        self._first_hits_s.append(ending_s + time.monotonic() - started_s)
        self.node.wait_until_ready()
        found, found_s = self._read_metric("objects_restored_total"), time.monotonic() - started_s
        self._print(
            f"kill -9: first hit after {self._first_hits_s[-1]:.2f} s ({ending_s:.2f} s until the "
            f"process had ended, then {miss_count} misses); after {ending_s + found_s:.2f} s it "
            f"has found {found:,} of {held:,} objects"
        )
        self._count_faults()
        self._is_up.set()

    def _wait_for_hit(self) -> int:
        """Request the latest images once each, since a miss is stored. Return the number of misses."""
        pictures = [file for file in self._site.files[PICTURE] if file.requested_count]
        with contextlib.closing(CheckingClient(self._site, self._edge, 0)) as visitor:

            def is_hit() -> bool:
                assert self.node.process.poll() is None, "the node has ended"
                assert pictures, "no picture has outlived the kill"
                try:
                    visitor.read(pictures[-1], 0, pictures[-1].length)
                except ConnectionRefusedError:
                    visitor.close()
                    return False
                pictures.pop()
                return visitor.counts["hits"] > 0

            wait_until(is_hit, "a hit after the kill")
            return visitor.counts["requests"] - 1

    def _check(self) -> None:
        self._origin.take()  # in a long run there are too many to keep
        if self._errors:
            raise self._errors[0]
        assert self.node.process.poll() is None, f"the node ended: {self.node.process.returncode}"
        assert not self._origin.faults, self._origin.faults
        self._check_log()

    def _check_log(self) -> None:
        faults = list_errors(self.node)
        assert not faults, "the node's log: " + "\n".join(faults[:20])

    def _read_metric(self, name: str) -> int:
        return round(self.node.read_metric(name))

    def _count_faults(self) -> None:
        """Adds those since the last call; the first one of a process leaves out its start."""
        for what, name in _THREADS.items():
            count = kernel.count_major_faults(self.node.process.worker_pid, name)
            self._faults[what] += count - self._faults_seen.get(what, count)
            self._faults_seen[what] = count

    def _describe(self) -> str:
        self._count_faults()
        counts = sum((visitor.counts.copy() for visitor in self._visitors), Counter[str]())
        requests, size, hits = (counts.pop(name, 0) for name in ("requests", "bytes", "hits"))
        ways = ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items()))
        faults = ", ".join(f"{what} {self._faults[what]}" for what in _THREADS)
        return (
            f"{requests:,} requests ({ways}), {size // MIB:,} MiB, {hits / max(1, requests):.1%} "
            f"hits; major faults: {faults}; peak memory {self._group.peak_bytes() // MIB:,} MiB"
        )

    def _print(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._begun_s), 60)
        print(f"{minutes}:{seconds:02d} {text}", flush=True)
