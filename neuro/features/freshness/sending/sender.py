"""Decides when the background requests of a node's sites may be sent to their origins.

There are two kinds. A *check* tests whether a page has changed. The site's `SiteWatcher` sends it,
after waiting in `take_turn`. A *job* is a prefetch or a URL that the operator warms, and the sender
starts it by itself. Neither is sent while its site is paused because the origin fails, and both
obey the node's limits on requests and bytes.

Both also obey the origin's rate limit (`pace`), which spaces requests evenly. The prefetches of a
site without checks are exempt, because its clients' misses already limit their number. While checks
are waiting, warming gets every second request to the origin, and prefetches get none.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Final

from neuro.abi.records import FetchOutcome
from neuro.engine.background_fetches import FetchResult
from neuro.engine.cache.key import primary_of
from neuro.engine.internal_request_info import make_anonymous_request
from neuro.features.freshness.sending.budget import OriginBudget
from neuro.features.freshness.sending.origin_load import OriginLoad
from neuro.features.freshness.sending.pace import Pace
from neuro.features.freshness.sending.pause import BUSY_STATUSES, Pause, is_failure
from neuro.features.freshness.sending.prefetch_budget import PrefetchBudget
from neuro.features.freshness.sending.queue import JOBS, Reason, Request, RequestQueue
from neuro.util.key_parts import split_key
from neuro.util.scaled_clock import get_time_scale, to_real_s
from neuro.util.service import Service
from neuro.util.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence

    from neuro.edge.origins.origin_set import OriginSet
    from neuro.edge.sites.site import Site
    from neuro.edge.sites.site_table import SiteTable
    from neuro.engine.cpu_budget import CpuBudget
    from neuro.engine.settings import BackgroundLimits
    from neuro.features.freshness.messages import Exchange
    from neuro.features.freshness.sending.queue import Job

_log = logging.getLogger("neuro.edge")

WAITING_MAX: Final = 1_024
"""The most prefetches that one site may have queued. The same limit applies separately to its cache
warming requests.
"""
RETRY_S: Final = 0.25
"""The interval at which a background request that cannot start yet, for example because of a rate
limit, tries again.
"""
PAUSED_RETRY_S: Final = 1.0
"""While a site's background requests are paused because its origin fails, a waiting one tests at
this interval whether the pause has ended. It cannot simply sleep until the end, because an editor's
save may shorten the pause.
"""
OVERDUE_S: Final = 5.0
"""An origin normally gets one background check at a time. If one has not ended after this long, the
next one starts anyway.
"""
PROBE_TURNS: Final = 4
"""The least spacing between two polls of a sitemap and front page at one origin, counted in the
requests that its rate limit allows.

A poll usually needs 2 requests, so half of the rate remains for checking other pages, even if many
sites share the origin.
"""


@dataclass(slots=True)
class VirtualHost:
    """One site at one of its origins. It records whether the site's background requests to that
    origin are paused because of failures, and logs the start of each pause.
    """

    site_title: str
    origin_name: str
    pause: Pause = field(default_factory=Pause)

    @property
    def paused_for_s(self) -> float:
        """The seconds until this site's background requests to this origin may resume, or 0 if they
        are not paused.
        """
        return self.pause.find_remaining_s(monotonic())

    def record_response(self, key: bytes, status: int, retry_after_s: int) -> None:
        """Record the origin's response to a background request. Status 429 or repeated failures
        pause the site's background requests, which is logged.
        """
        was_paused = self.paused_for_s > 0
        self.pause.record_response(key, status, retry_after_s, monotonic())
        if self.paused_for_s and not was_paused:
            self._log_pause()

    def record_ban(self, status: int, retry_after_s: int) -> None:
        """Pause the site's background requests and log that, because the origin has rejected
        several pages in a row with a status such as 403.
        """
        self.pause.record_ban(status, retry_after_s, monotonic())
        self._log_pause()

    def _log_pause(self) -> None:
        status = self.pause.failed_status
        _log.warning(
            "background requests paused",
            extra={
                "site": self.site_title,
                "origin": self.origin_name,
                "reason": f"status {status}" if status else "no response",
                "pause_s": round(self.paused_for_s),
            },
        )


@dataclass(slots=True)
class Origin:
    """The rate and concurrency limits on the background requests to one origin, which all sites
    with that origin share.
    """

    hosts: dict[str, VirtualHost] = field(default_factory=dict)
    """Whether each site's background requests to this origin are paused, by the name of the
    site.
    """
    load: OriginLoad = field(default_factory=OriginLoad)
    checks: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(get_time_scale()))
    """Lets this origin get only one background check for changed pages at a time. It allows more
    only if a benchmark replays a log faster than real time.
    """
    pace: Pace = field(default_factory=Pace)
    probes: TokenBucket = field(default_factory=lambda: TokenBucket(1))
    """Spaces out the polls of the sitemaps and front pages of all sites with this origin. Its
    tokens are seconds, and each poll takes the time of `PROBE_TURNS` requests at the origin's rate
    limit.
    """
    job_count: int = 0
    """The number of prefetches and cache warming requests that are in flight to this origin."""
    waiting_check_count: int = 0
    """The number of background checks for changed pages that are waiting for this origin's rate
    limit.
    """
    was_check_last: bool = False
    """Whether the last rate-limited background request to this origin was a check for a changed
    page. If so, a cache warming request may go next, so that the two kinds alternate.
    """

    @property
    def paused_for_s(self) -> float:
        """The seconds until all sites with this origin may send background requests again, or 0 if
        none of them is paused.
        """
        return max((host.paused_for_s for host in self.hosts.values()), default=0.0)

    @property
    def is_full(self) -> bool:
        """Whether this origin has reached its limit on concurrent prefetches and cache warming
        requests.
        """
        return self.job_count >= self.load.parallel_max

    def find_job_wait_s(self, reason: Reason) -> float:
        """Return how long a prefetch or cache warming request must wait for this origin's rate
        limit and for checks that go first, or 0 if it may start now.
        """
        wait_s = max(0.0, self.pace.next_s - monotonic())
        may_overtake = reason == Reason.WARM and self.was_check_last
        if self.waiting_check_count and not may_overtake:
            return wait_s or RETRY_S
        return wait_s


class _RateLimit:
    """A limit on the background requests or bytes per period. A request may start while anything is
    left, so the last one may exceed the limit. An amount of 0 allows nothing.
    """

    def __init__(self, amount: float, period_s: float) -> None:
        self._amount = amount
        self._period_s = period_s
        self._bucket = TokenBucket(amount / period_s)

    @property
    def is_reached(self) -> bool:
        if not self._amount:
            return True
        debt_s = self._bucket.compute_debt_s(monotonic())
        return debt_s > self._period_s * (1 - 1 / self._amount)

    def charge(self, amount: float) -> None:
        if self._amount:
            self._bucket.charge(amount, monotonic())


class Sender(Service):
    """Decides when this node's background requests are sent. It keeps a queue for each site, and
    the rate limits and pauses of each origin.
    """

    def __init__(
        self, get_sites: Callable[[], SiteTable], cpu: CpuBudget, limits: BackgroundLimits
    ) -> None:
        self.dropped = dict.fromkeys(("twice", "full", "budget", "paused", "late"), 0)
        """The number of prefetches and cache warming requests that were dropped without being sent,
        by reason.
        """
        self._get_sites = get_sites
        self._cpu = cpu
        self._queues: dict[str, RequestQueue] = {}
        self._prefetch_budgets: dict[str, PrefetchBudget] = {}
        self._origins: dict[str, Origin] = {}
        self._waiting: dict[RequestQueue, set[str]] = {}
        """The site queues that have prefetches or cache warming requests waiting, in the order in
        which they are served, each with the origins of those requests.
        """
        self._timer: asyncio.Handle | None = None
        self._timer_due_s = 0.0  # For a delay below 1 ms, uvloop returns a handle without `when`.
        self._is_stopped = False
        self._jobs_yield_until_s = -inf
        """No prefetch or cache warming request starts until this time, so that a check for a
        changed page that is waiting for the node's rate limits goes first.
        """
        self._limits: BackgroundLimits | None = None
        self.set_limits(limits)

    async def _lifespan(self) -> AsyncIterator[None]:
        yield
        self._is_stopped = True  # Requests in flight are not canceled.
        if self._timer is not None:
            self._timer.cancel()
        for queue in [*self._waiting]:
            self._drop_late(queue, inf)
        self._waiting.clear()

    def set_limits(self, limits: BackgroundLimits) -> None:
        """Apply the configured limits on this node's background requests per second and their bytes
        per minute, over all sites.
        """
        if limits != self._limits:
            self._limits = limits
            self._request_limit = _RateLimit(limits.requests_per_s_max, period_s=1)
            self._byte_limit = _RateLimit(limits.bytes_per_min_max, period_s=60)

    @property
    def is_limited(self) -> bool:
        """Whether this node has reached its limit on background requests per second or on their
        bytes per minute, so that no other may start now.
        """
        return self._request_limit.is_reached or self._byte_limit.is_reached

    # ----------------------------------------------------- sites and origins

    def open_queue(self, site: Site) -> RequestQueue:
        """Return a site's queue of background requests, and create it if necessary."""
        title = site.rules.title
        if title not in self._queues:
            self._queues[title] = RequestQueue(OriginBudget(0, monotonic()))
        return self._queues[title]

    def open_host(self, site: Site, key: bytes = b"") -> VirtualHost:
        """Return the object that records whether a site's background requests to an origin are
        paused, and create it if necessary. The origin is the one to which the site routes `key`, or
        its default one.
        """
        return self._open_named_host(site.rules.title, _name_origin(site, key))

    def open_budget(self, key: bytes) -> PrefetchBudget | None:
        """Return the prefetch budget of a cache key's site, or None if there is no such site."""
        site = self._find_site(key)
        return None if site is None else self._open_named_budget(site.rules.title)

    def retain_sites(self, sites: Sequence[Site]) -> None:
        """Drop the background request queues, rate limits and pauses of all sites and origins other
        than those of `sites`, as after a reload.
        """
        titles = {site.rules.title for site in sites}
        names = {each.url or site.rules.title for site in sites for each in site.origins.sets}
        self._queues = {title: each for title, each in self._queues.items() if title in titles}
        budgets = self._prefetch_budgets.items()
        self._prefetch_budgets = {title: each for title, each in budgets if title in titles}
        self._origins = {name: each for name, each in self._origins.items() if name in names}
        for origin in self._origins.values():
            origin.hosts = {title: each for title, each in origin.hosts.items() if title in titles}

    def _find_site(self, key: bytes) -> Site | None:
        return self._get_sites().find(split_key(primary_of(key)).authority)

    def _open_named_budget(self, title: str) -> PrefetchBudget:
        if title not in self._prefetch_budgets:
            self._prefetch_budgets[title] = PrefetchBudget(monotonic())
        budget = self._prefetch_budgets[title]
        budget.advance(monotonic())
        return budget

    def _open_origin(self, site: Site, key: bytes = b"") -> Origin:
        return self._open_named(_name_origin(site, key))

    def _open_named_host(self, title: str, name: str) -> VirtualHost:
        hosts = self._open_named(name).hosts
        if title not in hosts:
            hosts[title] = VirtualHost(title, name)
        return hosts[title]

    def _open_named(self, name: str) -> Origin:
        if name not in self._origins:
            self._origins[name] = Origin()
        return self._origins[name]

    # ---------------------------------------------------------------- checks

    @contextlib.asynccontextmanager
    async def take_turn(self, site: Site, key: bytes = b"") -> AsyncIterator[None]:
        """Wait until one request that checks for a changed page may be sent to the origin, and keep
        the origin's other checks waiting during the `async with` block.

        Within the block, the caller sends the request and reports it with `record_exchange`.
        """
        origin = self._open_origin(site, key)
        with await self._wait_for_turn(origin, site, key) as turn:
            origin.pace.record_start(find_gap_s(site, key), monotonic())
            origin.was_check_last = True
            self._request_limit.charge(1)
            turn.callback(asyncio.get_running_loop().call_later(OVERDUE_S, turn.close).cancel)
            yield

    async def _wait_for_turn(self, origin: Origin, site: Site, key: bytes) -> contextlib.ExitStack:
        """Wait for the exclusive right to send the origin's next background check, and return a
        context manager that releases it.

        A site whose background requests are paused waits without holding that right, because the
        origin's other sites need it.
        """
        host = self.open_host(site, key)
        while True:
            while host.paused_for_s:
                await asyncio.sleep(PAUSED_RETRY_S)
            with contextlib.ExitStack() as turn:
                await origin.checks.acquire()
                turn.callback(origin.checks.release)
                await self._wait_for_pace(origin, site, key)
                if not host.paused_for_s:
                    return turn.pop_all()

    async def _wait_for_pace(self, origin: Origin, site: Site, key: bytes) -> None:
        origin.waiting_check_count += 1
        try:
            while wait_s := self._find_check_wait_s(site, key):
                if self.is_limited:
                    self._jobs_yield_until_s = monotonic() + 2 * RETRY_S
                await asyncio.sleep(wait_s)
        finally:
            origin.waiting_check_count -= 1

    def _find_check_wait_s(self, site: Site, key: bytes) -> float:
        """Return how long a background check of a page must wait for the rate limits of the origin
        and the node before it tries again, or 0 if it may start now.
        """
        name = _name_origin(site, key)
        origin = self._open_named(name)
        if self.is_limited:
            return RETRY_S
        start_s = origin.pace.find_start_s(key)
        queues = (queue for queue, names in self._waiting.items() if name in names)
        if origin.was_check_last and any(queue.count(Reason.WARM) for queue in queues):
            start_s += find_gap_s(site, key)
        return max(0.0, start_s - monotonic())

    def record_exchange(
        self, site: Site, exchange: Exchange, key: bytes = b"", *, is_listed: bool = True
    ) -> None:
        """Record a finished background check of a page. Its duration is charged to the site's
        budget and its bytes to the node's limit, and the site's background requests are paused if
        the origin is failing.

        A failure of a URL outside the sitemap does not count toward a pause. Clients choose those
        URLs, and could otherwise stop the checks with one that always fails.
        """
        origin, now_s = self._open_origin(site, key), monotonic()
        if not exchange.duration_s:
            origin.pace.cancel_start(now_s)
            return
        self.open_queue(site).budget.charge(exchange.duration_s)
        self._byte_limit.charge(exchange.size_bytes)
        origin.pace.record_end(key, exchange.duration_s, find_gap_s(site, key), now_s)
        if is_listed or (exchange.status not in BUSY_STATUSES and not is_failure(exchange.status)):
            self.open_host(site, key).record_response(key, exchange.status, exchange.retry_after_s)

    def reserve_probe(self, site: Site) -> float:
        """Reserve a time for a poll of a site's sitemap and front page, and return how long the
        poll must wait.

        If many sites share an origin, their polls would otherwise use up its rate limit, and leave
        nothing for checking other pages.
        """
        probes, now_s = self._open_origin(site).probes, monotonic()
        delay_s = probes.compute_debt_s(now_s)
        probes.charge(PROBE_TURNS * find_gap_s(site), now_s)
        return delay_s

    def record_remote_check(self, key: bytes, exchange: Exchange) -> None:
        """Record the response to a background check that this node has sent to the origin on behalf
        of another node.

        If the origin was overloaded, this node pauses its own background requests for that site
        too.
        """
        if (site := self._find_site(key)) is not None:
            host = self.open_host(site, key)
            _record_status(host, key, exchange.status, exchange.retry_after_s)

    # ------------------------------------------------------------------ jobs

    def prefetch(self, key: bytes, job: Job, p: float, wait_s: float) -> None:
        """Queue a prefetch whose estimated cost has already been charged to its site's budget.

        Prefetches with a higher probability of use `p` go first. The job is dropped if it cannot
        start within `wait_s`.
        """
        self._submit(Request(Reason.PREFETCH, -p, key, deadline_s=monotonic() + wait_s, job=job))

    def warm(self, key: bytes, job: Job, wait_s: float) -> None:
        """Queue an origin fetch with which the operator warms the cache. It is dropped if it cannot
        start within `wait_s`.
        """
        now_s = monotonic()
        self._submit(Request(Reason.WARM, now_s, key, deadline_s=now_s + wait_s, job=job))

    def find_pause_s(self, key: bytes) -> float:
        """Return how much longer background requests for this cache key's site are paused because
        its origin has failed, or 0 if they are not.
        """
        site = self._find_site(key)
        origin = None if site is None else self._origins.get(_name_origin(site, key))
        if site is None or origin is None:
            return 0.0
        host = origin.hosts.get(site.rules.title)
        return 0.0 if host is None else host.paused_for_s

    def _submit(self, request: Request) -> None:
        site = self._find_site(request.key)
        if site is None or self._is_stopped:
            self._drop(request, "late")
            return
        queue = self.open_queue(site)
        request.site_title = site.rules.title
        request.origin = _name_origin(site, request.key)
        if request.reason == Reason.WARM or site.has_checks:
            request.gap_s = find_gap_s(site, request.key)
        if self._open_named_host(request.site_title, request.origin).paused_for_s:
            self._drop(request, "paused")
        elif queue.has(request.reason, request.key):
            self._drop(request, "twice")
        elif queue.count(request.reason) >= WAITING_MAX:
            self._drop(request, "full")
        else:
            queue.add(request)
            self._waiting.setdefault(queue, set()).add(request.origin)
            self._start_jobs(queue)

    def _start_jobs(self, queue: RequestQueue) -> None:
        """Start a site's queued prefetches and cache warming requests in order of priority, as far
        as the limits of its origins and of the node allow.

        A request is dropped if its deadline has passed or the site is paused. A prefetch is also
        dropped if the site's budget is overspent.
        """
        origins = {name: self._open_named(name) for name in self._waiting.get(queue, ())}
        postponed = []
        reasons = [*JOBS]
        retry_s = RETRY_S
        has_started = False
        is_check_waiting = monotonic() < self._jobs_yield_until_s
        while not (is_check_waiting or self.is_limited) and not all(
            each.is_full for each in origins.values()
        ):
            if (request := queue.pop(reasons)) is None:
                break
            origin = origins[request.origin]
            if self._open_named_host(request.site_title, request.origin).paused_for_s:
                self._drop(request, "paused")
            elif request.deadline_s <= monotonic():
                self._drop(request, "late")
            elif (
                request.reason == Reason.PREFETCH
                and self._open_named_budget(request.site_title).is_overdrawn
            ):
                self._drop(request, "budget")
            elif origin.is_full:
                postponed.append(request)
            elif request.gap_s and (wait_s := origin.find_job_wait_s(request.reason)):
                postponed.append(request)
                reasons.remove(request.reason)
                retry_s = min(retry_s, wait_s)
            else:
                has_started = True
                self._start(request, origin)
        for request in postponed:
            queue.add(request)
        if not any(map(queue.count, JOBS)):
            self._waiting.pop(queue, None)
        elif has_started:  # The other sites go first next time.
            self._waiting[queue] = self._waiting.pop(queue)
        if self._waiting:
            self._retry_within(retry_s)

    def _retry_within(self, delay_s: float) -> None:
        loop = asyncio.get_running_loop()
        due_s = loop.time() + delay_s
        if self._timer is not None:
            if self._timer_due_s <= due_s:
                return
            self._timer.cancel()
        self._timer, self._timer_due_s = loop.call_later(delay_s, self._retry), due_s

    def _start(self, request: Request, origin: Origin) -> None:
        assert request.job is not None
        if (fetch := request.job.begin()) is None:
            request.job.end(FetchResult(), 0.0)
            return
        origin.job_count += 1
        if request.gap_s:
            origin.pace.record_start(request.gap_s, monotonic())
            origin.was_check_last = False
        self._request_limit.charge(1)
        fetch.add_done_callback(partial(self._end, request, origin, monotonic()))

    def _end(
        self, request: Request, origin: Origin, started_s: float, fetch: asyncio.Future[FetchResult]
    ) -> None:
        assert request.job is not None
        result = fetch.result()
        origin.job_count -= 1
        duration_s = monotonic() - started_s
        if request.gap_s and result.outcome != FetchOutcome.SKIPPED:
            origin.pace.record_end(request.key, duration_s, request.gap_s, monotonic())
        with self._cpu:
            if result.outcome != FetchOutcome.SKIPPED:
                self._byte_limit.charge(result.body_bytes)
                host = self._open_named_host(request.site_title, request.origin)
                _record_status(host, request.key, result.status, result.retry_after_s)
            if result.status:
                origin.load.record_latency(result.first_byte_s)
            request.job.end(result, duration_s)
            for queue in [each for each, names in self._waiting.items() if request.origin in names]:
                self._start_jobs(queue)

    def _retry(self) -> None:
        self._timer = None
        with self._cpu:
            for queue in [*self._waiting]:
                self._drop_late(queue, monotonic())
                self._start_jobs(queue)

    def _drop_late(self, queue: RequestQueue, now_s: float) -> None:
        for reason in JOBS:
            for request in queue.pop_late(reason, now_s):
                self._drop(request, "late")

    def _drop(self, request: Request, cause: str) -> None:
        assert request.job is not None
        self.dropped[cause] += 1
        request.job.end(FetchResult(), 0.0)

    # --------------------------------------------------------------- reports

    def count_waiting(self) -> int:
        """Return the number of queued prefetches and cache warming requests of all sites."""
        return sum(queue.count(reason) for queue in self._waiting for reason in JOBS)

    def list_origins(self) -> list[tuple[str, int, int, float]]:
        """Return, for each origin, its URL, the number of prefetches and cache warming requests in
        flight, the limit on that number, and the longest remaining pause of its sites in seconds.
        """
        return [
            (name, origin.job_count, origin.load.parallel_max, origin.paused_for_s)
            for name, origin in self._origins.items()
        ]

    def list_prefetch_fills(self) -> dict[str, float]:
        """Return, by site name, the unspent fraction of the origin time that the site's prefetches
        may use.
        """
        return {title: budget.fill for title, budget in self._prefetch_budgets.items()}


def _record_status(host: VirtualHost, key: bytes, status: int, retry_after_s: int) -> None:
    """Count a background response toward pausing its site's background requests, unless it is a 5xx
    other than 503. A client may have chosen a URL that always causes such an error.
    """
    if status in BUSY_STATUSES or status < HTTPStatus.INTERNAL_SERVER_ERROR:
        host.record_response(key, status, retry_after_s)


def find_gap_s(site: Site, key: bytes = b"") -> float:
    """Return the least time between two background requests to the origin that serves this cache
    key, according to `checks.requests_per_s_max`.

    It is 0 if that origin is a local directory.
    """
    members = _choose_origins(site, key).settings.members
    if all(member.origin.directory is not None for member in members):
        return 0.0
    return to_real_s(1 / site.rules.config.checks.requests_per_s_max)


def _name_origin(site: Site, key: bytes) -> str:
    return _choose_origins(site, key).url or site.rules.title


def _choose_origins(site: Site, key: bytes) -> OriginSet:
    if key and len(site.origins.sets) > 1:
        return site.origins.choose(make_anonymous_request(primary_of(key)))
    return site.origins.own
