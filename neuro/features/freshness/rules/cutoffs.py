"""The times before which a site's cached copies are outdated. No I/O and no clock.

The checks cannot request everything that a site has, such as its images, tag pages and
translations. Instead of remembering those URLs, the watcher moves a cutoff, and each engine
revalidates any older copy at its next request. A copy is therefore outdated by default, and nothing
has to remember to expire it.

Cutoffs only advance, so nodes combine what they know by taking the later time.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple


class Cutoffs(NamedTuple):
    """The cutoffs of one site, on a node's monotonic clock. Minus infinity stands for never."""

    pages_s: float = -inf
    """Applies to the pages and variants that the checks do not request."""
    files_s: float = -inf
    """Applies to stylesheets, scripts and media."""
    site_wide_s: float = -inf
    """When all pages have last changed. It applies even to the pages that the checks request."""
    changed_s: float = -inf
    """The time of the last save or observed difference. No copy is compared with it. A new watcher
    uses it to see that a change was still in progress, so that `files_s` must advance once more.
    """

    def merge(self, other: Cutoffs) -> Cutoffs:
        """Return the later of each pair of times."""
        return Cutoffs(*map(max, self, other, strict=True))
