"""Counts the views of pages that browsers had prefetched.

The engine counts only the bytes of a prefetch, because most prefetched pages are never displayed.
A click on such a page sends no request for it. The learning feature infers the view from the
request for the page's speculation rules, and it then counts as one page view, one request and one
hit. It has no response time, because the visitor did not wait for the node.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from neuro.telemetry.site_metrics import SiteCounts, add_page_hits

if TYPE_CHECKING:
    from neuro.edge.sites.site_table import SiteTable
    from neuro.native import Engine
    from neuro.telemetry.schemas.counters import EngineStats


class DisplayedPrefetches:
    """A counter of displayed prefetches. It also reads the engine's counters, and adds its own."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._by_site = Counter[str]()
        """Has at most one entry for each of the engine's counter rows."""

    def record(self, title: str) -> None:
        """Count one view. `title` is empty if its site is unknown."""
        self._by_site[title] += 1

    def read_stats(self) -> EngineStats:
        """Return the engine's counters of all sites together, including the views."""
        stats, count = self._engine.stats(), self._by_site.total()
        stats["outcomes"]["hit"] += count
        stats["status_class"][2] += count
        return stats

    def read_site_counts(self, sites: SiteTable) -> SiteCounts:
        """Return the engine's counters of each site, including the views."""
        data = bytearray(self._engine.read_site_counts(len(sites.rows)))
        for title, count in self._by_site.items():
            add_page_hits(data, sites.rows.get(title, 0), count)
        return SiteCounts(sites.rows, sites.titles, bytes(data))
