"""The load of each site, from its share of the work of learning (`neuro.engine.cpu_budget`).

All sites share one CPU budget, and learning does less per request as the load rises. One busy site
should not cause that for the others. A site that stays within its fair share of the budget
therefore keeps a lower level of load than the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from neuro.config.sites.schema import DEFAULT_HOST
from neuro.engine.cpu_budget import Level

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.engine.cpu_budget import CpuBudget, Load
    from neuro.native import Site, UrlTable
    from neuro.telemetry.schemas.node_stats import LearningCpu

SKIPPED_WORK_COST: Final = 0.1
"""What a request still costs if learning skips it, relative to one that it processes."""
KEPT_SHARE: Final = 0.8
"""The weight of the earlier intervals in the cost of a unit of work."""


class SiteLoads:
    """Limits the level of load for the sites that are within their fair share."""

    def __init__(self, cpu: CpuBudget, urls: UrlTable, name_site: Callable[[bytes], str]) -> None:
        self._cpu = cpu
        self._urls = urls
        self._name_site = name_site
        self._reviewed_s = self._spent_s = 0.0
        self._recent_s = self._recent_work = 0.0
        self._has_quiet_site = False
        """Whether a site had requests in the last interval, and is limited to low load."""

    @property
    def is_low_for_some_site(self) -> bool:
        """Whether a site with requests has low load, so that its work must not wait for a batch."""
        return self._has_quiet_site or self._cpu.get_load().level == Level.LOW

    def find_site(self, key: bytes) -> Site:
        """Return the counts of the site of a cache key."""
        return self._urls.open_site(self._name_site(key))

    def get_load(self, site: Site) -> Load:
        """Return the load that applies to a site."""
        return self._cpu.get_load().limit(site.level_max)

    def find_load(self, key: bytes) -> Load:
        """Return the load that applies to the site of a cache key."""
        return self.get_load(self.find_site(key))

    def review(self, now_s: float) -> None:
        """Assign the sites' levels from the interval that ends now, and start a new one."""
        sites = list(self._urls.get_sites().values())
        cores_per_work = self._update_cost_s(sites) / abs(now_s - self._reviewed_s)
        self._reviewed_s = now_s
        levels = self._cpu.assign_levels([cores_per_work * site.offered_work for site in sites])
        self._has_quiet_site = False
        for site, level in zip(sites, levels, strict=True):
            if site.offered_work and level == Level.LOW:
                self._has_quiet_site = True
            # The level rises by one step per interval. At high load, the same traffic needs less
            # work than at low load, so the step to overload may prove unnecessary.
            site.level_max = min(level, site.level_max + 1)
            site.offered_work = site.done_work = 0

    def _update_cost_s(self, sites: list[Site]) -> float:
        """Add the interval that has ended to the CPU time of a unit of work, and return that."""
        done_work = sum(site.done_work for site in sites)
        skipped_work = max(0, sum(site.offered_work for site in sites) - done_work)
        self._recent_work = KEPT_SHARE * self._recent_work + done_work
        self._recent_work += SKIPPED_WORK_COST * skipped_work
        self._recent_s = KEPT_SHARE * self._recent_s + self._cpu.spent_s - self._spent_s
        self._spent_s = self._cpu.spent_s
        return self._recent_s / max(1, self._recent_work)

    def describe(self) -> LearningCpu:
        """Return the size and use of the budget, and the load, as JSON data."""
        load = self._cpu.get_load()
        sites = sorted(self._urls.get_sites().items())
        levels = {name: load.limit(site.level_max).level for name, site in sites}
        return {
            "cores": self._cpu.cores,
            "spent_s": round(self._cpu.spent_s, 3),
            "level": int(load.level),
            "sampled": load.share,
            "is_saturated": self._cpu.is_saturated,
            "sites": [
                {"site": "default" if name in ("", DEFAULT_HOST) else name, "level": int(level)}
                for name, level in levels.items()
                if level
            ],
        }
