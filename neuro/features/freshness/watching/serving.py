"""Passes the watchers' lists of checked pages to this node's engine, for rule 5 of the package."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.checked_pages import CheckedList, CheckedPages


class Lists:
    """The lists that are in effect on this node."""

    def __init__(self, engine: CheckedPages, get_sites: Callable[[], SiteTable]) -> None:
        self._engine = engine
        self._get_sites = get_sites
        self._applied: dict[str, tuple[Site, int]] = {}
        """The site for which each list was made, and its ID."""

    def apply(self, site: Site, checked: CheckedList, now_ms: int) -> None:
        """Replace the list of a site. `now_ms` is the present time of its watcher."""
        if checked.rules_digest != site.stale_rules.digest:  # A rollout has not reached both nodes.
            return
        site_id = self._get_sites().find_id(site.rules.title)
        self._applied[site.rules.title] = site, site_id
        self._engine.set_list(site_id, checked, now_ms)

    def retain_sites(self, sites: Mapping[str, Site]) -> None:
        """Remove the lists of the sites that are gone, or whose settings have changed."""
        for title, (site, site_id) in [*self._applied.items()]:
            if sites.get(title) is not site:
                del self._applied[title]
                self._engine.remove_list(site_id)
