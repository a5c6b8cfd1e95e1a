"""The limits and the serving rules of the plan, which the simulator's checkers do not assert."""

from __future__ import annotations

from collections import deque
from math import inf
from typing import TYPE_CHECKING

import pytest

from neuro.engine.cache.change_rates import PAGE, PAGE_AGE_S_MAX, CachedCopy, ChangeRates
from neuro.features.freshness.messages import Fetched, Opened, Outcome, View
from neuro.features.freshness.rules.cutoffs import Cutoffs
from neuro.features.freshness.rules.pages import (
    LISTED_MAX,
    SURPLUS_MAX,
    UNLISTED_MAX,
    PageAllowance,
    Pages,
)
from neuro.features.freshness.rules.plan import OPENED_S, PROBE_KEY, REMOVAL_GAP_S_MAX, SitePlan
from neuro.features.freshness.rules.probes import IDLE_INTERVAL_S, MISSED_MAX, PROBE_INTERVAL_S_MAX
from neuro.features.freshness.rules.site_wide import SAMPLE_CHECKS
from neuro.features.freshness.rules.sweeps import (
    CONSTANT_S,
    SAMPLED_MAX,
    SERIES_PAUSE_S,
    SETTLE_S,
    SHORT_SWEEP_S,
    UNCHANGED_MAX,
)
from neuro.features.freshness.sending.accounts import Accounts, Cause
from neuro.features.freshness.sending.budget import OriginBudget
from neuro.features.freshness.sending.queue import OPTIONAL_RESERVE, Reason, Request, RequestQueue
from neuro.features.freshness.sitemaps.sitemap import Sitemap
from tests.features.freshness import engine_model
from tests.features.freshness.engine_model import CheckedDecision

if TYPE_CHECKING:
    from collections.abc import Callable

BASE = b"http://site.test"
FRONT = BASE + b"/"
UNLISTED = BASE + b"/page/2/"
SHARE = 0.05
TTL_S = 600
NOW_S = 1_000_000.0


def list_keys(count: int) -> list[bytes]:
    return [FRONT, *(b"%b/post-%05d/" % (BASE, number) for number in range(1, count))]


def make_plan(
    keys: list[bytes], rates: ChangeRates | None = None, allowance: PageAllowance | None = None
) -> SitePlan:
    """Return a plan whose first probe has just read the sitemap."""
    pages = Pages(FRONT, rates or ChangeRates(), allowance or PageAllowance(), 1 / 8, NOW_S)
    plan = SitePlan(pages, RequestQueue(OriginBudget(SHARE, NOW_S)), NOW_S)
    plan.probes.begin(NOW_S)
    deque(plan.record_sitemap(Sitemap("found", "", dict.fromkeys(keys)), NOW_S), maxlen=0)
    plan.probes.end(NOW_S, None, has_succeeded=True)
    return plan


def record(plan: SitePlan, fetched: Fetched, now_s: float = NOW_S, cost_s: float = 0.1) -> None:
    request = Request(Reason.REQUIRED, 0, fetched.key)
    plan.record_check(request, fetched._replace(ttl_s=TTL_S), now_s, cost_s, now_s)


def make_warm_plan(keys: list[bytes], cost_s: float = 0.1) -> SitePlan:
    plan = make_plan(keys)
    for key in keys:
        record(plan, Fetched(key, Outcome.STORED), cost_s=cost_s)
    return plan


def pop_checks(plan: SitePlan, now_s: float, cost_s: float = 0.1) -> list[Request]:
    """Return the due checks apart from the probe. Each finds its page unchanged."""
    requests = []
    while (request := plan.pop_check(now_s)) is not None:
        if request.key != PROBE_KEY:
            requests.append(request)
            record(plan, Fetched(request.key, Outcome.UNCHANGED), now_s, cost_s)
    return requests


def decide(
    plan: SitePlan, key: bytes, now_s: float, *, has_origin_ttl: bool = False
) -> CheckedDecision:
    checked = plan.list_checked(plan.pages.by_key.values())
    copy = engine_model.Copy(key, NOW_S, has_origin_ttl)
    return engine_model.decide(checked, copy, now_s)


@pytest.mark.parametrize(
    ("index", "variant", "change_count", "cause"),
    [(1, 1, 1, Cause.PAGE), (1, 2, 0, Cause.RECURRING), (0, 2, 0, Cause.PAGE)],
    ids=["same variant", "other variant", "other variant of the front page"],
)
def test_other_bytes_than_those_of_a_lost_copy_prove_a_change_only_in_the_same_variant(
    index: int, variant: int, change_count: int, cause: Cause
) -> None:
    plan = make_warm_plan(keys := list_keys(2))
    record(plan, Fetched(keys[index], Outcome.STORED, digest=1, variant=1))
    record(plan, Fetched(keys[index], Outcome.STORED, digest=2, variant=variant), NOW_S + 10)
    assert plan.change_count == change_count
    assert plan.sweeps.get_sign_s(cause) == NOW_S + 10


def test_change_is_a_deployment_even_if_another_page_has_shown_it_first() -> None:
    plan = make_warm_plan(keys := list_keys(2))
    for key in reversed(keys):
        record(plan, Fetched(key, Outcome.CHANGED, has_new_assets=True), NOW_S + 10)
    assert [(each.evidence, each.page_count) for each in plan.changes] == [("assets", 2)]


def test_change_counts_a_page_once_although_several_fetches_show_it() -> None:
    plan = make_warm_plan(keys := list_keys(2))
    changed = Fetched(keys[1], Outcome.CHANGED)
    plan.record_client_fetch(changed, NOW_S + 100, NOW_S + 100)
    record(plan, changed, NOW_S + 101)
    assert [each.page_count for each in plan.changes] == [1]


def test_site_without_any_copy_is_probed_rarely() -> None:
    plan = make_plan([])
    plan.record_check(
        Request(Reason.PROBE, 0, FRONT), Fetched(FRONT, Outcome.UNUSABLE), 0, 0, NOW_S
    )
    plan.probes.end(NOW_S, 0.1, has_succeeded=True)
    assert plan.probes.find_due_s(-inf, 0) == NOW_S + IDLE_INTERVAL_S
    assert plan.probes.find_due_s(NOW_S + 5, 0) == NOW_S + 5


def test_opened_page_is_checked_only_after_a_hint_and_if_it_is_public() -> None:
    keys = list_keys(5)
    plan = make_warm_plan(keys)
    plan.record_hint(NOW_S + 1)
    plan.record_opened(Opened(BASE + b"/logout/", 1), NOW_S + 1)
    plan.record_opened(Opened(keys[3], 1), NOW_S + OPENED_S + 2)
    plan.record_opened(Opened(keys[4], 1), NOW_S + 1)
    requests = pop_checks(plan, NOW_S + 1)
    assert [each.key for each in requests if each.reason == Reason.OPENED] == [keys[4]]
    assert requests[0].key == keys[4]


def test_page_of_one_client_is_never_requested() -> None:
    plan = make_warm_plan(list_keys(5))
    for _ in range(3):
        plan.record_view(View(UNLISTED, client=1), NOW_S)
    plan.record_hint(NOW_S + 1)
    assert UNLISTED not in [each.key for each in pop_checks(plan, NOW_S + 1)]
    assert decide(plan, UNLISTED, NOW_S + 2) == CheckedDecision.WAIT


def test_gap_makes_copies_outdated_only_if_it_finds_a_change() -> None:
    plan = make_warm_plan(keys := list_keys(5))
    plan.record_gap(NOW_S + 1)
    pop_checks(plan, NOW_S + 1)
    assert plan.pages.cutoffs[:2] == (-inf, -inf)
    record(plan, Fetched(keys[1], Outcome.CHANGED), NOW_S + 2)
    pop_checks(plan, NOW_S + 20)
    assert plan.pages.cutoffs[:2] == (NOW_S + 20, NOW_S + 20)


@pytest.mark.parametrize(
    ("files_s", "is_swept"), [(NOW_S - 100, True), (NOW_S - 100 + SETTLE_S, False)]
)
def test_next_watcher_finishes_a_change_that_may_have_taken_effect_late(
    files_s: float, is_swept: bool
) -> None:
    plan = make_warm_plan(list_keys(5))
    plan.adopt(Cutoffs(files_s=files_s, changed_s=NOW_S - 100), NOW_S + 1)
    pop_checks(plan, NOW_S + 1)
    assert plan.pages.cutoffs.files_s == (NOW_S + 1 if is_swept else files_s)


EDITED = Fetched(b"", Outcome.CHANGED, is_edited=True)
UNCHANGED = Fetched(b"", Outcome.UNCHANGED)


@pytest.mark.parametrize(
    ("respond", "decision", "count_max"),
    [
        (
            lambda _, is_first: EDITED if is_first else UNCHANGED,
            CheckedDecision.WAIT,
            SAMPLE_CHECKS,
        ),
        (
            lambda number, is_first: EDITED if is_first and number % 2 else UNCHANGED,
            CheckedDecision.SERVE,
            5,
        ),
        (
            lambda *_: Fetched(b"", Outcome.UNUSABLE, previous_born_s=1),
            CheckedDecision.WAIT,
            SAMPLE_CHECKS,
        ),
        (lambda *_: UNCHANGED, CheckedDecision.SERVE, 2),
        (lambda *_: Fetched(b"", Outcome.CHANGED), CheckedDecision.SERVE, 2),
        (lambda *_: EDITED, CheckedDecision.SERVE, 2),
    ],
    ids=["menu", "half of the pages", "login", "no other page", "counter", "random text"],
)
def test_only_an_edit_of_nearly_all_pages_makes_them_outdated_even_without_a_sweep(
    respond: Callable[[int, bool], Fetched], decision: CheckedDecision, count_max: int
) -> None:
    plan = make_warm_plan(keys := list_keys(1_000))
    for cause in Cause:
        plan.accounts.charge(cause, plan.accounts.find_level_s(cause) + 1_000)
    for key in keys[:20]:  # An article changes the front page and the sections in any case.
        record(plan, EDITED._replace(key=key), NOW_S + 5)
    checked: list[bytes] = []
    while (request := plan.pop_check(now_s := NOW_S + 6 + len(checked) / 8)) is not None:
        if request.key != PROBE_KEY:
            fetched = respond(keys.index(request.key), request.key not in checked)
            record(plan, fetched._replace(key=request.key), now_s)
            checked.append(request.key)
    assert decide(plan, keys[-1], NOW_S + 10) == decision
    assert 0 < len(checked) <= count_max


def test_sitemap_whose_dates_all_change_again_without_an_edit_is_only_sampled() -> None:
    plan = make_warm_plan(keys := list_keys(100))
    redated = Sitemap("found", "", plan.pages.entries, modified=keys, has_changed=True)

    def count_checks(now_s: float) -> int:
        deque(plan.record_sitemap(redated, now_s), maxlen=0)
        count = len(pop_checks(plan, now_s))
        pop_checks(plan, now_s + SETTLE_S)
        return count

    assert [count_checks(NOW_S + 60 * minute) for minute in (1, 2)] == [len(keys), SAMPLED_MAX]
    record(plan, Fetched(keys[1], Outcome.CHANGED), NOW_S + 170)
    assert count_checks(NOW_S + 180) == len(keys)


def test_page_in_a_long_sweep_is_due_when_the_sweep_reaches_it() -> None:
    plan = make_warm_plan(keys := list_keys(200), cost_s=1)
    plan.record_hint(NOW_S + 1)
    plan.pop_check(NOW_S + 1)
    due_s = plan.find_check_s(plan.pages.by_key[keys[-1]], NOW_S + 1)
    assert due_s == pytest.approx(NOW_S + len(keys), abs=5)


def test_expensive_sweep_goes_by_demand_and_stops_after_30_unchanged_pages() -> None:
    keys = list_keys(1_000)
    plan = make_warm_plan(keys, cost_s=1)
    plan.record_view(View(keys[-1], 1), NOW_S)
    plan.record_hint(NOW_S + 1)
    swept = [each.key for each in pop_checks(plan, NOW_S + 1, cost_s=1)]
    assert (swept[0], len(swept)) == (keys[-1], UNCHANGED_MAX)


def test_sweep_with_a_low_account_continues_only_after_a_change() -> None:
    keys = list_keys(1_000)
    plan = make_warm_plan(keys, cost_s=1)
    plan.accounts.charge(Cause.SAVE, plan.accounts.get_size_s(Cause.SAVE) / 2)
    plan.record_hint(NOW_S + 1)
    assert len(pop_checks(plan, NOW_S + 1, cost_s=1)) == SAMPLED_MAX
    plan.record_hint(NOW_S + 20)
    assert plan.pop_check(NOW_S + 20) is not None
    record(plan, Fetched(FRONT, Outcome.CHANGED), NOW_S + 20, cost_s=1)
    assert len(pop_checks(plan, NOW_S + 20, cost_s=1)) == UNCHANGED_MAX


@pytest.mark.parametrize(("page_count", "is_deferred"), [(100, False), (1_000, True)])
def test_constant_writes_sweep_a_large_site_only_when_they_pause(
    page_count: int, is_deferred: bool
) -> None:
    plan = make_warm_plan(list_keys(page_count), cost_s=1)
    last_s = NOW_S + 2 * CONSTANT_S
    for now_s in range(int(NOW_S), int(last_s) + 1, 60):
        plan.record_hint(now_s)
    assert plan.sweeps.due_s == last_s + (SERIES_PAUSE_S if is_deferred else 0)


CAUSES_BY_ACCOUNT = [{Cause.SAVE}, {Cause.SITEMAP, Cause.PAGE}, {Cause.RECURRING}]


@pytest.mark.parametrize("spent", list(Cause))
def test_cause_can_exhaust_only_its_own_account(spent: Cause) -> None:
    budget = OriginBudget(SHARE, NOW_S)
    accounts = Accounts(budget)
    while accounts.find_level_s(spent) > 0:
        budget.charge(10)
        accounts.charge(spent, 10)
    exhausted = {cause for cause in Cause if accounts.find_level_s(cause) <= 0}
    assert spent in exhausted
    assert exhausted in CAUSES_BY_ACCOUNT
    budget.refill(NOW_S + 3_600)
    accounts.settle()
    assert accounts.find_level_s(spent) > 0


def test_spent_account_leaves_sweeps_to_the_others_after_all_optional_checks() -> None:
    for spent in Cause:
        budget = OriginBudget(SHARE, NOW_S)
        accounts = Accounts(budget)
        budget.level_s = OPTIONAL_RESERVE * budget.capacity_s
        while accounts.find_level_s(spent) > 0:
            budget.charge(10)
            accounts.charge(spent, 10)
        own = next(causes for causes in CAUSES_BY_ACCOUNT if spent in causes)
        others = {Cause.SAVE, Cause.SITEMAP, Cause.PAGE} - own
        assert min(map(accounts.find_level_s, others)) > 4 * SHORT_SWEEP_S


def test_failed_check_is_repeated_although_a_client_has_revalidated_the_page() -> None:
    keys = list_keys(2)
    plan = make_warm_plan(keys)
    record(plan, Fetched(keys[1], Outcome.FAILED), NOW_S + 1)
    revalidated = Fetched(keys[1], Outcome.UNCHANGED, ttl_s=TTL_S)
    plan.record_client_fetch(revalidated, NOW_S + 1.5, NOW_S + 1.5)
    assert [each.key for each in pop_checks(plan, NOW_S + 3)] == [keys[1]]


def test_retry_of_a_page_with_an_unknown_copy_precedes_a_sweep() -> None:
    keys = list_keys(5)
    plan = make_plan(keys)
    record(plan, Fetched(keys[-1], Outcome.FAILED))
    plan.record_hint(NOW_S + 2)
    assert pop_checks(plan, NOW_S + 2)[0].key == keys[-1]


def test_popular_page_that_changes_often_is_checked_sooner() -> None:
    rates, keys = ChangeRates(), list_keys(3)
    for hour in range(24):
        copy = CachedCopy.from_key(keys[1], PAGE, hour * 3_600, hour * 3_600 + TTL_S)
        rates.record(copy, (hour + 1) * 3_600, is_changed=True)
    plan = make_plan(keys, rates)
    plan.record_view(View(keys[1], 1), NOW_S)
    for key in keys:
        record(plan, Fetched(key, Outcome.STORED))
    popular_s, other_s = (plan.pages.find_due_s(plan.pages.by_key[k], NOW_S) for k in keys[1:])
    assert popular_s - NOW_S < 3_600 < other_s - NOW_S < PAGE_AGE_S_MAX


def test_of_a_sitemap_that_is_too_large_only_viewed_pages_are_kept() -> None:
    keys = list_keys(LISTED_MAX + 1)
    plan = make_plan(keys)
    plan.record_view(View(keys[-1], 1), NOW_S)
    assert plan.pages.by_key.keys() == {FRONT, keys[-1]}


def test_evicted_pages_do_not_enlarge_the_table_of_a_site_that_is_too_large() -> None:
    keys, cached_count = list_keys(LISTED_MAX + 1), 500
    plan = make_plan(keys, allowance=PageAllowance(count_cached=lambda: cached_count))
    plan.record_view(View(keys[1], 1, weight=2), NOW_S)
    for key in keys[2:]:
        plan.record_view(View(key, 1), NOW_S)
        assert len(plan.pages.by_key) <= cached_count + SURPLUS_MAX
    assert {FRONT, keys[1], *keys[-cached_count:]} <= plan.pages.by_key.keys()


def test_sweeps_leave_the_other_pages_of_a_site_that_is_too_large_to_the_budget() -> None:
    keys = list_keys(LISTED_MAX + 1)
    plan = make_plan(keys)
    plan.record_client_fetch(Fetched(keys[-1], Outcome.STORED), NOW_S, NOW_S)
    plan.record_hint(NOW_S + 1)
    pop_checks(plan, NOW_S + 2)
    assert plan.pages.cutoffs.files_s > NOW_S
    assert keys[-1] not in {order.key for order in plan.orders}
    assert decide(plan, keys[-1], NOW_S + 3) == CheckedDecision.BUDGET
    record(plan, Fetched(FRONT, Outcome.CHANGED, has_new_assets=True), NOW_S + 4)
    assert decide(plan, keys[-1], NOW_S + 5) == CheckedDecision.WAIT
    plan.record_view(View(keys[-1], 1), NOW_S + 5)
    assert decide(plan, keys[-1], NOW_S + 5) == CheckedDecision.WAIT


@pytest.mark.parametrize(
    ("count", "decision"), [(9, CheckedDecision.SERVE), (LISTED_MAX + 1, CheckedDecision.BUDGET)]
)
def test_checks_vouch_for_no_page_of_a_site_that_is_too_large(
    count: int, decision: CheckedDecision
) -> None:
    assert decide(make_plan(list_keys(count)), FRONT, NOW_S + 100) == decision


@pytest.mark.parametrize("delay_s", [0.1, 0.9, 5])
def test_fetch_for_a_client_leaves_the_old_copies_of_other_nodes_outdated(delay_s: float) -> None:
    """The copies are from the second of the cutoff, and no order removes them."""
    plan = make_warm_plan(keys := list_keys(3))
    plan.record_rejection(cutoff_s := NOW_S + 0.9)
    stored = Fetched(keys[1], Outcome.STORED, ttl_s=TTL_S)
    plan.record_client_fetch(stored, cutoff_s + delay_s, cutoff_s + delay_s)
    assert decide(plan, keys[1], cutoff_s + delay_s + 1) == CheckedDecision.WAIT


def test_invented_urls_neither_displace_other_pages_nor_fill_the_queue() -> None:
    keys = list_keys(100)
    plan = make_plan(keys)
    plan.queue.budget.level_s = -plan.queue.budget.capacity_s
    for client in range(1, 9):
        plan.record_view(View(UNLISTED, client), NOW_S)
    for number in range(2 * UNLISTED_MAX):
        for client in (1, 2):
            plan.record_view(View(b"%b/?%d" % (BASE, number), client), NOW_S)
        if not number % 100:
            plan.pop_check(NOW_S)
    assert {UNLISTED, *keys} <= plan.pages.by_key.keys()
    assert max(len(plan.pages.by_key), len(plan.queue)) <= len(keys) + UNLISTED_MAX


def test_checked_page_is_served_while_the_last_probe_is_recent_and_its_tokens_are_valid() -> None:
    plan = make_warm_plan([FRONT])
    recent_s = NOW_S + MISSED_MAX * PROBE_INTERVAL_S_MAX
    assert decide(plan, FRONT, recent_s) == CheckedDecision.SERVE
    assert decide(plan, FRONT, recent_s + 1) == CheckedDecision.BUDGET
    assert (
        decide(plan, FRONT, NOW_S + PAGE_AGE_S_MAX + 1) == CheckedDecision.BUDGET
    )  # It has the same limit.


def test_page_that_is_served_although_outdated_is_checked_first() -> None:
    keys = list_keys(5)
    plan = make_warm_plan(keys)
    record(plan, Fetched(FRONT, Outcome.CHANGED, has_new_assets=True), NOW_S + 1)
    decisions = [decide(plan, key, NOW_S + 2) for key in keys[1:]]
    assert decisions == [CheckedDecision.WAIT] * 4
    plan.record_view(View(keys[4], 1, is_stale=True), NOW_S + 2)
    assert pop_checks(plan, NOW_S + 2)[0].key == keys[4]
    assert [change.evidence for change in plan.changes] == ["assets"]


def test_checks_extend_neither_the_origins_ttl_nor_that_of_an_unstable_page() -> None:
    plan = make_warm_plan([FRONT])
    assert decide(plan, FRONT, NOW_S + 1, has_origin_ttl=True) == CheckedDecision.BUDGET
    assert decide(plan, FRONT, NOW_S + 1) == CheckedDecision.SERVE
    for second in range(1, 4):
        record(plan, Fetched(FRONT, Outcome.CHANGED), NOW_S + second)
    assert decide(plan, FRONT, NOW_S + 9) == CheckedDecision.BUDGET


def test_removed_files_outdate_all_pages_at_a_limited_rate() -> None:
    plan = make_warm_plan(list_keys(1_000))
    cutoffs_s = set()
    for second in range(1, 1_000, 10):
        plan.record_removed_file(NOW_S + second)
        plan.pop_check(NOW_S + second)
        cutoffs_s.add(plan.pages.cutoffs.site_wide_s - NOW_S)
    assert cutoffs_s == {1, 1 + REMOVAL_GAP_S_MAX}


def test_change_is_applied_once_it_has_settled_and_all_pages_are_checked() -> None:
    plan = make_warm_plan(list_keys(5))
    plan.record_hint(NOW_S + 1)
    states = []
    for now_s in (NOW_S + 1, NOW_S + 1 + SETTLE_S):
        pop_checks(plan, now_s)
        states.append(plan.list_checked(plan.pages.by_key.values()).is_change_applied)
    assert states == [False, True]


def test_ttl_is_final_for_pages_with_varying_urls_and_for_pages_like_them() -> None:
    keys = list_keys(5)
    plan = make_warm_plan(keys)
    for key, is_ttl_final in zip(keys[1:4], (True, True, False), strict=True):
        record(plan, Fetched(key, Outcome.UNCHANGED, is_ttl_final=is_ttl_final))
    decisions = [decide(plan, key, NOW_S + 1) for key in keys[2:]]
    assert decisions == [CheckedDecision.WAIT, CheckedDecision.SERVE, CheckedDecision.WAIT]
