"""The checker `origin`: what the checks may request, and how much. It reads the origin's log."""

from __future__ import annotations

from collections import Counter
from itertools import pairwise
from math import inf
from typing import TYPE_CHECKING, Final

from tests.features.freshness.sim.origin import FEED_ENTRIES, HOST, TIMEOUT_S
from tests.features.freshness.sim.promise import NODE_FAILURES
from tests.features.freshness.sim.scenario import REQUESTS_PER_S
from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.features.freshness.sim.origin import LoggedRequest, Url
    from tests.features.freshness.sim.promise import Promise
    from tests.features.freshness.sim.world import World

PACE_REQUESTS: Final = 2 * REQUESTS_PER_S
"""The consecutive checks over which the pace is measured."""
PAUSE_S_MIN: Final = 10.0
REQUESTS_PER_PAUSE: Final = 4
"""A refused page, its 2 controls, and the request that was already waiting."""
PROBE_INTERVAL_S_MIN: Final = 10.0
ROUTINE_INTERVAL_S_MIN: Final = 600.0
FIRST_CHECKS_MAX: Final = 4
"""A page's first fetch, its second rendering, and the two sweeps after the cluster has formed."""


class OriginChecker:
    def __init__(self, world: World, promise: Promise, fail: Callable[[str], None]) -> None:
        self._world = world
        self._origin = world.origin
        self._scenario = world.scenario
        self._promise = promise
        self._fail = fail
        self._first_clients: dict[bytes, int] = {}
        self._shared_since_s: dict[bytes, float] = {}

    def record_client(self, url: Url, client: int) -> None:
        if self._first_clients.setdefault(url.key, client) != client:
            self._shared_since_s.setdefault(url.key, self._world.loop.time())

    def check_log(self) -> None:
        """Check all requests of a run that has ended."""
        self._check_urls()
        self._check_budgets()
        for region in range(self._scenario.region_count):
            checks = [each for each in self._origin.checks if each.region == region]
            self._check_pace(checks)
            self._check_pauses([each for each in checks if each.site == HOST])

    def check_quiet_site(self) -> None:
        """Check that a site without saves, changes and noise gets no sweeps."""
        elapsed_s = self._world.loop.time() - START_S
        counts = Counter((each.region, each.url) for each in self._origin.checks)
        for (_, url), count in counts.items():
            is_probed = url.path == "/" or not url.path.endswith("/")
            probe_count = 1 + elapsed_s / PROBE_INTERVAL_S_MIN if is_probed else 0
            if not self._scenario.has_sitemap:  # The search for one also reads the front page.
                probe_count *= 2
            if count > FIRST_CHECKS_MAX + probe_count + elapsed_s / ROUTINE_INTERVAL_S_MIN:
                self._fail(f"{url} was checked {count} times in {elapsed_s:.0f} quiet seconds")

    def _check_urls(self) -> None:
        """A URL that the site does not list may be an action, unless several clients have used it."""
        scenario = self._scenario
        count = {"none": 1, "feed": FEED_ENTRIES}.get(scenario.sitemap, scenario.page_count)
        listed = set(self._origin.pages[:count])
        # Until the sitemap names the host, the visitors choose it, and the port.
        is_host_fixed = not (scenario.has_wildcard_host or "ports" in scenario.disruptions)
        for check in self._origin.checks:
            url = check.url
            is_listed = url.path in listed and (url.host == HOST or not is_host_fixed)
            if is_listed or check.site != HOST or url.path.endswith((".xml", ".txt")):
                continue
            if check.started_s < self._shared_since_s.get(url.key, inf):
                self._fail(f"{url} was checked, although fewer than two clients have used it")

    def _check_budgets(self) -> None:
        # A node that takes over does not know what its predecessor has spent.
        budget_s = self._scenario.budget_s * (1 + len(self._promise.list_faults(NODE_FAILURES)))
        for load in self._origin.loads.values():
            if load.deficit_max_s > budget_s + TIMEOUT_S:
                self._fail(f"checks took {load.deficit_max_s:.0f} s of {budget_s:.0f} s")

    def _check_pace(self, checks: list[LoggedRequest]) -> None:
        scenario = self._scenario
        # Each side of a partition has a watcher.
        has_failed = bool(self._promise.list_faults(NODE_FAILURES))
        allowed_s = PACE_REQUESTS / REQUESTS_PER_S / (2 if has_failed else 1) - 0.2
        for first, last in zip(checks, checks[PACE_REQUESTS:], strict=False):
            if last.started_s - first.started_s < allowed_s:
                self._fail(f"checks exceed the pace at {first.started_s - START_S:.1f}")
        # A slow check lets the next one start. A new watcher does not wait for the old one's last
        # check, and a site with a wildcard host gets a new one when it adopts a host.
        has_slow_urls = "hanging page" in scenario.faults or "searches" in scenario.disruptions
        if has_slow_urls or has_failed or scenario.has_reloads or scenario.has_wildcard_host:
            return
        for first, second in pairwise(checks):
            if second.started_s < first.started_s + first.duration_s:
                self._fail(f"two checks run at the same time at {second.started_s - START_S:.1f}")

    def _check_pauses(self, checks: list[LoggedRequest]) -> None:
        """An origin that fails or refuses the checks must get only a few of them."""
        # Only the failures of listed URLs cause a pause, because clients choose the others.
        kinds = ("outage", "ban") if self._scenario.has_sitemap else ("ban",)
        for fault in self._promise.list_faults(kinds):
            count = sum(fault.started_s <= each.started_s < fault.ended_s for each in checks)
            pause_count = 2 + (fault.ended_s - fault.started_s) / PAUSE_S_MIN
            # A firewall may exempt the sitemap, so its files prove no ban.
            if count > REQUESTS_PER_PAUSE * pause_count + self._scenario.file_count:
                self._fail(f"the origin has got {count} checks during the {fault.kind}")
