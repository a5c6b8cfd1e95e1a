"""Typed calls between members."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from neuro.cluster.coordination.call_codec import MESSAGE_BYTES_MAX, encode
from neuro.cluster.coordination.member_calls import (
    CONCURRENT_CALLS_MAX,
    HANDLER_GRACE_S,
    HEARTBEAT_S,
    HEARTBEAT_TIMEOUT_S,
    PROBE,
    TIMEOUT_S,
    CallFailed,
    Calls,
    MemberCalls,
    Procedure,
)
from neuro.errors import NeuroCacheError
from tests.cluster.replica_group import Call, ReplicaGroup, now_s, run_ready_tasks
from tests.support.memory_calls import CallNetwork

pytestmark = pytest.mark.virtual_time

DIVIDE: Procedure[Any, int] = Procedure("divide", tuple[int, int], int, wait_s=7)
SLEEP: Procedure[float, None] = Procedure("sleep", float, None, wait_s=100)


async def divide(request: tuple[int, int]) -> int:
    dividend, divisor = request
    if not divisor:
        raise NeuroCacheError("division by zero")
    return dividend // divisor


def add_member(group: ReplicaGroup, node: int) -> MemberCalls:
    group.join(node)
    return group.add_calls(node)


@pytest.fixture
async def group() -> AsyncIterator[ReplicaGroup]:
    """A group whose node 2 offers `DIVIDE` and `SLEEP`."""
    made = ReplicaGroup()
    calls = add_member(made, 2)
    with calls.offer(DIVIDE, divide), calls.offer(SLEEP, asyncio.sleep):
        yield made


async def test_call_returns_the_result_and_allows_for_the_wait(group: ReplicaGroup) -> None:
    assert await add_member(group, 1).call(2, DIVIDE, (6, 3)) == 2
    assert group.calls == [Call(1, 2, ["divide", encode((6, 3))], 7 + TIMEOUT_S)]


async def test_procedure_is_served_only_while_it_is_offered(group: ReplicaGroup) -> None:
    caller, server = add_member(group, 1), add_member(group, 3)
    with server.offer(DIVIDE, divide):
        assert await caller.call(3, DIVIDE, (6, 3)) == 2
    with pytest.raises(CallFailed, match="does not offer"):
        await caller.call(3, DIVIDE, (6, 3))
    assert (caller.count, server.count) == (2, 2)


async def test_only_members_are_served_even_if_their_lease_has_ended(group: ReplicaGroup) -> None:
    caller = group.add_calls(1)
    with pytest.raises(CallFailed, match="node 1 is not a member"):
        await caller.call(2, DIVIDE, (6, 3))
    group.join(1)
    group.expire(1)
    assert await caller.call(2, DIVIDE, (6, 3)) == 2


async def test_confidential_procedure_is_not_served_over_a_public_network(
    group: ReplicaGroup,
) -> None:
    caller, server = add_member(group, 1), add_member(group, 3)
    with server.offer(replace(DIVIDE, is_confidential=True), divide):
        assert await caller.call(3, DIVIDE, (6, 3)) == 2
        group.transports["cluster:3"].is_private = False
        with pytest.raises(CallFailed, match="requires cluster certificates"):
            await caller.call(3, DIVIDE, (6, 3))
        assert await server.call(3, DIVIDE, (6, 3)) == 2


@pytest.mark.parametrize(
    ("request_", "reason"), [((), "2 fields"), ((6, "3"), "expected int"), ((6, 0), "by zero")]
)
async def test_rejected_request_fails_with_the_reason(
    group: ReplicaGroup, request_: object, reason: str
) -> None:
    with pytest.raises(CallFailed, match=reason):
        await add_member(group, 1).call(2, DIVIDE, request_)


async def test_invalid_reply_and_a_failed_handler_fail_the_call(group: ReplicaGroup) -> None:
    caller, server = add_member(group, 1), add_member(group, 3)
    replies: list[Any] = [bytes(MESSAGE_BYTES_MAX), "2"]

    async def reply(_request: object) -> Any:
        return replies.pop()

    with server.offer(DIVIDE, reply):
        for reason in "expected int", "larger than", "internal error":
            with pytest.raises(CallFailed, match=reason):
                await caller.call(3, DIVIDE, (6, 3))


@pytest.mark.parametrize("message", [None, [], [[]], 7, ["divide", [6, 3]], [[], b""]])
async def test_malformed_call_gets_an_error(group: ReplicaGroup, message: object) -> None:
    group.join(1)
    assert "malformed" in await group.add_transport(1).call(2, "cluster:2", message, 1)


async def test_slow_handler_is_canceled_before_the_connection_times_out(
    group: ReplicaGroup,
) -> None:
    started_s = now_s()
    with pytest.raises(CallFailed, match="not finished in time"):
        await add_member(group, 1).call(2, SLEEP, 1_000)
    assert now_s() - started_s == pytest.approx(SLEEP.wait_s + HANDLER_GRACE_S)


async def test_flood_of_one_procedure_waits_and_delays_no_other(group: ReplicaGroup) -> None:
    caller = add_member(group, 1)
    flood = asyncio.gather(*(caller.call(2, SLEEP, 1) for _ in range(CONCURRENT_CALLS_MAX + 1)))
    await run_ready_tasks()
    assert len(group.calls) == CONCURRENT_CALLS_MAX
    assert await caller.call(2, DIVIDE, (6, 3)) == 2
    assert not flood.done()
    await flood


async def test_each_node_has_a_result_or_an_error(group: ReplicaGroup) -> None:
    caller = add_member(group, 1)
    add_member(group, 3)
    add_member(group, 4)
    group.unreachable.add(3)
    group.expire(4)
    with caller.offer(SLEEP, lambda _: asyncio.sleep(0)):
        replies = await caller.call_each([1, 2, 3, 4], SLEEP, 2, timeout_s=1)
    assert replies.results == {1: None}
    assert replies.errors == {
        2: "no complete reply within 1 s",
        3: "node 3 does not respond: connection refused",
        4: "node 4 is down or is not a member",
    }
    assert [call.receiver for call in group.calls] == [2, 3]


async def test_node_without_a_cluster_calls_only_itself() -> None:
    replies = await Calls(1).call_each([1, 2], PROBE, None, timeout_s=1)
    assert ([*replies.results], [*replies.errors]) == ([1], [2])


async def test_long_call_lasts_only_while_the_member_responds() -> None:
    network = CallNetwork(lambda: (1, 2))
    caller, server = network.add(1).calls, network.add(2)
    heartbeats_s: list[float] = []
    with server.calls.offer(SLEEP, asyncio.sleep):
        duration_s = 10.5 * HEARTBEAT_S
        await caller.call_with_heartbeats(
            2, SLEEP, duration_s, lambda: heartbeats_s.append(now_s())
        )
        assert len(heartbeats_s) == 10
        server.is_blocked = True
        started_s = now_s()
        with pytest.raises(CallFailed, match="does not respond"):
            await caller.call_with_heartbeats(2, SLEEP, duration_s)
    assert now_s() - started_s == pytest.approx(HEARTBEAT_S + HEARTBEAT_TIMEOUT_S)


async def test_connection_is_reset_once_for_each_new_lease(group: ReplicaGroup) -> None:
    caller = add_member(group, 1)
    reset_nodes = group.transports["cluster:1"].reset_nodes
    for expected in ([], [2], [2, 2]):
        await caller.call(2, DIVIDE, (6, 3))
        await caller.call(2, DIVIDE, (6, 3))
        assert reset_nodes == expected
        group.join(2)
