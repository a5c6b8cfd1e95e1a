"""Passes the cutoffs and the lists of checked pages to this node's engine, for rule 5."""

from __future__ import annotations

from dataclasses import dataclass, field
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final

from neuro.engine.checked_pages import CheckedList, to_ms
from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.checked_pages import CheckedPages
    from neuro.features.freshness.watching.histories import Histories

REVALIDATIONS_PER_S: Final = 4
REVALIDATIONS_BURST: Final = 2_000
"""Each advance of a site's cutoff for files makes the next request for every file wait for a
revalidation. On a busy site that changes all the time, that would affect most requests. A node
therefore allows this many such revalidations at once, and `REVALIDATIONS_PER_S` after that. Beyond
the limit, it keeps its previous cutoff.
"""
DEBT_S_MAX: Final = 3_600.0
"""However many files a site has, a replaced one appears within about an hour."""


@dataclass(slots=True)
class _Served:
    """What the engine has for one site."""

    site_id: int = 0
    site: Site | None = None
    """The settings for which `checked` was made."""
    checked: CheckedList = CheckedList()  # noqa: RUF009  (it is immutable)
    lead_ms: int = 0
    """The clock of the list's watcher minus this node's."""
    files_cutoff_s: float = -inf
    revalidations: TokenBucket = field(
        default_factory=lambda: TokenBucket(REVALIDATIONS_PER_S, debt_s_max=DEBT_S_MAX)
    )


class Lists:
    """The lists that are in effect on this node. A site without one still has its cutoffs."""

    def __init__(
        self, engine: CheckedPages, get_sites: Callable[[], SiteTable], histories: Histories
    ) -> None:
        self._engine = engine
        self._get_sites = get_sites
        self._histories = histories
        self._served: dict[str, _Served] = {}

    def apply(self, site: Site, checked: CheckedList, now_ms: int) -> None:
        """Replace the list of a site. `now_ms` is the present time of its watcher."""
        # Otherwise, a rollout has not reached both nodes.
        if checked.rules_digest == site.stale_rules.digest:
            served = self._served.setdefault(site.rules.title, _Served())
            served.site, served.checked = site, checked
            served.lead_ms = now_ms - to_ms(monotonic())
        self.update(site.rules.title)

    def update(self, title: str) -> None:
        """Give the engine a site's list, with the latest cutoffs that this node knows."""
        served = self._served.setdefault(title, _Served())
        cutoffs = self._histories.get(title).cutoffs
        if not self.find_files_delay_s(title):  # Otherwise, a later list brings it into effect.
            served.files_cutoff_s = cutoffs.files_s
        lead_s = served.lead_ms / 1_000
        checked = served.checked._replace(
            pages_cutoff_ms=to_ms(cutoffs.pages_s + lead_s),
            files_cutoff_ms=to_ms(served.files_cutoff_s + lead_s),
        )
        served.site_id = self._get_sites().find_id(title)
        if served.site_id:  # Without the cluster's configuration, the site does not exist yet.
            self._engine.set_list(served.site_id, checked, to_ms(monotonic() + lead_s))

    def retain_sites(self, watched: Mapping[str, Site]) -> None:
        """Follow the configuration. A list applies only to the settings for which it was made."""
        table = self._get_sites()
        for title, served in [*self._served.items()]:
            if served.site_id != table.find_id(title):
                self._engine.remove_list(self._served.pop(title).site_id)
            elif served.site is not None and served.site is not watched.get(title):
                served.site, served.checked = None, CheckedList()
                self.update(title)
        for title in self._histories.by_site.keys() - self._served.keys():
            self.update(title)

    def record_revalidations(self, title: str, count: int, age_s: float) -> None:
        """Count early revalidations of files of this age, if the cutoff explains them."""
        served = self._served.get(title)
        if served is not None and monotonic() - age_s < served.files_cutoff_s:
            served.revalidations.charge(count, monotonic())

    def find_files_delay_s(self, title: str) -> float:
        """Return the time until a site's cutoff for files may advance on this node."""
        if (served := self._served.get(title)) is None:
            return 0.0
        debt_s = served.revalidations.compute_debt_s(monotonic())
        return max(0.0, debt_s - REVALIDATIONS_BURST / REVALIDATIONS_PER_S)
