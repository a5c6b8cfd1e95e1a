"""Sweeps, which fetch a site's pages from the most to the least visited, to find the ones that have
changed. This is rule 4 of the package.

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
"""How long the origin's pages may still be changing after a save or another sign of an edit, as
with a job queue or files that are being copied. The pages are checked a second time after this
delay.
"""
SHORT_SWEEP_S: Final = 20.0
"""If fetching all pages of a site takes at most this long, they are all fetched after each edit,
and a later edit does not interrupt that.

A change must reach visitors within 60 s. The pages are fetched a second time after 30 s, in case
the edit took effect late, and 10 s are kept in reserve. That leaves 20 s.
"""
UNCHANGED_MAX: Final = 30
"""If a site's budget of origin time cannot pay for fetching all pages after an edit, the node
starts with the most visited ones, and stops after this many unchanged pages in a row.
"""
SAMPLED_MAX: Final = 4
"""A pass over a site's pages that only tests whether all of them have changed stops after this many
unchanged pages in a row.

Such a short pass follows a difference that looks like a counter. On a site whose pages cannot all
be fetched, the second pass after an edit is short too. So is the first one, once 25% of the origin
time for such passes is spent.
"""
SPENT_SHARE: Final = 0.15
"""The share of the remaining origin time for checks after edits that one long pass over a site's
pages may spend. A pass is long if it takes more than `SHORT_SWEEP_S`.

If this share pays for all pages, they are all fetched. The rest is kept, so that the most visited
pages can still be checked after the next edits.
"""
UNCOUNTED_MAX: Final = 64
"""The most requested pages whose results one pass over a site's pages (a sweep) can still be
waiting for. Usually there is one, because these requests overlap only if one of them hangs.
"""
GAP_S_MIN: Final = 15.0
"""The least time between two passes that check a site's pages for changes, if the same kind of
event, such as an editor's save, has caused both.
"""
SERIES_PAUSE_S: Final = 120.0
"""Saves, or other signs that a site has changed, belong to one series until none has arrived for
this long. During a long series, the site's pages are checked less often.
"""
CONSTANT_S: Final = 300.0
"""If saves or other signs of a change keep arriving for this long, they are assumed to be routine
traffic, such as a form that is submitted all day. The time between two passes over the site's pages
then doubles with each pass, until one finds a change.
"""
GAP_S_MAX: Final = 600.0
RECURRING_GAP_S_MAX: Final = 3_600.0


class _Phase(Enum):
    """The pass over a site's pages that is still to be started after a sign of an edit: the first
    one, its repeat 30 s later, or none.
    """

    FIRST = auto()
    REPEAT = auto()
    NONE = auto()


@dataclass(slots=True)
class _Signs:
    """The recent events of one kind that suggest that a site has changed, such as editors' saves,
    and the timing of the page checks that they cause.
    """

    phase: _Phase = _Phase.NONE
    first_s: float = -inf
    """The time of the first event in the current series of events that suggest an edit. A series
    ends after a pause of `SERIES_PAUSE_S`.
    """
    last_s: float = -inf
    key: bytes = b""
    """The cache key of the changed page that most recently suggested an edit of the site. Empty if
    the last such event was not a changed page.
    """
    is_site_wide: bool = False
    awaits_pause: bool = False
    """Whether the next pass over the site's pages waits until no save has arrived for
    `SERIES_PAUSE_S`. That applies to a large site that gets write requests all the time.
    """
    swept_s: float = -inf
    swept_sign_s: float = -inf
    """The time of the last event that suggested an edit before the latest pass over the site's
    pages started. That pass covers all events up to this time.
    """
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
    """One pass that fetches a site's pages to find the changed ones. It skips pages that have been
    checked since its start, `since_s`.
    """

    cause: Cause
    since_s: float
    pages: deque[Page]
    unchanged_max: float
    is_repeat: bool
    deferred: list[Page] = field(default_factory=list)
    """Pages that this pass over the site fetches only if another page turns out to differ. A page
    with a counter is put here, because it always differs, and so says nothing about the others.
    """
    has_found: bool = False
    _unchanged_count: int = 0
    _requested: deque[Page] = field(default_factory=lambda: deque(maxlen=UNCOUNTED_MAX))

    @property
    def is_complete(self) -> bool:
        """Whether this pass fetches all of its pages, instead of stopping early after several
        unchanged ones in a row.
        """
        return self.unchanged_max == inf

    def pop_page(self) -> Page | None:
        """Return the next page to fetch in this pass over the site's pages, or None if the pass has
        ended.

        It ends when it has no pages left, or after `unchanged_max` unchanged pages in a row. If a
        page has already been checked since the pass started, for example by another pass, that
        result is counted and the page is skipped.
        """
        for page in [page for page in self._requested if page.checked_s >= self.since_s]:
            self._requested.remove(page)
            self._count(page)
        while self.pages and self._unchanged_count < self.unchanged_max:
            page = self.pages.popleft()
            if page.checked_s >= self.since_s:
                self._count(page)
            elif not page.is_failing:  # A failing page is retried on its own schedule.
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
    """Schedules and runs one site's sweeps: the passes that fetch its pages again after a sign of
    an edit, to find the changed ones.
    """

    def __init__(self, pages: Pages, accounts: Accounts) -> None:
        self.due_s = inf
        """The time at which the next pass that checks the site's pages for changes starts, or
        infinity if none is needed.
        """
        self._pages = pages
        self._accounts = accounts
        self._signs = {cause: _Signs() for cause in Cause}
        self._running: list[Sweep] = []  # The oldest one is first.
        self._has_served_oldest = False
        self._changed_s = -inf  # The last sign, apart from gaps and recurring differences.

    @property
    def remaining_count(self) -> int:
        """An upper bound on the number of pages that must still be fetched to follow up the site's
        recent edits.

        It does not include the second pass over the pages, which follows 30 s after an edit.
        """
        if any(signs.phase == _Phase.FIRST for signs in self._signs.values()):
            return self._pages.swept_count
        return max((len(sweep.pages) for sweep in self._running), default=0)

    @property
    def change_sign_s(self) -> float:
        """The time of the last event that suggests an edit of the site, such as a save or a changed
        page. Differences that look like a counter do not count.
        """
        return max(each.last_s for cause, each in self._signs.items() if cause != Cause.RECURRING)

    def estimate_wait_s(self, page: Page) -> float | None:
        """Estimate the time until a running pass over the site's pages reaches this page and checks
        it for changes.

        Returns None if no running pass has yet to fetch the page.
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
        """Return the time of the last event of one kind that suggests an edit of the site, such as
        the last save.
        """
        return self._signs[cause].last_s

    def get_gap_s(self, cause: Cause) -> float:
        """Return the current least time between two passes over the site's pages that one kind of
        event, such as a save, causes. It grows while such events keep arriving without a change.
        """
        signs = self._signs[cause]
        return GAP_S_MAX if signs.awaits_pause else signs.gap_s

    # ----------------------------------------------------------------- signs

    def record_sign(
        self, cause: Cause, now_s: float, *, key: bytes = b"", is_site_wide: bool = False
    ) -> None:
        """Record an event that suggests an edit of the site, such as a save. This schedules two
        passes that check its pages for changes: one as soon as possible, and one 30 s later.
        """
        if cause != Cause.RECURRING:
            self._changed_s = now_s
            # The time is rounded to whole seconds, so that a flood of hints does not send a new
            # list of checked pages to all nodes for each hint.
            self._pages.advance(Cutoffs(changed_s=floor(now_s)))
        self._request(cause, now_s, key=key, is_site_wide=is_site_wide)

    def record_gap(self, now_s: float) -> None:
        """Schedule checks of the site's pages after a period in which an edit may have gone
        unnoticed, such as a restart.
        """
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
        # On a large site, sweeps for constant writes would spend the origin time that real changes
        # need, so the next sweep waits until the writes pause.
        is_constant = cause == Cause.SAVE and now_s - signs.first_s > CONSTANT_S
        signs.awaits_pause = is_constant and self._is_site_large
        signs.phase = _Phase.FIRST
        signs.last_s = now_s
        signs.key = key
        self._schedule()

    def record_difference(self, page: Page, cause: Cause, now_s: float) -> None:
        """Record that a page has changed since its last background check, and schedule checks of
        the site's other pages.

        Nothing is scheduled if a recent event has already caused such checks. For example, a page
        that differs just after a save is covered by the checks for that save.
        """
        if cause != Cause.RECURRING:
            for each in (Cause.SAVE, Cause.SITEMAP, Cause.PAGE):
                self._signs[each].gap_s = GAP_S_MIN
            self._schedule()
        causes = [cause] if cause == Cause.RECURRING else [Cause.SAVE, Cause.SITEMAP, Cause.PAGE]
        # The sweeps after a restart (`record_gap`) do not cover a difference, because they do not
        # mark the site's files as outdated.
        has_sign = cause == Cause.RECURRING or self._changed_s > page.checked_s
        if not (has_sign and any(self._explains(each, page, now_s) for each in causes)):
            self.record_sign(cause, now_s, key=page.key)

    def _explains(self, cause: Cause, page: Page, now_s: float) -> bool:
        """Whether a change of this page is explained by a recent event of the kind `cause`, such as
        a save, so that it needs no additional pass over the site's pages.

        That is so if such an event has occurred since the page's last check, origin time is left
        for the checks of this kind, and the pass for that event has started or will start soon.
        """
        signs = self._signs[cause]
        if signs.last_s <= page.checked_s or self._accounts.find_level_s(cause) <= 0:
            return False
        return page.checked_s < signs.swept_sign_s or signs.due_s <= now_s + SETTLE_S

    def _schedule(self) -> None:
        self.due_s = min(signs.due_s for signs in self._signs.values())

    # ---------------------------------------------------------------- sweeps

    def start(self, now_s: float) -> Sweep:
        """Start and return the next pass that checks the site's pages for changes. Call this when
        `due_s` has been reached.
        """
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
        """Whether all pages of the site would be fetched again after an event of this kind, such as
        a save. That is so if it takes little time, or if enough of the budget of origin time is
        left.
        """
        return self._is_complete(self._accounts.find_level_s(cause))

    @property
    def _is_site_large(self) -> bool:
        """Whether the site has so many pages that they cannot all be fetched again after an edit,
        even if none of the budget of origin time has been spent.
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
            # The page that has differed may have a counter, which says nothing about the others.
            deferred = [page for page in pages if page.key == signs.key]
            pages = [page for page in pages if page.state == State.CACHED and page.key != signs.key]
            # Start with the pages that were checked longest ago. The others may already have the
            # change, and would end the sweep early by being unchanged.
            pages.sort(key=lambda page: page.checked_s)
            unchanged_max = SAMPLED_MAX
        is_repeat = signs.phase == _Phase.REPEAT
        return Sweep(cause, now_s, deque(pages), unchanged_max, is_repeat, deferred)

    def _add(self, sweep: Sweep) -> None:
        """Add a running pass over the site's pages. Earlier passes that the same kind of event has
        caused are dropped, except the oldest.

        The oldest one continues, so that the least visited pages are eventually reached. If a
        dropped pass was meant to fetch all pages or had found a change, the new one does not stop
        early after unchanged pages.
        """
        for replaced in [each for each in self._running if each.cause == sweep.cause][1:]:
            self._running.remove(replaced)
            if replaced.has_found or replaced.is_complete:
                sweep.unchanged_max = inf
        self._running.append(sweep)

    def pop_page(self) -> tuple[Page, Sweep] | None:
        """Return the next page to check for changes, and the running pass over the site that it
        belongs to. Returns None if no pass has both pages and origin time left.

        The newest pass is at the most visited pages. The oldest one gets every second request, so
        that a series of edits cannot keep the least visited pages from being checked.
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
