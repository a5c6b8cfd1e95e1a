"""The five rules, on a simulated site."""

from __future__ import annotations

from itertools import count, pairwise
from random import Random

import pytest

from neuro.engine.cache.change_rates import PAGE_AGE_S_MAX
from neuro.features.freshness import probes, sweeps
from neuro.features.freshness.budget import SAVED_S
from neuro.features.freshness.messages import Decision, Fetched, Outcome, View
from neuro.features.freshness.pages import LISTED_MAX, UNLISTED_MAX
from neuro.features.freshness.plan import HINT_S, WAITING_MAX
from neuro.features.freshness.probes import RECHECK_S
from neuro.features.freshness.queue import HINT_RESERVE, SWEEP_RESERVE, Reason
from tests.features.freshness.planned_site import BASE, FRONT, SHARE, START_S, TTL_S, PlannedSite

MINUTE_S = 60
UNLISTED = BASE + b"/page/2/"


@pytest.fixture
def site() -> PlannedSite:
    return PlannedSite().warm()


def list_probe_times(site: PlannedSite) -> list[float]:
    return [at_s for at_s, _, reason in site.checks if reason == Reason.PROBE]


# ------------------------------------------------------------------------------------------ probe


def test_new_site_fetches_each_listed_page_once() -> None:
    site = PlannedSite()
    site.run(2 * MINUTE_S)
    fetched = [key for _, key, reason in site.checks if reason != Reason.PROBE]
    assert site.cache.keys() == set(site.keys)
    assert len(fetched) == len(set(fetched))
    assert not site.replaced


@pytest.mark.parametrize(("render_s", "interval_s"), [(0.01, 10), (0.2, 32), (0.5, 45), (2, 160)])
def test_probe_interval_follows_the_cost(render_s: float, interval_s: float) -> None:
    site = PlannedSite(10, render_s).warm()
    site.run(600)
    gaps = [later - earlier for earlier, later in pairwise(list_probe_times(site))]
    assert gaps == pytest.approx([interval_s] * len(gaps))
    assert len(gaps) == len(site.checks) - 1 > 0


def test_a_short_slowdown_does_not_delay_the_next_probe() -> None:
    site = PlannedSite(10, render_s=0.01).warm()
    site.render_s = 3
    while not site.checks:
        site.run(1)
    assert site.plan.probes.interval_s == RECHECK_S


def test_site_without_any_copy_is_probed_rarely_until_it_has_one() -> None:
    site = PlannedSite(1, render_s=0.01)
    del site.versions[FRONT]
    site.warm()
    request_count = site.budget.request_count
    site.run(3_600)
    assert site.budget.request_count - request_count <= 10
    site.edit(FRONT)
    site.view(FRONT)
    site.edit(FRONT)
    site.run(RECHECK_S + 1)
    assert not site.list_outdated()


def test_front_page_that_changes_by_itself_is_replaced_by_the_most_popular_page() -> None:
    site = PlannedSite(volatile={FRONT}).warm()
    site.view(site.keys[40])
    site.run(200)
    keys = [key for _, key, _ in site.checks]
    assert set(keys) == {FRONT, site.keys[40]}
    assert keys.count(FRONT) >= 200 // MINUTE_S


def test_site_without_a_sitemap_or_a_front_page_probes_a_popular_page() -> None:
    site = PlannedSite(5)
    site.lastmod.clear()
    del site.versions[FRONT]
    for client in (1, 2):
        for key in site.keys[1:]:
            site.view(key, client)
    site.warm().edit(*site.keys[1:])
    site.run(MINUTE_S)
    assert not site.list_outdated()


def test_redirect_of_a_listed_page_is_followed_and_probed() -> None:
    site = PlannedSite(redirects={FRONT: UNLISTED})
    site.edit(UNLISTED)
    site.warm().run(100)
    assert {key for _, key, _ in site.checks} == {UNLISTED}


# ------------------------------------------------------------------------------------------- hint


def test_hint_causes_probes_at_growing_intervals() -> None:
    site = PlannedSite(10, render_s=0.5).warm()
    hint_s = site.now_s
    site.hint()
    site.run(62)
    delays_s = [at_s - hint_s for at_s in list_probe_times(site)]
    assert delays_s == pytest.approx(probes.AFTER_HINT_S, abs=1.5)


@pytest.mark.parametrize("late_s", [0, 10, 25])
def test_any_save_is_found_within_a_minute(site: PlannedSite, late_s: int) -> None:
    site.hint()
    site.run(late_s)
    site.edit(site.keys[2], site.keys[-1])
    site.run(MINUTE_S - late_s)
    assert not site.list_outdated()
    assert sorted(site.replaced) == [site.keys[2], site.keys[-1]]


def test_each_of_a_series_of_saves_is_found_within_a_minute(site: PlannedSite) -> None:
    for key in site.keys[-20:]:
        site.edit(key)
        site.hint()
        site.run(MINUTE_S)
        assert not site.list_outdated()


def test_hint_leaves_all_copies_in_place(site: PlannedSite) -> None:
    site.run(TTL_S)
    site.hint()
    assert {site.view(key) for key in site.keys[1:]} == {Decision.SERVE}
    site.run(MINUTE_S)
    assert not site.replaced
    assert not site.plan.changes


def test_opened_page_is_checked_before_the_sweep(site: PlannedSite) -> None:
    site.edit(site.keys[-1])
    site.hint()
    site.run(1)
    site.open(site.keys[-1])
    site.run(1)
    assert not site.list_outdated()


def test_opened_page_is_checked_only_after_a_hint_and_if_it_is_public(site: PlannedSite) -> None:
    site.hint()
    site.open(BASE + b"/logout/")
    site.run(HINT_S + 1)
    site.open(site.keys[5])
    site.run(5)
    assert not site.count_checks(Reason.OPENED)


def test_viewed_page_is_checked_at_most_every_10_s_after_a_hint() -> None:
    site = PlannedSite(1_500).warm()
    site.hint()
    site.run(MINUTE_S, lambda: site.view(site.keys[-1]))
    times = [at_s for at_s, key, _ in site.checks if key == site.keys[-1]]
    assert 2 <= len(times) <= 5
    assert site.count_checks(Reason.VIEWED) <= sweeps.LATE_S / RECHECK_S + 1


def test_sweeps_for_harmless_hints_become_rare_until_a_change(site: PlannedSite) -> None:
    site.run(1_800, site.hint)
    site.checks.clear()
    site.run(1_200, site.hint)
    assert site.count_checks(Reason.SWEEP) <= 2 * site.page_count
    site.edit(FRONT)
    site.run(MINUTE_S, site.hint)
    assert site.plan.sweeps.gap_s < sweeps.GAP_S_MAX / 4


def test_sweep_for_a_hint_at_the_start_waits_for_the_sitemap(site: PlannedSite) -> None:
    site.edit(site.keys[1])
    site.restart()
    site.hint()
    site.run(5)
    assert not site.list_outdated()


def test_start_with_old_copies_counts_as_a_hint(site: PlannedSite) -> None:
    site.edit(site.keys[-1])
    site.restart()
    site.run(MINUTE_S)
    assert not site.list_outdated()


@pytest.mark.slow
def test_forged_requests_hide_no_edit_and_stay_within_the_budget() -> None:
    site, random, clients = PlannedSite(render_s=0.35), Random(1), count(100)
    site.volatile = set(site.keys)

    def forge() -> None:
        site.hint()
        for key in random.sample(site.keys, 10):
            site.open(key, next(clients))
        assert site.view(random.choice(site.keys), next(clients)) in (None, Decision.SERVE)

    site.warm()
    for _ in range(3):
        site.run(3_600, forge)
        site.edit(site.keys[50], shows_in_sitemap=True)
        site.run(MINUTE_S, forge)
        assert not site.list_outdated()
    assert site.budget.spent_s <= SHARE * (SAVED_S + site.now_s - START_S)
    assert site.plan.probes.is_recent(site.now_s)


def test_flood_of_opened_pages_delays_an_editor_and_a_named_page_little(site: PlannedSite) -> None:
    def forge() -> None:
        site.hint()
        for key in site.keys[:60]:
            site.open(key, client=7)

    site.run(30, forge)
    site.edit(site.keys[-1])
    site.open(site.keys[-1], client=8)
    site.run(2, forge)
    assert not site.list_outdated()
    site.edit(site.keys[-2], shows_in_sitemap=True)
    site.run(MINUTE_S, forge)
    assert not site.list_outdated()


def test_hints_leave_half_of_the_budget(site: PlannedSite) -> None:
    site.budget.level_s = 0.9 * HINT_RESERVE * site.budget.capacity_s
    site.hint()
    site.run(MINUTE_S, lambda: site.view(site.keys[9]))
    assert site.count_checks(Reason.PROBE) == len(site.checks) == 2


# --------------------------------------------------------------------------------------- evidence


def test_sitemap_names_changed_new_and_removed_pages(site: PlannedSite) -> None:
    changed, removed, new = site.keys[-1], site.keys[-2], BASE + b"/new/"
    site.edit(changed, new, shows_in_sitemap=True)
    del site.versions[removed], site.lastmod[removed]
    site.run(MINUTE_S)
    assert not site.list_outdated()
    assert new in site.cache
    assert removed not in site.pages.by_key
    assert {changed, removed} <= set(site.replaced)
    assert site.count_checks(Reason.SWEEP) == sweeps.UNCHANGED_MAX
    assert [change.evidence for change in site.plan.changes] == ["sitemap"]


def test_named_page_that_changes_late_is_checked_again(site: PlannedSite) -> None:
    site.lastmod[site.keys[-1]] += 1
    while not site.count_checks(Reason.NAMED):
        site.run(1)
    site.edit(site.keys[-1])
    site.run(sweeps.LATE_S + 1)
    assert not site.list_outdated()


def test_pages_that_a_deployment_removes_for_a_while_are_fetched_again(site: PlannedSite) -> None:
    site.versions.clear()
    site.run(2 * MINUTE_S)
    assert not site.cache
    site.edit(*site.keys)
    site.run(3 * MINUTE_S)
    assert site.cache.keys() == set(site.keys)


def test_change_of_every_page_without_a_hint_appears_within_a_minute() -> None:
    site = PlannedSite(render_s=0.3).warm()
    probes = site.plan.probes
    site.run(probes.started_s + probes.interval_s + 1 - site.now_s)  # Just after a probe.
    site.edit(*site.keys)
    site.run(MINUTE_S)
    assert not site.list_outdated()


def test_change_of_every_page_is_followed_to_the_end(site: PlannedSite) -> None:
    site.edit(*site.keys)
    site.run(MINUTE_S)
    assert not site.list_outdated()
    [change] = site.plan.changes
    assert (change.evidence, change.key, change.page_count) == ("page", FRONT, site.page_count)


def test_new_lastmod_of_every_page_makes_no_visitor_wait(site: PlannedSite) -> None:
    site.lastmod = dict.fromkeys(site.keys, 1)
    site.edit(site.keys[-1])
    decisions = set()
    site.run(MINUTE_S, lambda: decisions.add(site.view(site.keys[-2])))
    assert not site.list_outdated()
    assert decisions == {None}


def test_page_that_clients_have_invented_is_no_evidence(site: PlannedSite) -> None:
    site.edit(UNLISTED)
    site.view(UNLISTED, client=1)
    site.view(UNLISTED, client=2)
    site.run(5)
    assert not site.plan.record_fetch(Fetched(BASE + b"/?x", Outcome.CHANGED), 0, site.now_s)
    site.plan.record_fetch(Fetched(UNLISTED, Outcome.CHANGED), site.now_s, site.now_s)
    site.run(MINUTE_S)
    assert not site.count_checks(Reason.SWEEP)


def test_pages_that_change_by_themselves_are_not_purged_on_other_nodes() -> None:
    site = PlannedSite(20)
    site.volatile = set(site.keys)
    site.warm().run(300, site.hint)
    site.replaced.clear()
    site.run(1_200, site.hint)
    assert set(site.replaced) == {FRONT}
    site.open(site.keys[3])
    site.run(2)
    assert set(site.replaced) == {FRONT, site.keys[3]}


def test_each_of_a_series_of_changes_of_every_page_is_purged_on_other_nodes() -> None:
    site = PlannedSite(20).warm()
    for _ in range(4):
        site.replaced.clear()
        site.edit(*site.keys)
        site.run(2 * MINUTE_S)
        assert set(site.replaced) == set(site.keys)


def test_owner_without_a_copy_to_compare_purges_the_other_nodes(site: PlannedSite) -> None:
    del site.cache[site.keys[7]]
    site.hint()
    site.run(MINUTE_S)
    assert site.replaced == [site.keys[7]]


# ------------------------------------------------------------------------------------------ sweep


def test_sweep_goes_by_demand_and_stops_after_30_unchanged_pages(site: PlannedSite) -> None:
    site.view(site.keys[-1])
    site.edit(FRONT)
    site.run(MINUTE_S)
    swept = [key for _, key, reason in site.checks if reason == Reason.SWEEP]
    assert swept[0] == site.keys[-1]
    assert len(swept) == sweeps.UNCHANGED_MAX


def test_sweep_continues_after_a_later_one_has_ended() -> None:
    site = PlannedSite(900).warm()
    site.edit(*site.keys)
    site.run(90)
    site.edit(FRONT)
    site.run(240)
    assert not site.list_outdated()


def test_later_sweeps_do_not_delay_the_last_pages_of_a_short_one() -> None:
    site = PlannedSite(render_s=0.35).warm()
    site.edit(site.keys[1], site.keys[-1])
    site.edit(site.keys[2], shows_in_sitemap=True)
    site.hint()
    site.run(55)
    assert not site.list_outdated()


def test_sweep_spends_a_bounded_share_of_the_budget() -> None:
    site = PlannedSite(1_000).warm()
    site.budget.level_s = level_s = site.budget.capacity_s / 5
    site.edit(*site.keys)
    site.run(400)
    spent_s = site.count_checks(Reason.SWEEP) * site.render_s
    assert spent_s == pytest.approx(sweeps.SPENT_SHARE * level_s, rel=0.02)


def test_every_page_is_checked_before_it_is_too_old_to_serve(site: PlannedSite) -> None:
    site.run(2.5 * PAGE_AGE_S_MAX)
    assert max(site.now_s - each.born_s for each in site.cache.values()) < PAGE_AGE_S_MAX
    assert site.count_checks(Reason.REQUIRED, Reason.ROUTINE) <= 3 * site.page_count


def test_popular_page_that_changes_often_is_checked_more_often() -> None:
    site = PlannedSite(10, render_s=0.5).warm()
    for _ in range(24):
        site.edit(site.keys[5])
        site.view(site.keys[5])
        site.run(3_600)
    keys = [key for _, key, reason in site.checks if reason == Reason.ROUTINE]
    assert keys.count(site.keys[5]) > 10 > keys.count(site.keys[6])


def test_failed_check_is_repeated(site: PlannedSite) -> None:
    site.edit(site.keys[-1])
    site.hint()
    site.is_down = True
    site.run(MINUTE_S)
    site.is_down = False
    site.run(2 * MINUTE_S)
    assert not site.list_outdated()


def test_purged_page_is_fetched_again(site: PlannedSite) -> None:
    del site.cache[site.keys[7]]
    for key in site.keys[7:9]:
        site.plan.record_missing(site.pages.by_key[key], site.now_s)
    site.run(3)
    assert [key for _, key, reason in site.checks if reason != Reason.PROBE] == [site.keys[7]]
    assert not site.replaced


def test_sitemap_that_is_too_large_is_not_fetched_but_its_edits_are_found() -> None:
    site = PlannedSite(LISTED_MAX + 1)
    site.run(MINUTE_S)
    site.view(site.keys[-1])
    site.edit(site.keys[-1])
    site.hint()
    site.run(5)
    assert site.cache.keys() == {FRONT, site.keys[-1]}
    assert not site.list_outdated()


# --------------------------------------------------------------------------------- unlisted pages


def test_page_of_one_client_is_never_requested_but_expires_with_a_change(site: PlannedSite) -> None:
    site.edit(UNLISTED)
    site.view(UNLISTED)
    site.hint()
    site.run(MINUTE_S)
    assert site.view(UNLISTED) is None
    site.edit(site.keys[5])
    site.hint()
    site.run(MINUTE_S)
    assert UNLISTED not in [key for _, key, _ in site.checks]
    assert site.view(UNLISTED) == Decision.WAIT


@pytest.mark.parametrize("is_hinted", [False, True])
def test_page_of_one_client_expires_with_each_of_two_changes_in_a_row(
    site: PlannedSite, is_hinted: bool
) -> None:
    for change_count in (1, 2):
        site.edit(UNLISTED)
        site.view(UNLISTED)
        site.edit(UNLISTED, *site.keys)
        if is_hinted:
            site.hint()
        for _ in range(MINUTE_S):
            site.run(1)
            if site.list_outdated() == [UNLISTED]:
                break
        assert site.plan.pages.is_single_view_expired(UNLISTED)
        assert len(site.plan.changes) == change_count


def test_popular_invented_urls_do_not_end_a_sweep(site: PlannedSite) -> None:
    invented = [b"%b/robots.txt?%d" % (BASE, number) for number in range(200)]
    site.edit(*invented)
    for client in (1, 2, 3):
        for key in invented:
            site.view(key, client)
    site.run(5)
    site.edit(*site.keys)
    site.run(MINUTE_S)
    assert not site.list_outdated()


def test_client_that_fetches_another_variant_does_not_cancel_a_check(site: PlannedSite) -> None:
    site.edit(site.keys[-1])
    site.hint()
    site.run(1)
    site.plan.record_fetch(Fetched(site.keys[-1], Outcome.STORED), site.now_s + 99, site.now_s)
    site.run(MINUTE_S)
    assert not site.list_outdated()


def deploy(site: PlannedSite) -> None:
    """Change the assets of all pages, and run until a probe has found that."""
    site.assets += 1
    while not site.plan.changes:
        site.run(0.5)


def test_client_that_revalidates_a_newer_variant_does_not_hide_a_deployment(
    site: PlannedSite,
) -> None:
    deploy(site)
    unchanged = Fetched(site.keys[-1], Outcome.UNCHANGED, ttl_s=TTL_S)
    site.plan.record_fetch(unchanged, site.now_s + 0.1, site.now_s + 0.1)
    site.run(MINUTE_S)
    assert not site.list_outdated()
    assert len(site.plan.changes) == 1


def test_deployment_replaces_a_page_on_other_nodes_if_its_owner_is_current(
    site: PlannedSite,
) -> None:
    deploy(site)
    unchanged = Fetched(site.keys[-1], Outcome.UNCHANGED, ttl_s=TTL_S)
    assert site.plan.record_fetch(unchanged, site.now_s, site.now_s, Reason.SWEEP)


def test_every_change_of_the_whole_site_replaces_a_page_on_other_nodes(site: PlannedSite) -> None:
    for _ in range(5):
        site.edit(*site.keys)
        site.run(2 * MINUTE_S)
    assert site.replaced.count(site.keys[-1]) == 5


def test_opened_pages_cannot_take_the_budget_from_sweeps(site: PlannedSite) -> None:
    def forge() -> None:
        site.hint()
        site.open(site.keys[1])

    site.budget.level_s = SWEEP_RESERVE * site.budget.capacity_s
    site.run(600, forge)
    site.edit(*site.keys[:6])
    site.run(300, forge)
    assert not site.list_outdated()


def test_requests_for_removed_pages_leave_the_queue(site: PlannedSite) -> None:
    site.budget.level_s = -site.budget.capacity_s
    for number in range(2 * UNLISTED_MAX):
        for client in (1, 2):
            site.plan.record_view(View(b"%b/?%d" % (BASE, number), client), site.now_s)
        if not number % 100:
            site.run(0.01)
    assert len(site.plan.queue) <= site.page_count + UNLISTED_MAX


def test_page_of_two_clients_is_swept(site: PlannedSite) -> None:
    site.edit(UNLISTED)
    site.view(UNLISTED, client=1)
    site.view(UNLISTED, client=2)
    site.run(5)
    site.edit(UNLISTED)
    site.hint()
    site.run(5)
    assert not site.list_outdated()


def test_invented_urls_do_not_displace_listed_or_popular_pages(site: PlannedSite) -> None:
    for client in range(1, 9):
        site.plan.record_view(View(UNLISTED, client), site.now_s)
    for number in range(UNLISTED_MAX + 10):
        for client in (1, 2):
            site.plan.record_view(View(b"%b/?%d" % (BASE, number), client), site.now_s)
    assert {UNLISTED, *site.keys} <= site.pages.by_key.keys()
    assert len(site.pages.by_key) <= site.page_count + UNLISTED_MAX


# ------------------------------------------------------------------------------------------ serve


def test_checked_page_is_served_only_while_the_last_probe_is_recent(site: PlannedSite) -> None:
    site.run(TTL_S)
    assert site.view(site.keys[5]) == Decision.SERVE
    site.is_down = True
    site.run(probes.MISSED_MAX * probes.INTERVAL_S_MAX + 1)
    assert site.view(site.keys[5]) == Decision.BUDGET


def test_page_is_not_served_once_its_form_tokens_may_have_expired(site: PlannedSite) -> None:
    site.run(TTL_S)
    site.cache[site.keys[5]] = site.cache[site.keys[5]]._replace(born_s=START_S - PAGE_AGE_S_MAX)
    assert site.view(site.keys[5]) == Decision.WAIT


def test_only_two_visitors_wait_after_a_deployment(site: PlannedSite) -> None:
    deploy(site)
    site.run(0.5)
    decisions = [site.view(key) for key in site.keys[-4:]]
    assert decisions == [Decision.WAIT] * WAITING_MAX + [Decision.SERVE_OUTDATED] * 2
    site.run(MINUTE_S)
    assert not site.list_outdated()
    assert [change.evidence for change in site.plan.changes] == ["assets"]


def test_assets_that_differ_at_every_rendering_are_no_deployment(site: PlannedSite) -> None:
    def change_assets() -> None:
        site.assets += 1

    site.run(TTL_S + 200, change_assets)
    assert site.view(site.keys[-1]) in (None, Decision.SERVE)


def test_unstable_page_with_the_origins_ttl_stays_with_the_budget(site: PlannedSite) -> None:
    key = site.keys[5]
    for _ in range(3):
        site.plan.record_fetch(Fetched(key, Outcome.CHANGED, ttl_s=TTL_S), site.now_s, site.now_s)
    site.cache[key] = site.cache[key]._replace(expires_s=0)
    assert site.view(key, has_origin_ttl=True) == Decision.BUDGET
    assert site.view(key) == Decision.SERVE


def test_ttl_is_final_for_pages_with_varying_urls_and_for_pages_like_them() -> None:
    site = PlannedSite(5).warm()
    site.run(TTL_S)
    for key, has_varying_urls in zip(site.keys[1:4], (True, True, False), strict=True):
        fetched = Fetched(key, Outcome.UNCHANGED, ttl_s=TTL_S, has_varying_urls=has_varying_urls)
        site.plan.record_fetch(fetched, site.now_s, site.now_s)
    decisions = [site.view(key) for key in site.keys[2:]]
    assert decisions == [Decision.WAIT, Decision.SERVE, Decision.WAIT]
