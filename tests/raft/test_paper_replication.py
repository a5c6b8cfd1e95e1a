"""Claims of the Raft dissertation, one test each, named by section.

Source: Ongaro, "Consensus: Bridging Theory and Practice" (2014).
"""

from __future__ import annotations

import pytest

from neuro.raft import (
    NO_NODE,
    HardState,
    Options,
    Role,
)
from neuro.raft import messages as m
from neuro.util.invariants import InvariantError
from tests.raft.raft_group import RaftGroup
from tests.raft.raft_steps import append, command, sent


class TestReplication:
    """Section 3.5."""

    def test_entry_is_committed_once_a_majority_holds_it(self) -> None:
        group = RaftGroup((1, 2, 3, 4, 5))
        group.elect(1)
        group.propose(1, b"x")
        for follower, commit in ((2, 2), (3, 3)):
            group.deliver_between(1, follower)
            group.deliver_between(follower, 1)
            assert group.node(1).commit_index == commit

    def test_followers_learn_of_the_commit_and_apply_in_order(self) -> None:
        group = RaftGroup()
        group.elect(1)
        group.propose(1, b"a", b"b")
        group.propose(1, b"c")
        group.settle()
        assert all(group.commands_of(node) == [b"a", b"b", b"c"] for node in (1, 2, 3))

    @pytest.mark.parametrize("prev", [(5, 2), (2, 1), (3, 9)])
    def test_append_is_rejected_where_prev_does_not_match(self, prev: tuple[int, int]) -> None:
        group = RaftGroup((1, 2))
        append(group, 2, 2, (1, 1), (command(2, 2), command(3, 2)))
        reply = append(group, 2, 3, prev, (command(prev[0] + 1, 3),))
        assert reply.rejected
        assert group.node(2).last_index == 3

    def test_empty_append_checks_prev_too(self) -> None:
        assert append(RaftGroup((1, 2)), 2, 2, (4, 2)).rejected

    def test_conflicting_entries_are_deleted_with_all_that_follow(self) -> None:
        group = RaftGroup((1, 2))
        append(group, 2, 2, (1, 1), tuple(command(i, 2) for i in (2, 3, 4)))
        reply = append(group, 2, 3, (2, 2), (command(3, 3, b"new"),))
        assert (reply.match_index, reply.rejected) == (3, False)
        assert group.log_of(2) == [(2, 2, b"x"), (3, 3, b"new")]

    def test_entries_already_held_delete_nothing(self) -> None:
        group = RaftGroup((1, 2))
        append(group, 2, 2, (1, 1), tuple(command(i, 2) for i in (2, 3, 4)))
        reply = append(group, 2, 2, (1, 1), (command(2, 2),))
        assert (reply.match_index, group.node(2).last_index) == (2, 4)

    def test_commit_index_is_the_smaller_of_leader_commit_and_last_new_entry(self) -> None:
        group = RaftGroup((1, 2))
        append(group, 2, 2, (1, 1), tuple(command(i, 2) for i in (2, 3, 4)))
        append(group, 2, 2, (1, 1), (command(2, 2),), commit=4)
        assert group.node(2).commit_index == 2

    def test_conflict_below_the_commit_index_stops_the_process(self) -> None:
        group = RaftGroup((1, 2))
        append(group, 2, 2, (1, 1), (command(2, 2), command(3, 2)), commit=2)
        bad = m.Append(1, 2, 3, 1, 1, (command(2, 3),), 2, 0)
        reply = append(group, 2, 3, (1, 1), (command(2, 3),))
        assert reply.match_index == 2, "what is committed matches by definition"
        with pytest.raises(InvariantError, match="never truncated"):
            group.node(2)._core.log.truncate_from(bad.entries[0].index)

    def test_leader_brings_the_logs_of_figure_7_into_line_with_its_own(self) -> None:
        """Section 3.5's figure: terms by index, first the new leader's, then a to f.

        Figure 7 of "In Search of an Understandable Consensus Algorithm" (2014) is the same.
        """
        terms = (
            (1, 1, 1, 4, 4, 5, 5, 6, 6, 6),
            (1, 1, 1, 4, 4, 5, 5, 6, 6),
            (1, 1, 1, 4),
            (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6),
            (1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7),
            (1, 1, 1, 4, 4, 4, 4),
            (1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3),
        )
        group = RaftGroup(range(1, 8))
        for member, log in enumerate(terms, 1):
            image = group.members[member].image
            # The first entry is the bootstrap entry, which every member starts after.
            image.entries = [command(index, log[index - 1]) for index in range(2, len(log) + 1)]
            image.hard_state = HardState(7, NO_NODE, 1)
            group.restart(member)
        group.elect(1)
        assert group.node(1).term == 8
        assert group.node(1).commit_index == 11, "with an empty entry of its own term"
        for member in range(1, 8):
            kept = [(index, term) for index, term, _ in group.log_of(member)]
            assert kept == [(index, terms[0][index - 1]) for index in range(2, 11)]
            assert group.node(member).last_index == 11

    def test_entry_is_acknowledged_only_when_durable(self) -> None:
        group = RaftGroup((1, 2))
        group.elect(1)
        group.members[2].is_disk_held = True
        group.propose(1, b"x")
        group.sent.clear()
        group.deliver_between(1, 2)
        assert not sent(group, m.AppendReply)
        group.crash(2)
        group.restart(2)
        assert group.node(2).last_index == 2

    def test_leader_never_overwrites_its_own_entries(self) -> None:
        group = RaftGroup()
        group.elect(1)
        group.propose(1, b"x")
        term = group.node(1).term
        before = group.log_of(1)
        assert group.node(1).step(
            m.Append(2, 1, term, 2, 2, (command(3, term, b"y"),), 0, 0), group.now
        )
        assert group.log_of(1) == before

    def test_late_acknowledgement_does_not_take_the_match_index_back(self) -> None:
        group = RaftGroup((1, 2))
        group.elect(1)
        group.propose(1, b"a")
        group.propose(1, b"b")
        group.settle()
        progress = group.node(1)._core.progress[2]
        group.deliver(m.AppendReply(2, 1, group.node(1).term, 2, 0))
        assert (progress.match_index, progress.next_index) == (4, 5)


class TestSafety:
    """Section 3.6."""

    @pytest.mark.parametrize(
        ("position", "granted"),
        [((2, 2), False), ((3, 2), True), ((4, 2), True), ((9, 1), False), ((2, 3), True)],
    )
    def test_vote_goes_only_to_a_log_as_up_to_date(
        self, position: tuple[int, int], granted: bool
    ) -> None:
        group = RaftGroup()
        append(group, 2, 2, (1, 1), (command(2, 2), command(3, 2)))
        group.now += 5_000
        group.sent.clear()
        group.deliver(m.RequestVote(3, 2, 9, *position))
        assert sent(group, m.VoteReply) == [m.VoteReply(2, 3, 9, granted)]

    def test_older_terms_are_committed_only_along_with_the_own(self) -> None:
        group = RaftGroup((1, 2, 3), options=Options(append_bytes_max=20))
        group.elect(1)
        group.isolate(3)
        group.cut.add((2, 1))
        group.propose(1, b"old")
        group.settle()
        group.heal()
        group.crash(1)
        group.now += 2_000
        group.node(2).campaign(group.now)
        for sender, to in ((2, 3), (3, 2), (2, 3), (3, 2)):
            group.pump(sender)
            group.deliver_between(sender, to)
        assert group.node(2).role is Role.LEADER
        own = group.node(2).last_index
        group.deliver(m.AppendReply(3, 2, group.node(2).term, own - 1, 0))
        assert group.node(2).commit_index < own - 1
        group.deliver(m.AppendReply(3, 2, group.node(2).term, own, 0))
        assert group.node(2).commit_index == own


class TestPersistence:
    """Section 3.8."""

    def test_member_resumes_with_term_vote_and_log(self) -> None:
        group = RaftGroup()
        group.elect(1)
        group.propose(1, b"x")
        group.settle()
        before = (group.node(2).term, group.node(2).last_index, group.log_of(2))
        group.crash(2)
        group.restart(2)
        assert (group.node(2).term, group.node(2).last_index, group.log_of(2)) == before

    def test_power_loss_everywhere_keeps_what_was_acknowledged(self) -> None:
        group = RaftGroup()
        group.elect(1)
        group.propose(1, b"x")
        group.settle()
        for member in (1, 2, 3):
            group.crash(member)
        group.pending.clear()
        for member in (1, 2, 3):
            group.restart(member)
        group.elect(3)
        assert b"x" in group.commands_of(3)

    def test_first_term_after_a_restart_is_above_every_persisted_one(self) -> None:
        group = RaftGroup()
        group.deliver(m.VoteReply(2, 1, 40, granted=False))
        group.crash(1)
        group.restart(1)
        group.elect(1)
        assert group.node(1).term == 41

    def test_crash_between_entries_and_hard_state_is_legal(self) -> None:
        group = RaftGroup()
        group.members[2].image.entries.append(command(2, 6))
        group.restart(2)
        assert group.node(2).term == 6


class TestFlow:
    """Section 10.2: pipelining, batching, and the leader's disk beside the followers'."""

    def test_many_proposals_share_one_append_and_one_write(self) -> None:
        group = RaftGroup()
        group.elect(1)
        group.sent.clear()
        for index in range(50):
            group.node(1).propose((b"%d" % index,), group.now)
        ready = group.node(1).ready()
        assert ready is not None
        assert len(ready.entries) == 50
        assert [len(msg.entries) for msg in ready.messages if isinstance(msg, m.Append)] == [50, 50]

    def test_window_bounds_what_is_under_way(self) -> None:
        group = RaftGroup((1, 2), options=Options(inflight_count_max=3))
        group.elect(1)
        for index in range(10):
            group.propose(1, b"%d" % index)
        assert len([msg for msg in group.pending if isinstance(msg, m.Append)]) == 3
        group.settle()
        assert group.node(2).commit_index == group.node(1).last_index

    def test_lost_appends_are_noticed_by_the_next_heartbeat(self) -> None:
        group = RaftGroup((1, 2))
        group.elect(1)
        group.propose(1, b"lost")
        group.pending.clear()
        group.pass_time(100, [1])
        group.settle()
        assert group.commands_of(2) == [b"lost"]
