"""Decides which pages of a site to check, and which expired copies are safe to serve.

A page is checked when it has no copy, when its risk of having changed reaches 1%, after 9.5 hours,
and after an edit. Only pages that the sitemap lists, or that were served to several clients from
the cache, are in the plan.

An edit invalidates all copies. A small site is then checked completely. On a large one, a few
unchanged pages *clear* the others, which the staleness budget may then serve again.

This module does no I/O and has no clock, so that nodes and simulations run the same code. The
caller reports views, copies, findings and edits, runs `review` from `review_s` on, and sends what
`pop_check` returns. It pays with `budget.charge`.
"""

from __future__ import annotations

import heapq
from collections import defaultdict
from dataclasses import dataclass, field
from math import inf, log
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.features.learning.checks.change_risk import ChangeCounts, ChangeRisk
from neuro.features.learning.checks.origin_budget import OriginBudget
from neuro.features.learning.checks.queue import Check, CheckQueue, Reason
from neuro.features.learning.stale.change_history import PAGE_AGE_S_MAX, url_pattern
from neuro.util.key_parts import split_key

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

RISK_AT_CHECK: Final = 0.01
EDIT_RISK_MAX: Final = 0.04
"""Risk from edits above which no policy may serve a copy."""
INTERVAL_S_MIN: Final = 600.0
INTERVAL_S_MAX: Final = 0.95 * PAGE_AGE_S_MAX
REVIEW_S: Final = 120.0
ESTIMATE_S: Final = 3_600.0
"""Intervals at which due pages are queued, and at which all due times are computed again."""
REPEAT_S: Final = 15.0
"""Time after an edit at which all pages are reviewed again, in case their owner has changed."""
COMPLETE_SHARE: Final = 1 / 20
"""Share of the saved origin time up to which every edit is followed by a check of all pages."""
SAMPLE_PAGES: Final = 3
BOT_DEMAND: Final = 0.1
LISTED_DEMAND: Final = 0.3
"""The demand that a bot's request adds, and the least of a listed page. A person's view adds 1."""
HALF_LIFE_S: Final = 14 * 86_400
UNEXPECTED_RISK: Final = 0.1
"""Risk below which a change is unexpected."""
DEPLOYMENT_EVIDENCE: Final = 15.0
"""Negative log likelihood of consecutive changes that counts as an edit: at least 4 changes."""
SUSPICIONS_MAX: Final = 10.0
SUSPICION_INTERVAL_S: Final = 30.0
"""Burst and rate at which purges and unexpected changes suspend stale serving. On a large site,
they are constant and say little about other pages.
"""
_VOLATILE: Final = 2
_PATTERNS_MAX: Final = 1_024
_CANDIDATES: Final = 64
_STEP_PAGES: Final = 256
_ENDED_BY_A_FETCH: Final = tuple(reason for reason in Reason if reason != Reason.EXPIRY)


class Copy(NamedTuple):
    """A page's cached response, which no edit or purge has invalidated."""

    born_s: float
    expires_s: float
    may_be_stale: bool = True
    """Whether a staleness budget applies to it."""
    handle: int = 0
    tags: Collection[int] = ()


@dataclass(slots=True, eq=False)
class Page:
    """One page of a plan."""

    key: bytes
    pattern: ChangeCounts
    counts: ChangeCounts
    is_listed: bool = False
    demand: float = 0.0
    """Its views, halved every `HALF_LIFE_S`."""
    copy: Copy | None = None
    edit_count: int = 0
    """The site's edits at the time of the copy."""
    is_suspect: bool = False
    """Whether a purge, the sitemap or an editor has named it since then."""
    due_s: float = 0.0
    retry_s: float = 0.0
    """Time before which it is not checked, because its last check stored nothing."""
    changes_in_a_row: int = 0
    replaced: tuple[float, int] | None = field(default=None, repr=False)
    """The age and the open edits of the previous copy, until the two have been compared."""
    prepaid_s: float = 0.0
    """Origin time of a check for `Reason.LINK`, which the first view refunds."""

    @property
    def value(self) -> float:
        """Its weight in the queue. Among unrequested pages, short URLs such as `/` go first."""
        return max(self.demand, LISTED_DEMAND * self.is_listed) + 1 / (100 + len(self.key))


class SitePlan:
    """The pages, the queue and the budget of one site on one node."""

    def __init__(
        self, share: float, now_s: float, is_own: Callable[[bytes], bool] = lambda _: True
    ) -> None:
        """Create an empty plan.

        Args:
            share: The budget, as a fraction of one origin worker.
            is_own: Whether this node checks a key. In a cluster, only its owner does.
        """
        self.pages: dict[bytes, Page] = {}
        self.queue = CheckQueue()
        self.budget = OriginBudget(share, now_s)
        self.risk = ChangeRisk()
        self.review_s = now_s
        self.is_partial = False
        """Whether the sitemap lists more pages than a plan can hold."""
        self.sitemap_edit_count = 0
        """The edits before the sitemap was last read. No page is cleared until that is all."""
        self.is_flooded = False
        """Whether more write requests have followed the last edit than an editor would send."""
        self.needs_invalidation = False
        """Whether unexpected changes suggest an edit for which there was no write request."""
        self.edited_s: float | None = None
        self.edit_delay_s: float | None = None
        self.purged_s = now_s
        """The last soft purge that was not an edit. Older soft-purged copies are never cleared."""
        self.is_own = is_own
        self._patterns: defaultdict[bytes, ChangeCounts] = defaultdict(ChangeCounts)
        self._popular: list[Page] = []
        self.listed_count = 0
        self._estimated_s = now_s
        self._is_complete = self._is_editing = self._has_new_edit = self._wants_all = False
        self._repeats_review = False
        self._confirmations_needed = 0
        self._evidence = 0.0
        self._suspicions_left, self._reviewed_s = SUSPICIONS_MAX, now_s

    # ---------------------------------------------------------------- pages

    def add_page(
        self,
        key: bytes,
        now_s: float,
        counts: ChangeCounts | None = None,
        *,
        demand: float = 0.0,
        is_listed: bool = False,
    ) -> Page:
        """Add a page that may be requested in the background. `counts` are saved ones."""
        name = url_pattern(split_key(key).target)
        is_allowed = name in self._patterns or len(self._patterns) < _PATTERNS_MAX
        pattern = self._patterns[name if is_allowed else b""]
        page = self.pages[key] = Page(key, pattern, counts or ChangeCounts(), demand=demand)
        self.set_listed(page, is_listed=is_listed)
        self.risk.count_page(page.counts, pattern, 1)
        if len(self._popular) < _CANDIDATES:
            self._popular.append(page)
        self._queue_if_due(page, now_s)
        return page

    def set_listed(self, page: Page, *, is_listed: bool) -> None:
        """Record whether the sitemap lists a page."""
        self.listed_count += is_listed - page.is_listed
        page.is_listed = is_listed

    def remove_page(self, page: Page) -> None:
        """Stop checking a page."""
        self.set_listed(page, is_listed=False)
        self.risk.count_page(page.counts, page.pattern, -1)
        self._dequeue(self.pages.pop(page.key))

    def record_view(self, page: Page, weight: float = 1, *, is_bot: bool = False) -> None:
        """Record `weight` requests for a page."""
        page.demand += weight * (BOT_DEMAND if is_bot else 1)
        if page.prepaid_s:  # Without the check, this client would have caused the request.
            self.budget.deposit(page.prepaid_s)
            self.budget.record_client_time(page.prepaid_s)
            page.prepaid_s = 0.0

    def record_copy(self, page: Page, copy: Copy) -> None:
        """Record the response that any fetch has stored. Repeating the call has no effect."""
        edits = self.count_edits(page)
        if page.copy and not edits and (copy == page.copy or copy.born_s < page.copy.born_s):
            return
        page.replaced = page.copy and (max(0.0, copy.born_s - page.copy.born_s), edits)
        page.copy, page.edit_count = copy, self.risk.edit_count
        page.is_suspect, page.retry_s = False, 0.0
        page.due_s = self._find_due_s(page)
        self._dequeue(page)

    def record_finding(self, page: Page, *, is_changed: bool) -> bool:
        """Learn from the comparison of the last two copies.

        Returns:
            Whether the page has changed although its own change rate made that unlikely.
        """
        if page.replaced is None:
            return False
        (age_s, edits), page.replaced = page.replaced, None
        expected = self.risk.estimate_rate(page.counts, page.pattern) * age_s
        is_stable = expected < UNEXPECTED_RISK and page.changes_in_a_row < _VOLATILE
        if page.edit_count == self.risk.edit_count:  # Otherwise it says nothing about the edit.
            was_cleared = self.risk.site_wide < RISK_AT_CHECK
            self.risk.learn(page.counts, page.pattern, age_s, edits, is_changed=is_changed)
            if was_cleared and self.risk.site_wide >= RISK_AT_CHECK:
                self._has_new_edit, self.review_s = True, 0.0
        page.due_s = self._find_due_s(page)
        page.changes_in_a_row = page.changes_in_a_row + (not edits) if is_changed else 0
        if not is_changed:
            if age_s > 1:  # Not a second rendering.
                self._confirmations_needed = max(0, self._confirmations_needed - 1)
                self._evidence = 0.0
        elif is_stable and not edits:
            before, self._evidence = self._evidence, self._evidence - log(max(0.02, expected))
            if before < DEPLOYMENT_EVIDENCE:
                self.needs_invalidation |= self._evidence >= DEPLOYMENT_EVIDENCE
                self.suspect_others(1)
        return is_changed and is_stable

    def record_no_copy(self, page: Page, retry_s: float) -> None:
        """Record that a page has no usable copy, and must not be checked before `retry_s`."""
        page.copy, page.is_suspect, page.due_s, page.retry_s = None, False, 0.0, retry_s
        self._dequeue(page)

    def forget_copies(self) -> None:
        """Look for each page's copy again, after a change that may have made it unusable."""
        for page in self.pages.values():
            page.copy, page.due_s, page.retry_s = None, 0.0, 0.0
        self.review_s = 0.0

    # ---------------------------------------------------------------- edits

    def record_edit(self, now_s: float) -> None:
        """Record that all copies were invalidated. The caller must read the sitemap again."""
        self.risk.record_edit()
        self.edited_s = self.review_s = now_s
        self._is_editing = self._has_new_edit = True
        self.needs_invalidation = self.is_flooded = False
        self._is_complete = self.can_check_all()
        self._confirmations_needed = 0
        for page in self.pages.values() if self._is_complete else ():
            page.retry_s = 0.0  # The edit may have published or repaired it.

    def count_edits(self, page: Page) -> int:
        """Return the number of edits since a page's copy was fetched."""
        return self.risk.edit_count - page.edit_count if page.copy else 0

    def can_check_all(self) -> bool:
        """Whether the site is small enough for a check of all pages after each edit."""
        budget = self.budget
        cost_s = (self.listed_count or len(self.pages)) * budget.mean_s / budget.node_count
        limit_s = min(budget.level_s, COMPLETE_SHARE * budget.capacity_s)
        return cost_s <= limit_s and not self.is_partial

    def may_predate_sitemap(self, page: Page) -> bool:
        """Whether a page's copy may be older than a change that the sitemap shows now."""
        is_after_edit = self.sitemap_edit_count < self.risk.edit_count
        return not (is_after_edit and page.copy and not self.count_edits(page))

    def suspect_page(self, page: Page) -> None:
        """Check a page that has probably changed, and do not serve it stale until then."""
        page.is_suspect, page.retry_s = True, 0.0
        self._queue(page, Reason.EDIT)

    def suspect_others(self, count: int) -> None:
        """Serve no expired page until `count` pages are found unchanged, and check as many."""
        if self._confirmations_needed < count:
            if self._suspicions_left < 1:
                return
            self._suspicions_left -= 1
            self._confirmations_needed = count
        stable = [each for each in self._list_candidates() if not each.changes_in_a_row]
        for page in heapq.nsmallest(count, stable, key=lambda each: each.copy or ()):
            self._queue(page, Reason.SAMPLE)

    def look_for_edit(self, *, in_all_pages: bool) -> None:
        """Check the pages that edits change most often, and if wanted all those of a small site."""

        def weigh(page: Page) -> float:
            return self.risk.estimate_edit_share(page.counts, page.pattern) * page.value

        for page in heapq.nlargest(SAMPLE_PAGES, self._list_candidates(), key=weigh):
            self._queue(page, Reason.SAMPLE)
        if in_all_pages and self.can_check_all():
            self._wants_all, self.review_s = True, 0.0

    def estimate_risk(
        self, key: bytes, born_s: float, now_s: float, *, is_invalidated: bool = False
    ) -> float | None:
        """Return the probability that a copy is outdated, or None if the plan lacks the page.

        The result is 1 if the copy must not be served stale.

        Args:
            is_invalidated: Whether the copy is soft-purged, which an edit does too.
        """
        if (page := self.pages.get(key)) is None:
            return 1.0 if is_invalidated else None
        risk = self._estimate_edit_risk(page)
        if page.is_suspect or self._confirmations_needed or risk > EDIT_RISK_MAX:
            return 1.0
        if page.copy is not None and born_s < page.copy.born_s and page.changes_in_a_row:
            return 1.0  # Another variant has changed.
        if is_invalidated and not self._is_cleared(page, born_s):
            return 1.0
        rate = self.risk.estimate_rate(page.counts, page.pattern)
        return min(1.0, risk + rate * max(1.0, now_s - born_s))

    # --------------------------------------------------------------- checks

    def set_node_count(self, count: int) -> None:
        """Divide the budget, and take over the open checks of a node that has left."""
        if count < self.budget.node_count:
            self._repeats_review, self.review_s = True, 0.0
        self.budget.node_count = count

    def is_review_due(self, now_s: float) -> bool:
        """Whether `review` should run, which it also does after the clock was set back."""
        return not 0 < self.review_s - now_s <= 2 * REVIEW_S

    def review(self, now_s: float) -> Iterator[None]:
        """Queue the pages that are due before the next review, in steps."""
        refilled = abs(now_s - self._reviewed_s) / SUSPICION_INTERVAL_S
        self._suspicions_left = min(SUSPICIONS_MAX, self._suspicions_left + refilled)
        self._reviewed_s, self.review_s = (
            now_s,
            now_s + (REPEAT_S if self._has_new_edit else REVIEW_S),
        )
        wants_all, is_full = (
            self._wants_all,
            self._wants_all or self._has_new_edit or self._repeats_review,
        )
        self._repeats_review = self._has_new_edit
        self._wants_all = self._has_new_edit = False
        pages, kept = [*self.pages.values()], 1.0
        if abs(now_s - self._estimated_s) >= ESTIMATE_S:
            kept, self._estimated_s = 0.5 ** (abs(now_s - self._estimated_s) / HALF_LIFE_S), now_s
        elif not is_full:
            pages = [page for page in pages if page.retry_s or page.due_s <= now_s + REVIEW_S]
        for start in range(0, len(pages), _STEP_PAGES):
            step = pages[start : start + _STEP_PAGES]
            for page in step:
                page.demand *= kept
                page.due_s = self._find_due_s(page)
                self._queue_if_due(page, now_s)
                if wants_all and page.copy is not None:
                    self._queue(page, Reason.UNCONFIRMED_EDIT)
            candidates = dict.fromkeys(self._popular + step)
            self._popular = heapq.nlargest(_CANDIDATES, candidates, key=lambda each: each.value)
            yield

    def peek_check(self, now_s: float) -> Check | None:
        """Return the next check, or None if the queue or the budget has none now."""
        if self._is_editing and not self._has_new_edit and not self.queue.count(Reason.EDIT):
            self._is_editing, self.edit_delay_s = False, now_s - (self.edited_s or now_s)
        check = self.queue.peek()
        return check if check is not None and self.may_pay(check.reason, now_s) else None

    def pop_check(self, now_s: float) -> Check | None:
        """Like `peek_check`, but remove the check. Send it only if `is_needed`."""
        if (check := self.peek_check(now_s)) is not None:
            self.queue.remove(check.key, check.reason)
        return check

    def may_pay(self, reason: Reason, now_s: float) -> bool:
        """Whether the budget allows a check for this reason now."""
        if not self.budget.may_send(now_s):
            return False
        if reason <= Reason.EDIT:
            return True
        if self.is_partial:
            return self.budget.recent_s > 0
        if reason >= Reason.UNCONFIRMED_EDIT:
            return self.budget.has_surplus
        return self.budget.level_s > self.budget.capacity_s * COMPLETE_SHARE

    def is_needed(self, check: Check, now_s: float) -> bool:
        """Whether a page's check is still useful after the fetches since it was queued."""
        if (page := self.pages.get(check.key)) is None or now_s < page.retry_s:
            return False
        if check.reason in (Reason.SAMPLE, Reason.UNCONFIRMED_EDIT):
            return True
        reason = self._find_reason(page, now_s)
        if reason is not None and check.reason != Reason.LINK and reason > check.reason:
            self._queue(page, reason)
            return False
        return reason is not None

    # -------------------------------------------------------------- helpers

    def _estimate_edit_risk(self, page: Page) -> float:
        return self.risk.estimate_edit_risk(page.counts, page.pattern, self.count_edits(page))

    def _is_cleared(self, page: Page, born_s: float) -> bool:
        return (
            page.copy is not None
            and self.purged_s < page.copy.born_s <= born_s
            and page.edit_count < self.risk.edit_count == self.sitemap_edit_count
            and (self.is_flooded or not self._is_complete)
            and self.is_own(page.key)
        )

    def _find_due_s(self, page: Page) -> float:
        if (copy := page.copy) is None:
            return 0.0
        interval_s = RISK_AT_CHECK / self.risk.estimate_rate(page.counts, page.pattern)
        # The origin's TTL holds, however likely a change is.
        interval_s = max(copy.expires_s - copy.born_s, interval_s * copy.may_be_stale)
        return copy.born_s + min(INTERVAL_S_MAX, max(INTERVAL_S_MIN + REVIEW_S, interval_s))

    def _find_reason(self, page: Page, now_s: float) -> Reason | None:
        if now_s < page.retry_s:
            return None
        if page.is_suspect:
            return Reason.EDIT
        if (copy := page.copy) is None:
            return None if self.is_partial else Reason.FIRST
        if self.count_edits(page):
            can_be_cleared = copy.may_be_stale and copy.born_s > self.purged_s
            risk = self._estimate_edit_risk(page) if can_be_cleared else inf
            if self._is_complete or risk > RISK_AT_CHECK:
                return Reason.EDIT
        return Reason.AGE if page.due_s <= now_s + REVIEW_S else None

    def _queue_if_due(self, page: Page, now_s: float) -> None:
        if (reason := self._find_reason(page, now_s)) is not None:
            self._queue(page, reason)

    def _queue(self, page: Page, reason: Reason) -> None:
        if self.is_own(page.key):
            self.queue.add(Check(reason, -page.value, page.key))

    def _dequeue(self, page: Page) -> None:
        for reason in _ENDED_BY_A_FETCH:
            self.queue.remove(page.key, reason)

    def _list_candidates(self) -> list[Page]:
        """Return the popular pages that can show whether the site has changed."""
        return [
            page
            for page in self._popular
            if page.copy is not None
            and page.changes_in_a_row < _VOLATILE
            and page.key in self.pages
            and self.is_own(page.key)
        ]
