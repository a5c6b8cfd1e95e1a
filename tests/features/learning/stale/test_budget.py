"""Tests that the staleness budget is never exceeded and is spent where the risk is low."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from neuro.features.learning.stale.budget import CAPACITY_MIN
from neuro.features.learning.stale.change_history import MEDIA, PAGE, PAGE_AGE_S_MAX, CachedCopy
from tests.features.learning.stale.simulated_site import LIFETIME_S, PAGES, Site


def make_steady() -> Site:
    site = Site()
    assert 0 not in site.go_round(), "nothing is known at first"
    site.go_round()
    assert len(site.go_round()) == PAGES
    return site


@given(st.lists(st.tuples(st.integers(0, 40), st.integers(1, 30), st.booleans()), max_size=80))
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


def test_deploy_is_detected_after_one_outdated_response() -> None:
    site = make_steady()
    image = CachedCopy(-1, MEDIA, site.now_s, site.now_s + LIFETIME_S)
    assert site.go_round(range(PAGES)) == [0]
    assert site.budget.may_serve_stale(image, site.now_s)
    assert len(site.go_round()) > 0.9 * PAGES


def test_copy_from_before_a_deploy_is_never_served_stale() -> None:
    site = make_steady()
    forgotten = CachedCopy(-1, PAGE, site.now_s, site.now_s + LIFETIME_S)
    site.go_round(range(PAGES))
    for _ in range(10):
        site.go_round()
    assert not site.budget.may_serve_stale(forgotten, site.now_s)


def test_constant_write_requests_do_not_hide_a_purge() -> None:
    site = make_steady()
    for step in range(100):
        site.now_s += 400
        site.budget.record_edit(None, site.now_s, is_purge=False)
        held = CachedCopy(step % PAGES, PAGE, site.now_s - 400, site.now_s - 100)
        site.budget.learn(held, site.now_s, is_changed=False)
    held = CachedCopy(0, PAGE, site.now_s - 400, site.now_s - 100)
    assert site.budget.may_serve_stale(held, site.now_s)
    site.budget.record_edit(None, site.now_s, is_purge=True)
    assert not site.budget.may_serve_stale(held, site.now_s)


@pytest.mark.parametrize("is_purge", [False, True])
def test_requests_that_change_nothing_all_the_time_leave_most_of_the_gain(is_purge: bool) -> None:
    site, served_stale = make_steady(), 0
    for step in range(1_000):
        site.now_s += 400
        site.budget.record_edit(None, site.now_s, is_purge=is_purge)
        held = CachedCopy(step % PAGES, PAGE, site.now_s - 400, site.now_s - 100)
        served_stale += site.budget.may_serve_stale(held, site.now_s)
        site.budget.learn(held, site.now_s, is_changed=False)
    assert 950 < served_stale < 1_000


@pytest.mark.parametrize(("after_edit_s", "is_cleared"), [(-0.2, False), (0.2, True)])
def test_only_revalidations_after_an_edit_clear_its_suspicion(
    after_edit_s: float, is_cleared: bool
) -> None:
    site = make_steady()
    edit_s = site.now_s + 400
    site.budget.record_edit(None, edit_s, is_purge=True)
    first, *others = (CachedCopy(page, PAGE, edit_s - 400, edit_s - 100) for page in range(6))
    for held in others:
        site.budget.learn(held, edit_s + 0.3, is_changed=False, checked_s=edit_s + after_edit_s)
    assert site.budget.may_serve_stale(first, edit_s + 1) == is_cleared


def test_no_page_older_than_10_hours_is_served_stale() -> None:
    site = make_steady()
    held = site.hold(0)
    site.budget.learn(held._replace(born_s=site.now_s - 1e9), site.now_s, is_changed=False)
    assert site.budget.may_serve_stale(held, held.born_s + PAGE_AGE_S_MAX)
    assert not site.budget.may_serve_stale(held, held.born_s + PAGE_AGE_S_MAX + 1)


def test_new_budget_resets_counters_but_keeps_estimates() -> None:
    site = make_steady()
    site.budget.set_limit(1_000)
    assert site.budget.tally.served_stale
    site.budget.set_limit(100)
    assert len(site.go_round()) == PAGES == site.budget.tally.served_stale
