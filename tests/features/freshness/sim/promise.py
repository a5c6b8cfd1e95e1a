"""The promise of the background checks, as a deadline for each old copy.

The source is docs/guides/caching/background-checks.md, with the numbers of
docs/development/internals/background-checks.md. Each exemption here is a limitation on one of those
pages. Nothing is imported from the product.
"""

from __future__ import annotations

from bisect import bisect
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from tests.features.freshness.sim.origin import FILES, HOST, SEARCH_S

if TYPE_CHECKING:
    from tests.features.freshness.sim.origin import Url
    from tests.features.freshness.sim.world import World

MINUTE_S: Final = 60.0
SMALL_SWEEP_S: Final = 20.0
"""A site whose sweep takes longer gets three times the excess in addition to the minute."""
SAVES_SHARE: Final = 0.65
EVIDENCE_SHARE: Final = 0.5
"""The shares of the budget in the accounts for saves, and for changes that the probes find."""
SWEEP_SHARE: Final = 0.15
"""A longer sweep is complete if it costs at most this share of what is left in its account."""
COST_MARGIN: Final = 1.1
"""The origin's response time varies, so a node's estimate of a sweep may be this much higher."""
SITE_WIDE_PAGES: Final = 12
"""The pages that a site needs for a change of all pages to be recognized."""
CONSTANT_WRITES_S: Final = 300.0
WRITE_PAUSE_S: Final = 120.0
CONSTANT_WRITES_DELAY_S: Final = 600.0
OBSTACLE_S: Final = 120.0 - SMALL_SWEEP_S
"""The time until the pages are fetched, after the application has made them cacheable."""
PROBE_INCOME_SHARE: Final = 0.5
PROBE_SAVINGS_SHARE: Final = 0.09
"""Probes may exceed their share of the income by this share of the budget."""
FIRST_LIST_S: Final = 2.0
"""The time after its start in which a node may not have the list of a watcher yet."""
NODE_FAILURES: Final = ("restart", "crash", "partition")
WATCHER_CHANGES: Final = (*NODE_FAILURES, "reload")
"""The faults that can give a site a new watcher."""


class Visit(NamedTuple):
    node: int
    url: Url
    started_s: float
    copy_age_s: float
    """The age of the node's copy before the request, or infinity if it had none."""
    has_waited: bool


@dataclass
class Change:
    """One change of the site at its origin."""

    kind: str
    revision: int
    started_s: float
    ended_s: float = inf
    """When it was complete on all servers."""
    is_saved: bool = False
    is_rolling: bool = False
    is_site_wide: bool = False
    """Whether it changes all pages at once, and by more than a number."""
    is_numeric: bool = False
    paths: set[str] = field(default_factory=set)
    translated_paths: set[str] = field(default_factory=set)
    named: dict[str, tuple[str | None, str | None]] = field(default_factory=dict)
    """The pages whose entries in the sitemap or the feed differ, with the old and the new one."""
    deficit_s: float = 0.0
    """The most of the budget that was spent while the change was due, by the origin's log."""
    stated_s: float = 0.0
    """The longest time that the status has given while the change was due."""
    has_stated_exception: bool = False

    def affects(self, url: Url) -> bool:
        return url.path in (self.translated_paths if url.language else self.paths)


@dataclass
class Fault:
    kind: str
    node: int
    path: str
    started_s: float
    ended_s: float = inf
    noticed_s: float = inf
    """When the other nodes have taken over."""
    watched_region: int | None = None
    """The region for which a failed node has watched the site, as it will after its return."""
    affects_front: bool = False
    """Whether the node that checks the front page may be unable to store it."""


class Promise:
    """What has happened to the site, and the deadlines that follow from it."""

    def __init__(self, world: World) -> None:
        self.changes: list[Change] = []
        self.faults: list[Fault] = []
        self.writes_s: list[float] = []
        self._world = world
        self._origin = world.origin
        self._scenario = scenario = world.scenario
        page_count = len(world.origin.pages)
        if not scenario.has_sitemap:  # Any page that two clients have viewed may be checked.
            page_count += len(world.origin.unlisted)
            page_count *= 2 if scenario.has_second_host else 1
        self._sweep_cost_s = COST_MARGIN * scenario.render_s * page_count
        page_count += scenario.neighbor_count * scenario.neighbor_page_count
        self.sweep_s = scenario.turn_s * page_count
        """The time in which the server can send the checked pages of all its sites."""

    def list_faults(self, kinds: tuple[str, ...]) -> list[Fault]:
        return [fault for fault in self.faults if fault.kind in kinds]

    def record_failover(self) -> None:
        self.list_faults(NODE_FAILURES)[-1].noticed_s = self._world.loop.time()

    def forget_undone_entries(self, change: Change) -> None:
        """An entry that is restored within a minute may look the same at each probe."""
        for earlier in self.changes[:-1]:
            if earlier.ended_s < change.ended_s - MINUTE_S:
                continue
            for path, (old, new) in [*change.named.items()]:
                if earlier.named.get(path) == (new, old):
                    del earlier.named[path], change.named[path]

    # ------------------------------------------------------------- deadlines

    def find_deadline_s(self, change: Change, url: Url, node: int) -> float:
        """Return the time after which a node must not serve the old page, or else infinity."""
        if self._may_be_stored_again(change, url) or self._may_look_like_counter(change, url):
            return self._find_expiry_s(change, url, node)
        delay_s = self._find_delay_s(change, url) + self._find_wait_s(change)
        return inf if delay_s == inf else self._add_faults(change, url.path, node, delay_s)

    def find_stated_deadline_s(self, change: Change, url: Url, node: int) -> float:
        """Like `find_deadline_s`, by the time that the status has given."""
        is_detected = change.is_saved or self._shows_in_probes(change)
        if not (is_detected and 0 < change.stated_s < inf):
            return inf
        if self._may_be_stored_again(change, url):
            return self._find_expiry_s(change, url, node)
        if change.has_stated_exception and self._may_look_like_counter(change, url):
            return self._find_expiry_s(change, url, node)
        # The status does not allow for unlisted pages that are much slower, or not yet checked.
        is_estimate = "searches" in self._scenario.disruptions or not self._scenario.has_sitemap
        least_s = MINUTE_S if is_estimate else 0.0
        return self._add_faults(change, url.path, node, max(least_s, change.stated_s))

    def _find_expiry_s(self, change: Change, url: Url, node: int) -> float:
        """Return the time until which a cache without checks may serve the old page."""
        scenario = self._scenario
        has_budget = scenario.has_staleness_budget and not scenario.cache_control
        if has_budget or scenario.cache_control == "stale-while-revalidate":
            return inf
        if not self.changes_validators(change, url):
            return inf
        return self._add_faults(change, url.path, node, scenario.ttl_s + SEARCH_S)

    def changes_validators(self, change: Change, url: Url) -> bool:
        """Whether a revalidation shows a change. It trusts `ETag` and `Last-Modified`."""
        if self._scenario.validators == "date":
            return not change.kind.endswith(("menu", "price", "deployment"))
        return self._scenario.validators != "constant" or url.path in FILES

    def _may_be_stored_again(self, change: Change, url: Url) -> bool:
        """Whether a visitor may have stored the old release again, during a rolling deployment."""
        return change.is_rolling and not self.is_checked(url, change)

    def _may_look_like_counter(self, change: Change, url: Url) -> bool:
        """Whether the same number changes a second time, on a page that nothing else names."""
        if not change.is_numeric or change.is_saved:
            return False
        if self.is_checked(url) and (url.path == "/" or self._is_dated(change, url)):
            return False
        return any(
            other.is_numeric and (other.kind == "price") == (change.kind == "price")
            for other in self.changes
            if other.revision < change.revision
        )

    def _find_delay_s(self, change: Change, url: Url) -> float:
        """Return the time in the guide's table."""
        if not self._may_be_checked(url, change):
            return MINUTE_S
        if self._is_site_wide(change) or self._is_dated(change, url):
            return MINUTE_S
        is_saved = change.is_saved and not self._are_writes_constant(change)
        if not self.is_sweep_complete(change.deficit_s, is_saved=is_saved):
            return inf
        return MINUTE_S + 3 * max(0.0, self.sweep_s - SMALL_SWEEP_S)

    def _find_wait_s(self, change: Change) -> float:
        """Return the time that the detection of a change may add, or infinity if there is none."""
        waits_s = [inf]
        is_paid = change.is_saved and self._has_budget(change, SAVES_SHARE)
        if is_paid and not self._are_writes_constant(change):
            return 0.0
        if is_paid and self.is_sweep_complete(0):  # Otherwise, the writes must pause.
            waits_s.append(CONSTANT_WRITES_DELAY_S)
        if self._shows_in_probes(change):
            waits_s.append(self._find_probe_wait_s())
        return min(waits_s)

    # ----------------------------------------------------------------- pages

    def is_checked(self, url: Url, change: Change | None = None) -> bool:
        """Whether the sitemap lists a URL, and the checks have only ever requested its language."""
        is_named = change is not None and url.path in change.named
        is_listed = url.host == HOST and (is_named or url.path in self._origin.servers[0].entries)
        is_only_language = self._origin.checked_languages <= {url.language}
        return self._scenario.has_sitemap and is_listed and is_only_language

    def _may_be_checked(self, url: Url, change: Change) -> bool:
        """Whether a sweep may have to replace a copy. Otherwise, the cutoff makes it outdated."""
        if url.path in FILES or url.language not in self._origin.checked_languages:
            return False
        if not self._scenario.has_sitemap:
            return True
        return url.host == HOST and (url.path in self._origin.pages or url.path in change.named)

    def is_sweep_complete(self, deficit_s: float, *, is_saved: bool = False) -> bool:
        """Whether the budget pays for a sweep of all pages, after this much of it was spent."""
        share = SAVES_SHARE if is_saved else EVIDENCE_SHARE
        balance_s = share * self._scenario.budget_s - deficit_s
        if COST_MARGIN * self.sweep_s <= SMALL_SWEEP_S:
            return balance_s > 2 * self._sweep_cost_s
        return SWEEP_SHARE * balance_s >= self._sweep_cost_s

    def _has_budget(self, change: Change, share: float) -> bool:
        """Whether an account with this share of the budget cannot have been spent."""
        return COST_MARGIN * change.deficit_s < share * self._scenario.budget_s

    def _is_site_wide(self, change: Change) -> bool:
        """Whether a change of all pages can be recognized as one."""
        scenario = self._scenario
        # The sample needs pages that were fetched since the previous change of all pages.
        is_repeated = any(
            0 < change.ended_s - other.ended_s < SMALL_SWEEP_S
            for other in self.changes
            if len(other.paths) >= SITE_WIDE_PAGES
        )
        # The sample needs no account, but a sweep must find the first page unless a probe does.
        share = 1.0 if "/" in change.paths else EVIDENCE_SHARE
        is_comparable = scenario.has_sitemap and scenario.noise != "large teasers"
        return (
            change.is_site_wide
            and not (change.is_rolling or is_repeated)
            and is_comparable
            and scenario.page_count >= SITE_WIDE_PAGES
            and SITE_WIDE_PAGES * scenario.turn_s * (1 + scenario.neighbor_count) <= SMALL_SWEEP_S
            and self._has_budget(change, share)
        )

    def _is_dated(self, change: Change, url: Url) -> bool:
        """Whether the sitemap shows a page's change, and has no new dates for most other pages."""
        if url.path not in change.named or not self._scenario.has_sitemap:
            return False
        is_redated = any(
            2 * len(other.named) > self._scenario.page_count
            for other in self.changes
            if other.started_s - MINUTE_S < change.ended_s < other.ended_s + MINUTE_S
        )
        is_forgotten = any(  # A new watcher has no earlier sitemap to compare with.
            change.started_s <= fault.ended_s and fault.started_s < change.ended_s + MINUTE_S
            for fault in self.list_faults(WATCHER_CHANGES)
        )
        return self._shows_in_sitemap(change) and not (is_redated or is_forgotten)

    # ------------------------------------------------------------- detection

    def _shows_in_sitemap(self, change: Change) -> bool:
        # The files of an index are read in turn, unless they have dates.
        is_read = self._scenario.sitemap != "index" or self._scenario.lastmod != "missing"
        return bool(change.named) and is_read

    def _shows_in_probes(self, change: Change) -> bool:
        scenario = self._scenario
        if self._shows_in_sitemap(change):
            return True
        if any(fault.affects_front and self._overlaps(fault, change) for fault in self.faults):
            return False
        if "posts" in scenario.disruptions and scenario.noise:
            return False  # Each probe finds no copy, and other bytes.
        if change.kind == "rebuild":
            is_static = not scenario.noise or (
                scenario.has_sitemap and scenario.lastmod != "regenerated"
            )
            return scenario.validators == "true" and is_static
        paths = (change.translated_paths if each else change.paths for each in self._languages)
        return all("/" in each for each in paths) and scenario.noise != "large teasers"

    @property
    def _languages(self) -> set[str]:
        return self._origin.checked_languages or {""}

    def _are_writes_constant(self, change: Change) -> bool:
        index = bisect(self.writes_s, change.ended_s + MINUTE_S) - 1
        last_s = self.writes_s[index]
        while index and self.writes_s[index] - self.writes_s[index - 1] <= WRITE_PAUSE_S:
            index -= 1
            if last_s - self.writes_s[index] > CONSTANT_WRITES_S:
                return True
        return False

    def _find_probe_wait_s(self) -> float:
        """Return the time between probes, if these are so slow that they have used their savings."""
        scenario = self._scenario
        request_count = scenario.file_count + (scenario.sitemap == "index") + 1
        income = PROBE_INCOME_SHARE * scenario.budget_share
        interval_s = request_count * scenario.render_s / income
        spent_s = max(load.total_s for load in self._origin.loads.values())
        has_savings = spent_s < PROBE_SAVINGS_SHARE * scenario.budget_s
        return 0.0 if has_savings or interval_s < SMALL_SWEEP_S else interval_s

    # ---------------------------------------------------------------- faults

    @property
    def _first_probe_s(self) -> float:
        """The time in which a new watcher reads the sitemap, in turns with all other checks."""
        scenario = self._scenario
        request_count = scenario.file_count + 3  # With `robots.txt`, the index and the front page.
        return 2 * request_count * scenario.turn_s * (1 + scenario.neighbor_count)

    def may_be_reading_sitemap(self, at_s: float) -> bool:
        """Whether a new watcher may not have read all files of the sitemap yet."""
        for fault in self.list_faults(WATCHER_CHANGES):
            until_s = fault.ended_s + max(FIRST_LIST_S, self._first_probe_s)
            for failure in self.list_faults(("failing file",)):
                if failure.started_s < until_s and failure.ended_s > fault.started_s:
                    until_s = max(until_s, failure.ended_s + MINUTE_S)
            if fault.started_s <= at_s < until_s:
                return True
        return False

    @staticmethod
    def _overlaps(fault: Fault, change: Change) -> bool:
        """Whether a fault or the recovery from it falls into a change or its minute."""
        recovered_s = 2 * fault.ended_s - fault.started_s + MINUTE_S
        return fault.started_s < change.ended_s + MINUTE_S and change.started_s < recovered_s

    def _add_faults(self, change: Change, path: str, node: int, delay_s: float) -> float:
        """Count the delay from the end of each fault that affects a page on a node."""
        since_s = change.ended_s
        failing_since_s = recovered_s = -inf
        for fault in self.faults:
            if fault.started_s > since_s + delay_s:
                break
            if fault.kind == "reload":
                since_s = max(since_s, fault.ended_s + self._first_probe_s)
            elif fault.kind in NODE_FAILURES:
                is_own = fault.node == node or (change.is_saved and fault.kind == "partition")
                resumed_s = fault.ended_s if is_own else min(fault.noticed_s, fault.ended_s)
                since_s = max(since_s, resumed_s)
                is_watcher = fault.watched_region == self._scenario.find_region(node)
                if is_watcher and fault.ended_s < since_s + delay_s:  # Its sweep starts again.
                    since_s = max(since_s, fault.ended_s)
            elif self._delays(fault, change, path, node):
                # Retries back off, and a fault before the next retry continues the previous one.
                if fault.started_s > recovered_s + MINUTE_S / 2:
                    failing_since_s = fault.started_s
                recovered_s = 2 * fault.ended_s - failing_since_s
                since_s = max(since_s, recovered_s)
        return since_s + delay_s

    def _delays(self, fault: Fault, change: Change, path: str, node: int) -> bool:
        if fault.kind == "failing file":
            files = {f"/part-{self._origin.find_file(each)}.xml" for each in change.named}
            return fault.path in files and not change.is_saved
        is_own_disk = fault.kind == "frozen disk" and fault.node == node
        return fault.kind in ("outage", "ban") or fault.path == path or is_own_disk
