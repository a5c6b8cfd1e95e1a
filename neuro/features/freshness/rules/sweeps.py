"""Rule 4: sweeps, which check a site's pages from the most to the least visited.

A *sign* is anything that suggests a change, such as a save, a new sitemap or a page that differs.
Each sign causes two sweeps: one at once, and a repeat 30 s later, because an edit can take effect
late. If a sweep finds a difference that no recent sign accounts for, that is a new sign. A change
has therefore ended only when a later sweep has found nothing.

This module does no I/O and has no clock.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from enum import Enum, auto
from math import floor, inf
from typing import TYPE_CHECKING, Final

from neuro.features.freshness.rules.cutoffs import Cutoffs
from neuro.features.freshness.rules.pages import State
from neuro.features.freshness.sending.accounts import Cause

if TYPE_CHECKING:
    from neuro.features.freshness.rules.pages import Page, Pages
    from neuro.features.freshness.sending.accounts import Accounts

SETTLE_S: Final = 30.0
"""How long after a sign the origin may still be changing, as with a job queue or an upload."""
SHORT_SWEEP_S: Final = 20.0
"""The duration up to which a sweep always checks all pages, and is not interrupted by a later one.
A change must appear within 60 s. The repeat starts after 30 s, and 10 s are kept in reserve, which
leaves 20 s.
"""
UNCHANGED_MAX: Final = 30
"""If the budget cannot pay for all pages, a sweep ends after this many unchanged pages in a row."""
SAMPLED_MAX: Final = 4
"""The lower limit on unchanged pages in a row, for a sweep that only tests whether all pages have
changed. That applies after a recurring difference, to the repeat of an incomplete sweep, and while
the sweep's account is low.
"""
SPENT_SHARE: Final = 0.15
"""The share of its account's balance that a sweep of more than `SHORT_SWEEP_S` may spend. If that
pays for all pages, the sweep checks them all. The remaining balance is kept, so that the most
visited pages can still be checked after the next changes.
"""
UNCOUNTED_MAX: Final = 64
"""The most checks whose results a sweep still expects. Usually there is one, because checks overlap
only if one of them hangs.
"""
GAP_S_MIN: Final = 15.0
"""The least time between two sweeps for one cause."""
SERIES_PAUSE_S: Final = 120.0
"""The time without a sign that ends a series of signs."""
CONSTANT_S: Final = 300.0
"""If signs keep arriving for this long, they are taken for routine traffic, such as a form that is
submitted all day. The time between sweeps then doubles with each sweep, until one finds a change.
"""
GAP_S_MAX: Final = 600.0
RECURRING_GAP_S_MAX: Final = 3_600.0


class _Phase(Enum):
    """The sweep that the last sign still needs."""

    FIRST = auto()
    REPEAT = auto()
    NONE = auto()


@dataclass(slots=True)
class _Signs:
    """The recent signs of a change that have one cause, such as saves."""

    phase: _Phase = _Phase.NONE
    first_s: float = -inf
    """The time of the first sign since the last pause of `SERIES_PAUSE_S`."""
    last_s: float = -inf
    key: bytes = b""
    """The key of the page whose difference was the last sign, or empty."""
    is_site_wide: bool = False
    awaits_pause: bool = False
    """Whether the next sweep waits until no sign has arrived for `SERIES_PAUSE_S`."""
    swept_s: float = -inf
    swept_sign_s: float = -inf
    """The time of the last sign before the last sweep started."""
    gap_s: float = GAP_S_MIN

    @property
    def due_s(self) -> float:
        if self.phase == _Phase.NONE:
            return inf
        if self.awaits_pause:
            return self.last_s + SERIES_PAUSE_S
        settled_s = self.last_s + SETTLE_S if self.phase == _Phase.REPEAT else self.last_s
        return max(settled_s, self.swept_s + self.gap_s)


@dataclass(slots=True, eq=False)
class Sweep:
    """One pass over the pages that have not been checked since `since_s`."""

    cause: Cause
    since_s: float
    pages: deque[Page]
    unchanged_max: float
    is_repeat: bool
    deferred: list[Page] = field(default_factory=list)
    """Pages that are added to the sweep only if another page turns out to differ. A page with a
    counter always differs, so it says nothing about the others.
    """
    has_found: bool = False
    _unchanged_count: int = 0
    _requested: deque[Page] = field(default_factory=lambda: deque(maxlen=UNCOUNTED_MAX))

    @property
    def is_complete(self) -> bool:
        """Whether the sweep checks all of its pages, however many of them are unchanged."""
        return self.unchanged_max == inf

    def pop_page(self) -> Page | None:
        """Return the next page to check, or None if the sweep has ended.

        The sweep ends when it has no pages left, or after `unchanged_max` unchanged pages in a row.
        If a page has been checked since the sweep started, for example by another sweep, that
        result is counted and the page is skipped.
        """
        for page in [page for page in self._requested if page.checked_s >= self.since_s]:
            self._requested.remove(page)
            self._count(page)
        while self.pages and self._unchanged_count < self.unchanged_max:
            page = self.pages.popleft()
            if page.checked_s >= self.since_s:
                self._count(page)
            elif not page.is_failing:  # Such a page has its own retries.
                self._requested.append(page)
                return page
        return None

    def _count(self, page: Page) -> None:
        changed_s = page.differed_s if self.cause == Cause.RECURRING else page.changed_s
        if changed_s >= self.since_s:
            self.has_found = True
            self._unchanged_count = 0
            self.pages += self.deferred
            self.deferred.clear()
            if self.cause != Cause.RECURRING:
                self.unchanged_max = max(self.unchanged_max, UNCHANGED_MAX)
        else:
            self._unchanged_count += 1


class Sweeps:
    """The sweeps of one site: those in progress, and the time of the next one."""

    def __init__(self, pages: Pages, accounts: Accounts) -> None:
        self.due_s = inf
        """The time at which the next sweep starts."""
        self._pages = pages
        self._accounts = accounts
        self._signs = {cause: _Signs() for cause in Cause}
        self._running: list[Sweep] = []  # The oldest one is first.
        self._has_served_oldest = False
        self._changed_s = -inf  # The last sign, apart from gaps and recurring differences.

    @property
    def remaining_count(self) -> int:
        """An upper bound on the pages that must still be checked for the signs so far.

        It does not include the repeat of a sweep.
        """
        if any(signs.phase == _Phase.FIRST for signs in self._signs.values()):
            return self._pages.swept_count
        return max((len(sweep.pages) for sweep in self._running), default=0)

    @property
    def change_sign_s(self) -> float:
        """The time of the last sign, apart from recurring differences."""
        return max(each.last_s for cause, each in self._signs.items() if cause != Cause.RECURRING)

    def estimate_wait_s(self, page: Page) -> float | None:
        """Estimate the time until a sweep in progress checks a page.

        Returns None if the page is not waiting in any sweep.
        """
        positions = [
            sweep.pages.index(page)
            for sweep in self._running
            if page.checked_s < sweep.since_s and page in sweep.pages
        ]
        if not positions:
            return None
        turns_per_page = min(2, len(self._running))  # See `pop_page`.
        return (1 + min(positions)) * turns_per_page * self._pages.turn_s

    def get_sign_s(self, cause: Cause) -> float:
        """Return the time of a cause's last sign."""
        return self._signs[cause].last_s

    def get_gap_s(self, cause: Cause) -> float:
        """Return the present time between two sweeps for a cause."""
        signs = self._signs[cause]
        return GAP_S_MAX if signs.awaits_pause else signs.gap_s

    # ----------------------------------------------------------------- signs

    def record_sign(
        self, cause: Cause, now_s: float, *, key: bytes = b"", is_site_wide: bool = False
    ) -> None:
        """Request the sweeps for a possible change."""
        if cause != Cause.RECURRING:
            self._changed_s = now_s
            # With whole seconds, a flood of hints does not cause a flood of lists.
            self._pages.advance(Cutoffs(changed_s=floor(now_s)))
        self._request(cause, now_s, key=key, is_site_wide=is_site_wide)

    def record_gap(self, now_s: float) -> None:
        """Schedule sweeps after a period in which a change may have been missed."""
        self._request(Cause.PAGE, now_s)

    def _request(
        self, cause: Cause, now_s: float, *, key: bytes = b"", is_site_wide: bool = False
    ) -> None:
        signs = self._signs[cause]
        if now_s - signs.last_s > SERIES_PAUSE_S:
            signs.first_s = now_s
            signs.gap_s = GAP_S_MIN
        if is_site_wide:
            signs.is_site_wide = True
            signs.gap_s = GAP_S_MIN
        # Sweeps for constant writes would spend what the real changes of a large site need.
        is_constant = cause == Cause.SAVE and now_s - signs.first_s > CONSTANT_S
        signs.awaits_pause = is_constant and self._is_site_large
        signs.phase = _Phase.FIRST
        signs.last_s = now_s
        signs.key = key
        self._schedule()

    def record_difference(self, page: Page, cause: Cause, now_s: float) -> None:
        """Record that a page differs from its last check.

        That starts new sweeps, unless a recent sign already accounts for it. For example, a page
        that differs just after a save is covered by the sweeps for that save.
        """
        if cause != Cause.RECURRING:
            for each in (Cause.SAVE, Cause.SITEMAP, Cause.PAGE):
                self._signs[each].gap_s = GAP_S_MIN
            self._schedule()
        causes = [cause] if cause == Cause.RECURRING else [Cause.SAVE, Cause.SITEMAP, Cause.PAGE]
        # A gap explains nothing, because its sweeps leave the site's files alone.
        has_sign = cause == Cause.RECURRING or self._changed_s > page.checked_s
        if not (has_sign and any(self._explains(each, page, now_s) for each in causes)):
            self.record_sign(cause, now_s, key=page.key)

    def _explains(self, cause: Cause, page: Page, now_s: float) -> bool:
        """Whether the sweeps for a cause already cover a difference in this page.

        They do if the cause has had a sign since the page's last check, its account is not spent,
        and a sweep for that sign has started or will start soon.
        """
        signs = self._signs[cause]
        if signs.last_s <= page.checked_s or self._accounts.find_level_s(cause) <= 0:
            return False
        return page.checked_s < signs.swept_sign_s or signs.due_s <= now_s + SETTLE_S

    def _schedule(self) -> None:
        self.due_s = min(signs.due_s for signs in self._signs.values())

    # ---------------------------------------------------------------- sweeps

    def start(self, now_s: float) -> Sweep:
        """Start the sweep that is due."""
        cause = min(self._signs, key=lambda each: self._signs[each].due_s)
        signs = self._signs[cause]
        sweep = self._plan(cause, now_s)
        self._add(sweep)
        signs.phase = _Phase.NONE if sweep.is_repeat else _Phase.REPEAT
        signs.is_site_wide = False
        signs.awaits_pause = False
        signs.swept_s = now_s
        signs.swept_sign_s = signs.last_s
        if signs.last_s - signs.first_s > CONSTANT_S:
            gap_s_max = RECURRING_GAP_S_MAX if cause == Cause.RECURRING else GAP_S_MAX
            signs.gap_s = min(gap_s_max, 2 * signs.gap_s)
        self._schedule()
        return sweep

    def is_affordable(self, cause: Cause) -> bool:
        """Whether a sweep for this cause would check all pages, because it is short or its account
        can pay for it.
        """
        return self._is_complete(self._accounts.find_level_s(cause))

    @property
    def _is_site_large(self) -> bool:
        """Whether the site has so many pages that not even a full account could pay for a sweep of
        them all.
        """
        return not self._is_complete(self._accounts.get_size_s(Cause.PAGE))

    def _is_complete(self, balance_s: float) -> bool:
        cost_s = self._pages.swept_count * self._pages.cost_s
        return self._pages.sweep_s <= SHORT_SWEEP_S or cost_s <= SPENT_SHARE * balance_s

    def _plan(self, cause: Cause, now_s: float) -> Sweep:
        signs = self._signs[cause]
        pages = self._pages.list_swept()
        unchanged_max = inf
        if not self.is_affordable(cause):
            spent_s = SPENT_SHARE * max(0.0, self._accounts.find_level_s(cause))
            del pages[max(UNCHANGED_MAX, int(spent_s / self._pages.cost_s)) :]
            if not signs.is_site_wide:
                is_sample = signs.phase == _Phase.REPEAT or self._accounts.is_low(cause)
                unchanged_max = SAMPLED_MAX if is_sample else UNCHANGED_MAX
        deferred = []
        if cause == Cause.RECURRING:
            # The page of the sign may have a counter, which says nothing about the others.
            deferred = [page for page in pages if page.key == signs.key]
            pages = [page for page in pages if page.state == State.CACHED and page.key != signs.key]
            # Pages that were checked since the change would end the sweep before the others.
            pages.sort(key=lambda page: page.checked_s)
            unchanged_max = SAMPLED_MAX
        is_repeat = signs.phase == _Phase.REPEAT
        return Sweep(cause, now_s, deque(pages), unchanged_max, is_repeat, deferred)

    def _add(self, sweep: Sweep) -> None:
        """Add a sweep, and drop the earlier ones of its cause except the oldest.

        The oldest one continues, so that the last pages are eventually reached. If a dropped sweep
        was complete or had found a change, the new one continues however many pages are unchanged.
        """
        for replaced in [each for each in self._running if each.cause == sweep.cause][1:]:
            self._running.remove(replaced)
            if replaced.has_found or replaced.is_complete:
                sweep.unchanged_max = inf
        self._running.append(sweep)

    def pop_page(self) -> tuple[Page, Sweep] | None:
        """Return the next page to check, unless the accounts of all sweeps are spent.

        The newest sweep has the most visited pages. The oldest one gets every second turn, so that
        a series of changes cannot keep the last pages from being checked.
        """
        while paid := [s for s in self._running if self._accounts.find_level_s(s.cause) > 0]:
            is_nearly_done = len(paid[0].pages) * self._pages.turn_s <= SHORT_SWEEP_S
            is_oldest = is_nearly_done or not self._has_served_oldest
            sweep = paid[0] if is_oldest else paid[-1]
            if (page := sweep.pop_page()) is not None:
                self._has_served_oldest = is_oldest
                return page, sweep
            self._running.remove(sweep)
        return None
