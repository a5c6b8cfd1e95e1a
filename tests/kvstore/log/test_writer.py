"""Tests of the WAL write queue and the disk I/O threads."""

from __future__ import annotations

import asyncio
import errno
import os
import threading
import time
from pathlib import Path

import pytest

from neuro.kvstore.log.filesystem_interface import RealDisk
from neuro.kvstore.log.storage import BootstrapOptions, Storage
from neuro.kvstore.log.wal import Wal, WalFailed
from neuro.kvstore.log.wal_format import Base, Record
from neuro.kvstore.log.wal_writer import DiskThread, WalWriter
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Message,
    Ready,
    SnapshotMeta,
    bootstrap_snapshot,
)
from neuro.raft.messages import AppendReply, PreVoteReply, VoteReply
from tests.kvstore.log.fault_disk import FaultDisk
from tests.support.waiting import DEADLINE_S, wait_for

SEGMENT_BYTES = 8_192
TERM = 5
BASE = bootstrap_snapshot(Configuration(voters=(1, 2, 3)))


def ready(
    number: int,
    messages: tuple[Message, ...] = (),
    hard_state: HardState | None = None,
    entries: tuple[Entry, ...] = (),
) -> Ready:
    return Ready(number, None, hard_state, bool(entries), None, entries, (), messages, (), (), ())


def acknowledge(to: int, match: int, round_: int) -> AppendReply:
    return AppendReply(1, to, TERM, match, round_)


class Case:
    """A writer whose disk is too full for the first Ready."""

    def __init__(self) -> None:
        self.disk = FaultDisk()
        bootstrap = BootstrapOptions("test", 1, Configuration(voters=(1, 2, 3)), list)
        self.storage, _ = Storage.open(self.disk, bootstrap, SEGMENT_BYTES)
        self.told: list[Ready] = []
        installs: dict[SnapshotMeta, SnapshotOffer] = {}
        self.failures: list[BaseException] = []
        self.writer = WalWriter(
            self.storage, self.told.extend, self.failures.append, installs.__getitem__, 0
        )
        self._space_bytes = self.disk.capacity_bytes
        self.disk.capacity_bytes -= self.disk.free_bytes()
        large = Entry(2, TERM, EntryKind.COMMAND, bytes(2 * SEGMENT_BYTES))
        self.writer.add(ready(1, (acknowledge(2, 2, 0),), entries=(large,)))

    async def end(self) -> None:
        """Free disk space and wait for the queue to drain."""
        self.disk.capacity_bytes = self._space_bytes
        await wait_for(lambda: self.writer.is_idle)
        await self.writer.close()
        self.storage.close()
        assert not self.failures


async def test_acknowledgments_are_coalesced_while_the_disk_is_full() -> None:
    case = Case()
    for number in range(2, 1_002):
        responses = (acknowledge(2, 2, number), PreVoteReply(1, 3, TERM, False))
        case.writer.add(ready(number, responses, HardState(TERM, 0, number)))
    await wait_for(lambda: case.writer.is_full)
    assert not case.told
    await case.end()
    assert [each.number for each in case.told] == [1, 1_001]
    last = (acknowledge(2, 2, 1_001), PreVoteReply(1, 3, TERM, False))
    assert case.told[1].messages_after_persist == last


async def test_other_replies_are_kept_and_entries_stay_ordered() -> None:
    case = Case()
    await wait_for(lambda: case.writer.is_full)
    entries = tuple(Entry(index, TERM, EntryKind.COMMAND, b"x") for index in (3, 4))
    case.writer.add(ready(2, (acknowledge(2, 3, 1),), entries=entries[:1]))
    case.writer.add(ready(3, (VoteReply(1, 3, TERM, True),)))
    case.writer.add(ready(4, (acknowledge(2, 2, 2), acknowledge(3, 2, 2))))
    case.writer.add(ready(5, (acknowledge(2, 4, 2),), entries=entries[1:]))
    await case.end()
    assert [each.number for each in case.told] == [1, 4, 5]
    assert case.told[1].entries == entries[:1]
    assert case.told[1].messages_after_persist == (
        acknowledge(2, 3, 1),
        VoteReply(1, 3, TERM, True),
        acknowledge(2, 2, 2),
        acknowledge(3, 2, 2),
    )


# -- The threads that wait for the disk: actions in Python, writes in native code.


async def write(
    thread: DiskThread, fd: int, offset: int, data: bytes
) -> tuple[OSError | None, int]:
    """Waits for one write."""
    done: asyncio.Future[tuple[OSError | None, int]] = asyncio.get_running_loop().create_future()
    thread.write(fd, offset, data, lambda error, sync_us: done.set_result((error, sync_us)))
    return await asyncio.wait_for(done, 60)


async def test_what_is_written_natively_is_in_the_file(tmp_path: Path) -> None:
    thread = DiskThread(asyncio.get_running_loop())
    with (tmp_path / "log").open("w+b") as file:
        file.truncate(3 << 20)
        for number in range(50):
            data = bytes([number + 1]) * (1 << 16 if number % 2 else 7)
            error, sync_us = await write(thread, file.fileno(), number << 16, data)
            assert error is None
            assert sync_us >= 0
            assert os.pread(file.fileno(), len(data), number << 16) == data
    await thread.close()


async def test_write_and_sync_errors_report_their_errno(tmp_path: Path) -> None:
    thread = DiskThread(asyncio.get_running_loop())
    (tmp_path / "log").write_bytes(b"kept")
    reading, writing = os.pipe()
    cases = [
        (os.open("/dev/full", os.O_WRONLY), errno.ENOSPC),
        (os.open(tmp_path / "log", os.O_RDONLY), errno.EBADF),
        (writing, errno.ESPIPE),
        (os.open("/dev/null", os.O_WRONLY), errno.EINVAL),  # takes writes, has nothing to sync
    ]
    for fd, number in cases:
        error, _ = await write(thread, fd, 0, b"lost")
        assert error is not None
        assert error.errno == number
        os.close(fd)
    os.close(reading)
    await thread.close()
    assert (tmp_path / "log").read_bytes() == b"kept"


def stand_still_until_written(fd: int) -> None:
    """Block the event loop until the first byte is written, so no completion is delivered."""
    while os.fstat(fd).st_size == 0:
        time.sleep(0.0001)


async def test_close_waits_for_the_running_write_without_calling_back(tmp_path: Path) -> None:
    thread = DiskThread(asyncio.get_running_loop())
    told: list[object] = []
    data = b"x" * (8 << 20)
    with (tmp_path / "log").open("w+b") as file:
        thread.write(file.fileno(), 0, data, lambda error, _sync_us: told.append(error))
        stand_still_until_written(file.fileno())
        await thread.close()
        assert os.fstat(file.fileno()).st_size == len(data)
    assert told == []


async def test_a_planned_commit_leaves_the_bytes_that_a_commit_leaves(tmp_path: Path) -> None:
    """Alternate both commit paths on a real disk across segment boundaries, then replay."""
    disk = RealDisk(tmp_path)
    wal = Wal.create(disk, "disk", BASE, 4_096)
    thread = DiskThread(asyncio.get_running_loop())
    planned = 0
    for index in range(2, 102):
        entry = Entry(index, 2, EntryKind.COMMAND, b"%d" % index * 40)
        records: list[Record] = [entry, HardState(2, 1, index - 1)]
        plan = wal.plan(records) if index % 3 else None
        if plan is None:
            wal.commit(records)
            continue
        planned += 1
        error, sync_us = await write(thread, plan.descriptor, plan.offset, plan.data)
        assert error is None
        wal.record_written(plan, records, sync_us)
    await thread.close()
    assert planned > 50
    assert wal.status().segment_count > 3
    assert wal.status().sync_count >= 100
    wal.commit([Base(SnapshotMeta(50, 2, BASE.configuration))])
    assert wal.remove_unneeded() > 0
    wal.close()
    _, found = Wal.open(disk, 4_096)
    assert [entry.index for entry in found.entries] == list(range(51, 102))
    assert found.hard_state == HardState(2, 1, 100)
    disk.close()


async def test_after_a_planned_write_failed_the_log_takes_nothing_more(tmp_path: Path) -> None:
    disk = RealDisk(tmp_path)
    wal = Wal.create(disk, "disk", BASE, 4_096)
    records: list[Record] = [HardState(2, 1, 1)]
    assert wal.plan(records) is not None
    wal.record_failure(OSError(errno.EIO, "broken"))
    assert wal.plan(records) is None
    with pytest.raises(WalFailed):
        wal.commit(records)
    wal.close()
    disk.close()


async def test_actions_of_the_disk_thread_end_in_order_and_tell_their_errors() -> None:
    thread = DiskThread(asyncio.get_running_loop())
    told: list[tuple[int, BaseException | None]] = []
    done = asyncio.Event()

    def fail() -> None:
        raise OSError(5, "broken")

    thread.start(lambda: None, lambda error: told.append((1, error)))
    thread.start(fail, lambda error: told.append((2, error)))
    thread.start(lambda: None, lambda _error: done.set())
    async with asyncio.timeout(30):
        await done.wait()
    await thread.close()
    assert [number for number, _ in told] == [1, 2]
    assert told[0][1] is None
    assert isinstance(told[1][1], OSError)


async def test_closing_waits_for_the_action_under_way_and_drops_the_rest() -> None:
    thread = DiskThread(asyncio.get_running_loop())
    begun, gate, late = threading.Event(), threading.Event(), threading.Event()

    def block() -> None:
        begun.set()
        gate.wait(DEADLINE_S)

    thread.start(block, lambda _error: None)
    thread.start(late.set, lambda _error: None)
    await asyncio.to_thread(begun.wait, 10)
    closing = asyncio.create_task(thread.close())
    while not thread.is_closing:
        await asyncio.sleep(0.001)
    gate.set()
    await closing
    assert not late.is_set()
