"""Estimates the probability that a page has changed since its copy was fetched.

The risk has three parts: the page's own change rate, how often edits have changed it, and the
probability that an edit has changed the whole site. The first two are means of gamma posteriors,
whose priors come from the page's URL pattern and then from the site. The third starts at 1/3 with
each edit, and every page that is fetched afterward updates it by Bayes' rule.

Source: Cho and Garcia-Molina, "Estimating Frequency of Change", ACM TOIT 3(3), 2003.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Final

PRIOR_RATE: Final = 1 / (10 * 86_400)
"""Changes per second of a page on an unknown site."""
PRIOR_EDIT_SHARE: Final = 0.02
"""Share of the edits that change such a page."""
ODDS_AFTER_EDIT: Final = 0.5
SHARE_IF_SITE_WIDE: Final = 0.9
"""Share of the pages that differ after a change of the whole site."""
EDITS_MAX: Final = 256
"""A copy that predates more edits is assumed to have changed."""
_ODDS_MAX: Final = 1_000
_PAGE_WEIGHT: Final = 0.3
"""Weight, in changes, of a pattern's rate in that of a page."""
_SHARED_CHANGES_MAX: Final = 2
"""Changes of one page that count for its pattern and site, so that it cannot dominate them."""


@dataclass(slots=True)
class ChangeCounts:
    """What the fetches of a page, a URL pattern or a site have shown."""

    changes: float = 0.0
    watched_s: float = 0.0
    """Changes without an edit, and the time in which they occurred."""
    edit_changes: float = 0.0
    edits: float = 0.0
    """Changes by an edit, and the edits among which they occurred."""

    def add_page(self, page: ChangeCounts, sign: int) -> None:
        """Add a page's counts to those of its group, or subtract them if `sign` is -1."""
        self.changes += sign * min(_SHARED_CHANGES_MAX, page.changes)
        self.watched_s += sign * page.watched_s
        self.edit_changes += sign * min(_SHARED_CHANGES_MAX, page.edit_changes)
        self.edits += sign * page.edits


class ChangeRisk:
    """The estimates for one site. A page is given by its own counts and those of its pattern."""

    def __init__(self) -> None:
        self.site = ChangeCounts()
        self.edit_count = 0
        self._odds = 0.0  # That the last edit has changed the whole site.
        self._sums = deque([0.0], maxlen=EDITS_MAX)  # Running sum of earlier such probabilities.

    @property
    def site_wide(self) -> float:
        """The probability that the last edit has changed the whole site."""
        return self._odds / (1 + self._odds)

    def record_edit(self) -> None:
        """Record an edit whose effect is not known yet."""
        self._sums.append(self._sums[-1] + self.site_wide)
        self._odds = ODDS_AFTER_EDIT
        self.edit_count += 1

    def estimate_rate(self, page: ChangeCounts, pattern: ChangeCounts) -> float:
        """Return a page's changes per second, apart from edits."""
        rate = (self.site.changes + 1) / (self.site.watched_s + 1 / PRIOR_RATE)
        rate = (pattern.changes + 1) / (pattern.watched_s + 1 / rate)
        return (page.changes + _PAGE_WEIGHT) / (page.watched_s + _PAGE_WEIGHT / rate)

    def estimate_edit_share(self, page: ChangeCounts, pattern: ChangeCounts) -> float:
        """Return the share of the edits that change a page but not the whole site."""
        share = (self.site.edit_changes + 1) / (self.site.edits + 1 / PRIOR_EDIT_SHARE)
        share = (pattern.edit_changes + 1) / (pattern.edits + 1 / share)
        return (page.edit_changes + _PAGE_WEIGHT) / (page.edits + _PAGE_WEIGHT / share)

    def estimate_edit_risk(self, page: ChangeCounts, pattern: ChangeCounts, edits: int) -> float:
        """Return the risk that the last `edits` edits have changed a page. It may exceed 1."""
        if not edits:
            return 0.0
        own = edits * self.estimate_edit_share(page, pattern)
        return own + self._sum_earlier(edits) + SHARE_IF_SITE_WIDE * self.site_wide

    def learn(
        self,
        page: ChangeCounts,
        pattern: ChangeCounts,
        age_s: float,
        edits: int,
        *,
        is_changed: bool,
    ) -> None:
        """Learn from a fetch that replaced a copy of this age, which predated `edits` edits."""
        by_time = self.estimate_rate(page, pattern) * age_s
        by_edits = edits * self.estimate_edit_share(page, pattern)
        if edits:
            earlier, share = self._sum_earlier(edits), SHARE_IF_SITE_WIDE
            expected = min(0.9, max(0.02, by_time + by_edits + earlier))
            ratio = (share + (1 - share) * expected) / expected if is_changed else 1 - share
            self._odds = min(_ODDS_MAX, self._odds * ratio)
            if is_changed and max(earlier, self.site_wide) > 1 / 2:
                return  # A change of the whole site says nothing about this page.
        is_by_edit = is_changed and by_edits > by_time / 4
        self.count_page(page, pattern, -1)
        page.edit_changes += is_by_edit
        page.edits += edits
        page.changes += is_changed and not is_by_edit
        page.watched_s += age_s / (1 + is_changed)
        self.count_page(page, pattern, 1)

    def count_page(self, page: ChangeCounts, pattern: ChangeCounts, sign: int) -> None:
        """Add a page's counts to its pattern and the site, or subtract them if `sign` is -1."""
        pattern.add_page(page, sign)
        self.site.add_page(page, sign)

    def _sum_earlier(self, edits: int) -> float:
        return self._sums[-1] - self._sums[-edits] if edits <= len(self._sums) else 1.0
