"""Detects that an edit has changed all pages of a site, as a new menu does.

Fetching all pages of a large site again (a *sweep*) takes minutes or hours, and starts with the
most visited pages. Those are a poor sample, because a new article changes the front page and the
sections too. After an edit, the node therefore samples the pages that were fetched longest ago. If
nearly all of them have changed, the others very probably have too, so visitors should wait for the
origin instead of getting old copies.

After an ordinary edit, the sample ends with its second unchanged page. It is therefore cheap enough
to be exempt from the spending limits of sweeps, and works even if those are reached.

In a full cache, the pages that were fetched longest ago have often been evicted. The sample skips
any number of these, because a cache lookup shows that without a request to the origin. This module
does no I/O and has no clock.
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
"""After an edit, the node fetches a sample of a site's pages again. If this many of them have
changed, it assumes that all pages have, as with a new menu.
"""
UNEDITED_MAX: Final = 1
"""The most unchanged pages that a sample of a site's pages may contain, if it is to show that all
pages have changed. It is not 0, because a site may have one page without the menu.
"""
SAMPLE_CHECKS: Final = EDITED_MIN + UNEDITED_MAX + 1
"""The most origin requests that it takes to show, from a sample of pages, that all pages of a site
have changed. The first changed page is fetched twice, to rule out that it differs at each request.
"""
UNCOMPARED_MAX: Final = 2 * EDITED_MIN
"""The test of whether all pages of a site have changed is abandoned if more than this many of its
sampled pages could not be compared with a cached copy, for example because the request failed.
"""
GAP_S: Final = 20.0
"""The least time between the starts of two tests of whether all pages of a site have changed. Each
test fetches a sample of the pages.
"""


@dataclass(slots=True)
class _Sample:
    pages: deque[Page]
    """The sampled pages that have yet to be fetched and compared with their cached copies. The
    first one is next.
    """
    is_requested: bool = False
    edited_count: int = 0
    unedited_count: int = 0
    uncompared_count: int = 0
    first_edited: Page | None = None


class SiteWideTest:
    """Tests whether all pages of a site have changed, as with a new menu, by fetching a sample of
    them and comparing each with its cached copy. Only one sample is taken at a time.
    """

    def __init__(self, pages: Pages) -> None:
        self._pages = pages
        self._sample: _Sample | None = None
        self._started_s = -inf
        self._due_s = inf

    @property
    def due_s(self) -> float:
        """The time at which the next test of whether all pages have changed starts. Infinity if
        none has been requested, or if one is in progress.
        """
        return self._due_s if self.current is None else inf

    @property
    def current(self) -> Page | None:
        """The sampled page that must be fetched next to test whether all pages have changed, or
        None if no test is in progress.
        """
        return self._sample.pages[0] if self._sample and self._sample.pages else None

    def record_edit(self, page: Page) -> None:
        """Schedule a test of whether all pages of the site have changed, because this page has.
        Does nothing if the page was fetched for such a test.
        """
        if page is not self.current:
            self._due_s = self._started_s + GAP_S

    def pop_page(self, now_s: float) -> Page | None:
        """Return the next page to fetch for the test of whether all pages of the site have changed,
        and start such a test if one is due.

        Returns None if no test is in progress, or if the fetch of its previous page has not ended.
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
        """Whether a page is suitable for the sample that tests whether all pages have changed.

        A difference in it must indicate a new edit. It therefore needs a cached copy that is not
        already known to be outdated, and must not change by itself, as with a random teaser. Just
        after a restart or a failover, it is unknown which pages are cached, and all are assumed to
        be.
        """
        is_outdated = -inf < page.fetched_s < self._pages.find_cutoff_s(page)
        is_usable = page.state != State.MISSING and page.is_stable and not page.is_failing
        return is_usable and not is_outdated and self._pages.is_evidence(page)

    def record_check(self, page: Page, fetched: Fetched) -> bool:
        """Count a page's background fetch toward the test of whether all pages of the site have
        changed, and return True if the test has now shown that. Pages outside its sample are
        ignored.
        """
        if (sample := self._sample) is None or page is not self.current:
            return False
        sample.pages.popleft()
        sample.is_requested = False
        # All pages may have become private, or may redirect to a login.
        is_withdrawn = fetched.outcome == Outcome.UNUSABLE and fetched.previous_born_s > 0
        if page is sample.first_edited:
            # The page has differed again at once, so it differs at each request. All other pages
            # may do so too, and the sample would prove nothing.
            if fetched.is_edited:
                self._sample = None
        elif fetched.is_edited or is_withdrawn:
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
