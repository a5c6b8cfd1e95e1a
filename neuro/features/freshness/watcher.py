"""Runs the plan of one site, on the node that watches it for its region.

Its tasks exist only while there is work, so an idle site costs nothing between its probes.
"""

from __future__ import annotations

import asyncio
import heapq
import re
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from itertools import islice
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from neuro.edge.browser_headers import BROWSER_HEADERS
from neuro.engine.background_fetches import FetchOutcome
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.features.freshness.audience import BaseUrl, Majority
from neuro.features.freshness.checker import describe_exchange
from neuro.features.freshness.messages import (
    Check,
    Exchange,
    Fetched,
    Hint,
    Opened,
    Outcome,
    Step,
    View,
)
from neuro.features.freshness.origin_load import BUSY_STATUSES, is_refusal
from neuro.features.freshness.pages import (
    INTERVAL_S_MIN,
    UNLISTED_MAX,
    Page,
    PageAllowance,
    Pages,
)
from neuro.features.freshness.plan import CHECKS, PROBE_KEY, SitePlan
from neuro.features.freshness.queue import Reason
from neuro.features.freshness.saved_sites import SavedSite
from neuro.features.freshness.sender import find_gap_s
from neuro.features.freshness.sitemap import SitemapReader
from neuro.util.key_parts import split_key
from neuro.util.scaled_clock import get_time_scale
from neuro.util.tasks import Changes, keep_running, run_in_slices
from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from neuro.edge.background_fetcher import BackgroundFetcher
    from neuro.edge.parsing.parser import Parser
    from neuro.edge.service import EdgeService
    from neuro.edge.sites.site import Site
    from neuro.engine.background_fetches import FetchResult
    from neuro.engine.cache.change_rates import ChangeRates
    from neuro.engine.http.headers import Headers
    from neuro.features.freshness.messages import Event
    from neuro.features.freshness.relay import Relay
    from neuro.features.freshness.sender import Sender
    from neuro.features.freshness.sitemap import Sitemap

ACTIVE_PROBES_PER_S: Final = 20
IDLE_PROBES_PER_S: Final = 4
"""A node's limits for the sites with and without recent visitors."""
CONTROLS_MAX: Final = 2
"""Other pages that must be refused too before a pause. One may have become private as well."""
CONFIRMATION_TURNS: Final = CONTROLS_MAX + 1
"""The wait before a refusal is confirmed. It exceeds the time that a rate limit has needed to admit
the control request, so that such a limit does not remove a page.
"""
_FIRST_DIRECTORY: Final = re.compile(rb"/[\w.-]+/")


@dataclass(frozen=True, slots=True)
class WatcherParts:
    """What the watchers of a node share."""

    edge: EdgeService
    fetcher: BackgroundFetcher
    parser: Parser
    sender: Sender
    relay: Relay
    rates: ChangeRates
    record_result: Callable[[Fetched, bool], None]
    """Receives each result, and whether the copies on other nodes must be purged."""
    allowance: PageAllowance = field(default_factory=PageAllowance)
    active_probes: TokenBucket = field(default_factory=lambda: TokenBucket(ACTIVE_PROBES_PER_S))
    idle_probes: TokenBucket = field(default_factory=lambda: TokenBucket(IDLE_PROBES_PER_S))


class SiteWatcher:
    """The probes and checks of one site. New settings need a new watcher."""

    def __init__(self, site: Site, parts: WatcherParts, saved: SavedSite) -> None:
        self.site = site
        self.queue = parts.sender.open_queue(site)
        self.origin = parts.sender.open_origin(site)
        self.sitemap: Sitemap | None = None
        self._parts = parts
        self._base = BaseUrl(self._find_configured_base(), saved.base, [parts.edge.port])
        self._variant = Majority(saved.variant)
        self._directory = Majority()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._active_s = -inf
        self._activity = Changes()
        self._download_s = 0.0
        budget = self.queue.budget
        budget.refill(monotonic())
        budget.set_share(site.rules.config.checks.origin_percent / 100)
        budget.gap_s = find_gap_s(site)
        budget.level_s = saved.fill * budget.capacity_s
        self._start_plan()
        for key, demand in saved.demand.items():
            if (page := self.plan.pages.open(key, monotonic())) is not None:
                page.demand = demand
        self.wake()

    @property
    def is_limited(self) -> bool:
        """Whether the node's limits on background requests hold back the checks."""
        return self._parts.sender.is_limited

    def close(self) -> list[asyncio.Task[None]]:
        """Stop watching, and return the canceled tasks. A request in flight continues."""
        self.queue.budget.set_share(0)
        return self._stop_plan()

    def export(self) -> SavedSite:
        """Return what the next watcher of this site should know."""
        viewed = (page for page in self.plan.pages.by_key.values() if page.demand)
        pages = heapq.nlargest(UNLISTED_MAX, viewed, key=lambda page: page.demand)
        demand = {page.key: page.demand for page in pages}
        fill = max(0.0, self.queue.budget.fill)
        return SavedSite(fill, self._base.value, self._variant.value, demand)

    # ---------------------------------------------------------------- events

    def apply(self, event: Event) -> None:
        """Record an event of any node of the region."""
        now_s = monotonic()
        match event:
            case Hint():
                self.origin.load.record_hint()
                self.plan.record_hint(now_s)
            case Opened() if self._may_request(event.key):
                self.plan.record_opened(event, now_s)
            case View():
                self._record_view(event, now_s)
            case Fetched(outcome=Outcome.UNUSABLE):
                self.plan.record_gone(event.key, now_s)
            case Fetched():
                self._record_result(event, self._to_monotonic_s(event.born_s), None)
        self._active_s = now_s
        self._activity.notify()
        self.wake()

    def _record_view(self, view: View, now_s: float) -> None:
        if not self._may_request(view.key):
            return
        self.plan.record_view(view, now_s)
        if view.is_crawler:
            return
        self._base.record_visit(split_key(view.key).base, view.client, now_s)
        if match := _FIRST_DIRECTORY.match(split_key(view.key).target):
            self._directory.record(match[0], view.client, now_s)
        if self._base.value != self._planned_base:
            self._stop_plan()
            self._start_plan()
        elif view.variant:
            previous = self._variant.value or BROWSER_HEADERS.to_bytes()
            self._variant.record(view.variant, view.client, now_s)
            if self._variant.value not in (b"", previous):
                for page in self.plan.pages.by_key.values():
                    self.plan.record_missing(page, now_s)

    def _may_request(self, key: bytes) -> bool:
        pages = self.plan.pages
        if key in pages.by_key or pages.is_listed(key):
            return True
        return not find_secret(key, self._parts.edge.settings.excluded_urls)

    def _record_result(self, fetched: Fetched, started_s: float, reason: Reason | None) -> None:
        must_replace = self.plan.record_fetch(fetched, started_s, monotonic(), reason)
        self._parts.record_result(fetched, must_replace)

    def _to_monotonic_s(self, unix_s: float) -> float:
        return monotonic() - max(0.0, self._parts.edge.clock.wall_ms() / 1_000 - unix_s)

    # ------------------------------------------------------------- the plan

    def _find_configured_base(self) -> bytes:
        if public_url := self.site.rules.config.public_url:
            return self._normalize_base(public_url.encode())
        host = next((each.encode() for each in self.site.rules.hosts if "*" not in each), b"")
        if not host:
            return b""
        is_plain = self._parts.fetcher.may_download(b"http://" + host + b"/robots.txt")
        return self._normalize_base((b"http://" if is_plain else b"https://") + host)

    def _normalize_base(self, base: bytes) -> bytes:
        """Return the start of the cache keys for a base URL. Both schemes may share one."""
        _, scheme, authority, _ = split_key(base)
        return split_key(self.site.rules.table.make_key(scheme, authority, b"/")).base

    def _start_plan(self) -> None:
        parts, now_s = self._parts, monotonic()
        self._planned_base = base = self._base.value
        self._reader = SitemapReader(self.site, base, parts.parser, self._download)
        pages = Pages(base + b"/", parts.rates, parts.allowance, now_s)
        self.plan = SitePlan(pages, self.queue, now_s)
        self.sitemap = None

    def _stop_plan(self) -> list[asyncio.Task[None]]:
        if self._timer is not None:
            self._timer.cancel()
        tasks = [task for task in self._tasks.values() if task.cancel()]
        self._tasks.clear()
        self.plan.pages.close()
        self.queue.retain(CHECKS, lambda _: False)
        return tasks

    def wake(self) -> None:
        """Start the work that is due."""
        if not self._planned_base:
            return
        self._start("checks 0", self._send_checks)
        self._start_expiry()

    def _start_expiry(self) -> None:
        if self.plan.expired_keys:
            self._start("expiry", self._expire_pages)

    def _start(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        task = self._tasks.get(name)
        if task is None or task.done():
            self._tasks[name] = keep_running(work, f"site watcher: {name}")

    async def _expire_pages(self) -> None:
        while keys := self.plan.expired_keys:
            self.plan.expired_keys = []
            await self._parts.relay.expire(keys)

    # ---------------------------------------------------------------- checks

    async def _send_checks(self, slot: int = 0) -> None:
        plan = self.plan
        while (request := plan.pop_check(monotonic())) is not None:
            self._start_expiry()
            if slot + 1 < get_time_scale():  # A benchmark replays a log faster.
                self._start(f"checks {slot + 1}", partial(self._send_checks, slot + 1))
            if request.key == PROBE_KEY:
                self._start("probe", self._probe)
            else:
                await self._check(plan.pages.by_key[request.key], request.reason)
            await asyncio.sleep(0)
        self._start_expiry()
        if self._timer is not None:
            self._timer.cancel()
        if (delay_s := plan.find_due_s(monotonic()) - monotonic()) < inf:
            self._timer = asyncio.get_running_loop().call_later(delay_s, self.wake)

    async def _check(self, page: Page, reason: Reason) -> tuple[Outcome, float]:
        """Check a page, and return the outcome and the origin time."""
        origin = self._parts.sender.open_origin(self.site, page.key)
        if origin is not self.origin and origin.paused_for_s:  # Waiting would stop the probes.
            paused = Fetched(page.key, Outcome.FAILED, problem="the origin of its route is paused")
            self._record_result(paused, monotonic(), reason)
            return paused.outcome, 0.0
        peers = self._parts.edge.peers
        owner = None if peers is None else peers.find_site_owner(page.key)
        is_required = reason == Reason.REQUIRED
        fetched, exchange, started_s = await self._send(owner, page, Step.FIRST, is_required)
        origin_s = exchange.duration_s
        needs_confirmation = exchange.is_empty
        if is_refusal(exchange.status):
            needs_confirmation = await self._is_refusal_specific(owner, fetched, exchange)
        if needs_confirmation:
            fetched, exchange, started_s = await self._send(owner, page, Step.CONFIRMATION)
            origin_s += exchange.duration_s
        if fetched.outcome == Outcome.FOUND:
            started_s = self._to_monotonic_s(fetched.born_s)
        self._record_result(fetched._replace(key=page.key), started_s, reason)
        return fetched.outcome, origin_s

    async def _send(
        self, owner: int | None, page: Page, step: Step, is_required: bool = False
    ) -> tuple[Fetched, Exchange, float]:
        """Let a node send one request in the origin's next turn. Also returns the time of that."""
        parts = self._parts
        async with parts.sender.take_turn(self.site, page.key):
            check = Check(
                key=page.key,
                variant=self._variant.value,
                is_listed=self.plan.pages.is_listed(page.key),
                only_if_missing=is_required and page.lacks_known_copy,
                is_outdated=page.is_outdated,
                step=step,
            )
            started_s = monotonic()
            fetched, exchange = await parts.relay.check(owner, check)
            if exchange.status in BUSY_STATUSES and not check.is_listed:
                # Clients have chosen this URL, so it must not pause the whole site by itself.
                exchange = exchange._replace(status=HTTPStatus.BAD_GATEWAY, retry_after_s=0)
            parts.sender.record_exchange(self.site, exchange, page.key)
        return fetched, exchange, started_s

    async def _is_refusal_specific(
        self, owner: int | None, refused: Fetched, refusal: Exchange
    ) -> bool:
        """Whether the origin still serves another page to the node that it has refused.

        If it refuses the other pages too, this starts a pause.
        """
        origin = self._parts.sender.open_origin(self.site, refused.key)
        for control in self._choose_controls(refused):
            _, exchange, _ = await self._send(owner, control, Step.CONTROL)
            if origin.paused_for_s:
                return False
            if not is_refusal(exchange.status):
                await asyncio.sleep(CONFIRMATION_TURNS * find_gap_s(self.site, refused.key))
                return True
        origin.load.record_ban(refusal.status, refusal.retry_after_s, monotonic())
        return False

    def _choose_controls(self, refused: Fetched) -> list[Page]:
        """Return the other pages of the same origin that were most recently public."""
        open_origin = partial(self._parts.sender.open_origin, self.site)
        origin = open_origin(refused.key)
        pages = (
            page
            for page in self.plan.pages.list_by_last_check()
            if page.key != refused.key and open_origin(page.key) is origin
        )
        if (controls := list(islice(pages, CONTROLS_MAX))) or refused.previous_born_s:
            return controls
        # A firewall may exempt this file, so it must not decide about a copy.
        return [Page(self._planned_base + b"/robots.txt")]

    # ---------------------------------------------------------------- probes

    async def _probe(self) -> None:
        await self._wait_for_probe_limit()
        plan = self.plan
        if self.origin.load.is_banned and not await self._has_ban_ended():
            plan.probes.end(monotonic(), None, has_succeeded=False)
            self.wake()
            return
        is_complete, plan.needs_complete_sitemap = plan.needs_complete_sitemap, False
        self._download_s = 0.0
        self._reader.record_directory(self._directory.value)
        sitemap = await self._reader.read(
            is_complete=is_complete, time_s_max=plan.probes.time_s_max
        )
        if self._follow_listed_base(sitemap):
            return
        self.sitemap = sitemap
        plan.pages.front_key = sitemap.front_page or self._planned_base + b"/"
        await run_in_slices(plan.record_sitemap(sitemap, monotonic()))
        self.wake()
        has_succeeded, cost_s = sitemap.state != "unavailable", self._download_s
        if (page := plan.pages.choose_probed()) is not None:
            outcome, duration_s = await self._check(page, Reason.PROBE)
            has_succeeded = outcome != Outcome.FAILED
            cost_s += duration_s
        plan.probes.end(monotonic(), None if is_complete else cost_s, has_succeeded=has_succeeded)
        self.wake()

    async def _has_ban_ended(self) -> bool:
        """Try a page before the sitemap, because a refused file would count as missing."""
        self.plan.needs_complete_sitemap = True
        if (page := self.plan.pages.choose_probed()) is None:
            return True  # Only the sitemap can show that.
        await self._check(page, Reason.PROBE)
        return not self.origin.load.is_banned

    async def _wait_for_probe_limit(self) -> None:
        """Wait for the limits on probes. A visitor ends the long wait of an idle site."""
        await asyncio.sleep(self._parts.sender.reserve_probe(self.site))
        is_first = self.sitemap is None
        if not is_first and monotonic() - self._active_s > INTERVAL_S_MIN:
            delay_s = _reserve(self._parts.idle_probes)
            if not delay_s or not await self._activity.sleep(delay_s):
                return
        await asyncio.sleep(_reserve(self._parts.active_probes))

    def _follow_listed_base(self, sitemap: Sitemap) -> bool:
        """Adopt the base URL of the sitemap's entries, if the node may request it.

        Returns:
            Whether the base has changed. The plan has then been replaced, because its keys all
            begin with the old base.
        """
        listed = sitemap.listed_base
        if not listed or not self._parts.fetcher.may_download(listed + b"/robots.txt"):
            return False
        self._base.record_listed(self._normalize_base(listed))
        if self._base.value == self._planned_base:
            return False
        self._stop_plan()
        self._start_plan()
        self.wake()
        return True

    async def _download(self, url: bytes, headers: Headers) -> FetchResult | None:
        sender = self._parts.sender
        async with sender.take_turn(self.site, url):
            started_s = monotonic()
            download = self._parts.fetcher.download(url, headers)
            result = None if download is None else await download
            exchange = Exchange()
            if result is not None and result.outcome != FetchOutcome.SKIPPED:
                exchange = describe_exchange(result, monotonic() - started_s)
            self._download_s += exchange.duration_s
            sender.record_exchange(self.site, exchange, url)
        return result


def _reserve(limit: TokenBucket) -> float:
    """Take a token, and return the time until it may be used. A second's worth needs no wait."""
    delay_s = limit.compute_debt_s(monotonic())
    limit.charge(1, monotonic())
    return max(0.0, delay_s - 1)
