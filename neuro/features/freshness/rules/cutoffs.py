"""A site's *cutoffs*: cached copies that were fetched before these times count as outdated.

Background requests cannot check everything that a site has, such as its images, tag pages and
translations. Instead of remembering those URLs, the node moves a cutoff forward when the site may
have changed, and the proxy revalidates any older copy at its next request. A copy is therefore
outdated by default, and nothing has to remember to expire it.

Cutoffs only move forward, so nodes combine what they know by taking the later time. This module
does no I/O and has no clock.
"""

from __future__ import annotations

from math import inf
from typing import NamedTuple


class Cutoffs(NamedTuple):
    """The times at which a site may last have changed. A cached copy that was fetched earlier is
    revalidated before it is served, even within its TTL.

    The times are on a node's monotonic clock. Minus infinity means that no change is known.
    """

    pages_s: float = -inf
    """Cached pages and variants that the background checks do not request, such as translations,
    are outdated if they were fetched before this time.
    """
    files_s: float = -inf
    """Cached stylesheets, scripts and media are outdated if they were fetched before this time."""
    site_wide_s: float = -inf
    """The last time at which all pages of the site changed, as with a new menu. Every page that was
    cached earlier is outdated, even one that the background checks will replace soon.
    """
    changed_s: float = -inf
    """The last time at which an editor saved something or a changed page was seen.

    Unlike the other fields, it makes no cached copy outdated. A node that takes over the site's
    background checks uses it to see that a change was still in progress, so that the site's files
    must be marked as outdated once more (`files_s`).
    """

    def merge(self, other: Cutoffs) -> Cutoffs:
        """Combine two nodes' records of when a site has changed, by taking the later time for each
        field.
        """
        return Cutoffs(*map(max, self, other, strict=True))
