"""Gives this node's proxy engine each site's list of background-checked pages, and its *cutoffs*,
the times before which cached copies count as outdated.

The engine then decides by itself whether to serve a copy or to revalidate it, which is rule 5 of
the package.
"""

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
"""After an edit of a site, its cached files, such as images, are marked as outdated, so the next
request for each waits for a revalidation. On a busy site that changes all the time, that would
affect most requests.

A node therefore allows this many such revalidations at once, and `REVALIDATIONS_PER_S` after that.
Beyond the limit, it delays marking the files as outdated again.
"""
DEBT_S_MAX: Final = 3_600.0
"""The longest time for which a node delays marking a site's cached files as outdated, after earlier
edits have caused too many revalidations. However many files the site has, a replaced one thus
appears within about an hour.
"""


@dataclass(slots=True)
class _Served:
    """The list of one site's background-checked pages that is in effect in this node's proxy
    engine, with the rate limit on revalidations of the site's files.
    """

    site_id: int = 0
    site: Site | None = None
    """The version of the site's settings for which the list of pages in `checked` was made. The
    list is discarded when the settings change.
    """
    checked: CheckedList = CheckedList()  # noqa: RUF009  (it is immutable)
    lead_ms: int = 0
    """The monotonic clock of the node that sent the list of checked pages, minus this node's clock.
    It converts the list's times between the two.
    """
    files_cutoff_s: float = -inf
    revalidations: TokenBucket = field(
        default_factory=lambda: TokenBucket(REVALIDATIONS_PER_S, debt_s_max=DEBT_S_MAX)
    )


class Lists:
    """Keeps this node's proxy engine supplied with each site's list of background-checked pages,
    and with the times before which the site's cached copies are outdated. Those times apply even to
    a site without a list.
    """

    def __init__(
        self, engine: CheckedPages, get_sites: Callable[[], SiteTable], histories: Histories
    ) -> None:
        self._engine = engine
        self._get_sites = get_sites
        self._histories = histories
        self._served: dict[str, _Served] = {}

    def apply(self, site: Site, checked: CheckedList, now_ms: int) -> None:
        """Put a site's new list of background-checked pages into effect on this node, unless it was
        made for different site rules. `now_ms` is the current monotonic time of the node that made
        it.
        """
        served = self._served.setdefault(site.rules.title, _Served())
        # The digests differ if new rules have reached only one of this node and the watcher.
        if checked.rules_digest == site.stale_rules.digest:
            served.site, served.checked = site, checked
            served.lead_ms = now_ms - to_ms(monotonic())
        else:  # The cutoffs of the previous list's pages would hide the site's newer ones.
            served.site, served.checked = None, CheckedList()
        self.update(site.rules.title)

    def update(self, title: str) -> None:
        """Give the proxy engine a site's list of background-checked pages, with the latest known
        times before which the site's cached copies are outdated.
        """
        served = self._served.setdefault(title, _Served())
        cutoffs = self._histories.get(title).cutoffs
        # While it is delayed, the old cutoff for files stays. A later list applies the new one.
        if not self.find_files_delay_s(title):
            served.files_cutoff_s = cutoffs.files_s
        lead_s = served.lead_ms / 1_000
        checked = served.checked._replace(
            pages_cutoff_ms=to_ms(cutoffs.pages_s + lead_s),
            files_cutoff_ms=to_ms(served.files_cutoff_s + lead_s),
        )
        served.site_id = self._get_sites().find_id(title)
        if served.site_id:  # Without the cluster's configuration, the site does not exist yet.
            site_wide_ms = to_ms(cutoffs.site_wide_s + lead_s)
            self._engine.set_list(
                served.site_id, checked, to_ms(monotonic() + lead_s), site_wide_ms
            )

    def retain_sites(self, watched: Mapping[str, Site]) -> None:
        """Apply a new configuration: discard the lists of background-checked pages of sites that
        are gone or whose settings have changed. A list is valid only for the settings for which it
        was made.
        """
        table = self._get_sites()
        for title, served in [*self._served.items()]:
            if served.site_id != table.find_id(title):
                self._engine.remove_list(self._served.pop(title).site_id)
            elif served.site is not None and served.site is not watched.get(title):
                served.site, served.checked = None, CheckedList()
                self.update(title)
        for title in self._histories.by_site.keys() - self._served.keys():
            self.update(title)

    def is_complete(self, title: str) -> bool:
        """Whether a site's list is known to have all pages of its sitemap."""
        served = self._served.get(title)
        # `SitePlan.list_checked` vouches for no age if its table is partial.
        return served is not None and served.checked.age_s_max > 0

    def record_revalidations(self, title: str, count: int, age_s: float) -> None:
        """Count revalidations of files within their TTL toward the site's limit on them. They count
        only if the files, which were `age_s` old, had been marked as outdated after an edit of the
        site.
        """
        served = self._served.get(title)
        if served is not None and monotonic() - age_s < served.files_cutoff_s:
            served.revalidations.charge(count, monotonic())

    def find_files_delay_s(self, title: str) -> float:
        """Return how long this node must wait before it marks a site's cached files as outdated
        again. It is 0 unless earlier edits have caused too many revalidations of them.
        """
        if (served := self._served.get(title)) is None:
            return 0.0
        debt_s = served.revalidations.compute_debt_s(monotonic())
        return max(0.0, debt_s - REVALIDATIONS_BURST / REVALIDATIONS_PER_S)
