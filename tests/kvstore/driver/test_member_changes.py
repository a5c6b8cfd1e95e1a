"""Tests of unsafe membership changes, and of the vote gate for members with an empty disk."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from random import Random

import pytest

from neuro.kvstore.client_protocol.errors import InvalidRequest
from neuro.kvstore.driver.disk_loss_guard import VoteGate
from neuro.kvstore.log.member_identity_file import new_identity
from neuro.raft import (
    Change,
    ChangeKind,
    Configuration,
    InvalidChange,
    Message,
    Node,
    NodeId,
    Role,
    bootstrap_snapshot,
)
from neuro.raft.messages import (
    Append,
    Heartbeat,
    PreVote,
    PreVoteReply,
    RequestVote,
    TimeoutNow,
    VoteReply,
)
from tests.kvstore.log.fault_disk import FaultDisk
from tests.kvstore.server.api_harness import make_client, serve
from tests.support.in_memory_cluster import InMemoryCluster, Member
from tests.support.lifecycle import exit_service
from tests.support.waiting import wait_for

MakeGroup = Callable[[int], InMemoryCluster]
INITIAL_MEMBERS = Configuration(voters=(1, 2, 3))
IDENTITY = new_identity("cluster", 1, is_voteless=True)
NODE = Node(1, bootstrap_snapshot(INITIAL_MEMBERS), Random(1), 0)


@pytest.fixture
async def make_group() -> AsyncIterator[MakeGroup]:
    groups: list[InMemoryCluster] = []

    def make(count: int) -> InMemoryCluster:
        disks = {node: FaultDisk() for node in range(1, 8)}
        groups.append(InMemoryCluster(count, disks.__getitem__))
        return groups[-1]

    yield make
    for group in groups:
        await group.close()


async def start(group: InMemoryCluster) -> Member:
    """Start the cluster and return its leader once all members have caught up."""
    await group.start_all()
    leader = await group.leader()
    await leader.propose(b"x")
    others = len(group.members) - 1
    await wait_for(lambda: [peer.state for peer in leader.node.peers()] == [1] * others)
    return leader


async def refuse(leader: Member, reason: str, *changes: Change) -> None:
    """Assert that the changes are rejected with this reason, have no effect and do not block
    writes.
    """
    before = leader.node.configuration
    with pytest.raises(InvalidChange, match=reason):
        await leader.change_members(changes)
    assert leader.node.configuration == before
    await leader.propose(b"still writable")


def learn(node: NodeId, address: str = "") -> Change:
    return Change(ChangeKind.ADD_LEARNER, node, promote=True, address=address or f"node-{node}")


def promote(node: NodeId) -> Change:
    return Change(ChangeKind.ADD_VOTER, node)


def remove(node: NodeId) -> Change:
    return Change(ChangeKind.REMOVE, node)


@pytest.mark.slow
async def test_a_lone_member_takes_no_voter_that_does_not_run(make_group: MakeGroup) -> None:
    leader = await start(make_group(1))
    await refuse(leader, "2 is not a member", promote(2))
    await refuse(leader, "would lose its quorum", Change(ChangeKind.ADD_VOTER, 2, address="node-2"))
    await leader.change_members([learn(2)])
    await refuse(leader, "not caught up", promote(2))
    replace = Change(ChangeKind.ADD_VOTER, 2, address="node-2")
    await refuse(leader, "not caught up", replace, remove(1))


async def test_caught_up_learner_is_promoted(make_group: MakeGroup) -> None:
    group = make_group(1)
    leader = await start(group)
    await group.start(2, joins=True)
    await leader.change_members([Change(ChangeKind.ADD_LEARNER, 2, address="node-2")])
    await wait_for(lambda: group.items(2))
    after = await leader.change_members([promote(2)])
    assert after.voters == (1, 2)
    await leader.propose(b"with both")


async def test_existing_member_is_not_added_again(make_group: MakeGroup) -> None:
    leader = await start(make_group(3))
    own = leader.node.id
    other = next(node for node in (1, 2, 3) if node != own)
    await refuse(leader, "99 is not a member", promote(99))
    await refuse(leader, "already a member", learn(own))
    await refuse(leader, "already a member", learn(other, "elsewhere"))
    taking = Change(ChangeKind.ADD_VOTER, other, address="elsewhere")
    await refuse(leader, "already a member", taking, remove(own))
    await refuse(leader, f"already used by node {other}", learn(4, f"node-{other}"))
    await leader.change_members([learn(4)])
    await leader.change_members([learn(4)])
    await refuse(leader, "already a member", learn(4, "elsewhere"))


async def test_the_dead_are_removed_before_the_living(make_group: MakeGroup) -> None:
    group = make_group(3)
    leader = await start(group)
    alive, dead = (node for node in (1, 2, 3) if node != leader.node.id)
    await group.stop(dead)
    await refuse(leader, f"first restart or remove these nodes: {dead}", remove(alive))
    await leader.change_members([remove(dead)])
    await leader.change_members([remove(alive)])
    await leader.propose(b"alone")


async def test_a_leader_that_is_removed_says_that_it_was(make_group: MakeGroup) -> None:
    group = make_group(3)
    leader = await start(group)
    after = await leader.change_members([remove(leader.node.id)])
    assert leader.node.id in after.removed
    await wait_for(lambda: leader.node.role is not Role.LEADER)
    group.members.pop(leader.node.id)
    try:
        await (await group.leader()).propose(b"without it")
    finally:
        await exit_service(leader)


@pytest.mark.parametrize(
    ("node", "address"),
    [
        (1 << 63, "h:1 h:2"),
        (0, "h:1"),
        (4, "rubbish"),
        (4, "h:1 rubbish"),
        (4, "h:0"),
        (4, " h:1"),
    ],
)
async def test_invalid_id_or_address_is_rejected(node: int, address: str) -> None:
    async with serve() as cluster, make_client(cluster.endpoints) as client:
        for kind in ("add_learner", "add_voter"):
            change = {"kind": kind, "node": node, "address": address}
            with pytest.raises(InvalidRequest):
                await client.call("member_change", changes=[change])


# -- When a member whose disk was empty may vote, and in which terms.


def pre_vote(sender: int, last_index: int = 1, last_term: int = 1) -> PreVote:
    return PreVote(sender, 1, 2, last_index, last_term)


def is_decided(ballot: VoteGate) -> bool:
    return ballot.is_decided


def test_may_vote_once_all_initial_members_report_the_bootstrap_position() -> None:
    ballot = VoteGate(IDENTITY, INITIAL_MEMBERS)
    ballot.admits(pre_vote(2), NODE)
    assert not is_decided(ballot)
    ballot.admits(pre_vote(2), NODE)
    assert not is_decided(ballot)
    ballot.admits(pre_vote(3), NODE)
    assert is_decided(ballot)
    assert ballot.is_voteless
    ballot.open()
    assert ballot.admits(pre_vote(2), NODE)
    assert ballot.admits(RequestVote(2, 1, 2, 1, 1), NODE)


def test_initial_member_with_a_longer_log_implies_a_lost_disk() -> None:
    ballot = VoteGate(IDENTITY, INITIAL_MEMBERS)
    ballot.admits(pre_vote(2), NODE)
    ballot.admits(pre_vote(3, last_index=2, last_term=2), NODE)
    assert not is_decided(ballot)


def test_nothing_of_an_election_passes_before_and_everything_else_does() -> None:
    ballot = VoteGate(IDENTITY, INITIAL_MEMBERS)
    refused: list[Message] = [
        pre_vote(2),
        PreVoteReply(2, 1, 2, True),
        RequestVote(2, 1, 2, 1, 1),
        RequestVote(2, 1, 2, 1, 1, transfer=True),
        VoteReply(2, 1, 2, True),
        TimeoutNow(2, 1, 2),
        Heartbeat(2, 1, 2, 50, 1),
    ]
    assert not any(ballot.admits(message, NODE) for message in refused)
    assert ballot.admits(Heartbeat(2, 1, 2, 1, 1), NODE)
    assert ballot.admits(Append(2, 1, 2, 1, 1, (), 1, 1), NODE)


def test_an_applied_entry_of_the_current_term_decides_but_never_for_that_term() -> None:
    ballot = VoteGate(IDENTITY, INITIAL_MEMBERS)
    ballot.record_applied(4, 5)
    assert not is_decided(ballot)
    ballot.record_applied(5, 5)
    assert is_decided(ballot)
    ballot.open()
    assert not ballot.admits(RequestVote(2, 1, 5, 9, 5), NODE)
    assert not ballot.admits(RequestVote(2, 1, 4, 9, 5), NODE)
    assert ballot.admits(RequestVote(2, 1, 6, 9, 5), NODE)


def test_the_floor_holds_over_a_restart() -> None:
    ballot = VoteGate(replace(IDENTITY, is_voteless=False, vote_floor=7), INITIAL_MEMBERS)
    assert not ballot.admits(RequestVote(2, 1, 7, 9, 5), NODE)
    assert ballot.admits(RequestVote(2, 1, 8, 9, 5), NODE)


def test_a_member_that_joins_waits_for_its_leader() -> None:
    ballot = VoteGate(IDENTITY, None)
    for sender in (2, 3, 4):
        ballot.admits(pre_vote(sender), NODE)
    assert not is_decided(ballot)
    ballot.record_applied(3, 3)
    assert is_decided(ballot)
