"""Holds a run to the promise. The checkers see only what an operator could see.

That is the origin's true pages and its log, the cached copies, what visitors get, and the status.

1. `deadline`: no healthy node serves an old copy after the deadline of `promise`.
2. `noise`: like 1, in a run with noise or disruptive clients. They must not extend the deadline.
3. `ttl`: no view is older than the origin's TTL allows. If a rule has supplied the TTL, or the
   origin allows stale responses, any change reaches visitors with the second view after it.
4. `hits`: the listed pages are cached, and nothing but a change makes their visitors wait.
5. `origin`: the pace and the budget hold, and checks cause no visitor an error.
6. `status`: no view is older than the status has said, and its other values are true.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from tests.features.freshness.sim.origin import (
    FILES,
    HOST,
    SEARCH_S,
    SECOND_HOST,
    TRANSLATION,
    Url,
)
from tests.features.freshness.sim.origin_checker import OriginChecker
from tests.features.freshness.sim.promise import (
    CONSTANT_WRITES_S,
    MINUTE_S,
    NODE_FAILURES,
    SMALL_SWEEP_S,
    Fault,
    Promise,
)
from tests.features.freshness.sim.scenario import HOUR_S
from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from collections.abc import Iterator

    from neuro.features.freshness.status import SiteChecks
    from tests.features.freshness.sim.node import Node
    from tests.features.freshness.sim.origin import Response
    from tests.features.freshness.sim.promise import Change, Visit
    from tests.features.freshness.sim.world import World

_REVALIDATION_S: Final = 2 * SEARCH_S
"""Views within this time of the first one after the TTL count as concurrent with it."""
_STATUS_INTERVAL_S: Final = 10.0
_STORAGE_FAULTS: Final = ("full cache", "frozen disk")
_IGNORED_NOISES: Final = ("", "nonce", "clock")
"""The kinds of noise that never count as a change."""
_CHECKED_AGE_S_MAX: Final = 10 * HOUR_S
"""The age up to which a checked page is served after its TTL."""
_PAIR_GAP_S_MAX: Final = 5.0
"""The time within which a page must be rendered again to show that a region always differs."""
_FINAL_VIEWS_MAX: Final = 12
_AUDITOR: Final = 60


class Violation(NamedTuple):
    checker: str
    text: str


class Checkers:
    def __init__(self, world: World) -> None:
        self.violations: list[Violation] = []
        self.counts = Counter[str]()
        """What was asserted, which shows that a run can fail."""
        self.promise = Promise(world)
        self.origin = OriginChecker(world, self.promise, partial(self.fail, "origin"))
        self._world = world
        self._scenario = world.scenario
        self._log_entry_count = 0
        self._audits: list[asyncio.Task[None]] = []
        self._first_late_views_s: dict[tuple[int, Url, int], float] = {}
        self._regions_with_changes: set[int] = set()

    @property
    def _now_s(self) -> float:
        return self._world.loop.time()

    def fail(self, checker: str, text: str) -> None:
        if checker not in (each.checker for each in self.violations):
            self._world.note(f"VIOLATION of `{checker}`: {text}")
            self.violations.append(Violation(checker, text))

    # ------------------------------------------------------------- recording

    def begin_change(self, change: Change, paths: list[str]) -> None:
        self.promise.changes.append(change)
        shown = paths[0] if len(paths) == 1 else f"{len(paths)} paths from {paths[0]}"
        way = "saved" if change.is_saved else "direct"
        self._world.note(f"change {change.revision}: {change.kind} of {shown}, {way}")

    def end_change(self, change: Change) -> None:
        change.ended_s = self._now_s
        self._world.note(
            f"change {change.revision} is complete; {len(change.named)} entries differ"
        )
        self.promise.forget_undone_entries(change)
        self._audits.append(self._world.spawn(self._audit(change)))

    @contextlib.contextmanager
    def record_fault(self, kind: str, node: int, path: str) -> Iterator[None]:
        fault = Fault(kind, node, path, self._now_s)
        if kind in _STORAGE_FAULTS:
            fault.affects_front = self._world.nodes[node].find_site_owner(Url("/").key) is None
        if kind in NODE_FAILURES and self._world.nodes[node].read_status() is not None:
            fault.watched_region = self._scenario.find_region(node)
        self.promise.faults.append(fault)
        self._world.note(f"fault: {kind} {node or path}")
        cached = self._list_cached() if kind in ("outage", "ban") else []
        yield
        fault.ended_s = self._now_s
        self._world.note(f"end of the fault: {kind}")
        self._check_kept(cached, kind)

    def record_log_entry(self) -> None:
        self._log_entry_count += 1

    # ------------------------------------------- `deadline`, `noise` and `ttl`

    async def _audit(self, change: Change) -> None:
        """View each old copy at its deadline. A view can cause a check, so none comes earlier."""
        self._read_status(change)
        await asyncio.sleep(MINUTE_S / 2)
        while old := self._list_old_copies(change):
            self._read_status(change)
            deadlines_s = [self._find_first_deadline_s(change, *each) for each in old]
            now_s = self._now_s
            due = [each for each, at_s in zip(old, deadlines_s, strict=True) if at_s < now_s]
            for node, url in due:
                await self._world.view(node, url, _AUDITOR)
            later_s = [at_s for at_s in deadlines_s if now_s <= at_s < inf]
            if not later_s and all(fault.ended_s < inf for fault in self.promise.faults):
                break
            wait_s = max(0.0, min(later_s, default=inf) - self._now_s)
            await asyncio.sleep(min(wait_s + 0.001, _STATUS_INTERVAL_S))
        self._count_change(change)
        if old and self._scenario.ttl_s <= MINUTE_S:
            await asyncio.sleep(self._scenario.ttl_s)
            for _ in range(2):
                await self._world.view(*old[0], _AUDITOR + 1)
                await asyncio.sleep(_REVALIDATION_S + 1)

    def _find_first_deadline_s(self, change: Change, node: Node, url: Url) -> float:
        return min(
            self.promise.find_deadline_s(change, url, node.number),
            self.promise.find_stated_deadline_s(change, url, node.number),
        )

    def _count_change(self, change: Change) -> None:
        node = self._world.nodes[1]
        urls = self._list_urls(change)
        has_deadline = any(self._find_first_deadline_s(change, node, url) < inf for url in urls)
        self.counts["changes with a deadline" if has_deadline else "other changes"] += 1

    def _list_urls(self, change: Change) -> list[Url]:
        hosts = (HOST, SECOND_HOST) if self._scenario.has_second_host else (HOST,)
        return [
            Url(path, host, language)
            for language, paths in (("", change.paths), (TRANSLATION, change.translated_paths))
            for path in sorted(paths)
            for host in hosts
        ]

    def _list_old_copies(self, change: Change) -> list[tuple[Node, Url]]:
        return [
            (node, url)
            for url in self._list_urls(change)
            for node in self._world.nodes.values()
            if (stored := node.engine.find_copy(url)) is not None
            and stored.response.revision < change.revision
        ]

    def check_view(self, visit: Visit, response: Response) -> None:
        """Check what a client has got."""
        self.counts["views"] += 1
        if response.status == 403:
            self.fail("origin", f"a visitor of {visit.url} is refused because of the checks")
        if response.status not in (200, 302, 404) or not self._world.nodes[visit.node].is_running:
            return
        if self._is_origin_failing(visit.url.path, visit.started_s):
            return
        for change in self.promise.changes:
            if change.revision > response.revision and change.affects(visit.url):
                self._check_old_copy(change, visit)
        if self._must_be_hit(visit):
            self.counts["views that must not wait"] += 1
            if visit.has_waited:
                self.fail("hits", f"a visitor of the unchanged {visit.url} waits on {visit.node}")

    def _is_origin_failing(self, path: str, since_s: float) -> bool:
        """Whether a client gets an old copy instead of an error."""
        return any(
            (fault.kind == "outage" or fault.path == path)
            and since_s <= fault.ended_s + SEARCH_S * 10
            for fault in self.promise.faults
        )

    def _check_old_copy(self, change: Change, visit: Visit) -> None:
        scenario, promise, (node, url, at_s, *_) = self._scenario, self.promise, visit
        text = f"node {node} serves {url} without change {change.revision} after "
        text += f"{at_s - change.ended_s:.1f} s"
        self.counts["old views"] += 1
        is_late = at_s > promise.find_deadline_s(change, url, node)
        is_later_than_stated = at_s > promise.find_stated_deadline_s(change, url, node)
        if is_late:
            self.fail("noise" if scenario.noise or scenario.disruptions else "deadline", text)
        if is_later_than_stated:
            self.fail("status", f"{text}, but the status gave {change.stated_s} s")
        is_after_ttl = at_s > change.ended_s + scenario.ttl_s + SEARCH_S
        can_store = not any(fault.node == node for fault in promise.list_faults(("frozen disk",)))
        if is_after_ttl and can_store and promise.changes_validators(change, url):
            self.counts["views after the TTL"] += 1
            if scenario.cache_control == "max-age":
                self.fail("ttl", f"{text}, after the origin's TTL")
            elif not self._is_first(change, visit):
                self.fail("ttl", f"{text}, for the second time after the TTL")

    def _is_first(self, change: Change, visit: Visit) -> bool:
        """Record a late view, and return whether it may be the one that causes the revalidation."""
        key = visit.node, visit.url, change.revision
        first_s = self._first_late_views_s.setdefault(key, visit.started_s)
        return visit.started_s <= first_s + _REVALIDATION_S

    # ---------------------------------------------------------------- `hits`

    def _must_be_hit(self, visit: Visit) -> bool:
        """Whether a node had a copy, and no reason to let the visitor wait."""
        scenario, promise, url = self._scenario, self.promise, visit.url
        if visit.copy_age_s == inf or scenario.noise not in _IGNORED_NOISES:
            return False
        is_fresh = visit.copy_age_s < scenario.ttl_s
        if url.path in FILES:
            has_cutoff = promise.changes or promise.writes_s or promise.list_faults(("ban",))
            return is_fresh and not (has_cutoff or self._may_differ)
        is_changed = any(self._may_make_outdated(change, url) for change in promise.changes)
        if is_changed or scenario.lastmod == "regenerated" or not promise.is_checked(url):
            return False
        if promise.may_be_reading_sitemap(visit.started_s):
            return False
        if scenario.has_translations and url not in self._world.origin.checked_urls:
            return False  # Until its first check, a visitor's variant may count as the checked one.
        if promise.list_faults(("ban",)):  # The site may have become private.
            return False
        if is_fresh or scenario.cache_control == "max-age":
            return is_fresh
        return visit.copy_age_s < _CHECKED_AGE_S_MAX and not promise.faults

    @staticmethod
    def _may_make_outdated(change: Change, url: Url) -> bool:
        """Whether a change concerns a listed page, all pages, or a page that redirects to it."""
        is_target = change.kind == "redirect" and url.path == "/"
        is_named = url.path in change.named or change.affects(url) or is_target
        return is_named or change.ended_s == inf or len(change.paths) > 2

    @property
    def _may_differ(self) -> bool:
        """Whether the checks may see a difference although no editor has changed the site."""
        scenario = self._scenario
        return bool(scenario.noise or scenario.has_obstacle or scenario.lastmod == "regenerated")

    def _list_cached(self, region: int | None = None) -> list[str]:
        """Return the listed pages of which a region, or any node, has a copy in any language."""
        nodes = [
            node
            for node in self._world.nodes.values()
            if region in (None, self._scenario.find_region(node.number))
        ]
        urls = (Url(path, HOST, each) for path in self._list_listed() for each in ("", TRANSLATION))
        cached = (url.path for url in urls if any(node.engine.find_copy(url) for node in nodes))
        return [*dict.fromkeys(cached)]

    def _list_listed(self) -> list[str]:
        """Return the public pages of the sitemap, except one that clients keep invalidating."""
        server = self._world.origin.servers[0]
        return [
            path
            for path in (server.entries if self._scenario.has_sitemap else ())
            if server.contents[path].status == 200
            and not (path == "/" and "posts" in self._scenario.disruptions)
        ]

    def _check_kept(self, cached: list[str], kind: str) -> None:
        """Check that an origin that fails or bans the checks has not emptied the cache."""
        lost = set(cached) - set(self._list_cached()) if cached else set()
        for change in self.promise.changes:
            lost -= change.paths | change.translated_paths
        if lost and not self.promise.list_faults(NODE_FAILURES + _STORAGE_FAULTS):
            self.fail("hits", f"{min(lost)} has left the cache during the {kind}")

    def check_all_cached(self) -> None:
        """Check that each region has fetched the listed pages."""
        for region in range(self._scenario.region_count):
            if missing := set(self._list_listed()) - set(self._list_cached(region)):
                self.fail("hits", f"region {region} still has no copy of {min(missing)}")

    async def _check_settled(self) -> None:
        """Check that the cache is warm again, once the checks have had time for everything."""
        promise = self.promise
        recovery_s = sum(2 * (fault.ended_s - fault.started_s) for fault in promise.faults)
        await asyncio.sleep(2 * MINUTE_S + 2 * promise.sweep_s + recovery_s)
        deficit_s = max(load.deficit_max_s for load in self._world.origin.loads.values())
        if promise.list_faults(_STORAGE_FAULTS) or not promise.is_sweep_complete(deficit_s):
            return
        self.check_all_cached()
        self.counts["settled runs"] += 1
        nodes = [*self._world.nodes.values()]
        for number, path in enumerate([*self._list_listed()[:_FINAL_VIEWS_MAX], *FILES]):
            await self._world.view(nodes[number % len(nodes)], Url(path), _AUDITOR)

    def check_quiet_site(self) -> None:
        """Check the cost and the status of a site that has not been changed yet."""
        scenario = self._scenario
        if scenario.disruptions or scenario.has_obstacle:
            return
        is_frequent = self._log_entry_count > 1 + (self._now_s - START_S) / MINUTE_S
        if is_frequent and scenario.noise in _IGNORED_NOISES:
            self.fail("noise", f"an idle site has caused {self._log_entry_count} log entries")
        if not (self._may_differ or self.promise.writes_s):
            self.origin.check_quiet_site()
        # A second rendering is due after 1 s, and may wait for two turns of every site.
        pair_gap_s = 1 + 2 * scenario.turn_s * (1 + scenario.neighbor_count)
        is_learnable = not scenario.noise or pair_gap_s < _PAIR_GAP_S_MAX
        if is_learnable and scenario.noise in (*_IGNORED_NOISES, "time version"):
            # Each node may need one difference to learn a region, and the sitemap reader one.
            allowed_count = scenario.node_count + (1 if scenario.lastmod == "regenerated" else 0)
            for _, status in self._list_statuses():
                if status["change_count"] > allowed_count:
                    self.fail("status", f"it reports {status['change_count']} changes without any")

    # -------------------------------------------------------------- `status`

    def _list_statuses(self) -> Iterator[tuple[int, SiteChecks]]:
        """Yield the region and the status of each watcher."""
        for node in self._world.nodes.values():
            if (status := node.read_status()) is not None:
                yield self._scenario.find_region(node.number), status

    def _read_status(self, change: Change) -> None:
        for region, status in self._list_statuses():
            deficit_s = self._world.origin.loads[HOST, region].find_deficit_s(self._now_s)
            change.deficit_s = max(change.deficit_s, deficit_s)
            delay_s = inf if status["delay_s"] is None else status["delay_s"]
            change.stated_s = max(change.stated_s, delay_s)
            change.has_stated_exception |= bool(status["delay_exception"])
            self._check_delay(delay_s, status["delay_reason"])
            has_numbers = any(each.is_numeric for each in self.promise.changes)
            if status["delay_exception"] and not (has_numbers or self._scenario.noise):
                self.fail("status", "it names a counter on a site without any")
            if not self.promise.faults:
                self._check_costs(region, status)
                self._regions_with_changes |= {region} if status["changes"] else set()

    def _check_delay(self, delay_s: float, reason: str) -> None:
        if delay_s > MINUTE_S and not reason:
            self.fail("status", f"it gives {delay_s} s without a reason")
        if delay_s > MINUTE_S and self._is_easy():
            self.fail("status", f"it gives {delay_s} s, because {reason}")
        if delay_s <= MINUTE_S and self._is_origin_long_down():
            self.fail("status", f"it gives {delay_s} s during an outage")

    def _check_costs(self, region: int, status: SiteChecks) -> None:
        """Compare the origin time and the budget of a region's only watcher with the log."""
        load = self._world.origin.loads[HOST, region]
        # A check counts when it ends, and includes the round trip to the owner of its page.
        slowest_s = SEARCH_S if "searches" in self._scenario.disruptions else self._scenario.turn_s
        error_s = 2 * slowest_s + 0.02 * load.total_s
        if abs(status["origin_s"] - load.total_s) > error_s:
            self.fail("status", f"it gives {status['origin_s']} s of {load.total_s:.1f} s spent")
        left_s = self._scenario.budget_s - load.find_deficit_s(self._now_s)
        if status["budget_s"] > max(0.0, left_s) + error_s + 1:
            self.fail("status", f"it gives a budget of {status['budget_s']} s for {left_s:.0f} s")

    def _check_last_changes(self) -> None:
        """Check that the status lists a change of the front page, also after a failover."""
        promise, scenario = self.promise, self._scenario
        is_plain = not (promise.faults or scenario.noise or scenario.disruptions)
        has_edit = any(each.is_site_wide and "/" in each.paths for each in promise.changes)
        for region, status in self._list_statuses():
            is_expected = region in self._regions_with_changes or (is_plain and has_edit)
            if is_expected and not status["changes"]:
                self.fail("status", f"it lists no changes in region {region}")

    def _is_easy(self) -> bool:
        """Whether nothing in the run is a reason for more than a minute."""
        scenario = self._scenario
        is_small = self.promise.sweep_s <= 0.9 * SMALL_SWEEP_S and not scenario.neighbor_count
        is_disturbed = self.promise.faults or scenario.disruptions or scenario.write_interval_s
        is_short = self._now_s - START_S < CONSTANT_WRITES_S
        return is_small and not is_disturbed and is_short and not scenario.has_obstacle

    def _is_origin_long_down(self) -> bool:
        return any(
            fault.started_s + 1.5 * MINUTE_S < self._now_s < fault.ended_s
            for fault in self.promise.list_faults(("outage", "ban"))
        )

    async def finish(self) -> None:
        """Wait for all deadlines, and check the final state and the origin's log."""
        await asyncio.gather(*self._audits)
        await self._check_settled()
        self._check_last_changes()
        self.origin.check_log()
        self.counts["checks"] += len(self._world.origin.checks)
