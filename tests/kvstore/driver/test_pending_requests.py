"""Tests of pending requests: count and byte limits, single completion and deadlines."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from neuro.kvstore.driver.apply_waiters import Waiters
from neuro.kvstore.driver.pending_requests import (
    OVERHEAD_BYTES,
    Intake,
    PendingRequests,
    fail_all,
    split_batches,
)
from neuro.kvstore.replica.interfaces import OutcomeUnknown, ReplicaTimeout
from neuro.raft import Busy, NotLeader
from tests.raft.raft_group import RaftGroup


def future() -> asyncio.Future[int]:
    return asyncio.get_running_loop().create_future()


async def test_too_many_commands_are_rejected_by_name_of_the_bound() -> None:
    frontend = PendingRequests(2, 1 << 20)
    first = frontend.enter_command(future(), b"a", 1_000)
    frontend.enter_command(future(), b"b", 1_000)
    with pytest.raises(Busy, match=r"too many pending writes \(limit 2\)") as raised:
        frontend.enter_command(future(), b"c", 1_000)
    assert (raised.value.code, raised.value.bound) == ("raft_busy", "proposals_pending_max")
    first.set_result(1)
    frontend.enter_command(future(), b"c", 1_000)
    frontend.close()


async def test_byte_limit_rejects_commands_and_is_released_on_completion() -> None:
    frontend = PendingRequests(100, 2 * (1_000 + OVERHEAD_BYTES))
    commands = [frontend.enter_command(future(), bytes(1_000), 1_000) for _ in range(2)]
    with pytest.raises(Busy, match="limit 2512 bytes"):
        frontend.enter_command(future(), b"", 1_000)
    commands[0].set_exception(NotLeader("gone", leader=0))
    frontend.enter_command(future(), bytes(1_000), 1_000)
    assert frontend.command_bytes == 2 * (1_000 + OVERHEAD_BYTES)
    frontend.close()


async def test_one_command_above_the_bound_is_taken_when_it_is_alone() -> None:
    frontend = PendingRequests(100, 10)
    only = frontend.enter_command(future(), bytes(1_000), 1_000)
    with pytest.raises(Busy):
        frontend.enter_command(future(), b"", 1_000)
    only.set_result(1)
    assert (frontend.command_count, frontend.command_bytes) == (0, 0)
    frontend.close()


async def test_reads_do_not_count_against_the_command_limit() -> None:
    frontend = PendingRequests(10, 1)
    for _ in range(10):
        frontend.enter_read(future(), 1_000)
    frontend.enter_command(future(), b"a", 1_000)
    assert frontend.command_count == 1
    frontend.close()


async def test_too_many_reads_are_rejected_by_name_of_the_bound() -> None:
    frontend = PendingRequests(2, 1)
    first = frontend.enter_read(future(), 1_000)
    frontend.enter_read(future(), 1_000)
    with pytest.raises(Busy, match=r"too many pending reads \(limit 2\)") as raised:
        frontend.enter_read(future(), 1_000)
    assert raised.value.bound == "reads_pending_max"
    first.set_result(1)
    frontend.enter_read(future(), 1_000)
    frontend.close()


async def test_payload_is_released_on_completion() -> None:
    """A caller that keeps the command to learn its log index does not need the payload."""
    frontend = PendingRequests(10, 1 << 20)
    command = frontend.enter_command(future(), bytes(1_000), 1_000)
    command.expire()
    assert command.payload is None
    assert (frontend.command_count, frontend.command_bytes) == (0, 0)
    frontend.close()


async def test_request_completes_only_once() -> None:
    frontend = PendingRequests(10, 1 << 20)
    waiter = future()
    command = frontend.enter_command(waiter, b"a", 1_000)
    command.set_result(7)
    command.set_exception(NotLeader("late", leader=0))
    command.expire()
    assert await waiter == 7
    assert frontend.command_count == 0
    frontend.close()


async def test_time_runs_out_by_each_ones_own_timeout() -> None:
    frontend = PendingRequests(10, 1 << 20)
    slow, quick, read = future(), future(), future()
    frontend.enter_command(slow, b"a", 60_000)
    frontend.enter_command(quick, b"b", 20)
    frontend.enter_read(read, 10)
    async with asyncio.timeout(30):
        with pytest.raises(ReplicaTimeout):
            await read
        with pytest.raises(OutcomeUnknown):
            await quick
    assert not slow.done()
    assert frontend.command_count == 1
    frontend.close()


async def test_cancelled_command_is_not_proposed() -> None:
    frontend = PendingRequests(10, 1 << 20)
    waiters = [future() for _ in range(3)]
    commands = [frontend.enter_command(w, b"%d" % n, 1_000) for n, w in enumerate(waiters)]
    waiters[1].cancel()
    assert [payloads for payloads, _ in split_batches(commands, 1)] == [[b"0"], [b"2"]]
    assert frontend.command_count == 2
    fail_all(commands, NotLeader("none", leader=0))
    assert frontend.command_count == 0
    for waiter in (waiters[0], waiters[2]):
        with pytest.raises(NotLeader):
            await waiter
    frontend.close()


# -- Proposal batching: a leader batches commands, but a single client never waits.


class IntakeHarness:
    """A member's proposal intake, on a cluster with manual message delivery."""

    def __init__(self, member: int) -> None:
        self.group = RaftGroup()
        self.group.elect(1)
        self.group.settle()
        self.node = self.group.node(member)
        self.frontend = PendingRequests(1_000, 1 << 20)
        self.intake: Intake[Any] = Intake(self.node, Waiters())

    def send(self, count: int, *, is_disk_busy: bool = False) -> int:
        """Submit `count` commands in one loop iteration, and return how many the core accepted."""
        loop = asyncio.get_running_loop()
        self.intake.commands += [
            self.frontend.enter_command(loop.create_future(), b"x", 60_000) for _ in range(count)
        ]
        waiting = len(self.intake.commands)
        self.intake.flush(self.group.now, is_disk_busy=is_disk_busy)
        return waiting - len(self.intake.commands)


async def test_a_lone_command_goes_at_once() -> None:
    frontend = IntakeHarness(1)
    for _ in range(3):
        assert frontend.send(1) == 1
        frontend.group.settle()
    frontend.frontend.close()


async def test_commands_gather_until_they_are_as_many_as_those_under_way() -> None:
    frontend = IntakeHarness(1)
    assert frontend.send(4) == 4
    assert frontend.send(3) == 0
    assert frontend.send(1) == 4
    assert frontend.send(7) == 0
    assert frontend.send(1) == 8
    frontend.frontend.close()


async def test_commands_go_as_soon_as_nothing_is_under_way() -> None:
    frontend = IntakeHarness(1)
    assert frontend.send(4) == 4
    assert frontend.send(1) == 0
    frontend.group.settle()
    assert frontend.send(0) == 1
    frontend.frontend.close()


async def test_commands_gather_while_the_disk_is_busy() -> None:
    frontend = IntakeHarness(1)
    assert frontend.send(9, is_disk_busy=True) == 0
    assert frontend.send(0) == 9
    frontend.frontend.close()


async def test_a_follower_forwards_without_waiting() -> None:
    frontend = IntakeHarness(2)
    assert frontend.send(4, is_disk_busy=True) == 4
    assert frontend.send(1, is_disk_busy=True) == 1
    frontend.frontend.close()
