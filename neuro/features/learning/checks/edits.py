"""Reacts to the signs that a site was edited, on all nodes of a cluster.

The engine holds the response to a write request until this module replies. If `write_history`
trusts the request, all of the site's pages are first invalidated by a soft purge, which reaches
every node. Other write requests only cause checks, and a change that they find does the same.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING, Final

from neuro.engine.http.headers import Headers
from neuro.features.learning.checks.origin_budget import RETRY_AFTER_S_MAX
from neuro.features.learning.checks.queue import Reason
from neuro.features.learning.checks.site_plan import SAMPLE_PAGES
from neuro.features.learning.checks.write_history import EFFECT_S, Reaction, is_from_edit_page

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from neuro.edge.sites.site import Site
    from neuro.engine.queries import Query
    from neuro.engine.write_requests import WriteRequest
    from neuro.features.learning.checks.coordination import Coordination, Notice
    from neuro.features.learning.checks.site_checker import SiteChecker
    from neuro.features.learning.checks.site_plan import Page

    Invalidate = Callable[[Site], Coroutine[None, None, None]]

LOOK_S: Final = 25.0
"""Least time between two rounds of checks for write requests that are not trusted."""
NOTICE_S: Final = 1.0
"""Least time between two notices of the same kind."""
OPENED_MAX: Final = 16
"""Pages per edit that are checked because a logged-in user has opened them."""
_NOTICES: Final[dict[Reaction, Notice]] = {
    Reaction.SAMPLE: "sample",
    Reaction.CHECK_ALL: "check_all",
    Reaction.FLOOD: "flood",
}


@dataclass(slots=True)
class _Throttle:
    """An action that is delayed until `interval_s` after its last execution."""

    interval_s: float
    is_wanted: bool = False
    done_s: float = -inf

    def take(self, now_s: float) -> bool:
        if is_due := self.is_wanted and abs(now_s - self.done_s) >= self.interval_s:
            self.is_wanted, self.done_s = False, now_s
        return is_due


class EditDetector:
    """One node's reaction to the edits of one site."""

    def __init__(
        self, checker: SiteChecker, coordination: Coordination, invalidate: Invalidate
    ) -> None:
        self._checker, self._plan = checker, checker.plan
        self._coordination, self._invalidate = coordination, invalidate
        names: list[Notice] = [*_NOTICES.values(), "changed"]
        self._notices = {name: _Throttle(NOTICE_S) for name in names}
        self._sample, self._check_all = _Throttle(LOOK_S), _Throttle(LOOK_S)
        self._invalidation = _Throttle(LOOK_S)
        self._opened_count = 0

    @property
    def is_pending(self) -> bool:
        """Whether `tick` has delayed work."""
        throttles = (*self._notices.values(), self._sample, self._check_all, self._invalidation)
        return any(each.is_wanted for each in throttles)

    def record_write(self, request: WriteRequest, query: Query, now_s: float) -> None:
        """React to a write request, and release its response."""
        edit_paths = self._checker.site.rules.config.checks.edit_paths
        if is_from_edit_page(request.target, Headers(query.request.headers), edit_paths):
            request = replace(request, is_edit_path=True)
        reaction = self._checker.writes.record_request(
            request, now_s, has_surplus=self._plan.budget.has_surplus
        )
        if reaction == Reaction.INVALIDATE:
            self._notices["flood"].is_wanted = False
            self._start_invalidation().add_done_callback(lambda _: query.reply())
            return
        query.reply()
        self._notices[_NOTICES[reaction]].is_wanted = True
        self.tick(now_s)

    def record_invalidation(self, now_s: float) -> None:
        """Record that an edit has invalidated the pages on this node."""
        self._plan.record_edit(now_s)
        self._opened_count = 0
        self._sample.is_wanted = self._check_all.is_wanted = self._invalidation.is_wanted = False
        self._checker.wake()

    def record_change(self, now_s: float, *, was_invalidated: bool) -> None:
        """Record that a page which rarely changes by itself has changed."""
        is_looking = abs(now_s - max(self._sample.done_s, self._check_all.done_s)) <= EFFECT_S
        if was_invalidated or is_looking:
            self._checker.writes.record_change(now_s)
            self._notices["changed"].is_wanted = True
        # On a large site, some page is always changing.
        self._invalidation.is_wanted |= (
            is_looking and not was_invalidated and self._plan.can_check_all()
        )
        self.tick(now_s)

    def record_opened(self, page: Page, now_s: float) -> None:
        """Record that a logged-in user has opened a page. Editors open what they have saved."""
        edited_s = self._plan.edited_s
        if edited_s and abs(now_s - edited_s) <= EFFECT_S and self._opened_count < OPENED_MAX:
            self._opened_count += 1
            self._coordination.notify(self._checker.title, "opened", page.key)

    def receive(self, notice: str, argument: int | bytes, now_s: float) -> None:
        """Apply a `Notice` of any node."""
        plan = self._plan
        match notice, argument:
            case "sample", _:
                self._sample.is_wanted = True
            case (("check_all" | "flood"), _):
                self._sample.is_wanted = self._check_all.is_wanted = True
                plan.is_flooded |= notice == "flood"
            case "changed", _:
                self._checker.writes.record_change(now_s)
            case "opened", bytes(key) if key in plan.pages and plan.count_edits(plan.pages[key]):
                plan.suspect_page(plan.pages[key])
            case "paused", int(pause_s):
                plan.budget.pause(now_s + min(pause_s, RETRY_AFTER_S_MAX))

    def tick(self, now_s: float) -> None:
        """Send the notices, and start the checks and invalidations that are due."""
        plan = self._plan
        for name, throttle in self._notices.items():
            if throttle.take(now_s):
                self._coordination.notify(self._checker.title, name)
        look_s = max(LOOK_S, plan.budget.compute_interval_s(SAMPLE_PAGES))
        self._sample.interval_s = self._check_all.interval_s = look_s
        in_all_pages = not plan.queue.count(Reason.UNCONFIRMED_EDIT) and self._check_all.take(now_s)
        if self._sample.take(now_s) or in_all_pages:
            plan.look_for_edit(in_all_pages=in_all_pages)
        self._invalidation.is_wanted |= plan.needs_invalidation
        if self._invalidation.take(now_s):
            self._start_invalidation()

    def _start_invalidation(self) -> asyncio.Task[None]:
        task, tasks = asyncio.create_task(self._invalidate(self._checker.site)), self._checker.tasks
        tasks[task] = task
        task.add_done_callback(tasks.pop)
        return task
