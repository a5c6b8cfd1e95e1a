"""Tests of the outcomes delivered to waiting clients."""

from __future__ import annotations

import asyncio
import weakref
from typing import Any

import pytest

from neuro.kvstore.driver.apply_waiters import Waiters
from neuro.kvstore.replica.interfaces import Applied, OutcomeUnknown, ReplicaStopped
from neuro.raft import Code, NotLeader, PayloadTooLarge, ProposalState, ReadState

Future = asyncio.Future[Applied[str]]


def future() -> Future:
    return asyncio.get_running_loop().create_future()


def make_waiters(count: int = 1, *, is_local: bool = True) -> tuple[Waiters[str], list[Future]]:
    waiting: Waiters[str] = Waiters()
    futures = [future() for _ in range(count)]
    waiting.add_proposal(7, is_local, futures)
    return waiting, futures


async def test_batch_completes_entry_by_entry() -> None:
    waiting, futures = make_waiters(3)
    waiting.record_appended(ProposalState(7, Code.OK, 2, 10), 9)
    for index in (10, 11, 12):
        waiting.record_applied(index, 2, [f"result {index}"])
    assert [each.result() for each in futures] == [
        Applied(index, 2, f"result {index}") for index in (10, 11, 12)
    ]


async def test_forwarded_command_completes_if_applied_before_its_index_is_known() -> None:
    waiting, futures = make_waiters(2, is_local=False)
    waiting.record_applied(10, 2, ["early"])
    waiting.record_appended(ProposalState(7, Code.OK, 2, 10), 10)
    assert futures[0].result().result == "early"
    waiting.record_applied(11, 2, ["later"])
    assert futures[1].result().result == "later"


async def test_an_entry_of_another_term_is_certain_for_the_leader_and_unknown_for_others() -> None:
    for is_local, expected in ((True, NotLeader), (False, OutcomeUnknown)):
        waiting, futures = make_waiters(is_local=is_local)
        waiting.record_appended(ProposalState(7, Code.OK, 2, 10), 9)
        waiting.record_applied(10, 3, ["other"])
        assert isinstance(futures[0].exception(), expected)


async def test_lost_leadership_snapshot_and_shutdown_complete_all_waiters() -> None:
    waiting, futures = make_waiters()
    waiting.record_appended(ProposalState(7, Code.OK, 2, 10), 9)
    waiting.lose_leadership()
    assert isinstance(futures[0].exception(), OutcomeUnknown)
    waiting, futures = make_waiters()
    waiting.record_appended(ProposalState(7, Code.OK, 2, 10), 9)
    waiting.record_restored(9)
    assert not futures[0].done()
    waiting.record_restored(10)
    assert isinstance(futures[0].exception(), OutcomeUnknown)
    waiting, futures = make_waiters()
    reads = [asyncio.get_running_loop().create_future() for _ in range(2)]
    waiting.add_read(8, reads[:1])
    waiting.add_read(9, reads[1:])
    waiting.record_read(ReadState(9, 50), 1)
    waiting.fail_all(OutcomeUnknown(), ReplicaStopped())
    assert isinstance(futures[0].exception(), OutcomeUnknown)
    assert all(isinstance(each.exception(), ReplicaStopped) for each in reads)


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (Code.BUSY, OutcomeUnknown),
        (Code.NOT_LEADER, OutcomeUnknown),
        (Code.TRANSFERRING, OutcomeUnknown),
        (Code.UNKNOWN_OUTCOME, OutcomeUnknown),
        (Code.TOO_LARGE, PayloadTooLarge),
    ],
)
async def test_a_rejected_forward_is_unknown_because_a_copy_may_still_arrive(
    code: Code, expected: type[Exception]
) -> None:
    waiting, futures = make_waiters(is_local=False)
    waiting.record_appended(ProposalState(7, code), 0)
    assert isinstance(futures[0].exception(), expected)


async def test_reads_are_served_in_order_of_their_index_and_not_before() -> None:
    waiting: Waiters[str] = Waiters()
    reads = [asyncio.get_running_loop().create_future() for _ in range(3)]
    for request, read in enumerate(reads):
        waiting.add_read(request, [read])
    waiting.record_read(ReadState(0, 20), 1)
    waiting.record_read(ReadState(1, 10), 1)
    waiting.record_read(ReadState(2, 0, Code.NOT_LEADER), 3)
    waiting.serve_reads(15)
    assert [each.done() for each in reads] == [False, True, True]
    assert reads[1].result() == 15
    error = reads[2].exception()
    assert isinstance(error, NotLeader)
    assert error.leader == 3
    waiting.serve_reads(20)
    assert reads[0].result() == 20


async def test_a_client_that_went_away_disturbs_nothing() -> None:
    waiting, futures = make_waiters(2)
    futures[0].cancel()
    waiting.record_appended(ProposalState(7, Code.OK, 2, 10), 9)
    waiting.record_applied(10, 2, ["a"])
    waiting.record_applied(11, 2, ["b"])
    assert futures[1].result().result == "b"


async def test_cancelled_waiters_are_released_while_nothing_is_applied() -> None:
    """This happens on a member whose disk hangs while the leader accepts its forwarded commands."""
    waiting: Waiters[str] = Waiters()
    patient = future()
    waiting.add_proposal(0, False, [patient])
    waiting.record_appended(ProposalState(0, Code.OK, 2, 10), 9)
    given_up: list[weakref.ref[asyncio.Future[Any]]] = []
    for number in range(1, 200):
        command = future()
        read: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        waiting.add_proposal(number, False, [command])
        waiting.record_appended(ProposalState(number, Code.OK, 2, 10 + number), 9)
        waiting.add_read(1_000 + number, [read])
        waiting.record_read(ReadState(1_000 + number, 10 + number), 1)
        command.cancel()
        read.cancel()
        given_up += [weakref.ref(command), weakref.ref(read)]
    assert sum(each() is not None for each in given_up) < 100
    waiting.record_applied(10, 2, ["late"])
    assert patient.result().result == "late"
