"""When a member gives up leadership, and how long it waits for its successor."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import pytest_asyncio

from neuro.cluster.lifecycle import raft_control_plane
from neuro.cluster.lifecycle.raft_control_plane import RaftControlPlane
from neuro.kvstore.driver.raft_driver import OPTIONS, Driver
from neuro.raft import NO_NODE
from tests.cluster.lifecycle.member_configs import make_config
from tests.support import deadlines
from tests.support.ports import reserve_ports
from tests.support.steady_loop import LoopClock
from tests.support.waiting import DEADLINE_S, wait_for


class Member(NamedTuple):
    plane: RaftControlPlane
    driver: Driver[Any]
    services: contextlib.AsyncExitStack


StartMembers = Callable[[int], Awaitable[list[Member]]]


def set_transfer_timeout(monkeypatch: pytest.MonkeyPatch, timeout_s: float) -> None:
    monkeypatch.setattr(raft_control_plane, "_TRANSFER_TIMEOUT_S", timeout_s)


def sort_if_settled(members: list[Member]) -> list[Member] | None:
    """Return the members with the leader first, if all may vote and have its whole log."""
    states = [each.plane.status.describe() for each in members if each.plane.status]
    if not all(state["ready"] for state in states):
        return None
    if any(each.driver.vote_gate.is_voteless for each in members):
        return None
    for member, state in zip(members, states, strict=True):
        if state["leader"] == state["node"] and all(row["lag"] == 0 for row in state["members"]):
            return [member, *(other for other in members if other is not member)]
    return None


@pytest_asyncio.fixture
async def start_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[StartMembers]:
    """Return a function that starts a cluster, and returns its members with the leader first."""
    open_driver = Driver.open
    drivers: list[Driver[Any]] = []
    members: list[Member] = []

    async def open_and_record(*args: Any, **options: Any) -> Driver[Any]:
        drivers.append(await open_driver(*args, **options, segment_bytes=1 << 16))
        return drivers[-1]

    async def start(count: int) -> list[Member]:
        nodes = [str(node) for node in range(1, count + 1)]
        peers = ",".join("{}=127.0.0.1:{}/{}".format(node, *reserve_ports(2)) for node in nodes)
        options = OPTIONS.scale_timeouts(deadlines.scale)
        for node in nodes:
            config = make_config(tmp_path / node, id=node, peers=peers)
            plane = RaftControlPlane(config, clock=LoopClock(), options=options)
            services = contextlib.AsyncExitStack()
            await services.enter_async_context(plane)
            members.append(Member(plane, drivers[-1], services))
        return await wait_for(lambda: sort_if_settled(members))

    monkeypatch.setattr(Driver, "open", open_and_record)
    set_transfer_timeout(monkeypatch, DEADLINE_S)
    yield start
    set_transfer_timeout(monkeypatch, 0)
    for member in members:
        await member.services.aclose()


async def resign_without_waiting(member: Member) -> None:
    async with asyncio.timeout(0):
        await member.plane.resign()


async def test_leader_waits_until_its_successor_leads(start_members: StartMembers) -> None:
    leader, follower = await start_members(2)
    async with asyncio.timeout(DEADLINE_S / 2):
        await leader.plane.resign()
    assert leader.driver.node.leader == follower.driver.node.id


async def test_leader_without_a_successor_stops_waiting_and_does_not_wait_again(
    start_members: StartMembers, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, follower = await start_members(2)
    follower.driver.fail(OSError("disk failure"))
    set_transfer_timeout(monkeypatch, 0.001)
    await leader.plane.resign()
    assert leader.driver.node.leader == NO_NODE
    await resign_without_waiting(leader)


async def test_failure_of_the_member_ends_the_wait(start_members: StartMembers) -> None:
    leader, _ = await start_members(2)
    asyncio.get_running_loop().call_soon(leader.driver.fail, OSError("disk failure"))
    async with asyncio.timeout(DEADLINE_S / 2):
        await leader.plane.resign()


async def test_failed_leader_does_not_wait(start_members: StartMembers) -> None:
    leader, _ = await start_members(2)
    leader.driver.fail(OSError("disk failure"))
    await leader.plane.ended
    await resign_without_waiting(leader)


async def test_sole_member_stays_the_leader(start_members: StartMembers) -> None:
    (member,) = await start_members(1)
    await resign_without_waiting(member)
    assert member.driver.node.leader == member.driver.node.id
