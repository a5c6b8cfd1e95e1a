"""The adapter from a Raft member to the replicated log, on a member whose status the test sets."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from types import SimpleNamespace
from typing import Any, cast

import pytest

from neuro.cluster.backends.raft import EXPIRY_CHECKS, MEMBERSHIP_POLL_S, RaftLog
from neuro.cluster.backends.replicated_log import CommandRejected, LogUnavailable
from neuro.cluster.metadata import Op, commands, make_command
from neuro.cluster.metadata.combined_state_machine import ReplicatedState
from neuro.cluster.metadata.member_reports import MemberRecord
from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.interfaces import Applied, LeaderHint, NoSpace, ReplicaListener
from neuro.kvstore.state_machine import CommandResult
from neuro.raft import Configuration, NotLeader

pytestmark = pytest.mark.virtual_time

TTL_MS = 2_000
CHECK_S = TTL_MS / 1_000 / EXPIRY_CHECKS
ADDRESSES = b"a:1 a:2"


class ScriptedMember:
    """The part of `Replica` that `RaftLog` uses, for node 1. Proposals commit at once."""

    def __init__(self) -> None:
        self.state = ReplicatedState()
        self.members = Configuration(voters=(1, 2, 3), bootstrap_id="first")
        self.leader = 1
        self.silent_ms = {2: 0, 3: 0}
        self.is_removed = False
        self.is_disk_full = False
        self.error: NeuroCacheError | None = None
        self.listeners: list[ReplicaListener] = []
        self.index = 0
        self.log = RaftLog(cast("Any", self), self.state, lease_ttl_ms=TTL_MS)

    def status(self) -> SimpleNamespace:
        peers = [SimpleNamespace(node=node, silent_ms=ms) for node, ms in self.silent_ms.items()]
        leader = LeaderHint(self.leader, "")
        return SimpleNamespace(
            node=1, cluster_id="test", leader=leader, peers=peers, is_removed=self.is_removed
        )

    def configuration(self) -> Configuration:
        return self.members

    def subscribe(self, listener: ReplicaListener) -> Callable[[], None]:
        self.listeners.append(listener)
        return self.listeners.clear

    async def propose(
        self, payload: bytes, *, frees_space: bool, timeout_ms: int = 0
    ) -> Applied[CommandResult]:
        await self.read_barrier()
        if self.is_disk_full and not frees_space:
            raise NoSpace
        return self.apply(payload)

    async def read_barrier(self, *, timeout_ms: int = 0) -> None:
        if self.error is not None:
            raise self.error

    def apply(self, payload: bytes) -> Applied[CommandResult]:
        self.index += 1
        result = self.state.apply(self.index, 1, payload)
        for listener in self.listeners:
            listener.on_applied(self.index)
        return Applied(self.index, 1, result)

    def join(self, *nodes: int) -> None:
        for node in nodes:
            self.apply(make_command(Op.JOIN, node, 0, ADDRESSES))

    def elect(self, leader: int) -> None:
        self.leader = leader
        for listener in self.listeners:
            listener.on_leadership(1, leader, leader == 1)

    def list_leases(self) -> list[int]:
        return sorted(self.state.metadata.registry.leases)


@pytest.fixture
async def member() -> AsyncIterator[ScriptedMember]:
    made = ScriptedMember()
    async with made.log:
        yield made


async def test_leader_ends_the_lease_of_a_member_that_is_silent_for_the_ttl(
    member: ScriptedMember,
) -> None:
    await member.log.propose(Op.JOIN, 0, ADDRESSES, timeout_ms=1)
    member.join(2, 3, 4)  # Node 4 is no longer a member.
    await asyncio.sleep(10.5 * CHECK_S)
    member.is_disk_full = True
    member.silent_ms = {2: TTL_MS - 1, 3: TTL_MS}
    await asyncio.sleep(2 * CHECK_S)
    assert member.list_leases() == [1, 2]


async def test_lease_survives_a_silence_that_only_one_check_sees(member: ScriptedMember) -> None:
    member.join(2)
    await asyncio.sleep(1.5 * CHECK_S)
    for silent_ms in (TTL_MS, 0, TTL_MS, 0):
        member.silent_ms[2] = silent_ms
        await asyncio.sleep(CHECK_S)
    assert member.list_leases() == [2]


async def test_new_leader_ends_the_lease_of_its_earlier_process(member: ScriptedMember) -> None:
    member.leader = 2
    member.join(1, 2)
    await member.log.propose(Op.PURGE, 0, b"x", timeout_ms=1)
    await asyncio.sleep(10.5 * CHECK_S)
    assert member.list_leases() == [1, 2]
    member.elect(1)
    await asyncio.sleep(2 * CHECK_S)
    assert member.list_leases() == [2]


async def test_failed_expiry_is_retried_at_the_next_check(member: ScriptedMember) -> None:
    member.join(4)
    member.error = NotLeader()
    await asyncio.sleep(3.5 * CHECK_S)
    member.error = None
    await asyncio.sleep(CHECK_S)
    assert member.list_leases() == []


async def test_full_disk_rejects_only_announcements_and_patterns(member: ScriptedMember) -> None:
    member.is_disk_full = True
    assert await member.log.propose(Op.PURGE, 0, b"x", timeout_ms=1) == {"sequence": 1}
    for op in (Op.CHANGES, Op.PATTERNS):
        with pytest.raises(NoSpace):
            await member.log.propose(op, 0, timeout_ms=1)


async def test_invalid_command_is_reported_as_rejected(member: ScriptedMember) -> None:
    with pytest.raises(CommandRejected):
        await member.log.propose(Op.PURGE, 0, timeout_ms=1)


async def test_without_a_leader_nothing_is_appended_renewed_or_current(
    member: ScriptedMember,
) -> None:
    member.error = NotLeader()
    with pytest.raises(LogUnavailable):
        await member.log.propose(Op.PURGE, 0, b"x", timeout_ms=1)
    with pytest.raises(NotLeader):
        await member.log.renew(timeout_ms=1)
    waiting = asyncio.create_task(member.log.wait_current())
    await asyncio.sleep(1)
    assert not waiting.done()
    member.error = None
    await asyncio.wait_for(waiting, 1)


async def test_single_node_waits_for_a_second_member(member: ScriptedMember) -> None:
    member.members = Configuration(voters=(1,))
    waiting = asyncio.create_task(member.log.wait_for_peers())
    await asyncio.sleep(1.5 * MEMBERSHIP_POLL_S)
    assert not waiting.done()
    member.members = Configuration(voters=(1,), learners=(2,))
    member.apply(b"")
    await asyncio.wait_for(waiting, MEMBERSHIP_POLL_S)


async def test_removal_is_noticed_soon_while_there_is_no_leader(member: ScriptedMember) -> None:
    member.leader = 0
    waiting = asyncio.create_task(member.log.wait_removal())
    await asyncio.sleep(1.5 * MEMBERSHIP_POLL_S)
    assert not waiting.done()
    member.is_removed = True
    await asyncio.wait_for(waiting, MEMBERSHIP_POLL_S)


async def test_identity_depends_on_the_first_bootstrap_id_that_is_known() -> None:
    member = ScriptedMember()
    identities = []
    for bootstrap_id in ("", "first", "second"):
        member.members = Configuration(bootstrap_id=bootstrap_id)
        identities.append(member.log.identity)
    assert identities[0] != identities[1] == identities[2]


async def test_cache_nodes_are_registered_members_except_learners_that_left(
    member: ScriptedMember,
) -> None:
    member.members = Configuration(voters=(1, 2), learners=(3, 4))
    member.join(2, 3, 4, 5)
    forgotten = MemberRecord(is_forgotten=True, may_return=True).to_bytes()
    for node in (2, 3):
        member.apply(make_command(Op.LEAVE, node, member.log.machine.registry.leases[node].epoch))
        body = commands.pack_system_value(f"member/{node}", forgotten, 0)
        await member.log.propose(Op.SYSTEM, 0, body, timeout_ms=1)
    assert (member.log.cache_nodes, member.log.left_nodes) == ({2, 4}, {3})
    assert [node for node in range(1, 6) if member.log.is_member(node)] == [1, 2, 3, 4]


async def test_listeners_are_notified_of_metadata_and_snapshots(member: ScriptedMember) -> None:
    indexes: list[int] = []
    member.log.watch(lambda: indexes.append(member.index))
    member.join(2)
    member.apply(b"not metadata")
    member.join(3)
    member.log.on_restored(3)
    assert indexes == [1, 3, 3]
