"""Tests that the staleness budget is never exceeded and is spent where the risk is low."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.abi.constants import BUDGET_CAPACITY_MIN
from neuro.abi.records import Charges
from neuro.features.learning.ppo.learner import Mode
from tests.features.learning.stale.simulated_site import FETCH_S, LIFETIME_S, PAGES, Site


def make_steady(mode: Mode = "auto") -> Site:
    site = Site(mode=mode)
    assert 0 not in site.go_round(), "nothing is known at first"
    assert len(site.go_round()) == PAGES
    return site


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(1, 30), st.booleans()), max_size=80))
@pytest.mark.slow
def test_outdated_responses_never_exceed_the_budget(steps: list[tuple[int, int, bool]]) -> None:
    site = Site(10, "baseline")
    site.go_round()
    held = site.hold(0)
    for requests, crowd, is_changed in steps:  # A copy of the age 0 teaches it nothing.
        site.budget.record_responses(requests, site.now_s, is_page=True)
        served_count = sum(site.try_serve(held, site.now_s + LIFETIME_S) for _ in range(crowd))
        limit = site.state.responses / 10 + BUDGET_CAPACITY_MIN
        assert site.state.outdated_count + served_count <= limit
        site.budget.settle(held, held.born_s, FETCH_S, Charges(served_count), is_changed=is_changed)


def test_unused_budget_does_not_accumulate_without_bound() -> None:
    site = make_steady("baseline")
    for _ in range(30):
        site.go_round()
    served_count = sum(site.try_serve(site.hold(0), site.now_s + LIFETIME_S) for _ in range(99))
    assert 0 < served_count <= BUDGET_CAPACITY_MIN < site.state.responses / 10_000


@pytest.mark.parametrize("mode", ["auto", "baseline"])
def test_what_changes_at_every_view_is_left_alone_and_costs_the_others_nothing(mode: Mode) -> None:
    site, restless = make_steady(mode), range(0, PAGES, 10)
    for _ in range(8):
        site.go_round(restless)
    assert site.go_round(restless) == [page for page in range(PAGES) if page not in restless]


@pytest.mark.parametrize("mode", ["auto", "baseline"])
@pytest.mark.slow
def test_deployment_costs_at_most_the_bucket_and_serving_resumes(mode: Mode) -> None:
    site = make_steady(mode)
    assert len(site.go_round(range(PAGES))) <= BUDGET_CAPACITY_MIN + 5
    for _ in range(16):
        site.go_round()
    assert len(site.go_round()) > 0.9 * PAGES


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.slow
def test_limit_holds_and_is_used_when_change_rates_jump_tenfold(seed: int) -> None:
    site, random = Site(mode="baseline"), Random(seed)
    risks = [random.lognormvariate(-4, 1.5) for _ in range(PAGES)]
    for factor in (1, 10):
        before, outdated_count = site.state.responses, 0
        for _ in range(60):
            changed = {page for page, risk in enumerate(risks) if random.random() < factor * risk}
            outdated_count += len(changed.intersection(site.go_round(changed)))
        allowed_count = (site.state.responses - before) / 1_000
        assert outdated_count <= allowed_count + BUDGET_CAPACITY_MIN
    assert outdated_count > allowed_count / 2
