"""Direct calls between members."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from neuro.cluster.coordination.member_calls import TIMEOUT_S, MemberCalls
from neuro.errors import NeuroCacheError
from tests.cluster.replica_group import Call, ReplicaGroup


async def divide(dividend: int, divisor: int) -> int:
    if not divisor:
        raise NeuroCacheError("division by zero")
    return dividend // divisor


def add_member(group: ReplicaGroup, node: int) -> MemberCalls:
    group.join(node)
    return MemberCalls(group.add_log(node), group.add_transport(node))


@pytest.fixture
def group() -> Iterator[ReplicaGroup]:
    """A group whose node 2 offers `divide`."""
    made = ReplicaGroup()
    with add_member(made, 2).offer("divide", divide):
        yield made


async def test_call_returns_the_result_and_allows_for_the_wait(group: ReplicaGroup) -> None:
    assert await add_member(group, 1).call(2, "divide", 6, 3, wait_s=7) == 2
    assert group.calls == [Call(1, 2, ["divide", 6, 3], 7 + TIMEOUT_S)]


async def test_procedure_is_served_only_while_it_is_offered(group: ReplicaGroup) -> None:
    caller, server = add_member(group, 1), add_member(group, 3)
    with server.offer("divide", divide):
        assert await caller.call(3, "divide", 6, 3, wait_s=0) == 2
    assert await caller.call(3, "divide", 6, 3, wait_s=0) is None
    assert (caller.count, server.count) == (2, 2)


async def test_node_that_is_not_a_member_is_not_served(group: ReplicaGroup) -> None:
    outsider = MemberCalls(group.add_log(1), group.add_transport(1))
    assert await outsider.call(2, "divide", 6, 3, wait_s=0) is None
    assert len(group.calls) == 1


@pytest.mark.parametrize("arguments", [(), (6, "3"), (6, 0)])
async def test_invalid_arguments_return_none(
    group: ReplicaGroup, arguments: tuple[object, ...]
) -> None:
    assert await add_member(group, 1).call(2, "divide", *arguments, wait_s=0) is None


@pytest.mark.parametrize("message", [None, [], [[]], 7])
async def test_malformed_request_returns_none(group: ReplicaGroup, message: object) -> None:
    group.join(1)
    assert await group.add_transport(1).call(2, "cluster:2", message, 1) is None


async def test_unreachable_member_returns_none(group: ReplicaGroup) -> None:
    group.unreachable.add(2)
    assert await add_member(group, 1).call(2, "divide", 6, 3, wait_s=0) is None


async def test_member_without_a_lease_is_not_called(group: ReplicaGroup) -> None:
    group.expire(2)
    assert await add_member(group, 1).call(2, "divide", 6, 3, wait_s=0) is None
    assert not group.calls


async def test_connection_is_reset_once_for_each_new_lease(group: ReplicaGroup) -> None:
    caller = add_member(group, 1)
    reset_nodes = group.transports["cluster:1"].reset_nodes
    for expected in ([], [2], [2, 2]):
        await caller.call(2, "divide", 6, 3, wait_s=0)
        await caller.call(2, "divide", 6, 3, wait_s=0)
        assert reset_nodes == expected
        group.join(2)
