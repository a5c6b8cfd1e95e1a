"""Tests that the staleness budget is never exceeded and is spent where the risk is low."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.features.learning.ppo.learner import Mode
from neuro.features.learning.stale.budget import CAPACITY_MIN
from tests.features.learning.stale.simulated_site import LIFETIME_S, PAGES, Site


def make_steady(mode: Mode = "auto") -> Site:
    site = Site(mode=mode)
    assert 0 not in site.go_round(), "nothing is known at first"
    site.go_round()
    assert len(site.go_round()) == PAGES
    return site


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(1, 30), st.booleans()), max_size=80))
@pytest.mark.slow
def test_outdated_responses_never_exceed_the_budget(steps: list[tuple[int, int, bool]]) -> None:
    site = Site(10)
    site.go_round()
    budget, held = site.budget, site.hold(0)
    for requests, crowd, is_changed in steps:  # it learns nothing, and goes on trusting
        budget.record_requests(requests, site.now_s)
        served_stale = 0
        while served_stale < crowd and budget.may_serve_stale(held, site.now_s + LIFETIME_S):
            budget.charge()
            served_stale += 1
        tally = budget.tally
        assert tally.outdated + served_stale <= tally.requests / 10 + CAPACITY_MIN
        budget.learn(held, held.born_s, is_changed=is_changed, served_stale=served_stale)


@pytest.mark.slow
def test_unused_budget_does_not_accumulate_without_bound() -> None:
    site = make_steady()
    for _ in range(30):
        site.go_round()
    served_stale = 0
    while site.budget.may_serve_stale(site.hold(0), site.now_s + LIFETIME_S):
        site.budget.charge()
        served_stale += 1
    assert 0 < served_stale <= CAPACITY_MIN < site.budget.tally.requests / 10_000


def test_what_changes_at_every_view_is_left_alone_and_costs_the_others_nothing() -> None:
    site, restless = make_steady(), range(0, PAGES, 10)
    for _ in range(4):
        site.go_round(restless)
    assert site.go_round(restless) == [page for page in range(PAGES) if page not in restless]


@pytest.mark.parametrize(("mode", "has_resumed"), [("auto", True), ("baseline", False)])
@pytest.mark.slow
def test_deployment_costs_at_most_the_bucket_and_the_learned_policy_resumes_first(
    mode: Mode, has_resumed: bool
) -> None:
    site = make_steady(mode)
    assert len(site.go_round(range(PAGES))) <= CAPACITY_MIN
    for _ in range(16):
        site.go_round()
    assert (len(site.go_round()) > 0.9 * PAGES) == has_resumed


def test_no_page_older_than_10_hours_is_served_stale() -> None:
    site = make_steady()
    held = site.hold(0)
    site.state.rates.record(held._replace(born_s=site.now_s - 1e9), site.now_s, is_changed=False)
    assert site.budget.may_serve_stale(held, held.born_s + PAGE_AGE_S_MAX)
    assert not site.budget.may_serve_stale(held, held.born_s + PAGE_AGE_S_MAX + 1)


def test_new_budget_resets_counters_but_keeps_estimates() -> None:
    site = make_steady()
    site.budget.set_limit(1_000)
    assert site.budget.tally.served_stale
    site.budget.set_limit(100)
    assert len(site.go_round()) == PAGES == site.budget.tally.served_stale
