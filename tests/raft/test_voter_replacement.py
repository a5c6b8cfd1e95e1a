"""The leader's choice of voters: it replaces dead ones, and spreads them over regions."""

from __future__ import annotations

from neuro.raft import Change, ChangeKind, Options
from tests.raft.raft_group import RaftGroup

OPTIONS = Options(voter_count_max=3, voter_silent_ms_max=2_000)


def make_group(regions: str = "", unhealthy: tuple[int, ...] = ()) -> RaftGroup:
    """Return the voters 1 to 3 and the learners 4 to 6, of which 4 must stay a learner."""
    group = RaftGroup(learners=(4, 5, 6), options=OPTIONS)
    group.elect(1)
    group.change(1, *(Change(ChangeKind.ADD_LEARNER, node, promote=True) for node in (5, 6)))
    group.node(1).report_members(dict(enumerate(regions, 1)), unhealthy)
    group.settle()
    return group


def list_voters_after(group: RaftGroup, duration_ms: int) -> tuple[int, ...]:
    for _ in range(duration_ms // OPTIONS.heartbeat_ms):
        group.pass_time(OPTIONS.heartbeat_ms)
        group.settle()
    return group.node(1).configuration.voters


def test_dead_voter_is_replaced_after_the_delay_and_can_replace_another_later() -> None:
    group = make_group()
    group.crash(3)
    assert list_voters_after(group, 2_000) == (1, 2, 3)
    assert list_voters_after(group, 200) == (1, 2, 5)
    group.restart(3)
    assert list_voters_after(group, 3_000) == (1, 2, 5)
    group.crash(2)
    assert list_voters_after(group, 3_000) == (1, 3, 5)


def test_dead_unhealthy_and_permanent_learners_replace_no_voter() -> None:
    group = make_group(unhealthy=(5,))
    group.crash(3)
    group.crash(6)
    assert list_voters_after(group, 3_000) == (1, 2, 3)


def test_replacement_comes_from_the_region_with_the_fewest_voters() -> None:
    group = make_group("abccac")
    group.crash(3)
    assert list_voters_after(group, 3_000) == (1, 2, 6)


def test_healthy_voters_are_spread_over_regions_and_then_stay() -> None:
    group = make_group("aaadbc")
    assert list_voters_after(group, 1_000) == (1, 5, 6)
    last_index = group.node(1).last_index
    list_voters_after(group, 3_000)
    assert group.node(1).last_index == last_index
