"""Tests that messages from non-members are ignored, unless the receiver missed their join."""

from __future__ import annotations

import pytest

from neuro.raft import (
    Change,
    ChangeKind,
    Configuration,
    Entry,
    EntryKind,
    Message,
    Role,
    SnapshotMeta,
)
from neuro.raft import messages as m
from tests.raft.raft_group import RaftGroup

HIGHEST = 2**63 - 1
FORGED = Entry(2, HIGHEST, EntryKind.COMMAND, b"forged")
SNAPSHOT = SnapshotMeta(HIGHEST, HIGHEST, Configuration(voters=(9,)))


def forge(term: int) -> list[Message]:
    """Return every kind of message that node 9 could send to node 1."""
    return [
        m.Heartbeat(9, 1, term, 1, 1),
        m.Heartbeat(9, 1, term, HIGHEST, 1),
        m.Append(9, 1, term, 1, 1, (FORGED,), HIGHEST, 1),
        m.AppendReply(9, 1, term, HIGHEST, 1),
        m.HeartbeatReply(9, 1, term, 1),
        m.RequestVote(9, 1, term, HIGHEST, HIGHEST, True),
        m.VoteReply(9, 1, term, True),
        m.PreVote(9, 1, term, HIGHEST, HIGHEST),
        m.PreVoteReply(9, 1, term, True, True),
        m.PreVoteReply(9, 1, term, False, True),
        m.InstallSnapshot(9, 1, term, SNAPSHOT, 1),
        m.TimeoutNow(9, 1, term),
        m.Propose(9, 1, term, 7, (b"\xc1forged",)),
        m.ReadRequest(9, 1, term, (7,)),
    ]


@pytest.mark.parametrize("voters", [(1,), (1, 2), (1, 2, 3)])
@pytest.mark.parametrize("is_early", [True, False])
def test_non_member_cannot_change_the_term_or_log(voters: tuple[int, ...], is_early: bool) -> None:
    group = RaftGroup(voters)
    if not is_early:
        group.elect(1)
    node = group.node(1)
    for term in (node.term, node.term + 1, HIGHEST):
        for message in forge(term):
            before = node.term, node.role, node.last_index, node.commit_index
            node.step(message, group.now)
            group.pump(1)
            assert (node.term, node.role, node.last_index, node.commit_index) == before, message
    if is_early:
        group.elect(1)
    group.propose(1, b"goes on")
    group.settle()
    assert node.role is Role.LEADER
    assert group.members[1].applied[-1].data == b"goes on"


def test_implausibly_high_term_is_ignored() -> None:
    group = RaftGroup()
    group.elect(1)
    node = group.node(2)
    for message in (m.Heartbeat(1, 2, HIGHEST, 1, 1), m.RequestVote(3, 2, HIGHEST, 9, 9, True)):
        node.step(message, group.now)
        assert node.term < 9


def test_removed_member_is_ignored_without_a_leader() -> None:
    group = RaftGroup((1, 2, 3, 9))
    group.elect(2)
    group.change(2, Change(ChangeKind.REMOVE, 9))
    group.propose(2, b"so that all know of the commit")
    group.settle()
    group.crash(1)
    group.restart(1)
    node = group.node(1)
    for message in forge(node.term + 1):
        before = node.term, node.leader, node.last_index
        node.step(message, group.now + 3_600_000)
        assert (node.term, node.leader, node.last_index) == before, message


@pytest.mark.parametrize(("voters", "is_accepted"), [((1,), False), ((1, 2), True)])
def test_unknown_candidate_is_accepted_if_another_voter_may_have_added_it(
    voters: tuple[int, ...], is_accepted: bool
) -> None:
    group = RaftGroup(voters)
    node = group.node(1)
    term = node.term + 5
    node.step(m.RequestVote(9, 1, term, 9, term - 1, False), group.now + 3_600_000)
    assert (node.term == term) == is_accepted


def test_a_member_that_missed_a_leaders_joining_follows_it() -> None:
    group = RaftGroup()
    group.elect(1)
    group.crash(3)
    group.add(4)
    group.change(1, Change(ChangeKind.ADD_VOTER, 4))
    group.settle()
    group.propose(1, b"before")
    group.settle()
    group.crash(1)
    group.restart(3)
    assert 4 not in group.node(3).configuration.members()
    group.elect(4)  # needs the vote of 3
    group.settle()
    assert 4 in group.node(3).configuration.members()
