"""Tests of pending requests: count and byte limits, single completion and deadlines."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from neuro.cluster.member.pending_requests import (
    OVERHEAD_BYTES,
    Intake,
    SubmissionDesk,
    refuse_all,
    split_batches,
)
from neuro.cluster.member.waiters import Waiting
from neuro.cluster.replica import OutcomeUnknown, ReplicaTimeout
from neuro.raft import Busy, NotLeader
from tests.raft.raft_group import Group


def future() -> asyncio.Future[int]:
    return asyncio.get_running_loop().create_future()


async def test_too_many_commands_are_refused_by_name_of_the_bound() -> None:
    desk = SubmissionDesk(2, 1 << 20)
    first = desk.enter_command(future(), b"a", 1_000)
    desk.enter_command(future(), b"b", 1_000)
    with pytest.raises(Busy, match=r"too many pending writes \(limit 2\)") as raised:
        desk.enter_command(future(), b"c", 1_000)
    assert (raised.value.code, raised.value.bound) == ("raft_busy", "proposals_pending_max")
    first.set_result(1)
    desk.enter_command(future(), b"c", 1_000)
    desk.close()


async def test_too_many_bytes_are_refused_and_come_back_with_the_answer() -> None:
    desk = SubmissionDesk(100, 2 * (1_000 + OVERHEAD_BYTES))
    commands = [desk.enter_command(future(), bytes(1_000), 1_000) for _ in range(2)]
    with pytest.raises(Busy, match="limit 2512 bytes"):
        desk.enter_command(future(), b"", 1_000)
    commands[0].set_exception(NotLeader("gone", leader=0))
    desk.enter_command(future(), bytes(1_000), 1_000)
    assert desk.command_bytes == 2 * (1_000 + OVERHEAD_BYTES)
    desk.close()


async def test_one_command_above_the_bound_is_taken_when_it_is_alone() -> None:
    desk = SubmissionDesk(100, 10)
    only = desk.enter_command(future(), bytes(1_000), 1_000)
    with pytest.raises(Busy):
        desk.enter_command(future(), b"", 1_000)
    only.set_result(1)
    assert (desk.command_count, desk.command_bytes) == (0, 0)
    desk.close()


async def test_reads_take_no_room_of_commands() -> None:
    desk = SubmissionDesk(10, 1)
    for _ in range(10):
        desk.enter_read(future(), 1_000)
    desk.enter_command(future(), b"a", 1_000)
    assert desk.command_count == 1
    desk.close()


async def test_too_many_reads_are_refused_by_name_of_the_bound() -> None:
    desk = SubmissionDesk(2, 1)
    first = desk.enter_read(future(), 1_000)
    desk.enter_read(future(), 1_000)
    with pytest.raises(Busy, match=r"too many pending reads \(limit 2\)") as raised:
        desk.enter_read(future(), 1_000)
    assert raised.value.bound == "reads_pending_max"
    first.set_result(1)
    desk.enter_read(future(), 1_000)
    desk.close()


async def test_a_payload_is_let_go_with_the_answer() -> None:
    """A caller that keeps the command to learn its log index does not need the payload."""
    desk = SubmissionDesk(10, 1 << 20)
    command = desk.enter_command(future(), bytes(1_000), 1_000)
    command.expire()
    assert command.payload is None
    assert (desk.command_count, desk.command_bytes) == (0, 0)
    desk.close()


async def test_an_end_is_told_once_whatever_comes_after_it() -> None:
    desk = SubmissionDesk(10, 1 << 20)
    waiter = future()
    command = desk.enter_command(waiter, b"a", 1_000)
    command.set_result(7)
    command.set_exception(NotLeader("late", leader=0))
    command.expire()
    assert await waiter == 7
    assert desk.command_count == 0
    desk.close()


async def test_time_runs_out_by_each_ones_own_timeout() -> None:
    desk = SubmissionDesk(10, 1 << 20)
    slow, quick, read = future(), future(), future()
    desk.enter_command(slow, b"a", 60_000)
    desk.enter_command(quick, b"b", 20)
    desk.enter_read(read, 10)
    async with asyncio.timeout(30):
        with pytest.raises(ReplicaTimeout):
            await read
        with pytest.raises(OutcomeUnknown):
            await quick
    assert not slow.done()
    assert desk.command_count == 1
    desk.close()


async def test_what_nobody_waits_for_any_more_is_not_proposed() -> None:
    desk = SubmissionDesk(10, 1 << 20)
    waiters = [future() for _ in range(3)]
    commands = [desk.enter_command(w, b"%d" % n, 1_000) for n, w in enumerate(waiters)]
    waiters[1].cancel()
    assert [payloads for payloads, _ in split_batches(commands, 1)] == [[b"0"], [b"2"]]
    assert desk.command_count == 2
    refuse_all(commands, NotLeader("none", leader=0))
    assert desk.command_count == 0
    for waiter in (waiters[0], waiters[2]):
        with pytest.raises(NotLeader):
            await waiter
    desk.close()


# -- Proposal batching: a leader batches commands, but a single client never waits.


class Desk:
    """A member's proposal intake, on a cluster with manual message delivery."""

    def __init__(self, member: int) -> None:
        self.group = Group()
        self.group.elect(1)
        self.group.settle()
        self.node = self.group.node(member)
        self.desk = SubmissionDesk(1_000, 1 << 20)
        self.intake: Intake[Any] = Intake(self.node, Waiting())

    def ask(self, count: int, *, is_disk_busy: bool = False) -> int:
        """Submit `count` commands in one loop iteration, and return how many the core accepted."""
        loop = asyncio.get_running_loop()
        self.intake.commands += [
            self.desk.enter_command(loop.create_future(), b"x", 60_000) for _ in range(count)
        ]
        waiting = len(self.intake.commands)
        self.intake.hand_over(self.group.now, is_disk_busy=is_disk_busy)
        return waiting - len(self.intake.commands)


async def test_a_lone_command_goes_at_once() -> None:
    desk = Desk(1)
    for _ in range(3):
        assert desk.ask(1) == 1
        desk.group.settle()
    desk.desk.close()


async def test_commands_gather_until_they_are_as_many_as_those_under_way() -> None:
    desk = Desk(1)
    assert desk.ask(4) == 4
    assert desk.ask(3) == 0
    assert desk.ask(1) == 4
    assert desk.ask(7) == 0
    assert desk.ask(1) == 8
    desk.desk.close()


async def test_commands_go_as_soon_as_nothing_is_under_way() -> None:
    desk = Desk(1)
    assert desk.ask(4) == 4
    assert desk.ask(1) == 0
    desk.group.settle()
    assert desk.ask(0) == 1
    desk.desk.close()


async def test_commands_gather_while_the_disk_is_busy() -> None:
    desk = Desk(1)
    assert desk.ask(9, is_disk_busy=True) == 0
    assert desk.ask(0) == 9
    desk.desk.close()


async def test_a_follower_forwards_without_waiting() -> None:
    desk = Desk(2)
    assert desk.ask(4, is_disk_busy=True) == 4
    assert desk.ask(1, is_disk_busy=True) == 1
    desk.desk.close()
