"""Runs the plan of one site: sends its checks and reads its sitemap.

Its tasks exist only while there is work, so an idle site costs nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import Counter
from dataclasses import dataclass
from http import HTTPStatus
from math import ceil
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from neuro.engine.background_fetches import FetchOutcome, FetchResult
from neuro.features.freshness.sitemap import Permit
from neuro.features.learning.checks.listing import Listing
from neuro.features.learning.checks.queue import Check, Reason
from neuro.features.learning.checks.saved_plans import SavedPlan
from neuro.features.learning.checks.site_plan import INTERVAL_S_MAX, INTERVAL_S_MIN, SitePlan
from neuro.features.learning.checks.write_history import WriteHistory
from neuro.util.key_parts import split_key
from neuro.util.tasks import keep_running, run_in_slices, wait_until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.sites.site import Site
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.features.freshness.sitemap import Sitemap, SitemapReader
    from neuro.features.learning.actions.scheduler import PrefetchScheduler
    from neuro.features.learning.checks.coordination import Coordination
    from neuro.features.learning.checks.expiring_objects import ExpiringObjects
    from neuro.features.learning.checks.pages import PageIndex
    from neuro.features.learning.checks.site_plan import Page
    from neuro.features.learning.status.checks import SiteChecks

SITEMAP_S: Final = 3_600.0
SITEMAP_RETRY_S: Final = 15.0
"""Intervals between reads of the sitemap. The second applies after a failure, and doubles."""
SITEMAP_SHARE: Final = 0.1
"""Share of the budget above which a sitemap is read less often."""
RETRY_S: Final = 60.0
"""Time until a page is checked again after a failure."""
_PURGE_WAIT_S: Final = 2.0
_POLL_S: Final = 0.05
_ATTEMPTS_MAX: Final = 20
_BASES_MAX: Final = 16
_BASE_VIEWS_MAX: Final = 1_024
_US_PER_S: Final = 1_000_000


class _BaseChanged(Exception):
    """Visitors use another base URL than the one whose sitemap is being read."""


@dataclass(slots=True)
class PurgeCounts:
    """A node's purges. The engine may not store a response whose fetch overlaps one."""

    begun: int = 0
    ended: int = 0


@dataclass(frozen=True, slots=True)
class CheckParts:
    """What the checkers of all sites share."""

    fetcher: BackgroundFetcher
    scheduler: PrefetchScheduler
    expiring: ExpiringObjects
    index: PageIndex
    coordination: Coordination
    sitemaps: SitemapReader
    purges: PurgeCounts
    cpu: CpuBudget
    now_s: Callable[[], float]


class SiteChecker:
    """The background checks of one site on one node."""

    def __init__(self, site: Site, parts: CheckParts, saved: SavedPlan | None) -> None:
        self.site, self.title, self._parts = site, site.rules.title, parts
        self._find_owner = parts.scheduler.relay.find_owner
        share = site.rules.config.checks.origin_percent / 100
        self.plan = plan = SitePlan(share, parts.now_s(), lambda key: not self._find_owner(key))
        self._saved = saved = saved or SavedPlan(plan.budget.level_s, 0.0, b"", [], {})
        plan.budget.level_s, plan.budget.mean_s = saved.level_s, saved.mean_s
        self.listing = Listing(self.title, plan, parts.index, saved)
        self.writes = WriteHistory()
        self.writes.restore(saved.writes)
        self.tasks: dict[object, asyncio.Task[None]] = {}
        self._sitemap: Sitemap | None = None
        self._sitemap_s, self._sitemap_retry_s, self._sitemap_edit_count = 0.0, SITEMAP_RETRY_S, 0
        self._base, self._keeps_base_until_s, self._base_delay_s = saved.base, 0.0, SITEMAP_RETRY_S
        self._read_base = b""  # The base of the current listing.
        self._base_views = Counter[bytes]()
        self._full_until_s = 0.0
        self._last_failure = ""
        self._is_closed = False
        self.refresh_count = 0
        """The checks at expiry among the budget's requests. They have their own statistics."""

    @property
    def has_uncached_pages(self) -> bool:
        """Whether the sitemap lists pages that the budget or the cache has not allowed so far."""
        plan = self.plan
        return bool(plan.is_partial or self._full_until_s or plan.queue.count(Reason.FIRST))

    def close(self) -> list[asyncio.Task[None]]:
        """Cancel and return the tasks, and start no more. A request in flight continues."""
        self._is_closed = True
        return [task for task in self.tasks.values() if task.cancel()]

    def reconfigure(self, site: Site) -> None:
        """Follow new settings, under which the cached pages may no longer be usable."""
        if site.rules.config.origins != self.site.rules.config.origins:
            self.plan.budget.paused_until_s = 0.0
        self.site, self._sitemap_s, budget = site, 0.0, self.plan.budget
        share = site.rules.config.checks.origin_percent / 100
        budget.level_s, budget.share = budget.level_s * share / budget.share, share
        self.plan.forget_copies()

    def record_base(self, key: bytes) -> None:
        """Count a page view, to find the scheme and authority that most visitors use."""
        base, _, authority, _ = split_key(key)
        if not authority:
            return
        views = self._base_views
        views[base] += 1
        if views[base] > 2 * views[self._base] and monotonic() >= self._keeps_base_until_s:
            self._base, self._sitemap_s = base, 0.0
            # Clients choose the host, and each change can cause a fetch of all pages.
            self._keeps_base_until_s = monotonic() + self._base_delay_s
            self._base_delay_s = min(INTERVAL_S_MAX, 4 * self._base_delay_s)
        if views[base] > _BASE_VIEWS_MAX:
            self._base_views = +Counter({each: count // 2 for each, count in views.items()})
        elif len(views) > _BASES_MAX:
            del views[min(views, key=views.__getitem__)]

    def wake(self) -> None:
        """Start the work that is due."""
        plan, now_s = self.plan, self._parts.now_s()
        for check in plan.queue.pop_late(now_s):
            if check.refresh is not None:
                self._parts.expiring.record_result(check.refresh, FetchResult(), now_s)
        if plan.is_review_due(now_s):
            self._start(self._review)
        is_edited = self._sitemap_edit_count < plan.risk.edit_count
        if (is_edited or now_s >= self._sitemap_s) and plan.budget.may_send(now_s):
            self._start(self._read_sitemap)
        if plan.peek_check(now_s) is not None:
            for slot in range(min(len(plan.queue), self._parts.coordination.slots)):
                self._start(self._send_checks, slot)

    def describe(self) -> SiteChecks:
        """Return the state and the counters as JSON data."""
        plan, budget, sitemap, now_s = (
            self.plan,
            self.plan.budget,
            self._sitemap,
            self._parts.now_s(),
        )
        status: SiteChecks = {
            "site": self.title,
            "state": "running",
            "pages": round(len(plan.pages) / budget.node_count),
            "due": len(plan.queue),
            "checks": budget.request_count,
            "origin_s": round(budget.spent_s, 3),
            "budget_s": round(max(0.0, budget.level_s)),
            "edits": plan.risk.edit_count,
            "edited_at": plan.edited_s,
            "edit_delay_s": plan.edit_delay_s,
            "sitemap": sitemap.state if sitemap else "pending",
            "sitemap_detail": " ".join(self._explain_sitemap()),
            "sitemap_pages": len(self.listing.entries),
        }
        if now_s < budget.paused_until_s:
            status["state"] = "paused"
        elif now_s < self._full_until_s:
            status["state"] = "cache_full"
        elif plan.queue and plan.peek_check(now_s) is None:
            status["state"] = "out_of_budget"
        return status

    def export(self) -> Generator[None, None, SavedPlan]:
        """Collect what should survive a restart, in steps."""
        budget, unused = self.plan.budget, dict(self._saved.pages)
        saved = SavedPlan(budget.level_s, budget.mean_s, self._base, self.writes.export(), unused)
        for page in [*self.plan.pages.values()]:
            saved.add_page(page)
            yield
        return saved

    def _explain_sitemap(self) -> Iterator[str]:
        if self._sitemap is not None:
            yield self._sitemap.detail
        if self.plan.is_partial:
            yield "It is too large to fetch, so only the links of viewed pages are fetched."
        pages = self.plan.pages.values()
        if count := sum(1 for page in pages if page.retry_s and page.is_listed and not page.copy):
            yield f"This node could not cache {count:,} of the pages. {self._last_failure}".rstrip()

    def _start(self, work: Callable[[], Coroutine[Any, Any, None]], slot: int = 0) -> None:
        task = self.tasks.get((work, slot))
        if (task is None or task.done()) and not self._is_closed:
            self.tasks[work, slot] = keep_running(work, work.__qualname__)

    async def _review(self) -> None:
        while self.plan.is_review_due(now_s := self._parts.now_s()):
            await run_in_slices(self.plan.review(now_s), self._parts.cpu)
        self.wake()

    # -------------------------------------------------------------- sitemap

    async def _read_sitemap(self) -> None:
        plan, parts = self.plan, self._parts
        self._sitemap_edit_count = edit_count = plan.risk.edit_count
        self._sitemap_s, spent_s = parts.now_s() + SITEMAP_S, 0.0

        @contextlib.asynccontextmanager
        async def acquire_permit() -> AsyncIterator[Permit]:
            nonlocal spent_s
            if self._base not in (b"", base):
                raise _BaseChanged
            async with self._reserve_origin():
                permit, started_s = Permit(), monotonic()
                try:
                    yield permit
                finally:
                    spent_s += monotonic() - started_s
                    plan.budget.charge(monotonic() - started_s)
                if permit.status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE):
                    self._record_response(permit.status, None, permit.retry_after_s)

        if not (base := self._choose_base()):
            return
        try:
            sitemap = await parts.sitemaps.read(self.site, base, acquire_permit)
        except _BaseChanged:
            return
        listed_base = sitemap.listed_base
        if not self._base and self._is_served(listed_base):
            self._base = listed_base
        if self._base not in (b"", base):
            self._sitemap_s = 0.0
            return
        if sitemap.state == "foreign" and self._read_base not in (b"", base):
            self._base, self._sitemap_s = self._read_base, 0.0
            return
        if self._read_base not in (b"", base) and sitemap.state != "unavailable":
            await run_in_slices(self.listing.unlist_others(sitemap.pages), parts.cpu)
        self._sitemap, self._read_base = sitemap, base if sitemap.pages else b""
        if sitemap.state == "unavailable":
            self._sitemap_s = min(self._sitemap_s, parts.now_s() + self._sitemap_retry_s)
            self._sitemap_retry_s = min(SITEMAP_S, 2 * self._sitemap_retry_s)
            return
        if self._sitemap_s:
            income = SITEMAP_SHARE * plan.budget.share / plan.budget.node_count
            self._sitemap_s = max(self._sitemap_s, parts.now_s() + spent_s / income)
        await run_in_slices(self.listing.prune(), parts.cpu)
        await run_in_slices(self.listing.apply(sitemap.pages, parts.now_s()), parts.cpu)
        plan.sitemap_edit_count, self._sitemap_retry_s = edit_count, SITEMAP_RETRY_S
        self._saved.pages.clear()
        self.wake()

    def _choose_base(self) -> bytes:
        """Return the visitors' scheme and authority. A site with only wildcards needs a visitor."""
        if not self._is_served(self._base):
            self._base = self._read_base = b""
        host = next((each.encode() for each in self.site.rules.hosts if "*" not in each), b"")
        if self._base or not host:
            return self._base
        return (b"http://" if self._is_served(b"http://" + host) else b"https://") + host

    def _is_served(self, base: bytes) -> bool:
        """Whether the site serves anonymous clients at this scheme and authority."""
        site = self._parts.fetcher.find_public_site(base + b"/robots.txt") if base else None
        return site is not None and site.rules.title == self.title

    # --------------------------------------------------------------- checks

    @contextlib.asynccontextmanager
    async def _reserve_origin(self) -> AsyncIterator[None]:
        """Wait until the budget and the limits allow a request, and no other one is in progress."""
        parts, budget = self._parts, self.plan.budget
        front_page = f"http://{self.site.rules.hosts[0].replace('*', 'any')}/".encode()
        origin = next((each.url for each in self.site.rules.config.origins), self.title)
        while True:
            if not budget.may_send(parts.now_s()):
                await asyncio.sleep(1)
            elif wait_s := parts.scheduler.queue.reserve_request(parts.now_s()):
                await asyncio.sleep(wait_s)
            else:
                async with parts.coordination.lease(origin, lambda: self._find_owner(front_page)):
                    if budget.may_send(parts.now_s()):
                        yield
                        return

    async def _send_checks(self) -> None:
        plan, parts = self.plan, self._parts
        while (check := plan.pop_check(parts.now_s())) is not None:
            if check.refresh is not None:
                result = await self._send(check)
                self.refresh_count += result.outcome != FetchOutcome.SKIPPED
                parts.expiring.record_result(check.refresh, result, parts.now_s())
            elif page := self.listing.open_page(check.key, parts.now_s()):
                await self._check_page(check, page)
            await asyncio.sleep(0)

    async def _check_page(self, check: Check, page: Page) -> None:
        purges, index = self._parts.purges, self._parts.index
        for attempt in range(_ATTEMPTS_MAX):
            with self._parts.cpu:
                if not self._is_needed(check):
                    return
            ended_count, edit_count = purges.ended, self.plan.risk.edit_count
            result = await self._send(check)
            # An edited page was public before, so a failure to store it gets a second attempt.
            should_repeat = (
                (purges.begun > ended_count or (not attempt and check.reason == Reason.EDIT))
                and result.status in (HTTPStatus.OK, HTTPStatus.NOT_MODIFIED)
                and (result.outcome == FetchOutcome.FAILED or not index.read_copy(result.handle))
            )
            if result.is_withdrawn:  # An edit during the request may have published the page.
                should_repeat = edit_count < self.plan.risk.edit_count
            if result.outcome != FetchOutcome.SKIPPED and not should_repeat:
                with self._parts.cpu:
                    self._record_result(check, page, result)
                return
            await asyncio.sleep(_POLL_S)  # A client's fetch or a purge has intervened.
            await wait_until(lambda: purges.begun == purges.ended, _PURGE_WAIT_S)
        page.due_s = 0.0  # The next review queues it again.

    def _is_needed(self, check: Check) -> bool:
        """Compare the plan with the cache, and return whether a check should be sent."""
        plan, parts, now_s = self.plan, self._parts, self._parts.now_s()
        if now_s >= check.deadline_s:
            return False
        if check.refresh is not None:
            return True
        if (page := plan.pages.get(check.key)) is None:
            return False
        if check.reason != Reason.LINK and not plan.is_own(check.key):
            return False  # The owner has changed since the check was queued.
        site = parts.fetcher.find_public_site(page.key)
        if site is None or site.rules.title != self.title:
            self.listing.remove_page(page)
            return False
        if copy := parts.index.read_copy(parts.index.find_handle(page.key)):
            plan.record_copy(page, copy)
        elif check.reason == Reason.FIRST and now_s < self._full_until_s:
            plan.record_no_copy(page, self._full_until_s)
        elif check.reason == Reason.LINK:
            return now_s >= page.retry_s or page.retry_s <= self._full_until_s
        return plan.is_needed(check, now_s)

    async def _send(self, check: Check) -> FetchResult:
        parts, fetcher = self._parts, self._parts.fetcher
        async with self._reserve_origin():
            with parts.cpu:
                if not self._is_needed(check):
                    fetch = None
                elif check.refresh is not None:
                    fetch = fetcher.revalidate(check.key)
                else:  # Unlike a check, a prefetch may evict what the eviction policy values less.
                    start = fetcher.fetch if check.reason == Reason.LINK else fetcher.check
                    fetch = start(check.key, parts.index.get_headers(check.key))
            started_s = monotonic()
            result = FetchResult() if fetch is None else await fetch
            if result.outcome != FetchOutcome.SKIPPED:
                latency_s = result.first_byte_us / _US_PER_S
                self.plan.budget.charge(monotonic() - started_s)
                parts.scheduler.queue.charge_bytes(result.body_bytes)
                self._record_response(
                    result.status, None if check.refresh else latency_s, result.retry_after_s
                )
        return result

    def _record_response(self, status: int, latency_s: float | None, retry_after_s: int) -> None:
        budget, now_s = self.plan.budget, self._parts.now_s()
        budget.record_response(status, latency_s, now_s, retry_after_s)
        if (pause_s := budget.paused_until_s - now_s) > 0:
            self._parts.coordination.notify(self.title, "paused", ceil(pause_s))

    def _record_result(self, check: Check, page: Page, result: FetchResult) -> None:
        plan, now_s = self.plan, self._parts.now_s()
        has_failed = result.outcome == FetchOutcome.FAILED
        if not has_failed and (copy := self._parts.index.read_copy(result.handle)):
            plan.record_copy(page, copy)
            page.is_suspect = False
            if check.reason == Reason.LINK:
                page.prepaid_s = result.first_byte_us / _US_PER_S
        elif now_s < plan.budget.paused_until_s and not result.is_withdrawn:
            # One page that always fails must not block the others.
            page.retry_s = plan.budget.paused_until_s + RETRY_S
        elif has_failed and result.status == HTTPStatus.OK and not result.is_withdrawn:
            if check.reason == Reason.FIRST and self._parts.index.has_been_full():
                self._full_until_s = now_s + INTERVAL_S_MIN
            plan.record_no_copy(page, now_s + INTERVAL_S_MIN)
        elif result.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            page.retry_s = now_s + INTERVAL_S_MIN
        elif page.is_listed:
            self._last_failure = f"The last unusable response had status {result.status}."
            plan.record_no_copy(page, now_s + INTERVAL_S_MAX)
        else:
            self.listing.remove_page(page)
