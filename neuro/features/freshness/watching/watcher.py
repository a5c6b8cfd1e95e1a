"""Runs one site's background checks for changed pages, on the node that schedules them for its
region (the site's *watcher*).

`SitePlan` decides what to fetch, and this module does the I/O. Its tasks exist only while there is
work, so an idle site costs nothing between the polls of its sitemap.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
import re
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from neuro.abi.records import FetchOutcome
from neuro.config.sites.site_value_types import LOCAL_HOSTS
from neuro.edge.browser_headers import BROWSER_HEADERS
from neuro.engine.cache.key import url_of
from neuro.engine.cache.sensitive_urls import find_secret
from neuro.features.freshness.messages import (
    Check,
    Exchange,
    Fetched,
    FoundChange,
    Gap,
    Hint,
    Opened,
    Outcome,
    Step,
    View,
)
from neuro.features.freshness.rules.audience import BaseUrl, Majority
from neuro.features.freshness.rules.pages import (
    Page,
    PageAllowance,
    Pages,
    State,
)
from neuro.features.freshness.rules.plan import CHECKS, PROBE_KEY, Change, SitePlan
from neuro.features.freshness.sending.pause import is_rejection
from neuro.features.freshness.sending.queue import Reason, Request
from neuro.features.freshness.sending.sender import OVERDUE_S, find_gap_s
from neuro.features.freshness.sitemaps.sitemap import SitemapReader
from neuro.features.freshness.watching.checker import describe_exchange
from neuro.features.freshness.watching.histories import SiteHistory, merge_changes
from neuro.features.freshness.watching.saved_sites import SavedSite
from neuro.util.key_parts import split_key
from neuro.util.scaled_clock import get_time_scale, to_traffic_s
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
    from neuro.features.freshness.rules.sweeps import Sweep
    from neuro.features.freshness.sending.sender import Sender
    from neuro.features.freshness.sitemaps.sitemap import Sitemap
    from neuro.features.freshness.watching.histories import Histories
    from neuro.features.freshness.watching.relay import Relay

_log = logging.getLogger("neuro.edge")

SAVED_PAGES_MAX: Final = 2_000
"""The number of a site's most visited pages that are saved to disk with their view counts, so that
their background checks resume after a restart.
"""
OVERDUE_MAX: Final = 2
"""The most background checks of a site's pages that may hang at once while its other checks
continue.
"""
ACTIVE_S: Final = 600.0
"""A site counts as active for this long after its last visitor. If the node has very many sites, it
polls the active ones for changes more often.
"""
ACTIVE_PROBES_PER_S: Final = 20
IDLE_PROBES_PER_S: Final = 4
"""The most polls of a sitemap and front page that a node starts per second, over all sites without
recent visitors. `ACTIVE_PROBES_PER_S` is the limit for the other sites.
"""
CONTROLS_MAX: Final = 2
"""If the origin rejects a background request with a status such as 403, up to this many other pages
are requested to find out whether it has banned the node. One is not enough, because that page may
have become private too.
"""
CONFIRMATION_TURNS: Final = CONTROLS_MAX + 1
"""The wait before a page that the origin has rejected, as with 403, is requested again, in
multiples of the usual gap between background requests.

Other pages are requested first, to see whether the node is banned. The rejection may have come from
a rate limit that then admitted one of those. Waiting longer than they took keeps such a limit from
rejecting the page again, which would remove a public page from the cache.
"""
PUBLISHED_PAGES_PER_S: Final = 2_000
"""The rate limit, in pages, on sending a site's list of background-checked pages to the other
nodes. For example, a list of 20,000 pages is sent at most every 10 s. This is 48 kB/s for each
peer.
"""
URGENT_LISTS_S: Final = 30.0
"""If a site's list of background-checked pages marks pages as outdated, it may be sent to the other
nodes this much earlier than `PUBLISHED_PAGES_PER_S` allows. That is enough for 2 lists of the
largest size in a row.
"""
PROBED_PAGES_MAX: Final = 2
"""The most pages that one periodic poll of a site for changes fetches. Normally it fetches only the
front page, but if that fails or cannot be stored, it tries another page.
"""
_WITHOUT_COMPARISON: Final = (Outcome.FAILED, Outcome.NOT_STORED, Outcome.CACHE_FULL)
_TIMER_PRECISION_S: Final = 0.001
_PROBE: Final = Request(Reason.PROBE, -inf, PROBE_KEY)
_FIRST_DIRECTORY: Final = re.compile(rb"/[\w.-]+/")


class Delays(NamedTuple):
    """The delays with which a site's edits reach visitors, beyond the time for checking its own
    pages. The status includes them in its estimate.
    """

    shared_s: float
    """The additional time that checking all of a site's pages takes after a save, because related
    sites on the same origin are checked too and share its rate limit.
    """
    files_s: float
    """The time until the site's cached files, such as images, may be marked as outdated again. It
    is above 0 if earlier edits have caused too many revalidations of them.
    """


@dataclass(frozen=True, slots=True)
class WatcherParts:
    """The services and node-wide limits that the schedulers of all sites' background checks on one
    node share.
    """

    edge: EdgeService
    fetcher: BackgroundFetcher
    parser: Parser
    sender: Sender
    relay: Relay
    rates: ChangeRates
    record_result: Callable[[Fetched, bool], None]
    """A callback that receives the result of each fetch of a page, and whether the page has
    changed, so that all regions must purge it.
    """
    allowance: PageAllowance
    histories: Histories
    find_delays: Callable[[SiteWatcher], Delays]
    active_probes: TokenBucket = field(default_factory=lambda: TokenBucket(ACTIVE_PROBES_PER_S))
    idle_probes: TokenBucket = field(default_factory=lambda: TokenBucket(IDLE_PROBES_PER_S))


class SiteWatcher:
    """Runs one site's background checks: it polls the sitemap and the front page, and has other
    pages fetched to find the changed ones. It must be replaced if the site's settings change.
    """

    def __init__(self, site: Site, parts: WatcherParts, saved: SavedSite) -> None:
        self.site = site
        self.queue = parts.sender.open_queue(site)
        self.host = parts.sender.open_host(site)
        self.sitemap: Sitemap | None = None
        self._parts = parts
        self._base = BaseUrl(
            self._find_configured_base(), self._history.base, [parts.edge.port], self._guess_base()
        )
        self._variant = Majority(saved.variant)
        self._directory = Majority()
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._list_timer: asyncio.TimerHandle | None = None
        self._list_limit = TokenBucket(PUBLISHED_PAGES_PER_S)
        self._active_s = -inf
        self._activity = Changes()
        self._download_s = 0.0
        self._overdue_slots: set[int] = set()
        self._checking: dict[bytes, list[Request]] = {}
        """The pages whose background checks are in flight, by cache key. Each has the further
        requests for that page that must wait until the check has ended.
        """
        budget = self.queue.budget
        budget.refill(monotonic())
        budget.set_share(to_traffic_s(site.rules.config.checks.origin_percent / 100))
        budget.level_s = saved.fill * budget.capacity_s
        self._start_plan()
        self.plan.pages.restore(saved.demand, monotonic())
        self.wake()

    @property
    def is_limited(self) -> bool:
        """Whether this site's background checks must wait, because the node has reached its overall
        limit on background requests or their bytes.
        """
        return self._parts.sender.is_limited

    @property
    def lacks_host(self) -> bool:
        """Whether the site's background checks cannot start until a visitor's request shows its
        host name, because it has only wildcard hosts.
        """
        return not self._planned_base

    @property
    def _history(self) -> SiteHistory:
        return self._parts.histories.get(self.site.rules.title)

    def find_delays(self) -> Delays:
        """Return the delays with which this site's edits reach visitors, beyond the time for
        checking its own pages, such as waiting for other sites on the same origin.
        """
        return self._parts.find_delays(self)

    def list_changes(self) -> tuple[FoundChange, ...]:
        """Return the site's last detected edits, oldest first, including those that were found
        before a restart or by another node.
        """
        own = (
            FoundChange(each.found_at, each.evidence, each.key, each.page_count)
            for each in self.plan.changes
        )
        return merge_changes(self._history.changes, own)

    def forget(self, prefixes: tuple[bytes, ...]) -> None:
        """Erase the view counts and the recorded edits of the site's URLs with these prefixes."""
        self.plan.pages.forget(prefixes)
        for change in [each for each in self.plan.changes if each.key.startswith(prefixes)]:
            self.plan.changes.remove(change)

    def close(self) -> list[asyncio.Task[None]]:
        """Stop the site's background checks, and return the canceled tasks so that the caller can
        await them. An origin request that is in flight continues.
        """
        self.queue.budget.set_share(0)
        return self._stop_plan()

    def export(self) -> SavedSite:
        """Return the state with which the site's background checks resume after a restart or a
        reload: the unspent budget of origin time, the `Vary` variant to fetch, and the most viewed
        pages.
        """
        cached = (page for page in self.plan.pages.by_key.values() if page.state != State.MISSING)
        pages = heapq.nlargest(SAVED_PAGES_MAX, cached, key=lambda page: page.demand)
        demand = {page.key: page.demand for page in pages}
        fill = max(0.0, self.queue.budget.fill)
        return SavedSite(fill, self._variant.value, demand)

    # ---------------------------------------------------------------- events

    def apply(self, event: Event) -> None:
        """Handle a report about this site from any node of the region, such as a save, a page view
        or a fetched page, and start the background checks that it makes due.
        """
        now_s = monotonic()
        match event:
            case Hint():
                self.host.pause.record_hint()
                self.plan.record_hint(now_s)
            case Opened() if self._may_request(event.key):
                self.plan.record_opened(event, now_s)
            case View():
                self._record_view(event, now_s)
            case Gap():
                self._record_gap(now_s)
            case Fetched(outcome=Outcome.UNUSABLE, has_new_assets=True):
                self.plan.record_removed_file(now_s)
            case Fetched() if self._replaces_guess(event.key):
                # A page's first view causes no `View` if the page is stored only afterwards, so
                # this fetch must show the real host.
                self._record_view(View(event.key, client=0), now_s)
            case Fetched():
                # A first view may cause only this event, and no `View`.
                if event.outcome == Outcome.STORED:
                    self._record_directory(event.key, 0, now_s)
                started_s = self._to_monotonic_s(event.born_s)
                is_changed = self.plan.record_client_fetch(event, started_s, now_s)
                self._parts.record_result(event, is_changed)
        self._active_s = now_s
        self._activity.notify()
        self.wake()

    def _replaces_guess(self, key: bytes) -> bool:
        return not self._base.is_known and split_key(key).base != self._planned_base

    def _record_gap(self, now_s: float) -> None:
        """Schedule checks of the site's pages, because a node has restarted or its peers have
        changed, so that reports of edits may have been lost.

        `Watchers` has already merged that node's record of the site's edits into this node's. This
        adopts the base URL from that record, and the times before which cached copies are outdated.
        """
        if not self._base.is_known and (base := self._history.base):
            # A site with only wildcard hosts need not wait for a visitor after a failover.
            self._base.record_visit(base, 0, now_s)
            self._replace_plan()
        self.plan.adopt(self._history.cutoffs, now_s)
        self.plan.record_gap(now_s)

    def _record_view(self, view: View, now_s: float) -> None:
        if not self._may_request(view.key):
            return
        if view.is_cached:
            self.plan.record_view(view, now_s)
        if view.is_crawler and self._base.is_known:
            return
        if self._replaces_guess(view.key):  # The origin may have refused only the guessed host.
            self.host.pause.record_hint()
        self._base.record_visit(split_key(view.key).base, view.client, now_s)
        self._record_directory(view.key, view.client, now_s)
        if self._base.value != self._planned_base:
            self._replace_plan()
        elif view.variant:
            previous = self._variant.value or BROWSER_HEADERS.to_bytes()
            self._variant.record(view.variant, view.client, now_s)
            if self._variant.value not in (b"", previous):
                for page in self.plan.pages.by_key.values():
                    self.plan.record_missing(page, now_s)

    def _record_directory(self, key: bytes, client: int, now_s: float) -> None:
        """Count a client's use of a cached page's top-level directory, such as `/blog/`. If the
        site's sitemap is not at its usual URL, it is searched in the most used directory.
        """
        previous = self._directory.value
        if match := _FIRST_DIRECTORY.match(split_key(key).target):
            self._directory.record(match[0], client, now_s)
        if self._directory.value != previous:
            self.plan.probes.record_copy()

    def _may_request(self, key: bytes) -> bool:
        pages = self.plan.pages
        if key in pages.by_key or pages.is_listed(key):
            return True
        return not find_secret(key, self._parts.edge.settings.excluded_urls)

    def _record_start(self, started: Change | Sweep) -> None:
        title = self.site.rules.title
        if isinstance(started, Change):
            started.found_at = self._parts.edge.clock.wall_ms() / 1_000
            url = url_of(started.key).decode("latin-1")
            _log.info(
                "site change found", extra={"site": title, "evidence": started.evidence, "url": url}
            )
            return
        _log.info(
            "sweep started",
            extra={
                "site": title,
                "cause": started.cause.value,
                "pages": len(started.pages),
                "is_complete": started.is_complete,
                "is_repeat": started.is_repeat,
            },
        )

    def _to_monotonic_s(self, unix_s: float) -> float:
        return monotonic() - max(0.0, self._parts.edge.clock.wall_ms() / 1_000 - unix_s)

    # ------------------------------------------------------------- the plan

    def _find_configured_base(self) -> bytes:
        if public_url := self.site.rules.config.public_url:
            return self._normalize_base(public_url.encode())
        host = next((each for each in self.site.rules.hosts if "*" not in each), "")
        if host in LOCAL_HOSTS:  # No proxy or port mapping is expected in front of such a site.
            return self._make_base(self._add_own_port(host.encode()))
        return self._make_base(host.encode()) if host else b""

    def _guess_base(self) -> bytes:
        """Return `localhost` with this node's port as the base URL for the background checks of a
        site whose host name is not known yet.

        The result is empty if the site does not serve that host. It is also empty in a cluster,
        because each node may have a different port.
        """
        edge = self._parts.edge
        if edge.peers is not None and not edge.peers.is_alone():
            return b""
        authority = self._add_own_port(b"localhost")
        if edge.sites.find_title(authority) != self.site.rules.title:
            return b""
        return self._make_base(authority)

    def _add_own_port(self, host: bytes) -> bytes:
        port = self._parts.edge.port
        return host if port in (80, 443) else b"%b:%d" % (host, port)

    def _make_base(self, authority: bytes) -> bytes:
        is_plain = self._parts.fetcher.may_download(b"http://" + authority + b"/robots.txt")
        return self._normalize_base((b"http://" if is_plain else b"https://") + authority)

    def _normalize_base(self, base: bytes) -> bytes:
        """Return a base URL, such as `https://example.org`, in the form with which the site's cache
        keys start. The scheme can differ, because a site may use one key for HTTP and HTTPS.
        """
        _, scheme, authority, _ = split_key(base)
        return split_key(self.site.rules.table.make_key(scheme, authority, b"/")).base

    def _start_plan(self) -> None:
        parts, now_s = self._parts, monotonic()
        self._planned_base = base = self._base.value
        self._reader = SitemapReader(self.site, base, parts.parser, self._download)
        gap_s, allows_stale = find_gap_s(self.site), self.site.stale_rules.allows
        pages = Pages(base + b"/", parts.rates, parts.allowance, gap_s, now_s, allows_stale)
        self.plan = SitePlan(pages, self.queue, now_s, self._record_start)
        self.plan.adopt(self._history.cutoffs, now_s)
        self.sitemap = None

    def _replace_plan(self) -> None:
        """Restart the scheduling of the site's background checks with an empty table of pages,
        because the scheme, host or port under which they are fetched has changed.
        """
        self._stop_plan()
        self._start_plan()

    def _stop_plan(self) -> list[asyncio.Task[None]]:
        self._parts.histories.merge(self.site.rules.title, self._export_history())
        for timer in filter(None, (self._timer, self._list_timer)):
            timer.cancel()
        self._list_timer = None
        tasks = [task for task in self._tasks.values() if task.cancel()]
        self._tasks.clear()
        self._checking = {}
        self.plan.pages.close()
        self.queue.retain(CHECKS, lambda _: False)
        return tasks

    def _export_history(self) -> SiteHistory:
        base = self._base.value if self._base.is_known else b""
        return SiteHistory(self.plan.pages.cutoffs, base, self.list_changes())

    def wake(self) -> None:
        """Start the site's background checks that are due, and send pending messages about its
        pages to the other nodes. Does nothing while the site's host name is unknown.
        """
        if not self._planned_base:
            return
        self._resume()
        self._send_orders()

    def _start_slot(self, slot: int) -> None:
        """Start the task with the number `slot` that sends the site's background checks one after
        another, unless it is running. Normally only task 0 runs, and another one takes over while a
        request hangs.
        """
        self._start(f"checks {slot}", partial(self._send_checks, slot))

    def _start(self, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        task = self._tasks.get(name)
        if task is None or task.done():
            self._tasks[name] = keep_running(work, f"site watcher: {name}")

    def _send_orders(self) -> None:
        pages = self.plan.pages
        if pages.is_unpublished and (self._list_timer is None or pages.is_list_urgent):
            self._publish_when_due()
        if orders := self.plan.orders:
            self.plan.orders = []
            self._parts.relay.order(self.site.rules.title, orders)

    def _publish_when_due(self) -> None:
        if self._list_timer is not None:
            self._list_timer.cancel()
            self._list_timer = None
        plan, rules = self.plan, self.site.stale_rules
        delay_s = self._list_limit.compute_debt_s(monotonic())
        if plan.pages.is_list_urgent:
            delay_s -= URGENT_LISTS_S
        if delay_s > _TIMER_PRECISION_S:
            self._list_timer = asyncio.get_running_loop().call_later(
                delay_s, self._publish_when_due
            )
            return
        plan.pages.is_unpublished = plan.pages.is_list_urgent = False
        self._list_limit.charge(len(plan.pages.by_key), monotonic())
        checked = plan.list_checked(plan.pages.by_key.values())
        history = self._export_history().to_message(monotonic())
        self._parts.relay.publish(
            self.site.rules.title, checked._replace(rules_digest=rules.digest), history
        )

    # ---------------------------------------------------------------- checks

    async def _send_checks(self, slot: int) -> None:
        plan, checking = self.plan, self._checking
        while (request := plan.pop_check(monotonic())) is not None:
            self._send_orders()
            if slot + 1 < get_time_scale():  # A benchmark replays a log faster.
                self._start_slot(slot + 1)
            if request.key == PROBE_KEY:
                self._start("probe", self._probe)
            elif request.key in checking:
                checking[request.key].append(request)
            else:
                await self._check_in_slot(request, slot)
            await asyncio.sleep(0)
        self._send_orders()
        if self._timer is not None:
            self._timer.cancel()
        if (delay_s := plan.find_due_s(monotonic()) - monotonic()) < inf:
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._resume)

    def _resume(self) -> None:
        """Start sending the site's background checks that are due, in the first of its sending
        tasks that is not blocked by a hanging request.
        """
        slots = (slot for slot in range(OVERDUE_MAX + 1) if slot not in self._overdue_slots)
        self._start_slot(next(slots, 0))

    def _record_overdue(self, slot: int) -> None:
        self._overdue_slots.add(slot)
        self._resume()

    async def _check_in_slot(self, request: Request, slot: int) -> None:
        checking = self._checking
        checking[request.key] = []
        timer = asyncio.get_running_loop().call_later(OVERDUE_S, self._record_overdue, slot)
        try:
            await self._check(self.plan.pages.by_key[request.key], request)
        finally:
            timer.cancel()
            self._overdue_slots.discard(slot)
            waiting = checking.pop(request.key)
        page = self.plan.pages.by_key.get(request.key)
        if page is not None and not page.is_failing:
            for each in waiting:
                self.queue.add(each)

    async def _check(self, page: Page, request: Request) -> tuple[Outcome, float]:
        """Have a page fetched to see whether it has changed, and record the result. An empty
        response or a status such as 403 is verified with further requests.

        Returns the outcome, and the seconds that the origin has spent on this page.
        """
        host = self._parts.sender.open_host(self.site, page.key)
        # The page is routed to another origin, which is paused. Waiting for that would hold up the
        # site's other checks.
        if host is not self.host and host.paused_for_s:
            paused = Fetched(page.key, Outcome.FAILED, problem="the origin of its route is paused")
            self._record_check(request, paused, monotonic(), 0.0)
            return paused.outcome, 0.0
        peers = self._parts.edge.peers
        owner = None if peers is None else peers.find_site_owner(page.key)
        if request.reason == Reason.NAMED and self.plan.is_sampled(page):
            # A sample may skip thousands of evicted pages, so this lookup does not wait for the
            # origin's rate limit.
            found, _ = await self._parts.relay.check(owner, self._make_check(page, Step.LOOKUP))
            if found.outcome == Outcome.ABSENT:
                self._record_check(request, found, monotonic(), 0.0)
                return found.outcome, 0.0
        fetched, exchange, started_s = await self._send(owner, page, Step.FIRST, request.reason)
        origin_s = exchange.duration_s
        needs_confirmation = exchange.is_empty
        if is_rejection(exchange.status):
            needs_confirmation = await self._is_rejection_specific(owner, fetched, exchange)
        if needs_confirmation:
            fetched, exchange, started_s = await self._send(owner, page, Step.CONFIRMATION)
            origin_s += exchange.duration_s
        if fetched.outcome == Outcome.FOUND:
            started_s = self._to_monotonic_s(fetched.born_s)
        self._record_check(request, fetched._replace(key=page.key), started_s, origin_s)
        return fetched.outcome, origin_s

    def _record_check(
        self, request: Request, fetched: Fetched, started_s: float, origin_s: float
    ) -> None:
        is_changed = self.plan.record_check(request, fetched, started_s, origin_s, monotonic())
        self._parts.record_result(fetched, is_changed)
        self._send_orders()

    def _make_check(self, page: Page, step: Step, reason: Reason | None = None) -> Check:
        return Check(
            key=page.key,
            variant=self._variant.value,
            is_listed=self.plan.pages.is_listed(page.key),
            only_if_missing=reason == Reason.REQUIRED and page.lacks_known_copy,
            step=step,
            digest=page.digest,
        )

    async def _send(
        self, owner: int | None, page: Page, step: Step, reason: Reason | None = None
    ) -> tuple[Fetched, Exchange, float]:
        """Wait for the origin's rate limit, and then have the node `owner`, or this node if that is
        None, send one background request for a page.

        Returns what it has shown about the page, the response's duration and status, and the time
        at which it started.
        """
        parts = self._parts
        async with parts.sender.take_turn(self.site, page.key):
            check = self._make_check(page, step, reason)
            started_s = monotonic()
            fetched, exchange = await parts.relay.check(owner, check)
            parts.sender.record_exchange(self.site, exchange, page.key, is_listed=check.is_listed)
        return fetched, exchange, started_s

    async def _is_rejection_specific(
        self, owner: int | None, refused: Fetched, rejection: Exchange
    ) -> bool:
        """After the origin has rejected a background request with a status such as 403, return
        whether that concerns only this page.

        To find out, other pages are requested through the same node. If they are rejected too, the
        node is banned or the site is private. The site's background requests are then paused, and
        its copies are outdated.
        """
        host = self._parts.sender.open_host(self.site, refused.key)
        for control in self._choose_controls(refused):
            _, exchange, _ = await self._send(owner, control, Step.CONTROL)
            if host.paused_for_s:
                return False
            if not is_rejection(exchange.status):
                await asyncio.sleep(CONFIRMATION_TURNS * find_gap_s(self.site, refused.key))
                return True
        if not host.pause.is_banned:
            self.plan.record_rejection(monotonic())
        host.record_ban(rejection.status, rejection.retry_after_s)
        return False

    def _choose_controls(self, refused: Fetched) -> list[Page]:
        """Return the pages to request after the origin has rejected one with a status such as 403,
        to see whether it has banned the node. These are the pages of the same origin that were most
        recently fetched successfully.
        """
        open_host = partial(self._parts.sender.open_host, self.site)
        host = open_host(refused.key)
        pages = (
            page
            for page in self.plan.pages.list_by_last_check()
            if page.key != refused.key and open_host(page.key) is host
        )
        if (controls := list(islice(pages, CONTROLS_MAX))) or refused.previous_born_s:
            return controls
        # A firewall may exempt robots.txt from a ban, so this file is used only if the rejected
        # page has no cached copy that a wrong conclusion would remove.
        return [Page(self._planned_base + b"/robots.txt")]

    # ---------------------------------------------------------------- probes

    async def _probe(self) -> None:
        await self._wait_for_probe_limit()
        plan = self.plan
        if self.host.pause.is_banned and not await self._has_ban_ended():
            plan.probes.end(monotonic(), None, has_succeeded=False)
            self.wake()
            return
        is_complete, plan.needs_complete_sitemap = plan.needs_complete_sitemap, False
        self._download_s = 0.0
        directory = self._directory.value
        self._reader.record_directory(directory)
        sitemap = await self._reader.read(
            is_complete=is_complete,
            time_s_max=plan.probes.time_s_max,
            reads_all_dates=plan.probes.has_savings,
        )
        if self._follow_listed_base(sitemap):
            return
        histories, title = self._parts.histories, self.site.rules.title
        if self.sitemap is None and not histories.has_publication(title, sitemap.publication):
            plan.record_sitemap_mismatch()
        self.sitemap = sitemap
        plan.pages.front_key = sitemap.front_page or self._planned_base + b"/"
        await run_in_slices(plan.record_sitemap(sitemap, monotonic()))
        self.wake()
        has_succeeded, cost_s = sitemap.state != "unavailable", self._download_s
        probed = None
        for _ in range(PROBED_PAGES_MAX):
            previous, probed = probed, plan.pages.choose_probed()
            if probed is None or probed is previous:
                break
            outcome, duration_s = await self._check(probed, _PROBE)
            has_succeeded = outcome != Outcome.FAILED
            cost_s += duration_s
            if outcome not in _WITHOUT_COMPARISON:
                break
        plan.probes.end(monotonic(), None if is_complete else cost_s, has_succeeded=has_succeeded)
        # The most used directory has changed during this probe. Keep the normal interval, so that
        # the next probe soon searches it for a sitemap.
        if self._directory.value != directory:
            plan.probes.record_copy()
        self.wake()

    async def _has_ban_ended(self) -> bool:
        """Fetch one page to see whether the origin has stopped rejecting this node's background
        requests.

        This comes before the poll of the sitemap, because a rejected sitemap file would be taken to
        be missing.
        """
        self.plan.needs_complete_sitemap = True
        if (page := self.plan.pages.choose_probed()) is None:
            return True  # There is no page to try, so the request for the sitemap must show it.
        await self._check(page, _PROBE)
        return not self.host.pause.is_banned

    async def _wait_for_probe_limit(self) -> None:
        """Wait until the rate limits of the origin and of the node allow a poll of this site's
        sitemap and front page.

        Sites without recent visitors share a lower limit, so their wait can be long. If a visitor
        arrives meanwhile, the limit for active sites applies instead.
        """
        await asyncio.sleep(self._parts.sender.reserve_probe(self.site))
        is_first = self.sitemap is None
        if not is_first and monotonic() - self._active_s > ACTIVE_S:
            delay_s = _reserve(self._parts.idle_probes)
            if not delay_s or not await self._activity.sleep(delay_s):
                return
        await asyncio.sleep(_reserve(self._parts.active_probes))

    def _follow_listed_base(self, sitemap: Sitemap) -> bool:
        """Switch the site's background checks to the scheme and host that the sitemap's entries
        use, if the node may request that URL.

        Returns whether that base URL has changed. The table of pages and its schedule have then
        been replaced, because all of their cache keys begin with the old base URL.
        """
        listed = sitemap.listed_base
        if not listed and self._serves(sitemap.foreign_base):
            listed = sitemap.foreign_base
        if not listed or not self._parts.fetcher.may_download(listed + b"/robots.txt"):
            return False
        self._base.record_listed(self._normalize_base(listed))
        if self._base.value == self._planned_base:
            return False
        self._replace_plan()
        self.wake()
        return True

    def _serves(self, base: bytes) -> bool:
        """Whether this site has only wildcard hosts, and is the one that would serve requests for
        the base URL `base`.

        If so, a site that is being tried out at `localhost` can adopt the public host that its
        sitemap names.
        """
        if not base or self._find_configured_base():
            return False
        return self._parts.edge.sites.find_title(split_key(base).authority) == self.site.rules.title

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
    """Take a token from a rate limit, and return how long the caller must wait before it proceeds.

    The tokens of one second can be used at once.
    """
    delay_s = limit.compute_debt_s(monotonic())
    limit.charge(1, monotonic())
    return max(0.0, delay_s - 1)
