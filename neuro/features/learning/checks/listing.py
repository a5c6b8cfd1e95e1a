"""Keeps the pages of a plan equal to those that may be requested in the background.

These are the pages of the site's sitemap, and cached pages that several clients have received. A
link never permits a request, because it may be an action such as `/unsubscribe/`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from neuro.features.learning.checks.saved_plans import SavedPlan
    from neuro.features.learning.checks.site_plan import Page, SitePlan

PAGES_MAX: Final = 20_000
"""Of a larger sitemap, a plan holds only the pages that are viewed or linked."""
UNLISTED_MAX: Final = 2_000
DEMAND_MIN: Final = 0.5
"""Demand below which an unlisted page is dropped: that of one view two weeks ago."""
KEY_BYTES_MAX: Final = 1_024
_MODIFIED_MIN: Final = 20


class Index(Protocol):
    """The part of `neuro.features.learning.checks.pages.PageIndex` that a simulation replaces."""

    @property
    def free_count(self) -> int: ...

    def add(self, site: str, page: Page) -> None: ...

    def remove(self, page: Page) -> None: ...


class Listing:
    """The sitemap's entries of one site, and the admission of pages to its plan."""

    def __init__(self, title: str, plan: SitePlan, index: Index, saved: SavedPlan) -> None:
        self.entries: Mapping[bytes, int] = {}
        """A hash of `lastmod` by cache key."""
        self._title, self._plan, self._index, self._saved = title, plan, index, saved

    def open_page(self, key: bytes, now_s: float, *, is_shared: bool = False) -> Page | None:
        """Return a page of the plan, which is added if that is permitted and within the limits."""
        plan = self._plan
        if (page := plan.pages.get(key)) is not None:
            return page
        is_listed, unlisted_count = key in self.entries, len(plan.pages) - plan.listed_count
        is_allowed = (
            plan.listed_count < PAGES_MAX
            if is_listed
            else is_shared and unlisted_count < UNLISTED_MAX
        )
        if not is_allowed or len(key) > KEY_BYTES_MAX or self._index.free_count <= 0:
            return None
        demand, counts = self._saved.pop_page(key)
        page = plan.add_page(key, now_s, counts, demand=max(demand, is_shared), is_listed=is_listed)
        self._index.add(self._title, page)
        return page

    def remove_page(self, page: Page) -> None:
        """Remove a page from the plan, if it is still there."""
        if self._plan.pages.get(page.key) is page:
            self._plan.remove_page(page)
            self._index.remove(page)

    def apply(self, entries: Mapping[bytes, int], now_s: float) -> Iterator[None]:
        """Follow a new sitemap in steps, and check the pages whose entries differ."""
        plan, previous, self.entries = self._plan, self.entries, entries
        # One site leaves half of the free space to the others.
        count_max = min(PAGES_MAX, (self._index.free_count + len(plan.pages)) // 2)
        is_known = len(entries) <= plan.listed_count and not plan.is_partial
        plan.is_partial = len(entries) > count_max and not is_known
        modified = []
        for page in [*plan.pages.values()]:
            if plan.pages.get(page.key) is page:
                was_listed, entry = page.is_listed, entries.get(page.key)
                plan.set_listed(page, is_listed=entry is not None)
                if was_listed and entry is None:
                    (plan.suspect_page if page.copy else self.remove_page)(page)
                elif previous and entry != previous.get(page.key):
                    modified.append(page)
            yield
        # Some sitemaps give every page the current time.
        for page in modified if len(modified) <= max(_MODIFIED_MIN, len(plan.pages) / 2) else ():
            # After an edit, the page may have been checked before the sitemap.
            if plan.may_predate_sitemap(page):
                plan.suspect_page(page)
            yield
        for key in () if plan.is_partial else entries:
            self.open_page(key, now_s)
            yield

    def unlist_others(self, entries: Mapping[bytes, int]) -> Iterator[None]:
        """Mark the pages of a previous base URL as unlisted, in steps, without checking them."""
        for page in [*self._plan.pages.values()]:
            if page.key not in entries and self._plan.pages.get(page.key) is page:
                self._plan.set_listed(page, is_listed=False)
            yield

    def prune(self) -> Iterator[None]:
        """Remove the pages that are no longer requested and need not be in the plan, in steps."""
        plan = self._plan
        is_crowded = plan.listed_count >= PAGES_MAX or self._index.free_count <= 0
        demand_min = DEMAND_MIN + (plan.is_partial and is_crowded)
        for page in [*plan.pages.values()]:
            is_optional = plan.is_partial or not page.is_listed
            if is_optional and page.demand < demand_min and not page.is_suspect:
                self.remove_page(page)
            yield
