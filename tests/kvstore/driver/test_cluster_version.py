"""Tests of mixed-version clusters: a feature is used only when every member supports it.

The state machine here is a list that accepts anything. `NEW` stands for a command that older builds
would reject, which would make their state diverge.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.feature_versions import (
    FIRST_VERSION,
    FIRST_VERSIONS,
    HEAD_BYTES,
    VERSION,
    BuildTooOld,
    MembersTooOld,
)
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.raft import Busy, Change, ChangeKind, NodeId
from tests.kvstore.log.fault_disk import FaultDisk
from tests.support.in_memory_cluster import InMemoryCluster, Member
from tests.support.waiting import wait_for

NEW = b"new command"
OLD = VERSION - 1


@pytest.fixture
async def group(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[InMemoryCluster]:
    monkeypatch.setitem(FIRST_VERSIONS, NEW[:HEAD_BYTES], VERSION)
    disks: dict[NodeId, FaultDisk] = {}
    group = InMemoryCluster(3, lambda node: disks.setdefault(node, FaultDisk()))
    yield group
    await group.close()


async def start(group: InMemoryCluster, *versions: int) -> None:
    """Start three members, and wait until the leader has recorded their versions."""
    for node, version in enumerate(versions, 1):
        await group.start(node, version=version)
    await wait_for_versions(group, *versions)


async def wait_for_versions(group: InMemoryCluster, *versions: int) -> None:
    """Wait until all members know these versions. Version 1 cannot record them, so it must not
    lead.
    """
    told = dict(enumerate(versions, 1))
    leader = await group.leader()
    if versions[leader.node.id - 1] == FIRST_VERSION:
        await leader.transfer_leadership(versions.index(VERSION) + 1)
    await wait_for(lambda: all(m.status().versions == told for m in group.members.values()))


async def propose(member: Member, payload: bytes) -> None:
    """Propose like a client, retrying when that is safe."""
    while True:
        try:
            await member.propose(payload)
        except Busy, OutcomeUnknown:
            await asyncio.sleep(0.01)
        else:
            return


async def test_a_command_is_rejected_until_the_last_member_knows_it(group: InMemoryCluster) -> None:
    await start(group, VERSION, VERSION, OLD)
    for member in group.members.values():
        with pytest.raises(MembersTooOld, match="node 3") as refused:
            await member.propose(NEW)
        assert refused.value.nodes == (3,)
        await propose(member, b"known to all")
    await group.stop(3)
    await group.start(3)
    await wait_for_versions(group, VERSION, VERSION, VERSION)
    await propose(group.members[3], NEW)
    await wait_for(lambda: all(NEW in group.items(node) for node in group.members))
    assert {member.status().version for member in group.members.values()} == {VERSION}


async def test_a_member_may_go_back_while_nothing_newer_is_used(group: InMemoryCluster) -> None:
    await start(group, VERSION, VERSION, VERSION)
    await group.stop(2)
    member = await group.start(2, version=OLD)
    await wait_for_versions(group, VERSION, OLD, VERSION)
    await propose(member, b"known to all")
    with pytest.raises(MembersTooOld, match="node 2"):
        await group.members[1].propose(NEW)


@pytest.mark.parametrize("has_snapshot", [False, True])
async def test_a_build_that_is_too_old_says_so_and_applies_nothing(
    group: InMemoryCluster, *, has_snapshot: bool
) -> None:
    await start(group, VERSION, VERSION, VERSION)
    await propose(group.members[1], NEW)
    await wait_for(lambda: NEW in group.items(2))
    if has_snapshot:
        await group.members[2].take_snapshot()
    await group.stop(2)
    said = f"uses version {VERSION}, but this build supports only version {OLD}"
    if has_snapshot:
        with pytest.raises(BuildTooOld, match=said):
            await group.start(2, version=OLD)
        return
    member = await group.start(2, version=OLD)
    assert said in await asyncio.wait_for(member.ended, 20)
    assert NEW not in group.items(2)


async def test_a_newcomer_that_is_too_old_gets_nothing_and_is_named(group: InMemoryCluster) -> None:
    await start(group, VERSION, VERSION, VERSION)
    await propose(group.members[1], NEW)
    leader = await group.leader()
    await leader.change_members([Change(ChangeKind.ADD_LEARNER, 4, address="node-4")])
    refused: list[str] = []
    hear = leader.version.record_peer_version

    def note(peer: NodeId, version: int) -> None:
        try:
            hear(peer, version)
        except NeuroCacheError as error:
            refused.append(error.message)

    leader.version.record_peer_version = note  # type: ignore[method-assign]
    await group.start(4, joins=True, version=OLD)
    await wait_for(lambda: refused)
    assert f"node 4 runs a build that supports version {OLD}" in refused[0]
    assert group.items(4) == []
