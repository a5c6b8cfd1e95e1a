"""Replays a site in a model of nginx, and in NeuroCache's own simulation."""

from __future__ import annotations

from bisect import bisect
from collections import deque
from dataclasses import replace
from math import inf
from random import Random
from typing import TYPE_CHECKING, Literal, NamedTuple

from bench.freshness.site import DAY_S, RENDER_S, TTL_S, count_days, list_sitemap
from bench.simulation.scenario_simulation import Features, Simulation
from bench.simulation.simulated_cache import CacheCounters
from neuro.engine.cache.change_rates import PAGE

if TYPE_CHECKING:
    from bench.simulation.prediction_annotated_trace import Request
    from bench.simulation.scenario_simulation import Scenario
    from bench.simulation.simulated_checks import Edit


class Result(NamedTuple):
    """Percentages of people's page views, and the origin's requests for pages per day."""

    waits: float
    outdated: float
    fetches: float
    crawler_waits: float
    """The percentage of crawlers' requests for pages."""

    @classmethod
    def from_counters(cls, counters: CacheCounters, site: Scenario) -> Result:
        """Summarize a replay."""
        percent = 100 / max(1, counters.views)
        return cls(
            waits=counters.view_waits * percent,
            outdated=counters.outdated_views * percent,
            fetches=counters.page_fetches / count_days(site),
            crawler_waits=100 * counters.crawl_waits / max(1, counters.crawls),
        )

    def format_cells(self) -> list[str]:
        """Return the waits, the crawlers' waits, the outdated views and the fetches as text."""
        waits = f"{self.waits:.1f}", f"{self.crawler_waits:.1f}"
        return [*waits, f"{self.outdated:.2f}", f"{self.fetches:,.0f}"]


def skip_warm_up(site: Scenario) -> Scenario:
    """Return a site whose views and crawls count after the first third of the page requests."""
    requests, objects = site.traffic
    times = [each.at_s for each in requests if objects[each.object_index].kind == PAGE]
    from_s = times[len(times) // 3] if times else inf
    scored = []
    for each in requests:
        counts = each.at_s >= from_s
        is_crawl = each.is_bot and objects[each.object_index].kind == PAGE
        scored.append(each._replace(is_view=counts and each.is_view, is_crawl=counts and is_crawl))
    return replace(site, traffic=site.traffic._replace(requests=scored))


def replay_neurocache(site: Scenario) -> Result:
    """Replay a site with a content recipe."""
    simulation = Simulation(site, Features(checks=True))
    cache = simulation.cache
    cache.origin.latency_s = RENDER_S
    for _ in range(site.window_count):
        simulation.step()
    for request in site.traffic.requests[cache.counters.requests :]:
        cache.handle_request(request)
    return Result.from_counters(cache.counters, site)


class Nginx:
    """A cache that serves expired pages while it fetches them again. Its fetches take no time."""

    def __init__(
        self,
        site: Scenario,
        stale_s: float = inf,
        crawls_a_day: float = 0,
        purges: Literal["none", "related", "all"] = "none",
    ) -> None:
        """Create an empty cache.

        Args:
            crawls_a_day: Rate of a job that cycles through the sitemap, purged pages first.
            purges: The pages that a plugin purges at each edit.
        """
        self._site, self._stale_s, self._purges = site, stale_s, purges
        self._counters = CacheCounters()
        self._born_s: dict[int, float] = {}
        listed = list_sitemap(site)
        self._cycle, self._purged = deque(Random(0).sample(listed, len(listed))), deque[int]()
        self._listed = set(listed)
        self._interval_s = DAY_S / crawls_a_day if crawls_a_day > 0 and listed else inf
        self._crawl_s = site.traffic.requests[0].at_s + self._interval_s

    def replay(self) -> Result:
        """Replay the site's requests for pages."""
        edits, (requests, objects) = deque(self._site.edits), self._site.traffic
        for request in requests:
            while (due_s := min(self._crawl_s, edits[0].at_s if edits else inf)) <= request.at_s:
                if due_s == self._crawl_s:
                    self._crawl(due_s)
                else:
                    self._purge(edits.popleft())
            if objects[request.object_index].kind == PAGE:
                self._serve(request)
        return Result.from_counters(self._counters, self._site)

    def _serve(self, request: Request) -> None:
        page, now_s = request.object_index, request.at_s
        born_s = self._born_s.get(page)
        has_waited = born_s is None or now_s - born_s > TTL_S + self._stale_s
        if request.is_crawl:
            self._counters.crawls += 1
            self._counters.crawl_waits += has_waited
        if request.is_view:
            self._counters.views += 1
            self._counters.view_waits += has_waited
        if request.is_view and born_s is not None and not has_waited:
            changes = self._site.changes[page] or ()
            self._counters.outdated_views += bisect(changes, born_s) != bisect(changes, now_s)
        self._fetch_if_expired(page, now_s)

    def _fetch_if_expired(self, page: int, now_s: float) -> None:
        if now_s - self._born_s.get(page, -inf) > TTL_S:
            self._counters.page_fetches += 1
            self._born_s[page] = now_s

    def _crawl(self, now_s: float) -> None:
        self._cycle.rotate(not self._purged)
        self._fetch_if_expired(self._purged.popleft() if self._purged else self._cycle[0], now_s)
        self._crawl_s = now_s + (RENDER_S if self._purged else self._interval_s)

    def _purge(self, edit: Edit) -> None:
        if self._purges == "none":
            return
        pages = edit.related if self._purges == "related" else range(len(self._site.changes))
        for page in pages:
            self._born_s.pop(page, None)
        if self._interval_s < inf:
            self._purged = deque(page for page in pages if page in self._listed)
            self._crawl_s = edit.at_s
