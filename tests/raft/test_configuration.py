"""Tests of configuration changes, learner promotion and quorum calculation."""

from __future__ import annotations

from collections import deque

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.raft import Change, ChangeKind, Configuration, InvalidChange, Message
from neuro.raft.configuration import change_configuration, leave_joint
from neuro.raft.quorum import VoteResult, agreed_value, majority_count, quorum_value, tally_votes
from tests.raft.raft_group import RaftGroup

CHANGES = st.lists(
    st.builds(Change, st.sampled_from(ChangeKind), st.integers(1, 8), st.booleans(), st.just("")),
    min_size=1,
    max_size=4,
)
START = Configuration(voters=(1, 2, 3))
STEP_MS = 20
IDS = st.integers(1, 9)
VOTERS = st.sets(IDS, min_size=1, max_size=7).map(lambda ids: tuple(sorted(ids)))
VALUES = st.dictionaries(IDS, st.integers(0, 20))
CONFIGURATIONS = st.builds(
    lambda voters, outgoing: Configuration(voters=voters, outgoing=outgoing),
    VOTERS,
    st.one_of(st.just(()), VOTERS),
)


def majorities_meet(old: Configuration, new: Configuration) -> bool:
    """Whether every quorum of one shares a voter with every quorum of the other."""

    def quorums(configuration: Configuration) -> list[set[int]]:
        nodes = sorted({*configuration.voters, *configuration.outgoing})
        subsets = [
            {node for bit, node in enumerate(nodes) if mask >> bit & 1}
            for mask in range(1 << len(nodes))
        ]
        halves = [half for half in (configuration.voters, configuration.outgoing) if half]
        return [
            subset
            for subset in subsets
            if all(2 * len(subset.intersection(half)) > len(half) for half in halves)
        ]

    return all(a & b for a in quorums(old) for b in quorums(new))


@given(st.lists(CHANGES, max_size=5))
@pytest.mark.slow
def test_random_changes_keep_every_rule(steps: list[list[Change]]) -> None:
    current = START
    removed: set[int] = set()
    for changes in steps:
        try:
            after = change_configuration(current, changes)
        except InvalidChange:
            continue
        assert majorities_meet(current, after)
        if after.is_joint:
            final = leave_joint(after)
            assert majorities_meet(after, final)
            after = final
        removed |= set(after.removed)
        assert not removed & set(after.members())
        assert set(after.promotable) <= set(after.learners)
        assert not set(after.voters) & set(after.learners)
        assert Configuration.from_bytes(after.to_bytes()) == after
        current = after


def test_one_voter_changes_in_one_step_and_two_go_through_joint() -> None:
    one = change_configuration(START, [Change(ChangeKind.ADD_VOTER, 4)])
    two = change_configuration(
        START, [Change(ChangeKind.ADD_VOTER, 4), Change(ChangeKind.REMOVE, 1)]
    )
    assert not one.is_joint
    assert (two.voters, two.outgoing) == ((2, 3, 4), (1, 2, 3))
    assert leave_joint(two) == Configuration(voters=(2, 3, 4), removed=(1,))


def test_demoted_voter_of_a_joint_change_votes_until_its_end() -> None:
    changes = [Change(ChangeKind.DEMOTE, 3), Change(ChangeKind.ADD_VOTER, 4)]
    joint = change_configuration(START, changes)
    assert (joint.learners, joint.learners_next) == ((), (3,))
    assert joint.is_voter(3)
    assert leave_joint(joint).learners == (3,)


def test_addresses_travel_with_the_members() -> None:
    changed = change_configuration(
        START, [Change(ChangeKind.ADD_LEARNER, 4, promote=True, address="h:1")]
    )
    assert changed.addresses == ((4, "h:1"),)
    assert Configuration.from_bytes(changed.to_bytes()) == changed
    gone = change_configuration(changed, [Change(ChangeKind.REMOVE, 4)])
    assert gone.addresses == ()


@pytest.mark.parametrize(
    ("base", "changes", "reason"),
    [
        (START, [Change(ChangeKind.REMOVE, 9)], "not a member"),
        (START, [Change(ChangeKind.DEMOTE, 9)], "not a member"),
        (START, [Change(ChangeKind.ADD_VOTER, 0)], "expected a positive integer"),
        (Configuration(voters=(1,)), [Change(ChangeKind.REMOVE, 1)], "no voter"),
        (
            Configuration(voters=(1, 2), removed=(3,)),
            [Change(ChangeKind.ADD_LEARNER, 3)],
            "cannot be reused",
        ),
        (Configuration(voters=(1, 2), outgoing=(1,)), [], "joint configuration"),
    ],
)
def test_senseless_change_is_rejected(
    base: Configuration, changes: list[Change], reason: str
) -> None:
    with pytest.raises(InvalidChange, match=reason):
        change_configuration(base, changes)


@pytest.mark.parametrize("data", [b"[]", b"{", b"7", b'"x"'])
def test_foreign_bytes_are_not_a_configuration(data: bytes) -> None:
    with pytest.raises(ValueError, match=r".+"):
        Configuration.from_bytes(data)


# -- When a learner becomes a voter by itself, and how those outside learn that they are.


@pytest.mark.parametrize(("way_ms", "is_promoted"), [(0, True), (100, True), (600, False)])
@pytest.mark.slow
def test_learner_promotion_depends_on_latency_not_entry_count(
    way_ms: int, is_promoted: bool
) -> None:
    """While 5,000 entries a second are written; a round trip must fit in an election timeout."""
    group = RaftGroup()
    group.elect(1)
    group.add(4)
    group.change(1, Change(ChangeKind.ADD_LEARNER, 4, promote=True))
    on_the_way: deque[list[Message]] = deque([] for _ in range(way_ms // STEP_MS))
    for _ in range(200):
        group.pass_time(STEP_MS)
        group.propose(1, *[b"x"] * 100)
        while near := [
            message for message in group.pending if 4 not in (message.sender, message.to)
        ]:
            group.pending = [message for message in group.pending if message not in near]
            for message in near:
                group.deliver(message)
        on_the_way.append(group.pending)
        group.pending = []
        for message in on_the_way.popleft():
            group.deliver(message)
    assert (4 in group.node(1).configuration.voters) is is_promoted


def test_a_learner_learns_that_it_was_removed() -> None:
    """A removed non-voter gets no messages and cannot campaign, so it polls when it hears no
    leader.
    """
    member, other = 3, 4
    group = RaftGroup((1, 2), learners=(member, other))
    group.elect(1)
    group.change(1, Change(ChangeKind.REMOVE, member))
    group.settle()
    assert not group.node(member).is_removed
    for _ in range(30):
        group.pass_time(100)
        group.settle()
    assert group.node(member).is_removed
    assert group.leaders() == [1]
    assert not group.node(other).is_removed
    group.sent.clear()
    for _ in range(30):
        group.pass_time(100)
        group.settle()
    assert all(message.sender != member for message in group.sent)


# -- Majorities against a naive count, for random voters, values and votes.


def naive_agreed(voters: tuple[int, ...], values: dict[int, int]) -> int:
    reached = [
        value
        for value in range(21)
        if 2 * sum(values.get(voter, 0) >= value for voter in voters) > len(voters)
    ]
    return max(reached)


def test_majority_of_every_small_count() -> None:
    assert [majority_count(count) for count in range(1, 8)] == [1, 2, 2, 3, 3, 4, 4]


@given(VOTERS, VALUES)
def test_agreed_value_is_what_a_majority_reached(
    voters: tuple[int, ...], values: dict[int, int]
) -> None:
    assert agreed_value(voters, values) == naive_agreed(voters, values)


@given(CONFIGURATIONS, VALUES)
@pytest.mark.slow
def test_joint_agreement_is_the_weaker_half(
    configuration: Configuration, values: dict[int, int]
) -> None:
    halves = [half for half in (configuration.voters, configuration.outgoing) if half]
    expected = min(naive_agreed(half, values) for half in halves)
    assert quorum_value(configuration, values) == expected


@given(CONFIGURATIONS, st.dictionaries(IDS, st.booleans()))
def test_election_is_decided_only_when_no_further_vote_can_change_it(
    configuration: Configuration, votes: dict[int, bool]
) -> None:
    def wins(final: dict[int, bool]) -> bool:
        halves = [half for half in (configuration.voters, configuration.outgoing) if half]
        return all(2 * sum(final.get(node, False) for node in half) > len(half) for half in halves)

    missing = set(range(1, 10)) - votes.keys()
    worst = wins({**votes, **dict.fromkeys(missing, False)})
    best = wins({**votes, **dict.fromkeys(missing, True)})
    expected = VoteResult.WON if worst else (VoteResult.PENDING if best else VoteResult.LOST)
    assert tally_votes(configuration, votes) is expected
