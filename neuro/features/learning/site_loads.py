"""Keeps one busy site from reducing the quality of prediction for the others.

All sites share one CPU budget for learning (`neuro.engine.cpu_budget`). As it is used up, the
node's *load level* rises from low to high to overload, and learning does less per request. A site
that stays within its fair share of the budget keeps a lower level than the node.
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
"""The CPU time of a request that learning skips under overload, relative to that of a request that
it processes.
"""
KEPT_SHARE: Final = 0.8
"""The decay per interval of the moving average that estimates the CPU time of a unit of learning
work. Earlier intervals keep 80% of their weight.
"""


class SiteLoads:
    """Gives each site its own load level, which determines how much learning does per request.

    A site that uses no more than its fair share of the CPU time stays at a lower level than the
    node.
    """

    def __init__(self, cpu: CpuBudget, urls: UrlTable, name_site: Callable[[bytes], str]) -> None:
        self._cpu = cpu
        self._urls = urls
        self._name_site = name_site
        self._reviewed_s = self._spent_s = 0.0
        self._recent_s = self._recent_work = 0.0
        self._has_quiet_site = False
        """Whether some site had requests in the last interval, but so few that it gets full
        prediction even if the node is busy.
        """

    @property
    def is_low_for_some_site(self) -> bool:
        """Whether some site with traffic gets full prediction, because it or the node has low load.

        The prediction loop must then not delay its work to form larger batches.
        """
        return self._has_quiet_site or self._cpu.get_load().level == Level.LOW

    def find_site(self, key: bytes) -> Site:
        """Return the predictor's record of the site that a cache key belongs to, which has the
        site's work counters and load level.
        """
        return self._urls.open_site(self._name_site(key))

    def get_load(self, site: Site) -> Load:
        """Return how short of CPU time learning is for a site: the node's load, or a lower level if
        the site is within its fair share.
        """
        return self._cpu.get_load().limit(site.level_max)

    def find_load(self, key: bytes) -> Load:
        """Return how short of CPU time learning is for the site of a cache key: the node's load, or
        a lower level if the site is within its fair share.
        """
        return self.get_load(self.find_site(key))

    def review(self, now_s: float) -> None:
        """Set the highest load level of each site from the CPU time that learning would have needed
        for its requests since the last call, and reset the sites' work counters.
        """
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
        """Update and return the moving average of the CPU seconds that one unit of learning work
        takes, with the work that the sites have counted since the last call.
        """
        done_work = sum(site.done_work for site in sites)
        skipped_work = max(0, sum(site.offered_work for site in sites) - done_work)
        self._recent_work = KEPT_SHARE * self._recent_work + done_work
        self._recent_work += SKIPPED_WORK_COST * skipped_work
        self._recent_s = KEPT_SHARE * self._recent_s + self._cpu.spent_s - self._spent_s
        self._spent_s = self._cpu.spent_s
        return self._recent_s / max(1, self._recent_work)

    def describe(self) -> LearningCpu:
        """Return the CPU budget of learning, its use, and the load levels of the node and of its
        busy sites, as JSON data.
        """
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
