"""When refresh-ahead revalidates popular objects, and what it learns from the outcome."""

from __future__ import annotations

import gc
import random

import pytest

from neuro.engine.cpu_budget import Level, Load
from neuro.features.freshness.sending.prefetch_budget import CAPACITY_S_MIN, CLIENT_SHARE
from neuro.features.learning.actions.admission import SAMPLES_MAX, Outcomes
from neuro.features.learning.actions.expiry import (
    ExpiryPolicy,
    RefreshTable,
    TrackedObject,
    cell_of,
)
from neuro.features.learning.actions.request_history import ObjectState
from tests.features.learning.prefetch.predictors.simulated_site import LATENCY_S, TTL_S, Site


def test_popular_object_never_misses_again() -> None:
    site = Site()
    site.run(1_200, {b"popular": 1.0})
    assert site.misses == 1
    assert 18 <= site.own <= 21
    assert site.lifetimes.outcomes.used == pytest.approx(site.own, abs=1)


def test_object_requested_once_expires() -> None:
    site = Site()
    site.now_s = 1.0
    site.request(b"once")
    site.request(b"twice")
    site.request(b"twice")
    assert [due.key for due in site.lifetimes.pop_due(TTL_S)] == [b"twice"]


def test_abandoned_object_is_refreshed_at_most_once() -> None:
    site = Site()
    site.run(300, {b"popular": 1.0})
    before = site.own
    site.run(1_200, {b"other": 0.2})
    assert site.own - before <= 1 + (1_200 - 300) / TTL_S + 1
    assert b"popular" not in site.lifetimes._tracked
    assert site.lifetimes.outcomes.wasted <= 2


def test_steady_object_stays_fresh_through_a_lifetime_without_requests() -> None:
    site = Site()
    site.budget.record_client_time(LATENCY_S, 100_000)
    site.budget.advance = lambda now_s: None  # The savings stay.
    site.run(200 * TTL_S, {b"front page": 1 / TTL_S})  # 37% of the lifetimes have no request.
    assert site.misses < 0.1 * site.hits


@pytest.mark.slow
def test_rare_objects_cost_no_more_than_the_budget() -> None:
    rates = {b"%d" % index: 0.02 for index in range(60)}
    plain, ahead = Site(is_refreshing=False), Site()
    plain.run(3_000, rates)
    ahead.run(3_000, rates)
    assert plain.own == 0
    extra = ahead.misses + ahead.own - plain.misses
    assert extra <= CLIENT_SHARE * plain.misses + CAPACITY_S_MIN / LATENCY_S
    assert ahead.hits > plain.hits


def test_no_refresh_within_the_stale_while_revalidate_window() -> None:
    site = Site(grace_s=TTL_S)
    site.run(600, {b"popular": 1.0})
    assert site.own == 0


def test_fixed_expiry_causes_only_one_wasted_refresh() -> None:
    site = Site()
    site.now_s = 1.0
    for _ in range(30):
        site.request(b"fixed")
    site.now_s = TTL_S
    (due,) = site.lifetimes.pop_due(site.now_s)
    site.lifetimes.record_refreshed(due, site.now_s)  # nothing has changed
    assert site.lifetimes.outcomes.failed == 1
    assert due.tracked.is_fixed


def test_objects_are_bounded_and_the_popular_stay() -> None:
    site = Site()
    site.lifetimes = ExpiryPolicy(site, site.price, objects_max=100)
    for index in range(300):
        site.request(b"popular")
        site.request(b"%d" % index)
    assert len(site.lifetimes) <= 100
    assert b"popular" in site.lifetimes._tracked


@pytest.mark.parametrize(
    ("load", "is_refreshed"),
    [(Load(), True), (Load(Level.OVERLOAD, 1 / 4), True), (Load(Level.OVERLOAD, 1 / 400), False)],
)
def test_node_under_load_refreshes_only_objects_with_enough_hits(
    load: Load, is_refreshed: bool
) -> None:
    site = Site()
    site.lifetimes._find_load = lambda _: load
    site.run(300, {b"popular": 1.0})
    assert bool(site.own) == is_refreshed


def test_request_rate_is_known_at_expiry() -> None:
    site = Site(is_refreshing=False)
    site.request(b"a")
    published: list[object] = []
    site.lifetimes._on_hit_count = lambda *count: published.append(count)
    site.lifetimes.pop_due(30)
    assert not published
    for _ in range(11):
        site.request(b"a")
    site.lifetimes.pop_due(TTL_S)
    assert published == [(b"a", 12, 0, TTL_S)]
    site.lifetimes.pop_due(3 * TTL_S)
    assert published[1:] == [(b"a", 0, 0, 0)]


# -- The table of observed rates behind refresh-ahead.


def test_more_hits_never_give_a_lower_bucket() -> None:
    rows = [cell_of(hits, 0) for hits in range(1, 200)]
    assert rows == sorted(rows)
    assert cell_of(10**9, 10**9) == cell_of(10**6, 10**6)  # bounded


def test_prior_favors_popular_objects() -> None:
    table = RefreshTable()
    assert table.probability(cell_of(1, 0)) < table.probability(cell_of(8, 0)) < 1


def test_probability_is_the_observed_rate() -> None:
    table, luck = RefreshTable(), random.Random(4)
    seldom, often = cell_of(1, 0), cell_of(20, 20)
    for _ in range(2_000):
        table.record_outcome(seldom, was_requested=luck.random() < 0.1)
        table.record_outcome(often, was_requested=luck.random() < 0.95)
    assert abs(table.probability(seldom) - 0.1) < 0.03
    assert abs(table.probability(often) - 0.95) < 0.03


def test_the_table_follows_a_site_that_changes() -> None:
    table, place = RefreshTable(), cell_of(5, 5)
    for _ in range(2 * SAMPLES_MAX):
        table.record_outcome(place, was_requested=True)
    for _ in range(2 * SAMPLES_MAX):
        table.record_outcome(place, was_requested=False)
    assert table.probability(place) < 0.3


def test_what_lives_for_a_week_is_settled_soon_after_its_first_client() -> None:
    site, outcomes = Site(), Outcomes()
    site.stored[7] = ObjectState(b"segment", site.now_s + 7 * 86_400, 1, 7 * 86_400)
    copy = site.price.try_charge(b"segment", 0.9)
    assert copy is not None
    assert site.lifetimes.adopt(7, copy, outcomes, site.now_s)
    assert not site.lifetimes.pop_due(site.now_s + 6)
    assert outcomes.used == outcomes.wasted == 0
    site.counts[7] = 3
    assert not site.lifetimes.pop_due(site.now_s + 13)
    assert (outcomes.used, outcomes.saved) == (1, 1)
    assert site.lifetimes.next_due_s > site.now_s + 80_000


@pytest.mark.slow
def test_evicted_objects_are_freed_before_they_expire() -> None:
    def count_in_memory() -> int:
        return sum(type(each) is TrackedObject for each in gc.get_objects())

    site, before = Site(), count_in_memory()
    site.request(b"cached")
    for number in range(10_000):
        site.request(key := b"%d" % number)
        del site.stored[site.handles[key]]
    assert count_in_memory() - before < 3_000
    misses = site.misses
    site.run(2 * TTL_S, {b"cached": 1.0})
    assert site.misses == misses
