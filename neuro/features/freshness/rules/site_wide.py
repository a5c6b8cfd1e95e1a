"""Finds out whether an edit has changed all pages, as a new menu does. No I/O and no clock.

A sweep of a large site takes minutes or hours, and starts with the most visited pages. Those are a
poor sample, because a new article changes the front page and the sections too. After an edit, the
checks therefore sample the pages that were fetched longest ago. If nearly all of them are edited,
the others very probably are too, so visitors should wait for them instead of getting old ones.

After an ordinary edit, the sample ends with its second page. It is therefore cheap enough to need
none of the accounts, and works even if those are spent.

In a full cache, the pages that were fetched longest ago have often been evicted. The sample skips
any number of these, because a lookup shows that without a request to the origin.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.features.freshness.messages import Outcome
from neuro.features.freshness.rules.pages import State

if TYPE_CHECKING:
    from neuro.features.freshness.messages import Fetched
    from neuro.features.freshness.rules.pages import Page, Pages

EDITED_MIN: Final = 10
"""The number of edited pages in a sample from which all pages are taken to have changed."""
UNEDITED_MAX: Final = 1
"""The number of unedited pages that a sample tolerates, because a site may have one page without
the menu.
"""
SAMPLE_CHECKS: Final = EDITED_MIN + UNEDITED_MAX + 1
"""The number of checks that a successful sample can need. The first edited page is checked twice,
to rule out that it differs at each rendering.
"""
UNCOMPARED_MAX: Final = 2 * EDITED_MIN
"""The number of checks without a comparison, such as failed ones, after which a sample is
abandoned.
"""
GAP_S: Final = 20.0
"""The least time between two samples."""


@dataclass(slots=True)
class _Sample:
    pages: deque[Page]
    """Those that are still to be checked. The first one is next."""
    is_requested: bool = False
    edited_count: int = 0
    unedited_count: int = 0
    uncompared_count: int = 0
    first_edited: Page | None = None


class SiteWideTest:
    """The test of whether all pages of a site have changed. It takes one sample at a time."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._sample: _Sample | None = None
        self._started_s = -inf
        self._due_s = inf

    @property
    def due_s(self) -> float:
        """The time at which the next sample starts."""
        return self._due_s if self.current is None else inf

    @property
    def current(self) -> Page | None:
        """The page whose check the sample needs."""
        return self._sample.pages[0] if self._sample and self._sample.pages else None

    def record_edit(self, page: Page) -> None:
        """Request a sample, because a page has changed unexpectedly."""
        if page is not self.current:
            self._due_s = self._started_s + GAP_S

    def pop_page(self, now_s: float) -> Page | None:
        """Return the next page of the sample, and start a sample if one is due.

        Returns None if there is no sample, or if the check of its previous page has not ended.
        """
        self._skip_removed()
        if self.due_s <= now_s:
            self._start(now_s)
        if self._sample is None or self._sample.is_requested:
            return None
        self._sample.is_requested = True
        return self.current

    def _skip_removed(self) -> None:
        sample, by_key = self._sample, self._pages.by_key
        while sample and sample.pages and by_key.get(sample.pages[0].key) is not sample.pages[0]:
            sample.pages.popleft()
            sample.is_requested = False

    def _start(self, now_s: float) -> None:
        self._started_s, self._due_s = now_s, inf
        comparable = filter(self._is_comparable, self._pages.by_key.values())
        oldest = sorted(comparable, key=lambda page: (page.fetched_s, page.demand))
        self._sample = _Sample(deque(oldest)) if len(oldest) >= EDITED_MIN else None

    def _is_comparable(self, page: Page) -> bool:
        """Whether a difference in this page would show a new edit.

        The page must have a copy that is not already known to be outdated, and must not change by
        itself. A new watcher does not know yet which pages have copies, and assumes that they do.
        """
        is_outdated = -inf < page.fetched_s < self._pages.find_cutoff_s(page)
        is_usable = page.state != State.MISSING and page.is_stable and not page.is_failing
        return is_usable and not is_outdated and self._pages.is_evidence(page)

    def record_check(self, page: Page, fetched: Fetched) -> bool:
        """Count the result of any check, and return whether all pages have changed."""
        if (sample := self._sample) is None or page is not self.current:
            return False
        sample.pages.popleft()
        sample.is_requested = False
        if page is sample.first_edited:
            if fetched.is_edited:  # It differs at each rendering, and so may all the others.
                self._sample = None
        elif fetched.is_edited:
            sample.edited_count += 1
            if sample.first_edited is None:
                sample.first_edited = page
                sample.pages.appendleft(page)
        elif fetched.outcome in (Outcome.UNCHANGED, Outcome.CHANGED):
            sample.unedited_count += 1
        elif fetched.outcome != Outcome.ABSENT:
            sample.uncompared_count += 1
        is_site_wide = sample.edited_count >= EDITED_MIN
        has_failed = (
            sample.unedited_count > UNEDITED_MAX or sample.uncompared_count > UNCOMPARED_MAX
        )
        if is_site_wide or has_failed:
            self._sample = None
        return is_site_wide
