"""Soak of a cache ten times the size of memory, with kills: `python -m tests.soak.disk`.

The node runs in a cgroup (as root). It is filled until it evicts and then loaded at a fixed rate,
and every byte is checked. After each `kill -9`, its file is dropped from the page cache and the
time to the first hit is measured. Only a kill may break a request or end the process.
"""

from __future__ import annotations

import argparse
import contextlib
import random
import re
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from neuro.util.units import Address
from tests.engine.disk import kernel
from tests.engine.disk.cgroup import MemoryCgroup, cgroup_skip_reason, limit_memory
from tests.soak.cache_node import PURGE_TOKEN, is_fault
from tests.soak.disk_client import BROKEN, CheckingClient, WrongResponse
from tests.soak.disk_site import MIB, PICTURE, File, Site
from tests.support.node_process import ServedNode, wait_until
from tests.support.ports import reserve_port
from tests.support.recording_origin import RecordingOrigin

FIRST_HIT_S_MAX: Final = 5.0
CLIENTS: Final = 16
FILLERS: Final = 4
_THREADS: Final = {"serving threads": "nc-edge", "event loop": None}


def parse(words: list[str] | None = None) -> argparse.Namespace:
    """The options."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak.disk", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60.0, help="after the fill (default: 60)")
    parser.add_argument("--cache-mib", type=int, default=20 << 10)
    parser.add_argument("--memory-mib", type=int, default=2 << 10, help="of the control group")
    parser.add_argument("--rate", type=float, default=20.0, help="requests a second")
    parser.add_argument("--kills", type=int, default=4)
    parser.add_argument("--seed", type=int, default=0, help="of files and requests (0: any)")
    parser.add_argument("--folder", default="/var/tmp", help="on a disk with space for the cache")
    parser.add_argument("--check", action="store_true", help="a first hit after 5 s is a failure")
    return parser.parse_args(words)


class Soak:
    """One run, with a node that is restarted, the site and the clients."""

    def __init__(
        self,
        options: argparse.Namespace,
        folder: Path,
        group: MemoryCgroup,
        origin: RecordingOrigin,
    ) -> None:
        self._options, self._folder, self._group, self._origin = options, folder, group, origin
        self._site = Site(options.cache_mib * MIB, options.seed)
        origin.default = self._site.respond
        (folder / "purge.token").write_text(PURGE_TOKEN)
        self._edge = Address("127.0.0.1", reserve_port())
        self._visitors = [
            CheckingClient(self._site, self._edge, options.seed + n) for n in range(CLIENTS)
        ]
        self._is_up, self._is_over = threading.Event(), threading.Event()
        self._kill_count = 0
        self._errors: list[Exception] = []
        self._first_hits_s: list[float] = []
        self._faults: Counter[str] = Counter()
        self._faults_seen: dict[str, int] = {}
        self._begun_s = time.monotonic()
        self.node = self._start()

    def run(self) -> None:
        """Raises what has gone wrong."""
        self.node.wait_until_ready()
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
        self._say(self._tell())
        self.node.signal(signal.SIGTERM)
        assert self.node.wait() == 0, "the node did not stop cleanly"
        self._check_log()
        times = ", ".join(f"{one:.2f} s" for one in self._first_hits_s) or "no kills"
        self._say(f"first hits: {times}; the bar is {FIRST_HIT_S_MAX:g} s")
        is_late = max(self._first_hits_s, default=0) > FIRST_HIT_S_MAX
        assert not (self._options.check and is_late), "a first hit came too late"

    def _start(self) -> ServedNode:
        return ServedNode(
            self._folder,
            *("--origin", self._origin.url, "--edge", str(self._edge), "--no-cluster"),
            *(
                "--cache-size",
                f"{self._options.cache_mib}MiB",
                "--set",
                "admin.purge_token_file=purge.token",
            ),
            memory="",
            launcher=self._group.launcher,
        )

    def _fill(self) -> None:
        files = [file for files in self._site.files.values() for file in files]
        random.Random(self._options.seed).shuffle(files)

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
                self._say(f"filling: {self._tell()}")
        assert self._read_metric("evictions_total"), "the cache has evicted nothing: it is not full"
        self._faults.clear()
        for visitor in self._visitors:
            visitor.counts.clear()
        self._say("the cache is full; resetting the clock and the counters")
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
        """Kill the node at even intervals, and print progress at least once a minute."""
        life_s = 60 * self._options.minutes / (self._options.kills + 1)
        for life in range(self._options.kills + 1):
            if life:
                self._kill_and_start()
            ends_s = time.monotonic() + life_s
            while (left_s := ends_s - time.monotonic()) > 0:
                self._is_over.wait(min(60.0, left_s))
                self._check()
                self._say(self._tell())
            if life:
                wait_until(lambda: self.node.find("cache restored"), "the scan ends")
                self._say(f"after the kill: {self.node.find('cache restored')}")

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
        kernel.reclaim(str(self._folder / "data" / "arena"))
        started_s = time.monotonic()
        self.node, self._faults_seen = self._start(), {}
        miss_count = self._wait_for_hit()
        self._first_hits_s.append(ending_s + time.monotonic() - started_s)
        self.node.wait_until_ready()
        found, found_s = self._read_metric("objects_restored_total"), time.monotonic() - started_s
        self._say(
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
        faults = list(filter(is_fault, self.node.log_file.read_text().splitlines()))
        assert not faults, "the node's log: " + "\n".join(faults[:20])

    def _read_metric(self, name: str) -> int:
        text = self.node.get("/metrics", admin=True)[2].decode()
        values = re.findall(rf"^neurocache_{re.escape(name)}\S* (\S+)$", text, re.MULTILINE)
        assert values, f"the node has no metric {name}"
        return round(sum(map(float, values)))

    def _count_faults(self) -> None:
        """Adds those since the last call; the first one of a process leaves out its start."""
        for what, name in _THREADS.items():
            count = kernel.count_major_faults(self.node.process.worker_pid, name)
            self._faults[what] += count - self._faults_seen.get(what, count)
            self._faults_seen[what] = count

    def _tell(self) -> str:
        self._count_faults()
        counts = sum((visitor.counts.copy() for visitor in self._visitors), Counter[str]())
        requests, size, hits = (counts.pop(name, 0) for name in ("requests", "bytes", "hits"))
        ways = ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items()))
        faults = ", ".join(f"{what} {self._faults[what]}" for what in _THREADS)
        return (
            f"{requests:,} requests ({ways}), {size // MIB:,} MiB, {hits / max(1, requests):.1%} "
            f"hits; major faults: {faults}; peak memory {self._group.peak_bytes() // MIB:,} MiB"
        )

    def _say(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self._begun_s), 60)
        print(f"{minutes}:{seconds:02d} {text}", flush=True)


def main(words: list[str] | None = None) -> int:
    """Runs; exit code 1 when a promise was broken."""
    options = parse(words)
    options.seed = options.seed or random.SystemRandom().randrange(1, 1 << 31)
    if why := cgroup_skip_reason():
        raise SystemExit(why)
    print(f"{options.cache_mib:,} MiB in {options.memory_mib:,} of memory, seed {options.seed}")
    with (
        limit_memory(options.memory_mib * MIB) as group,
        tempfile.TemporaryDirectory(prefix="soak-disk-", dir=options.folder) as folder,
        RecordingOrigin() as origin,
    ):
        soak = Soak(options, Path(folder), group, origin)
        try:
            soak.run()
        except (WrongResponse, *BROKEN) as error:
            traceback.print_exception(error, file=sys.stdout)
            print("\n".join(soak.node.log_file.read_text().splitlines()[-20:]))
            print(f"FAILED: {error!r}; the node's exit code: {soak.node.process.poll()}")
            return 1
        finally:
            soak.node.process.kill()
            soak.node.process.wait()
    print("PASSED: every byte right, no request failed but by a kill, nothing wrong in the log")
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    sys.exit(main())
