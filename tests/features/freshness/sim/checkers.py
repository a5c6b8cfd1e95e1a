"""The promise of docs/guides/caching/background-checks.md, as five checkers.

They see the origin's true pages, its request log, what visitors get, and the status. The numbers
here are those of the guide, and none is imported from the product.

1. `deadline`: no healthy node serves an older copy once a visible change's bound has passed.
2. `ttl`: any other change reaches visitors with the second view after the TTL.
3. `noise`: like 1, in a run with noise or disruptive clients. They are no term of the bound.
4. `origin`: the pace and the budget hold, and checks cause no visitor an error.
5. `status`: the status gives a time that holds, and a reason if that exceeds a minute.
"""

from __future__ import annotations

import asyncio
import contextlib
from bisect import bisect
from collections import Counter
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from tests.features.freshness.sim.origin import BASE, FILES, SEARCH_S
from tests.features.freshness.sim.scenario import DAY_S, ORIGIN_PERCENT, REQUESTS_PER_S
from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.features.freshness.sim.node import Node
    from tests.features.freshness.sim.origin import Response
    from tests.features.freshness.sim.world import World

MINUTE_S: Final = 60.0
SMALL_SWEEP_S: Final = 20.0
"""A site whose sweep takes longer gets twice the excess in addition to the minute."""
COMPLETE_SWEEP_S: Final = 100.0
"""Beyond this origin time, a sweep may end early."""
SITE_WIDE_PAGES: Final = 12
"""The pages that a site needs for a change of all pages to be recognized."""
CONSTANT_WRITES_S: Final = 300.0
WRITE_PAUSE_S: Final = 120.0
CONSTANT_WRITES_DELAY_S: Final = 600.0
OBSTACLE_S: Final = 120.0 - SMALL_SWEEP_S
"""The time until the pages are fetched, after the application has made them cacheable."""
PROBE_SHARE: Final = 0.025
PROBE_SAVINGS_S: Final = 400.0
"""Probes may exceed their share of a worker by this much origin time."""
BUDGET_SHARE: Final = ORIGIN_PERCENT / 100
CLIENT_SHARE: Final = 0.4
_REVALIDATION_S: Final = 2 * SEARCH_S
"""Views within this time of the first one after the TTL count as concurrent with it."""
_STATUS_INTERVAL_S: Final = 10.0
_PACE_REQUESTS: Final = 2 * REQUESTS_PER_S
_NODE_FAILURES: Final = ("restart", "crash", "partition")
_STORAGE_FAULTS: Final = ("full cache", "frozen disk")


class Violation(NamedTuple):
    checker: str
    text: str


class Visit(NamedTuple):
    node: int
    path: str
    started_s: float
    is_crawler: bool = False
    is_alone: bool = True
    """Whether fewer than two other clients were waiting on its node."""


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
    paths: set[str] = field(default_factory=set)
    named: dict[str, tuple[str | None, str | None]] = field(default_factory=dict)
    """The pages whose entries in the sitemap or the feed differ, with the old and the new one."""
    stated_s: float = 0.0
    """The longest time that the status has given while the change was due."""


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


class Checkers:
    def __init__(self, world: World) -> None:
        self.violations: list[Violation] = []
        self.counts = Counter[str]()
        """What was asserted, which shows that a run can fail."""
        self._world = world
        self._scenario = world.scenario
        self._changes: list[Change] = []
        self._faults: list[Fault] = []
        self._writes_s: list[float] = []
        self._log_entries_s: list[float] = []
        self._audits: list[asyncio.Task[None]] = []
        self._first_late_views_s: dict[tuple[int, str, int], float] = {}

    @property
    def _now_s(self) -> float:
        return self._world.loop.time()

    def fail(self, checker: str, text: str) -> None:
        if checker not in (each.checker for each in self.violations):
            self._world.note(f"VIOLATION of `{checker}`: {text}")
            self.violations.append(Violation(checker, text))

    # ------------------------------------------------------------- recording

    def begin_change(self, change: Change, paths: list[str]) -> None:
        self._changes.append(change)
        shown = paths[0] if len(paths) == 1 else f"{len(paths)} paths from {paths[0]}"
        way = "saved" if change.is_saved else "direct"
        self._world.note(f"change {change.revision}: {change.kind} of {shown}, {way}")

    def end_change(self, change: Change) -> None:
        change.ended_s = self._now_s
        self._world.note(
            f"change {change.revision} is complete; {len(change.named)} entries differ"
        )
        self._forget_undone_entries(change)
        self._audits.append(self._world.spawn(self._audit(change)))

    def _forget_undone_entries(self, change: Change) -> None:
        """An entry that is restored within a minute may look the same at each probe."""
        for earlier in self._changes[:-1]:
            if earlier.ended_s < change.ended_s - MINUTE_S:
                continue
            for path, (old, new) in [*change.named.items()]:
                if earlier.named.get(path) == (new, old):
                    del earlier.named[path], change.named[path]

    @contextlib.contextmanager
    def record_fault(self, kind: str, node: int, path: str) -> Iterator[None]:
        fault = Fault(kind, node, path, self._now_s)
        if kind in _STORAGE_FAULTS:
            owner = self._world.nodes[node].find_site_owner(f"{BASE}/".encode())
            fault.affects_front = owner is None
        if kind in _NODE_FAILURES and self._world.nodes[node].read_status() is not None:
            fault.watched_region = self._scenario.find_region(node)
        self._faults.append(fault)
        self._world.note(f"fault: {kind} {node or path}")
        yield
        fault.ended_s = self._now_s
        self._world.note(f"end of the fault: {kind}")

    def record_failover(self) -> None:
        self._list_faults(_NODE_FAILURES)[-1].noticed_s = self._now_s

    def record_write(self) -> None:
        self._writes_s.append(self._now_s)

    def record_log_entry(self) -> None:
        self._log_entries_s.append(self._now_s)

    # ------------------------------------------------------------- the bound

    def _find_deadline_s(
        self, change: Change, path: str, node: int, *, is_alone: bool = True
    ) -> float:
        """Return the time after which a node must not serve the old page, or else infinity."""
        if change.is_rolling and not self._is_listed(path, change):
            return inf
        sweep_s = self._scenario.turn_s * self._count_pages()
        delay_s = MINUTE_S + 2 * max(0.0, sweep_s - SMALL_SWEEP_S)
        if is_alone and self._is_site_wide(change):
            delay_s = MINUTE_S
        elif self._count_pages() * self._scenario.render_s > COMPLETE_SWEEP_S:
            may_be_checked = self._is_listed(path, change) or not self._scenario.has_sitemap
            if may_be_checked and (path not in change.named or len(change.named) > 1):
                return inf
            delay_s = MINUTE_S
        deadlines_s = []
        if change.is_saved:
            wait_s = CONSTANT_WRITES_DELAY_S if self._are_writes_constant(change) else 0
            deadlines_s.append(self._add_faults(change, path, node, delay_s + wait_s))
        if self._shows_in_probes(change):
            deadlines_s.append(
                self._add_faults(change, path, node, delay_s + self._find_probe_wait_s())
            )
        return min(deadlines_s, default=inf)

    def _count_pages(self) -> int:
        origin = self._world.origin
        return len(origin.pages) + (0 if self._scenario.has_sitemap else len(origin.unlisted))

    def _is_listed(self, path: str, change: Change) -> bool:
        is_named = path in self._world.origin.servers[0].entries or path in change.named
        return is_named and self._scenario.has_sitemap

    def _is_site_wide(self, change: Change) -> bool:
        """Whether the minute applies to a change at any size."""
        scenario = self._scenario
        is_comparable = scenario.has_sitemap and scenario.noise != "large teasers"
        is_large = scenario.page_count >= SITE_WIDE_PAGES
        return change.is_site_wide and not change.is_rolling and is_comparable and is_large

    def _shows_in_probes(self, change: Change) -> bool:
        scenario = self._scenario
        # The files of an index are read in turn, unless they have dates.
        if change.named and (scenario.sitemap != "index" or scenario.lastmod != "missing"):
            return True
        if any(fault.affects_front and self._overlaps(fault, change) for fault in self._faults):
            return False
        if "posts" in scenario.disruptions and scenario.noise:
            return False  # Each probe finds no copy, and other bytes.
        if change.kind == "rebuild":
            is_static = not scenario.noise or (
                scenario.has_sitemap and scenario.lastmod != "regenerated"
            )
            return scenario.validators == "true" and is_static
        return "/" in change.paths and scenario.noise != "large teasers"

    def _are_writes_constant(self, change: Change) -> bool:
        index = bisect(self._writes_s, change.ended_s + MINUTE_S) - 1
        last_s = self._writes_s[index]
        while index and self._writes_s[index] - self._writes_s[index - 1] <= WRITE_PAUSE_S:
            index -= 1
            if last_s - self._writes_s[index] > CONSTANT_WRITES_S:
                return True
        return False

    def _find_probe_wait_s(self) -> float:
        """Return the time between probes, if these are so slow that they have used their savings."""
        file_count = self._scenario.file_count + (self._scenario.sitemap == "index")
        probe_s = (file_count + 1) * self._scenario.render_s
        spent_s = sum(each.duration_s for each in self._world.origin.checks[:50_000])
        has_savings = spent_s < PROBE_SAVINGS_S or probe_s / PROBE_SHARE < SMALL_SWEEP_S
        return 0.0 if has_savings else probe_s / PROBE_SHARE

    def _list_faults(self, kinds: tuple[str, ...]) -> list[Fault]:
        return [fault for fault in self._faults if fault.kind in kinds]

    @staticmethod
    def _overlaps(fault: Fault, change: Change) -> bool:
        """Whether a fault or the recovery from it falls into a change or its minute."""
        recovered_s = 2 * fault.ended_s - fault.started_s + MINUTE_S
        return fault.started_s < change.ended_s + MINUTE_S and change.started_s < recovered_s

    def _add_faults(self, change: Change, path: str, node: int, delay_s: float) -> float:
        """Count the delay from the end of each fault that affects a page on a node."""
        since_s = change.ended_s
        failing_since_s = recovered_s = -inf
        for fault in self._faults:
            if fault.started_s > since_s + delay_s:
                break
            if fault.kind == "reload":
                since_s = max(since_s, fault.ended_s)
            elif fault.kind in _NODE_FAILURES:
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
            files = {f"/part-{self._world.origin.find_file(each)}.xml" for each in change.named}
            return fault.path in files and not change.is_saved
        is_own_disk = fault.kind == "frozen disk" and fault.node == node
        return fault.kind in ("outage", "ban") or fault.path == path or is_own_disk

    # ---------------------------------------------------------- checkers 1-3

    async def _audit(self, change: Change) -> None:
        """View each old copy at its deadline. A view can cause a check, so none comes earlier."""
        self._read_status(change)
        await asyncio.sleep(MINUTE_S / 2)
        while old := self._list_old_copies(change):
            self._read_status(change)
            deadlines_s = [self._find_deadline_s(change, path, node.number) for node, path in old]
            due = [each for each, at_s in zip(old, deadlines_s, strict=True) if at_s < self._now_s]
            for node, path in due:
                await self._world.view(node, path, 60)
            later_s = [at_s for at_s in deadlines_s if self._now_s <= at_s < inf]
            if not later_s and all(fault.ended_s < inf for fault in self._faults):
                break
            wait_s = min(later_s, default=inf) - self._now_s
            await asyncio.sleep(min(wait_s + 0.001, _STATUS_INTERVAL_S))
        is_promised = any(self._find_deadline_s(change, path, 1) < inf for path in change.paths)
        self.counts["changes with a deadline" if is_promised else "other changes"] += 1
        if old and self._scenario.ttl_s <= MINUTE_S:
            await asyncio.sleep(self._scenario.ttl_s)
            for _ in range(2):
                await self._world.view(*old[0], 61)
                await asyncio.sleep(_REVALIDATION_S + 1)

    def _list_old_copies(self, change: Change) -> list[tuple[Node, str]]:
        return [
            (node, path)
            for path in sorted(change.paths)
            for node in self._world.nodes.values()
            if (stored := node.slab.objects.get((BASE + path).encode())) is not None
            and stored.response.revision < change.revision
        ]

    def check_view(self, visit: Visit, response: Response) -> None:
        """Check what a client has got."""
        self.counts["views"] += 1
        if response.status == 403:
            self.fail("origin", f"a visitor of {visit.path} is refused because of the checks")
        if response.status not in (200, 302, 404) or not self._world.nodes[visit.node].is_running:
            return
        if self._is_origin_failing(visit.path, visit.started_s):
            return
        for change in self._changes:
            if change.revision > response.revision and visit.path in change.paths:
                self._check_old_copy(change, visit)

    def _is_origin_failing(self, path: str, since_s: float) -> bool:
        """Whether a client gets an old copy instead of an error."""
        return any(
            (fault.kind == "outage" or fault.path == path)
            and since_s <= fault.ended_s + SEARCH_S * 10
            for fault in self._faults
        )

    def _check_old_copy(self, change: Change, visit: Visit) -> None:
        scenario, (node, path, at_s, is_crawler, is_alone) = self._scenario, visit
        text = f"node {node} serves {path} without change {change.revision} after "
        text += f"{at_s - change.ended_s:.1f} s"
        is_listed = scenario.has_sitemap and path in self._world.origin.servers[0].entries
        has_true_validators = scenario.validators != "constant" or path in FILES
        if is_listed or not is_crawler:  # A crawler gets an unlisted page once more.
            deadline_s = self._find_deadline_s(change, path, node, is_alone=is_alone)
            if at_s > deadline_s:
                is_noisy = scenario.noise or scenario.disruptions
                self.fail("noise" if is_noisy else "deadline", text)
                if at_s > change.ended_s + change.stated_s and not self._faults:
                    self.fail("status", f"{text}, but the status gave {change.stated_s} s")
        if at_s > change.ended_s + scenario.ttl_s + SEARCH_S and has_true_validators:
            first_s = self._first_late_views_s.setdefault((node, path, change.revision), at_s)
            self.counts["views after the TTL"] += 1
            if at_s > first_s + _REVALIDATION_S and not self._list_faults(("frozen disk",)):
                self.fail("ttl", f"{text}, for the second time after the TTL")

    def check_all_cached(self) -> None:
        """Check that the pages were fetched soon after they became cacheable."""
        nodes = self._world.nodes.values()
        for path in self._world.origin.servers[0].entries:
            if path != "/" and not any((BASE + path).encode() in n.slab.objects for n in nodes):
                self.fail("deadline", f"{path} is still not cached")

    # ------------------------------------------------------------- checker 4

    def _check_origin(self) -> None:
        origin, scenario = self._world.origin, self._scenario
        has_failed = bool(self._list_faults(_NODE_FAILURES))
        elapsed_s = self._now_s - START_S
        budget_s = BUDGET_SHARE * (DAY_S + elapsed_s) + CLIENT_SHARE * origin.client_time_s
        for region in range(scenario.region_count):
            checks = [each for each in origin.checks if each.region == region]
            if (spent_s := sum(each.duration_s for each in checks)) > budget_s:
                self.fail("origin", f"checks took {spent_s:.0f} s of a budget of {budget_s:.0f} s")
            # Each side of a partition has a watcher.
            allowed_s = _PACE_REQUESTS / REQUESTS_PER_S / (2 if has_failed else 1) - 0.2
            for first, last in zip(checks, checks[_PACE_REQUESTS:], strict=False):
                if last.started_s - first.started_s < allowed_s:
                    self.fail(
                        "origin", f"checks exceed the pace at {first.started_s - START_S:.1f}"
                    )
                    break
        self.counts["checks"] += len(origin.checks)

    def check_quiet_site(self) -> None:
        """Check the cost and the status of a site that has not been changed yet."""
        scenario = self._scenario
        if scenario.disruptions or scenario.has_obstacle:
            return
        entry_count = len(self._log_entries_s)
        is_frequent = entry_count > 1 + (self._now_s - START_S) / MINUTE_S
        if is_frequent and scenario.noise in ("", "nonce", "clock"):
            self.fail("noise", f"an idle site has caused {entry_count} log entries")
        if scenario.noise in ("", "nonce", "clock", "time version"):
            # Each node may need one difference to learn a region, and the sitemap reader one.
            allowed_count = scenario.node_count + (1 if scenario.lastmod == "regenerated" else 0)
            for node in self._world.nodes.values():
                status = node.read_status()
                if status is not None and status["change_count"] > allowed_count:
                    self.fail("status", f"it reports {status['change_count']} changes without any")

    # ------------------------------------------------------------- checker 5

    def _read_status(self, change: Change) -> None:
        for node in self._world.nodes.values():
            if (status := node.read_status()) is None:
                continue
            delay_s = inf if status["delay_s"] is None else status["delay_s"]
            change.stated_s = max(change.stated_s, delay_s)
            if delay_s > MINUTE_S and not status["delay_reason"]:
                self.fail("status", f"it gives {delay_s} s without a reason")
            if delay_s > MINUTE_S and self._is_easy():
                self.fail("status", f"it gives {delay_s} s, because {status['delay_reason']}")
            if delay_s <= MINUTE_S and self._is_origin_long_down():
                self.fail("status", f"it gives {delay_s} s during an outage")

    def _is_easy(self) -> bool:
        """Whether nothing in the run is a reason for more than a minute."""
        scenario = self._scenario
        is_small = scenario.turn_s * self._count_pages() <= 0.9 * SMALL_SWEEP_S
        is_undisturbed = not (self._faults or scenario.disruptions or scenario.write_interval_s)
        is_short = self._now_s - START_S < CONSTANT_WRITES_S
        return is_small and is_undisturbed and is_short and not scenario.has_obstacle

    def _is_origin_long_down(self) -> bool:
        return any(
            fault.started_s + 1.5 * MINUTE_S < self._now_s < fault.ended_s
            for fault in self._list_faults(("outage", "ban"))
        )

    async def finish(self) -> None:
        """Wait for all deadlines, and check the origin's log."""
        await asyncio.gather(*self._audits)
        self._check_origin()
