"""Refills the engine's staleness budgets for cache hits, and reports their state.

zig/src/shared/staleness/staleness_budget.zig has the token bucket. The engine adds the tokens for
the responses that it fetches or serves after their TTL. Hits are counted here, from a sample of the
access records, so that they cost the engine nothing. A late count only makes the budget stricter.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Final

from neuro.abi import calls
from neuro.abi.constants import AccessFlag, Outcome
from neuro.abi.records import BudgetAccount
from neuro.edge.sites.stale_rules import PROJECTED_ONE_IN
from neuro.engine.access_log_feed import RECORD, RECORD_BYTES, isolate_failure
from neuro.engine.cache.change_rates import PAGE, classify, read_content_type
from neuro.engine.cache.key import SITE_PREFIXES, primary_of
from neuro.engine.work_budget import WorkBudget
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.abi.records import StaleLimit, UsedBudget
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.access_log_feed import AccessSubscription
    from neuro.features.learning.status.policy import Stale, StaleBudget, StaleTally

SHOWN_MAX: Final = 20
_HITS: Final = (Outcome.HIT, Outcome.PREFETCHED, Outcome.COLLAPSED)


class StalenessBudgets:
    """The staleness budgets of a node's open sites."""

    def __init__(self, edge: EdgeService) -> None:
        self._edge = edge
        self._work = edge.access.add_budget(WorkBudget("staleness"))
        self._limits: dict[str, list[StaleLimit | None]] = {}  # By the site's title.
        self._subscription: AccessSubscription | None = None

    def open(self, site: Site) -> None:
        """Start counting a site's hits. A rule that a reload has not changed keeps its budget."""
        title = site.rules.title
        limits = site.stale_rules.list_limits(title, is_projected=site.is_staleness_projected)
        self._limits[title] = limits
        if self._subscription is None and any(limits):
            self._subscription = self._edge.access.subscribe(pick=self._record_hits)

    def retain(self, sites: Sequence[Site]) -> None:
        """Remove the budgets of the sites and rules that a reload has removed or changed."""
        self._limits = {}
        for site in sites:
            self.open(site)
        kept = {_identify(limit) for each in self._limits.values() for limit in each if limit}
        for used in calls.list_staleness_budgets(self._edge.engine) or ():
            if _identify(used.account) not in kept:
                calls.remove_staleness_budget(self._edge.engine, used.account)

    def describe(self) -> Stale:
        """Return how many responses were served stale, and how many of them were outdated."""
        by_limit: defaultdict[tuple[int, int], list[UsedBudget]] = defaultdict(list)
        for used in calls.list_staleness_budgets(self._edge.engine) or ():
            by_limit[_identify(used.account)].append(used)
        active: list[UsedBudget] = []
        projected: list[UsedBudget] = []
        rows: list[StaleBudget] = []
        for title, limits in self._limits.items():
            for number, limit in enumerate(limits, 1):
                if limit is None:
                    continue
                budgets = by_limit.pop(_identify(limit), [])
                (active if limit.is_active else projected).extend(budgets)
                rows.append(
                    {
                        "site": title,
                        "rule": 0 if number == len(limits) else number,
                        "is_active": limit.is_active,
                        "one_in": limit.one_in,
                        **_add_up(budgets),
                    }
                )
        rows.sort(key=lambda row: (not row["is_active"], -row["served_stale"]))
        return {
            "active": _add_up(active),
            "projected": _add_up(projected),
            "projected_one_in": PROJECTED_ONE_IN,
            "budgets": rows[:SHOWN_MAX],
        }

    def record_prefetched_views(self, block: bytes) -> None:
        """Add the tokens for prefetched pages that browsers have displayed. `block` has them in the
        format of access records.
        """
        for *_, handle, _, _, _, _, _ in RECORD.iter_unpack(block):
            self._refill(handle, 1, is_view=True)

    def _record_hits(self, block: bytes) -> bytes:
        count = len(block) // RECORD_BYTES
        sample = self._work.sample(count)
        for index in sample:
            *_, handle, _, _, outcome, flags, _ = RECORD.unpack_from(block, index * RECORD_BYTES)
            if outcome in _HITS:
                with isolate_failure:
                    is_view = bool(flags & AccessFlag.PAGE_VIEW)
                    self._refill(handle, count / len(sample), is_view=is_view)
        return b""

    def _refill(self, handle: int, count: float, *, is_view: bool) -> None:
        if not handle or (pinned := self._edge.store.slab.pin(handle)) is None:
            return
        key = primary_of(pinned.key)
        is_page = is_view or classify(read_content_type(pinned.headers)) == PAGE
        pinned.release()
        # A prefetch of a page counts only once the browser displays it.
        if is_page == is_view and (limit := self._find_limit(key)) is not None:
            account = BudgetAccount(limit.scope, limit.one_in, is_page)
            calls.refill_staleness_budget(self._edge.engine, account, count)

    def _find_limit(self, key: bytes) -> StaleLimit | None:
        if not key.startswith(SITE_PREFIXES):
            return None
        site = self._edge.sites.find(split_key(key).authority)
        if site is None or (index := site.stale_rules.find_index(key)) is None:
            return None
        limits = self._limits.get(site.rules.title, [])
        # While a reload is being prepared, the limits may be those of the site's next rules.
        return limits[index] if index < len(limits) else None


def _identify(budget: StaleLimit | BudgetAccount) -> tuple[int, int]:
    return budget.scope, budget.one_in


def _add_up(budgets: Sequence[UsedBudget]) -> StaleTally:
    states = [each.state for each in budgets]
    pages = [each.state for each in budgets if each.account.is_page]
    outdated_views = sum(each.outdated_count + each.estimated_outdated for each in pages)
    return {
        "requests": round(sum(each.responses for each in states)),
        "served_stale": sum(each.prepaid_count + each.checked_count for each in states),
        "checked": sum(each.checked_count for each in states),
        "saved_s": round(sum(each.saved_s for each in states), 3),
        "confirmed": sum(each.confirmed_count for each in states),
        "outdated": sum(each.outdated_count for each in states),
        "page_views": round(sum(each.responses for each in pages)),
        "outdated_page_views": round(outdated_views, 2),
    }
