"""Tests of the rollout state machine, using simulated node reports."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from neuro.features.rollout import state_machine
from neuro.features.rollout.state_machine import (
    Counts,
    Entry,
    Report,
    SiteCanaryCounts,
    SiteResponseCounts,
    State,
)


def push(state: State, size_bytes: int = 1) -> State:
    entry = Entry(
        digest="", size_bytes=size_bytes, canary_s=state_machine.CANARY_S, before=state.stable
    )
    return state_machine.begin(state, entry)


FIRST = state_machine.end(push(State()), "", is_accepted=True)


def run(
    rates: dict[int, int], *, bad: float = 0.0, base: dict[int, float] | None = None, seed: int = 0
) -> tuple[State, int]:
    """Simulate a rollout, and return its final state and duration.

    Revision 2 fails the fraction `bad` of requests, in addition to each node's `base` error rate.
    """
    draw, state, since_s = random.Random(seed), push(FIRST), 0

    def count(node: int, seconds: int, share: float) -> Counts:
        requests, share = rates[node] * seconds, share + (base or {}).get(node, 0.005)
        return Counts(requests, sum(draw.random() < share for _ in range(requests)))

    live = {node: Report(revision=1, candidate=2, before=count(node, 60, 0.0)) for node in rates}
    for now_s in range(200):
        after = state_machine.advance(state, live, now_s - since_s)
        if not after.next:
            return after, now_s
        since_s, state = (since_s if after == state else now_s), after
        for node, report in live.items():
            more = count(node, 1, bad if node == state.canary_node else 0.0)
            so_far = (each.during for each in report.samples)
            during = SiteResponseCounts.total((*so_far, SiteResponseCounts(*more)))
            sample = SiteCanaryCounts("", SiteResponseCounts(*report.before), during)
            live[node] = replace(
                report, samples=(sample,), canary_elapsed_s=report.canary_elapsed_s + 1
            )
    raise AssertionError("it never ends")


@pytest.mark.parametrize(("rate", "bad", "within_s"), [(50, 0.5, 2), (50, 0.1, 8), (5, 0.5, 10)])
def test_failing_revision_is_aborted_quickly(rate: int, bad: float, within_s: int) -> None:
    for seed in range(10):
        state, taken_s = run(dict.fromkeys((1, 2, 3), rate), bad=bad, seed=seed)
        assert state.stable == 1 and taken_s <= within_s, seed


@pytest.mark.parametrize("base", [{}, {1: 0.4}, {1: 0.9, 2: 0.9, 3: 0.9}])
def test_neither_chance_nor_a_scanner_nor_a_sick_origin_is_blamed_on_it(
    base: dict[int, float],
) -> None:
    ends = {run({1: 30, 2: 20, 3: 20}, base=base, seed=seed)[0].stable for seed in range(20)}
    assert ends == {2}


def test_an_origin_that_goes_down_meanwhile_fails_all_alike() -> None:
    state = replace(push(FIRST), step=state_machine.CANARY, canary_node=1)
    report = Report(
        candidate=2,
        before=Counts(3_000, 0),
        samples=(SiteCanaryCounts("", SiteResponseCounts(3_000), SiteResponseCounts(500, 500)),),
        canary_elapsed_s=10,
    )
    assert state_machine.advance(state, {1: report, 2: report}, 10) == state


def test_canary_is_compared_with_its_history_if_others_are_idle() -> None:
    assert run({1: 20, 2: 0}, bad=0.5)[0].stable == 1
    assert run({1: 20, 2: 0})[0].stable == 2


def test_no_traffic_is_called_neither_good_nor_bad() -> None:
    state, taken_s = run({1: 0, 2: 0}, bad=1.0)
    assert (state.stable, taken_s) == (2, 0)
    assert (
        state.entries[-1].decision
        == "canary phase skipped: there was no request in the last minute"
    )


def test_silent_node_is_awaited_until_a_timeout() -> None:
    state, late_s = push(FIRST), state_machine.CHECK_S + 1
    live = {
        1: Report(candidate=2),
        2: Report(candidate=1, candidate_error="of the revision before"),
    }
    assert state_machine.advance(state, live, 1) == state
    assert state_machine.advance(state, live | {3: live[1]}, late_s).stable == 2
    assert state_machine.advance(state, {1: live[1], 2: Report(), 3: live[1]}, late_s).stable == 1
    aborted = state_machine.advance(state, live, late_s)
    assert (aborted.stable, "no report from 2" in aborted.entries[-1].decision) == (1, True)
    unheard = state_machine.advance(state, {1: Report()}, late_s)
    assert (unheard.stable, unheard.next) == (1, 0)


def test_dead_or_hung_canary_aborts_the_revision() -> None:
    state, good = (
        replace(push(FIRST), step=state_machine.CANARY, canary_node=1),
        Report(candidate=2, canary_elapsed_s=99),
    )
    hangs = {1: Report(candidate=2), 2: good}
    assert state_machine.advance(state, hangs, state_machine.CANARY_S + 1) == state
    for live, age_s in (({2: good}, 1), (hangs, 99)):
        after = state_machine.advance(state, live, age_s)
        assert (after.stable, after.next) == (1, 0)


@pytest.mark.parametrize("size_bytes", [1, state_machine.PACKED_BYTES_MAX])
def test_rollback_target_survives_any_number_of_aborted_revisions(size_bytes: int) -> None:
    state = state_machine.end(push(FIRST, size_bytes), "", is_accepted=True)
    for _ in range(50):
        state = state_machine.end(push(state, size_bytes), "no")
        assert len(state.entries) <= state_machine.KEPT_COUNT_MAX
        assert sum(entry.size_bytes for entry in state.entries) <= state_machine.KEPT_BYTES_MAX
    assert state.find(1) and state.find(2) and state.find(52)


NONE = SiteResponseCounts()
BUSY = SiteResponseCounts(50_000, 15_000, 500)


def check_site(
    before: SiteResponseCounts,
    canary: SiteResponseCounts,
    others: SiteResponseCounts,
) -> int:
    """Return the stable revision after a canary phase in which a busy site was changed too."""

    def report(during: SiteResponseCounts) -> Report:
        total = SiteCanaryCounts(
            "", SiteResponseCounts.total((BUSY, before)), SiteResponseCounts.total((BUSY, during))
        )
        samples = (
            SiteCanaryCounts("quiet", before, during),
            SiteCanaryCounts("busy", BUSY, BUSY),
            total,
        )
        counts = Counts(*total.during[:2])
        return Report(candidate=2, before=counts, canary_elapsed_s=30, samples=samples)

    state = replace(push(FIRST), step=state_machine.CANARY, canary_node=1)
    return state_machine.advance(state, {1: report(canary), 2: report(others)}, 30).stable


@pytest.mark.parametrize(
    ("before", "canary", "others"),
    [
        pytest.param(
            SiteResponseCounts(2),
            SiteResponseCounts(15, 15, 15),
            SiteResponseCounts(30),
            id="quiet site",
        ),
        pytest.param(NONE, SiteResponseCounts(3, 3, 3), SiteResponseCounts(6), id="three requests"),
        pytest.param(SiteResponseCounts(20), SiteResponseCounts(8, 8, 8), NONE, id="idle peers"),
        pytest.param(NONE, SiteResponseCounts(5, 5, 5), NONE, id="new site"),
        pytest.param(
            SiteResponseCounts(20),
            SiteResponseCounts(10, 10, 0),
            SiteResponseCounts(20),
            id="403 for everything",
        ),
        pytest.param(
            SiteResponseCounts(99, 90),
            SiteResponseCounts(99, 99, 40),
            SiteResponseCounts(200, 190),
            id="scanner",
        ),
    ],
)
def test_a_broken_site_is_rolled_back(
    before: SiteResponseCounts, canary: SiteResponseCounts, others: SiteResponseCounts
) -> None:
    assert check_site(before, canary, others) == 1


@pytest.mark.parametrize(
    ("before", "canary", "others"),
    [
        pytest.param(
            SiteResponseCounts(9, 9, 9), SiteResponseCounts(5, 5, 5), NONE, id="origin was down"
        ),
        pytest.param(
            SiteResponseCounts(900),
            SiteResponseCounts(5, 5, 5),
            SiteResponseCounts(2, 2, 2),
            id="origin goes down",
        ),
        pytest.param(
            SiteResponseCounts(50),
            SiteResponseCounts(2, 2, 2),
            SiteResponseCounts(50),
            id="two errors",
        ),
        pytest.param(NONE, SiteResponseCounts(9, 9, 0), NONE, id="new site with a password"),
        pytest.param(
            SiteResponseCounts(60, 50),
            SiteResponseCounts(30, 28),
            SiteResponseCounts(60),
            id="scanner at one node",
        ),
    ],
)
def test_unrelated_errors_do_not_cause_a_rollback(
    before: SiteResponseCounts, canary: SiteResponseCounts, others: SiteResponseCounts
) -> None:
    assert check_site(before, canary, others) == 2


def test_the_p_value_matches_the_hypergeometric_distribution() -> None:
    assert state_machine.compute_p_value(Counts(4, 3), Counts(4, 1)) == pytest.approx(17 / 70)
