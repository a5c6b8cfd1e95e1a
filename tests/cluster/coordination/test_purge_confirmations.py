"""A purge is reported as applied only for the nodes that have confirmed that very purge."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from itertools import pairwise

import pytest

from neuro.cluster.coordination.call_codec import encode
from neuro.cluster.coordination.confirmations import REPLY_WAIT_S, RETRY_S_MAX, RETRY_S_MIN
from neuro.cluster.metadata.control_plane_interfaces import PurgeProgress
from tests.cluster.coordination.purge_cluster import (
    Member,
    PurgeCluster,
    make_purge,
    now_s,
    run_purge_cluster,
    settle,
)

TIMEOUT_S = 10 * (REPLY_WAIT_S + RETRY_S_MAX)

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def cluster() -> AsyncIterator[PurgeCluster]:
    async with run_purge_cluster() as cluster:
        yield cluster


async def start_waiting(member: Member, sequence: int) -> asyncio.Task[PurgeProgress]:
    task = asyncio.create_task(member.purges.wait_applied(sequence, TIMEOUT_S))
    await settle()
    return task


def list_call_intervals_s(member: Member) -> list[float]:
    return [later.at_s - earlier.at_s for earlier, later in pairwise(member.sent_calls)]


@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1), (3, 1, 2)])
async def test_wait_ends_when_the_last_live_node_has_applied_the_purge(
    cluster: PurgeCluster, order: tuple[int, ...]
) -> None:
    first, *_ = await cluster.start(3)
    cluster.commit(make_purge("a"))
    waiting = await start_waiting(first, 1)
    for node in order:
        assert not waiting.done()
        cluster.members[node].purges.mark_applied(1)
        await settle()
    assert waiting.result() == PurgeProgress((1, 2, 3), (), ())
    assert sorted(call.node for call in first.sent_calls) == [2, 3]


async def test_purge_that_all_nodes_have_applied_is_confirmed_at_once(
    cluster: PurgeCluster,
) -> None:
    members = await cluster.start(2)
    cluster.commit(make_purge("a"))
    for member in members:
        member.purges.mark_applied(1)
    waiting = await start_waiting(members[0], 1)
    assert waiting.result() == PurgeProgress((1, 2), (), ())


async def test_progress_separates_applied_lagging_unreachable_and_down_nodes(
    cluster: PurgeCluster,
) -> None:
    first, applied, lagging, unreachable, down = await cluster.start(5)
    cluster.commit(make_purge("a"), make_purge("b"))
    for member in (first, applied, unreachable, down):
        member.purges.mark_applied(2)
    lagging.purges.mark_applied(1)
    unreachable.is_reachable = False
    cluster.set_lease(down.node, is_live=False)
    started_s = now_s()
    assert await first.purges.wait_applied(2, TIMEOUT_S) == PurgeProgress((1, 2), (3, 4), (5,))
    assert now_s() - started_s == pytest.approx(TIMEOUT_S)


async def test_node_waits_for_its_own_cache_even_without_a_lease(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    cluster.commit(make_purge("a"))
    cluster.set_lease(1, is_live=False)
    cluster.cache_nodes.clear()
    waiting = await start_waiting(only, 1)
    assert not waiting.done()
    assert await waiting == PurgeProgress((), (1,), ())


async def test_wait_ends_when_the_leases_of_all_pending_nodes_have_ended(
    cluster: PurgeCluster,
) -> None:
    first, *_ = await cluster.start(3)
    cluster.commit(make_purge("a"))
    first.purges.mark_applied(1)
    waiting = await start_waiting(first, 1)
    for node in (2, 3):
        assert not waiting.done()
        cluster.set_lease(node, is_live=False)
        await settle()
    assert waiting.result() == PurgeProgress((1,), (), (2, 3))


async def test_node_that_takes_a_lease_during_the_wait_is_awaited(cluster: PurgeCluster) -> None:
    first, second, third = await cluster.start(3)
    cluster.set_lease(3, is_live=False)
    cluster.commit(make_purge("a"))
    first.purges.mark_applied(1)
    waiting = await start_waiting(first, 1)
    cluster.set_lease(3, is_live=True)
    second.purges.mark_applied(1)
    await settle()
    assert not waiting.done()
    third.purges.mark_applied(1)
    await settle()
    assert waiting.result() == PurgeProgress((1, 2, 3), (), ())


async def test_concurrent_waits_share_calls_and_each_ends_at_its_own_purge(
    cluster: PurgeCluster,
) -> None:
    first, second = await cluster.start(2)
    cluster.commit(*map(make_purge, "abcd"))
    first.purges.mark_applied(4)
    waits = [await start_waiting(first, sequence) for sequence in (1, 2, 3, 4)]
    assert len(first.sent_calls) == 1
    for position, done_count in ((1, 1), (2, 2), (4, 4)):
        second.purges.mark_applied(position)
        await settle()
        assert [wait.done() for wait in waits] == [index < done_count for index in range(4)]
    assert len(first.sent_calls) == 3


async def test_node_that_is_ahead_of_the_local_replica_confirms(cluster: PurgeCluster) -> None:
    first, second = await cluster.start(2)
    cluster.commit(make_purge("a"))
    first.disconnect()
    cluster.commit(make_purge("b"))
    first.purges.mark_applied(1)
    second.purges.mark_applied(2)
    assert (await first.purges.wait_applied(1, TIMEOUT_S)).applied == (1, 2)


async def test_another_purge_with_the_same_number_is_no_confirmation(cluster: PurgeCluster) -> None:
    first, second = await cluster.start(2)
    second.disconnect()
    second.machine.purges.append(make_purge("lost-in-a-restore").to_bytes())
    second.purges.mark_applied(1)
    cluster.commit(make_purge("a"))
    first.purges.mark_applied(1)
    assert await first.purges.wait_applied(1, TIMEOUT_S) == PurgeProgress((1,), (2,), ())
    assert min(list_call_intervals_s(first)) == pytest.approx(RETRY_S_MIN)


@pytest.mark.parametrize("reply", [1, [], [1], ["1", None], [1, None], [1, b"", 0]])
async def test_malformed_reply_is_no_confirmation(cluster: PurgeCluster, reply: object) -> None:
    async def send_reply(node: int, request: object) -> object:
        return encode(reply)

    first, second = await cluster.start(2)
    second.call_handler = send_reply
    cluster.commit(make_purge("a"))
    assert 2 in (await first.purges.wait_applied(1, 1.4 * RETRY_S_MIN)).pending
    assert len(first.sent_calls) == 2


async def test_lagging_node_holds_each_call_and_is_called_again(cluster: PurgeCluster) -> None:
    first, _ = await cluster.start(2)
    cluster.commit(make_purge("a"))
    await first.purges.wait_applied(1, TIMEOUT_S)
    assert list_call_intervals_s(first)[:3] == pytest.approx([REPLY_WAIT_S + RETRY_S_MIN] * 3)


async def test_unreachable_node_is_called_with_backoff_until_it_confirms(
    cluster: PurgeCluster,
) -> None:
    first, second = await cluster.start(2)
    cluster.commit(make_purge("a"))
    first.purges.mark_applied(1)
    second.purges.mark_applied(1)
    second.is_reachable = False
    waiting = await start_waiting(first, 1)
    await asyncio.sleep(TIMEOUT_S / 2)
    second.is_reachable = True
    assert (await waiting).applied == (1, 2)
    intervals_s = list_call_intervals_s(first)
    assert intervals_s[0] <= RETRY_S_MIN
    assert all(RETRY_S_MAX / 2 <= each <= RETRY_S_MAX for each in intervals_s[4:])


async def test_calls_end_with_the_wait_and_resume_for_the_next(cluster: PurgeCluster) -> None:
    first, second = await cluster.start(2)
    cluster.commit(make_purge("a"))
    first.purges.mark_applied(1)
    await first.purges.wait_applied(1, REPLY_WAIT_S / 2)
    await asyncio.sleep(TIMEOUT_S)
    assert len(first.sent_calls) == 1
    second.purges.mark_applied(1)
    assert (await first.purges.wait_applied(1, TIMEOUT_S)).applied == (1, 2)


async def test_confirmed_node_is_not_called_while_another_is_pending(cluster: PurgeCluster) -> None:
    first, second, _ = await cluster.start(3)
    cluster.commit(make_purge("a"))
    second.purges.mark_applied(1)
    await first.purges.wait_applied(1, TIMEOUT_S)
    assert [call.node for call in first.sent_calls].count(2) == 1


async def test_stopped_node_makes_no_more_calls(cluster: PurgeCluster) -> None:
    await cluster.start(1)
    stopping = cluster.add(2)
    async with stopping.purges:
        stopping.connect()
        cluster.commit(make_purge("a"))
        waiting = await start_waiting(stopping, 1)
    await waiting
    assert len(stopping.sent_calls) == 1
