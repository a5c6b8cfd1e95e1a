"""Which pages a plan checks and clears, and what its budget allows."""

from __future__ import annotations

from collections.abc import Container
from typing import Any
from unittest.mock import Mock

import pytest

from neuro.features.learning.checks.edits import EditDetector
from neuro.features.learning.checks.origin_budget import OriginBudget
from neuro.features.learning.checks.site_plan import Copy, SitePlan

HOUR_S = 3_600
SMALL, LARGE = 50, 500
"""At 1 s per page, only the small site is checked completely after each edit."""


class Site:
    """A plan whose checks take 1 s each."""

    def __init__(self, count: int, share: float = 0.05) -> None:
        self.plan, self.now_s = SitePlan(share, 0), 1.0
        self.keys = [b"http://a.test/post-%03d/" % number for number in range(count)]
        for key in self.keys:
            self.plan.add_page(key, 0, is_listed=True)

    def run(self, changed: Container[bytes] = (), count_max: int = 10_000) -> list[bytes]:
        """Send the due checks, and return their keys."""
        plan, checked = self.plan, list[bytes]()
        list(plan.review(self.now_s))
        while len(checked) < count_max and (check := plan.pop_check(self.now_s)):
            if plan.is_needed(check, self.now_s):
                plan.budget.charge(1)
                plan.budget.record_response(200, 1, self.now_s)
                self.fetch(check.key, is_changed=check.key in changed)
                checked.append(check.key)
        return checked

    def fetch(self, key: bytes, *, is_changed: bool) -> None:
        self.now_s += 1
        self.plan.record_copy(self.plan.pages[key], Copy(self.now_s, self.now_s + 600))
        self.plan.record_finding(self.plan.pages[key], is_changed=is_changed)

    def list_cleared(self) -> list[bytes]:
        estimate = self.plan.estimate_risk
        return [
            key
            for key, page in self.plan.pages.items()
            if page.copy and estimate(key, page.copy.born_s, self.now_s, is_invalidated=True) != 1
        ]


def make_edited_site(count: int) -> Site:
    site = Site(count)
    assert len(site.run()) == count
    site.plan.record_edit(site.now_s)
    return site


def test_unchanged_pages_are_checked_rarely_but_within_10_hours() -> None:
    site = Site(SMALL)
    while site.now_s < 48 * HOUR_S:
        site.run()
        site.now_s += 120
        copies = [page.copy for page in site.plan.pages.values()]
        assert all(copy and site.now_s - copy.born_s < 10 * HOUR_S for copy in copies)
    assert site.plan.budget.request_count <= 9 * SMALL


def test_edit_of_a_small_site_clears_nothing_and_checks_popular_pages_first() -> None:
    site = make_edited_site(SMALL)
    site.plan.sitemap_edit_count = 1
    site.plan.record_view(site.plan.pages[site.keys[30]])
    assert site.run(count_max=20)[0] == site.keys[30]
    assert not site.list_cleared()
    assert len(site.run()) == SMALL - 20
    assert site.plan.edit_delay_s == SMALL


def test_new_owner_checks_the_pages_that_an_edit_has_left_unchecked() -> None:
    site = make_edited_site(SMALL)
    site.plan.is_own = lambda _: False
    assert not site.run()
    site.plan.is_own = lambda _: True
    assert site.plan.is_review_due(site.now_s + 15)
    assert len(site.run()) == SMALL


def test_checks_of_a_node_that_leaves_long_after_an_edit_are_taken_over() -> None:
    site = make_edited_site(SMALL)
    site.plan.set_node_count(2)
    site.plan.is_own = lambda _: False
    assert not site.run() + site.run()
    site.plan.set_node_count(1)
    site.plan.is_own = lambda _: True
    assert site.plan.is_review_due(site.now_s)
    assert len(site.run()) == SMALL


def test_failed_check_is_repeated_after_its_delay_or_the_next_edit() -> None:
    site = make_edited_site(SMALL)
    failed, missing, *_ = site.plan.pages.values()
    failed.retry_s = site.now_s + 70
    site.plan.record_no_copy(missing, 9 * HOUR_S)
    assert len(site.run() + site.run()) == SMALL - 2
    site.now_s = failed.retry_s
    assert site.run() == [failed.key]
    site.plan.record_edit(site.now_s)
    assert missing.key in site.run()


@pytest.mark.parametrize("notice", ["sample", "check_all"])
def test_constant_untrusted_writes_leave_the_reserve(notice: str) -> None:
    site = Site(SMALL, share=0.01)
    site.run()
    checker: Any = site
    edits, budget = EditDetector(checker, Mock(), Mock()), site.plan.budget
    budget.level_s = reserve_s = budget.capacity_s / 2
    while site.now_s < HOUR_S:
        edits.receive(notice, 0, site.now_s)
        edits.tick(site.now_s)
        site.run()
        site.now_s += 25
    assert budget.request_count > SMALL + 15
    assert budget.level_s > reserve_s - 10


def test_origin_that_is_slow_after_a_restart_pauses_the_checks() -> None:
    budget = OriginBudget(0.05, 0)
    budget.mean_s = 0.1
    for _ in range(2):
        budget.record_response(200, 2, 0)
    assert not budget.may_send(0)


def test_sample_clears_a_large_site_except_for_named_and_purged_pages() -> None:
    site = make_edited_site(LARGE)
    assert len(site.run()) < LARGE / 10
    assert not site.list_cleared(), "the sitemap has not been read again"
    site.plan.sitemap_edit_count = 1
    named, *others = site.list_cleared()
    assert len(others) > 0.9 * LARGE
    site.plan.suspect_page(site.plan.pages[named])
    assert site.list_cleared() == others
    assert site.run() == [named]
    site.plan.purged_s = site.now_s
    assert not site.list_cleared()


def test_changed_sample_leads_to_a_check_of_the_whole_large_site() -> None:
    site = make_edited_site(LARGE)
    site.plan.sitemap_edit_count = 1
    site.run(site.keys, count_max=10)
    assert not site.list_cleared()
    assert len(site.run(site.keys)) == LARGE - 10


@pytest.mark.parametrize("is_deployment", [False, True])
def test_only_several_unexpected_changes_invalidate_the_site(is_deployment: bool) -> None:
    site = Site(SMALL)
    site.run()
    site.fetch(site.keys[7], is_changed=True)
    assert len(site.run(site.keys if is_deployment else ())) <= 4
    assert site.plan.needs_invalidation == is_deployment


def test_constant_purges_stop_suspending_stale_serving() -> None:
    site, suspended = Site(SMALL), 0
    site.run()
    for _ in range(50):
        site.plan.suspect_others(3)
        suspended += site.plan.estimate_risk(site.keys[0], site.now_s, site.now_s) == 1
        site.run()
    assert 10 <= suspended < 15


def test_constant_edits_cannot_exceed_the_budget() -> None:
    site = Site(LARGE, share=0.01)
    for _ in range(10):
        site.plan.record_edit(site.now_s)
        site.run(site.keys)
        assert site.plan.budget.spent_s <= 0.01 * (24 * HOUR_S + site.now_s)
    assert site.plan.budget.level_s < 2


@pytest.mark.parametrize(("client_s", "income_s"), [(10, 5), (100, 30)])
def test_income_is_the_larger_of_the_two_shares(client_s: float, income_s: float) -> None:
    budget = OriginBudget(0.05, 0)
    budget.level_s = 0
    budget.may_send(100)
    budget.record_client_time(client_s)
    assert budget.level_s == pytest.approx(income_s)


@pytest.mark.parametrize(
    ("status", "latency_s", "retry_after_s", "pause_s"),
    [(429, 0.1, 90, 90), (503, 0.1, 0, 10), (0, 0, 0, 10), (500, 0.1, 0, 10), (200, 2, 0, 10)],
)
def test_origin_in_trouble_pauses_the_checks(
    status: int, latency_s: float, retry_after_s: int, pause_s: int
) -> None:
    budget = OriginBudget(0.05, 0)
    budget.record_response(200, 0.1, 0)
    for _ in range(2):
        budget.record_response(status, latency_s, 0, retry_after_s)
    assert not budget.may_send(pause_s - 1)
    assert budget.may_send(pause_s)
    budget.record_response(status, latency_s, pause_s)
    assert not budget.may_send(pause_s + 19)
