"""Benchmarks of durable writes: the WAL alone, and Raft members with 1, 64 and 512 clients.

They use a real disk and sync before every acknowledgment. The `sync` case is a bare write and
fdatasync on the same disk, as a baseline. Members share one interpreter, so three members show the
CPU cost of replication, not the throughput of three hosts. No speed is asserted. Run
`pytest bench/bench_wal.py`; the test suite runs a tiny version once.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import uvloop
from pytest_benchmark.fixture import BenchmarkFixture

from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.log.wal import Wal
from neuro.kvstore.log.wal_format import Record, encode_records, frame_batch
from neuro.kvstore.replica.interfaces import ReplicaError
from neuro.raft import Configuration, Entry, EntryKind, HardState, Options, bootstrap_snapshot
from neuro.raft.errors import NotLeader
from tests.support.in_memory_cluster import InMemoryCluster, Member

VALUE_BYTES = 256 + 8 + 16  # Value, key and command overhead.
BASE = bootstrap_snapshot(Configuration(voters=(1,)))
QUIET = Options(election_timeout_ms_min=300, election_timeout_ms_max=600, heartbeat_ms=50)


def entries(first: int, count: int) -> list[Record]:
    data = b"v" * VALUE_BYTES
    return [Entry(first + n, 2, EntryKind.COMMAND, data) for n in range(count)]


def test_bare_write_and_sync(benchmark: BenchmarkFixture, tmp_path: Path) -> None:
    disk = RealDisk(tmp_path)
    file = disk.create("bare")
    file.allocate(4 << 20)
    data = b"v" * 4096

    def write_and_sync() -> None:
        file.write(0, data)
        file.sync()

    benchmark(write_and_sync)
    file.close()
    disk.close()


@pytest.mark.parametrize("count", [1, 64, 512])
def test_encode_batch(benchmark: BenchmarkFixture, count: int) -> None:
    records = [*entries(2, count), HardState(2, 1, 1)]
    benchmark(lambda: frame_batch(7, 0, len(records), 1, encode_records(records)))


@pytest.mark.parametrize("count", [1, 64, 512])
def test_commit_batch(benchmark: BenchmarkFixture, tmp_path: Path, count: int) -> None:
    disk = RealDisk(tmp_path)
    wal = Wal.create(disk, "disk", BASE)
    position = 2

    def commit() -> None:
        nonlocal position
        if wal.needs_spare:
            wal.prepare_spare()
        wal.commit([*entries(position, count), HardState(2, 1, position)])
        position += count

    benchmark(commit)
    wal.close()
    disk.close()


class RunningCluster:
    """An in-process Raft cluster with its own event loop, reused across benchmark rounds."""

    def __init__(self, directory: Path, count: int) -> None:
        self.loop = uvloop.new_event_loop()
        self.group = InMemoryCluster(
            count,
            lambda node: RealDisk(directory / str(node)),
            settings=DriverSettings(space_reserve_bytes=0),
            options=QUIET,
            segment_bytes=16 << 20,
        )
        self.loop.run_until_complete(self.group.start_all())
        self.leader: Member = self.loop.run_until_complete(self.group.leader())

    def write(self, client_count: int, write_count: int) -> None:
        self.loop.run_until_complete(self._write(client_count, write_count))

    async def _write(self, client_count: int, write_count: int) -> None:
        payload = b"v" * VALUE_BYTES

        async def client() -> None:
            for _ in range(write_count):
                await self._propose(payload)

        await asyncio.gather(*(client() for _ in range(client_count)))

    async def _propose(self, payload: bytes) -> None:
        """Propose one entry, tolerating the leader changes that a busy host can cause."""
        while True:
            try:
                await self.leader.propose(payload)
            except NotLeader, ReplicaError:
                self.leader = await self.group.leader()
            else:
                return

    def close(self) -> None:
        self.loop.run_until_complete(self.group.close())
        self.loop.close()


@pytest.fixture(params=[1, 3], ids=["one-node", "three-nodes"])
def running(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RunningCluster]:
    group = RunningCluster(tmp_path, request.param)
    yield group
    group.close()


@pytest.mark.parametrize("client_count", [1, 64, 512])
def test_durable_proposals(
    benchmark: BenchmarkFixture, running: RunningCluster, client_count: int
) -> None:
    write_count = 20 if benchmark.enabled else 1
    rounds = 10 if benchmark.enabled else 1
    benchmark.pedantic(running.write, (client_count, write_count), rounds=rounds, warmup_rounds=1)
    if not benchmark.enabled:
        return
    status = running.leader.status()
    assert benchmark.stats is not None
    benchmark.extra_info["proposals_per_s"] = round(
        client_count * write_count / benchmark.stats.stats.median
    )
    benchmark.extra_info["sync_us_p50"] = status.disk.sync_us_p50
    benchmark.extra_info["cpu_count"] = os.cpu_count()
