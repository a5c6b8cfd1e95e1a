"""A simulated cache with background checks, as on a site with a content recipe.

It drives a node's `SitePlan` and `Listing` as `neuro.features.learning.checks.service` does. The
sitemap lists every page without a query, and has no `lastmod`. Each edit invalidates the site's
pages. Logs have no bodies, so the links of a site that is too large for a plan are not fetched.
"""

from __future__ import annotations

from collections import deque
from http import HTTPStatus
from itertools import chain
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from bench.simulation.log_clients import is_probably_listed, looks_like_html
from bench.simulation.simulated_cache import Fetch, SimulatedCache
from neuro.features.learning.checks.listing import PAGES_MAX, Listing
from neuro.features.learning.checks.queue import Check, Reason
from neuro.features.learning.checks.saved_plans import SavedPlan
from neuro.features.learning.checks.site_checker import SITEMAP_S
from neuro.features.learning.checks.site_plan import Copy, SitePlan
from neuro.features.learning.stale.change_history import PAGE

if TYPE_CHECKING:
    from collections.abc import Sequence

    from bench.simulation.prediction_annotated_trace import Request, Traffic
    from bench.simulation.simulated_cache import Changes, Stored
    from neuro.features.learning.actions.expiry import DueRefresh
    from neuro.features.learning.checks.site_plan import Page
    from neuro.features.learning.stale.change_history import CachedCopy

ORIGIN_SHARE: Final = 0.05
"""The `origin_percent` of the content recipes, as a fraction."""
SITEMAP_REQUESTS: Final = 2
"""Origin requests of one read: `robots.txt` and the sitemap."""
_POLL_S: Final = 10.0


class Edit(NamedTuple):
    """A write request of an editor."""

    at_s: float
    related: tuple[int, ...] = ()
    """The objects that a purge plugin would name. Only other caches use them."""


class _UnlimitedIndex:
    free_count = 2 * PAGES_MAX

    def add(self, site: str, page: Page) -> None:
        pass

    def remove(self, page: Page) -> None:
        pass


class CheckedCache(SimulatedCache):
    """Simulated cache of one site with background checks."""

    def __init__(
        self,
        traffic: Traffic,
        lifetimes_s: Sequence[float],
        changes: Sequence[Changes],
        edits: Sequence[Edit],
    ) -> None:
        super().__init__(traffic.objects, lifetimes_s, changes)
        now_s, urls = traffic.requests[0].at_s, [each.url for each in traffic.objects]
        self.plan = SitePlan(ORIGIN_SHARE, now_s)
        self._listing = Listing("", self.plan, _UnlimitedIndex(), SavedPlan(0, 0, b"", [], {}))
        self._keys = [
            f"http://{number:09}/{url.partition('/')[2]}".encode(errors="replace")
            for number, url in enumerate(urls)
        ]
        self._numbers = {key: number for number, key in enumerate(self._keys)}
        self._sitemap = {key: 0 for key, n in self._numbers.items() if is_probably_listed(urls[n])}
        self._first_clients: dict[int, str] = {}
        self._edits_s = deque([*(edit.at_s for edit in edits), inf])
        self._wake_s = self._sitemap_s = self._busy_until_s = now_s

    def handle_request(self, request: Request) -> None:
        super().handle_request(request)
        number, plan = request.object_index, self.plan
        is_bot = request.is_bot or request.has_session_cookie
        if (page := plan.pages.get(self._keys[number])) is not None:
            plan.record_view(page, is_bot=is_bot)
        elif not is_bot and looks_like_html(self._objects[number].url):
            is_shared = self._first_clients.setdefault(number, request.client) != request.client
            page = self._listing.open_page(self._keys[number], request.at_s, is_shared=is_shared)
            if page is not None:
                plan.record_view(page)
                if (stored := self._stored.get(number)) and not self._is_invalidated(stored):
                    plan.record_copy(page, Copy(stored.cached.born_s, stored.cached.expires_s))

    def _may_use_budget(self, request: Request) -> bool:
        is_page = self._objects[request.object_index].kind == PAGE
        return super()._may_use_budget(request) and not (request.is_bot and is_page)

    def _is_invalidated(self, stored: Stored) -> bool:
        edited_s, cached = self.plan.edited_s, stored.cached
        return edited_s is not None and cached.kind == PAGE and cached.born_s <= edited_s

    def _describe(self, stored: Stored, now_s: float) -> CachedCopy:
        key, cached = self._keys[stored.number], stored.cached
        risk = self.plan.estimate_risk(
            key, cached.born_s, now_s, is_invalidated=self._is_invalidated(stored)
        )
        return cached._replace(risk=risk)

    def _refresh(self, due: DueRefresh, now_s: float) -> None:
        key = self._keys[int(due.key)]
        if not self.plan.queue.add(Check(Reason.EXPIRY, -due.p, key, due.deadline_s, due)):
            self.refresh_ahead.record_cancelled(due)
        self._wake_s = now_s

    def _complete(self, fetch: Fetch, now_s: float) -> bool:
        is_changed, plan = super()._complete(fetch, now_s), self.plan
        if not (fetch.is_background or fetch.due or fetch.record):
            plan.budget.record_client_time(self._get_latency_s(fetch.number))
        if (page := plan.pages.get(self._keys[fetch.number])) is not None:
            plan.budget.record_response(HTTPStatus.OK, self._get_latency_s(fetch.number), now_s)
            plan.record_copy(page, Copy(now_s, self._stored[fetch.number].cached.expires_s))
            plan.record_finding(page, is_changed=is_changed)
            self._wake_s = now_s
        return is_changed

    def _wake(self, now_s: float) -> None:
        plan = self.plan
        if self._edits_s[0] <= now_s or plan.needs_invalidation:
            while self._edits_s[0] <= now_s:
                self._edits_s.popleft()
            plan.record_edit(now_s)
            self._sitemap_s = now_s
        if plan.is_review_due(now_s):
            deque(plan.review(now_s), maxlen=0)
        for check in plan.queue.pop_late(now_s):
            if check.refresh is not None:
                self.refresh_ahead.record_cancelled(check.refresh)
        if now_s >= max(self._sitemap_s, self._busy_until_s) and plan.budget.may_send(now_s):
            self._read_sitemap(now_s)
        while now_s >= self._busy_until_s and (due := plan.pop_check(now_s)):
            self._send(due, now_s)
        idle_s = now_s + _POLL_S if plan.queue else inf
        next_s = self._busy_until_s if self._busy_until_s > now_s else idle_s
        self._wake_s = max(now_s, min(next_s, plan.review_s, self._edits_s[0]))

    def _read_sitemap(self, now_s: float) -> None:
        self._pay(SITEMAP_REQUESTS * self.origin.latency_s, now_s)
        self.counters.fetches += SITEMAP_REQUESTS
        self.counters.page_fetches += SITEMAP_REQUESTS
        deque(chain(self._listing.prune(), self._listing.apply(self._sitemap, now_s)), maxlen=0)
        self.plan.sitemap_edit_count, self._sitemap_s = self.plan.risk.edit_count, now_s + SITEMAP_S

    def _send(self, check: Check, now_s: float) -> None:
        number = self._numbers[check.key]
        if number not in self._fetches and (check.refresh or self.plan.is_needed(check, now_s)):
            self._fetch(Fetch(number, is_background=True, due=check.refresh), now_s)
            self._pay(self._get_latency_s(number), now_s)
        elif check.refresh is not None:
            self.refresh_ahead.record_cancelled(check.refresh)

    def _pay(self, duration_s: float, now_s: float) -> None:
        self.plan.budget.charge(duration_s)
        self._busy_until_s = now_s + duration_s
