"""Rule 4: checks of a site's pages in order of demand. No I/O and no clock."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.features.freshness.queue import HINT_RESERVE

if TYPE_CHECKING:
    from neuro.features.freshness.budget import OriginBudget
    from neuro.features.freshness.pages import Page, Pages

UNCHANGED_MAX: Final = 30
"""Unchanged pages in a row that end a sweep, unless it is complete."""
SPENT_SHARE: Final = 0.15
"""The share of the remaining budget that one sweep may spend."""
COMPLETE_SWEEPS_MIN: Final = 5
"""A sweep for a hint is complete if the hints' half of the budget could pay for this many."""
GAP_S_MIN: Final = 15.0
GAP_S_MAX: Final = 600.0
"""The range of the time between sweeps for hints. It doubles, and a change resets it."""
LATE_S: Final = 30.0
"""How late a save may take effect. The checks before that time are repeated."""
SUSPENDED_MAX: Final = 2
"""Earlier sweeps that continue after a new one has ended."""


@dataclass(slots=True)
class Sweep:
    """One pass over the pages whose copies are older than `since_s`."""

    since_s: float
    pages: deque[Page]
    is_complete: bool
    """Whether it continues however many pages are unchanged."""
    has_found: bool = False
    unchanged_count: int = 0


class Sweeps:
    """The sweeps of one site: those in progress, and the time of the next one."""

    def __init__(self, pages: Pages, budget: OriginBudget) -> None:
        self._pages = pages
        self._budget = budget
        self.started_s = -inf
        self.gap_s = GAP_S_MIN
        self._hint_s = -inf
        self._hint_sweep_s = -inf
        self._is_hinted = False
        self._repeat_s = inf
        self._evidence_s = inf
        self._wants_complete = False
        self._running: list[Sweep] = []  # The last one goes first.
        self._checking: dict[Page, Sweep] = {}

    @property
    def remaining_count(self) -> int:
        """The most pages that the sweeps in progress may still check."""
        return max((len(sweep.pages) for sweep in self._running), default=0)

    @property
    def due_s(self) -> float:
        """The time at which the next sweep starts."""
        return min(self._evidence_s, self._hint_due_s)

    @property
    def _hint_due_s(self) -> float:
        if self._budget.fill < HINT_RESERVE:
            return inf
        if self._is_hinted:
            return min(self._repeat_s, self._hint_sweep_s + self.gap_s)
        return self._repeat_s

    def record_hint(self, now_s: float, *, follows_pause: bool) -> None:
        """Request a sweep. `follows_pause` is true if there was no other hint for a while."""
        if follows_pause:
            self.gap_s = GAP_S_MIN
        self._hint_s = now_s
        self._is_hinted = True

    def record_evidence(self, now_s: float, *, is_site_wide: bool) -> None:
        """Request a sweep, because the site has changed."""
        self._evidence_s = max(now_s, self.started_s + GAP_S_MIN)
        if is_site_wide:
            self._evidence_s = now_s
            self._wants_complete = True

    def record_change(self) -> None:
        """Record that a stable page has changed, so that hints are worth following."""
        self.gap_s = GAP_S_MIN

    def start(self, now_s: float) -> None:
        """Start the sweep that is due."""
        pages = self._list_pages()
        budget = self._budget
        is_complete = self._wants_complete
        if self._hint_due_s <= now_s:
            self._schedule_after_hint(now_s)
            spare_s = budget.level_s - HINT_RESERVE * budget.capacity_s
            if COMPLETE_SWEEPS_MIN * len(pages) * budget.mean_s <= spare_s:
                is_complete = True
        count_max = int(SPENT_SHARE * budget.level_s / budget.mean_s)
        self._add(Sweep(now_s, deque(pages[: max(0, count_max)]), is_complete))
        self.started_s = now_s
        self._evidence_s = inf
        self._wants_complete = False

    def _list_pages(self) -> list[Page]:
        """Return the pages in order of demand, but only a few unlisted ones before the others."""
        pages = self._pages.list_by_demand()
        unlisted = [page for page in pages if self._pages.may_be_invented(page)]
        last = dict.fromkeys(unlisted[UNCHANGED_MAX:])
        return [page for page in pages if page not in last] + list(last)

    def _add(self, sweep: Sweep) -> None:
        """Put a new sweep before the others, except one that is nearly done.

        If each sweep began again with the first page, a slow origin's last pages would never be
        reached. The new one skips the pages that the other checks meanwhile.
        """
        unfinished = [each for each in self._running if each.has_found or each.is_complete]
        first = []
        if unfinished and len(unfinished[-1].pages) * self._budget.turn_s <= LATE_S:
            first.append(unfinished.pop())
        if sweep.is_complete:
            unfinished = [each for each in unfinished if each.has_found]
        self._running = [*unfinished[-SUSPENDED_MAX:], sweep, *first]

    def _schedule_after_hint(self, now_s: float) -> None:
        if self._is_hinted and self._hint_sweep_s + self.gap_s <= now_s:
            if self._hint_sweep_s + GAP_S_MAX > self._hint_s:
                self.gap_s = min(GAP_S_MAX, 2 * self.gap_s)
            self._hint_sweep_s = now_s
            self._is_hinted = False
            is_early = now_s < self._hint_s + LATE_S and self.gap_s < GAP_S_MAX
            self._repeat_s = self._hint_s + LATE_S if is_early else inf
        else:
            self._repeat_s = inf

    def pop_page(self) -> tuple[Page, float] | None:
        """Return the next page to check, and the time after which a fetch makes that needless."""
        while self._running:
            sweep = self._running[-1]
            is_quiet = sweep.unchanged_count >= UNCHANGED_MAX and not sweep.is_complete
            if is_quiet or not sweep.pages:
                self._running.pop()
                continue
            page = sweep.pages.popleft()
            if page.checked_s < sweep.since_s:
                self._checking[page] = sweep
                return page, sweep.since_s
        self._checking.clear()
        return None

    def record_result(self, page: Page, *, is_changed: bool) -> None:
        """Count the comparison of a page, if a sweep has requested it."""
        if (sweep := self._checking.pop(page, None)) is None:
            return
        if is_changed:
            sweep.has_found = True
            sweep.unchanged_count = 0
        elif not self._pages.may_be_invented(page):
            sweep.unchanged_count += 1
