"""The origins of a site or route: choice, failover, retries with a budget, breakers, health.

Owns which origin gets a request and what happens when it fails. Never: connections (pool.py), the
arithmetic of the choice (load_balancer.py) and of the breaker (circuit_breaker.py), caching.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from neuro.errors import (
    RequestShed,
    UploadBroken,
    UpstreamBusy,
    UpstreamConnectError,
    UpstreamError,
    UpstreamOpen,
    UpstreamTimeout,
)
from neuro.http.content.ranges import is_mislabeled_part
from neuro.proxy.passthrough import discard
from neuro.upstream.circuit_breaker import BreakerState, CircuitBreaker, HealthState, RetryBudget
from neuro.upstream.clock_skew import ClockSkewMonitor
from neuro.upstream.failure_log import FailureLog
from neuro.upstream.load_balancer import Balancer
from neuro.upstream.request import UpstreamRequest
from neuro.upstream.request_buffering import gather_upload

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from typing import Any

    from neuro.clock import Clock
    from neuro.config.sites.origins import HealthConfig
    from neuro.engine.settings import OriginMember, OriginsSettings
    from neuro.http.headers import Headers
    from neuro.upstream.pool import OriginPool
    from neuro.upstream.response import UpstreamResponse

_log = logging.getLogger("neuro.edge")

LOOP_DETECTED: Final = 508


class Member:
    """One origin of a site, and what is known about it."""

    def __init__(self, settings: OriginMember, pool: OriginPool, site: OriginsSettings) -> None:
        self.settings = settings
        self.pool = pool
        self._host = pool.settings.authority
        self.clock = ClockSkewMonitor(pool.settings.url)
        self.breaker = CircuitBreaker(site.breaker.failures or 0, site.breaker.open_ms)
        self.probes = HealthState(site.probe_failures, site.probe_successes)

    @property
    def busy(self) -> int:
        """Exchanges in flight."""
        return self.pool.busy_count

    def update_fast_path(self, *, is_used: bool = True) -> None:
        """The engine asks it by itself only while nothing speaks against it."""
        is_well = self.breaker.is_clear and self.probes.is_up
        self.pool.set_fast_path_blocker(self, is_active=is_used and not is_well)

    @property
    def is_full(self) -> bool:
        """Whether it suffers, and a request would have to stand in its line."""
        return self.pool.controller is not None and self.pool.controller.is_full

    def adapt(self, request: UpstreamRequest) -> UpstreamRequest:
        """The request with the Host field that this origin expects."""
        if self.settings.keeps_host and request.fields[0] != (b"Host", b""):  # HTTP/1.0 has none
            return request
        host = (b"Host", self._host)
        if (
            request.fields[0][0] == b"Host"
        ):  # where neuro.http.proxying.forwarding_headers puts the only one
            return request.with_fields([host, *request.fields[1:]])
        return request.with_fields(
            [host if line[0].lower() == b"host" else line for line in request.fields]
        )

    def state(self, now_ms: int) -> str:
        """`up`, `down` by probes, or `open` and `half-open` by its circuit breaker."""
        breaker = self.breaker.state(now_ms)
        if breaker is not BreakerState.CLOSED:
            return str(breaker.value)
        return "up" if self.probes.is_up else "down"


class OriginSet:
    """Fetches for one site or route from whichever of its origins works."""

    def __init__(
        self, settings: OriginsSettings, pools: Sequence[OriginPool], *, clock: Clock
    ) -> None:
        self.settings = settings
        self.members = [
            Member(member, pool, settings)
            for member, pool in zip(settings.members, pools, strict=True)
        ]
        self._clock = clock
        self._balancer = Balancer(
            settings.balance.method,
            [member.origin.url for member in settings.members],
            [member.weight for member in settings.members],
        )
        self._budget = RetryBudget(settings.retry_budget_percent, clock.monotonic_ms())
        self._failures = FailureLog(clock)
        self._probing: list[asyncio.Task[None]] = []

    @property
    def urls(self) -> frozenset[str]:
        """All origins, as their answers name them."""
        return frozenset(member.origin.url for member in self.settings.members)

    def find_rivals(self, url: str) -> frozenset[str]:
        """The other origins that are asked no sooner than this one."""
        tiers = {member.origin.url: member.tier for member in self.settings.members}
        own = tiers.get(url, 0)
        return frozenset(other for other, tier in tiers.items() if other != url and tier >= own)

    @property
    def url(self) -> str:
        """The first origin, for messages; empty if there is none."""
        return self.settings.members[0].origin.url if self.members else ""

    def find_plain(self) -> Member | None:
        """The origin that gets every request while it is well; None: there is a choice."""
        if not self.members:
            return None
        tier = min(member.settings.tier for member in self.members)
        first, *others = (member for member in self.members if member.settings.tier == tier)
        return None if others or first.settings.is_shield else first

    def record_fast_path(self, fields: Headers, count: int) -> None:
        """The engine has got so many answers of that one by itself, the last with these fields."""
        self._budget.record_request(self._clock.monotonic_ms(), count)
        if (member := self.find_plain()) is not None:
            member.clock.record_response(fields, self._clock.wall_s())

    async def fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        """An origin's answer, its body still unread.

        Raises:
            UpstreamOpen: no origin may be asked.
            UpstreamError: every attempt failed; the last failure.
        """
        if request.body is not None:
            request.body = await gather_upload(request)
        try:
            response = await self._fetch(request)
        except (UploadBroken, RequestShed):
            raise  # no failure of the origin
        except UpstreamError as error:
            self._failures.record(error)
            raise
        _correct_partial_status(request, response)
        return response

    async def _fetch(self, request: UpstreamRequest) -> UpstreamResponse:
        self._budget.record_request(self._clock.monotonic_ms())
        attempts_left = self.settings.retries_max
        tried: list[int] = []
        failure: UpstreamError | None = None
        while True:
            index = self._choose(request, tried)
            if index is None:
                raise failure or UpstreamOpen(
                    "no origin is available: all circuit breakers are open", origin=self.url
                )
            member = self.members[index]
            if tried:
                member.pool.stats.failovers += index != tried[-1]
            tried.append(index)
            try:
                response = await self._attempt(member, request)
            except UpstreamError as error:
                is_silent = isinstance(error, UpstreamTimeout) and error.phase == "connect"
                if is_silent and self._choose(request, tried) in tried:
                    raise  # the system has knocked several times in that time
                is_unsent = is_silent or isinstance(error, UpstreamConnectError)
                may_repeat = is_unsent or (error.is_retryable and request.is_retryable)
                if not may_repeat or not self._may_retry(member, attempts_left):
                    raise
                failure = error
                attempts_left -= 1
                continue
            status = response.head.status
            is_loop = member.settings.is_shield and status == LOOP_DETECTED
            if not request.is_retryable or not (is_loop or self.settings.is_failure(status)):
                return response
            if is_loop:
                if self._choose(request, tried) is None:
                    return response
            elif self._choose(request, tried) is None or not self._may_retry(member, attempts_left):
                return response
            else:
                attempts_left -= 1
            await discard(response)

    def start_probes(
        self, spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
    ) -> None:
        """Begins to probe, where that is configured."""
        health = self.settings.health
        if health is not None and not self._probing:
            count = len(self.members)
            for index, member in enumerate(self.members):
                delay_s = health.interval_ms / 1_000 * index / count  # spread over the interval
                self._probing.append(spawn(self._probe_for_ever(member, health, delay_s)))

    def stop_probes(self) -> None:
        """Probes no more."""
        while self._probing:
            self._probing.pop().cancel()
        for member in self.members:
            member.update_fast_path(is_used=False)

    def states(self) -> list[tuple[str, str, int]]:
        """URL, state and weight of each origin."""
        now_ms = self._clock.monotonic_ms()
        return [(m.settings.origin.url, m.state(now_ms), m.settings.weight) for m in self.members]

    # ------------------------------------------------------------- helpers

    def _choose(self, request: UpstreamRequest, tried: Sequence[int]) -> int | None:
        """The best origin not tried yet, or once all were, any that may be asked."""
        now_ms = self._clock.monotonic_ms()
        if request.fetch and not tried and (requested := self.find_plain()) is not None:
            return self.members.index(requested)
        if len(self.members) == 1 and not tried and not self.members[0].settings.is_shield:
            return 0 if self.members[0].breaker.allows_request(now_ms) else None
        usable = [
            i for i, member in enumerate(self.members) if member.breaker.allows_request(now_ms)
        ]
        if request.has_passed_nodes and not request.is_retryable:
            # It cannot be sent again when the shield answers that it has seen it.
            usable = [i for i in usable if not self.members[i].settings.is_shield]
        healthy = [i for i in usable if self.members[i].probes.is_up]
        if not any(member.probes.is_up for member in self.members):
            healthy = usable  # rather a wrong probe than no site
        fresh = [i for i in healthy or usable if i not in tried]
        if request.avoids:
            urls = [member.origin.url for member in self.settings.members]
            fresh = [i for i in fresh if urls[i] not in request.avoids] or fresh
        # A shield that saw a loop would see it again: only origins are asked twice.
        choices = fresh or [i for i in healthy or usable if not self.members[i].settings.is_shield]
        if not choices:
            return None
        tier = min(self.members[i].settings.tier for i in choices)
        choices = [i for i in choices if self.members[i].settings.tier == tier]
        choices = [i for i in choices if not self.members[i].is_full] or choices
        if len(choices) == 1:
            return choices[0]
        key = request.balance_key or request.target
        return self._balancer.choose(choices, [member.busy for member in self.members], key)

    def _may_retry(self, member: Member, attempts_left: int) -> bool:
        if attempts_left == 0 or member.pool.is_closed:
            return False
        if not self._budget.try_spend():
            member.pool.stats.retries_refused += 1
            return False
        member.pool.stats.retries += 1
        return True

    async def _attempt(self, member: Member, request: UpstreamRequest) -> UpstreamResponse:
        """One attempt; the breaker learns how it went."""
        breaker = member.breaker
        is_trial = breaker.begin(self._clock.monotonic_ms())
        is_told = False
        try:
            response = await member.pool.fetch(member.adapt(request))
            is_told = True
            member.clock.record_response(response.head.fields, self._clock.wall_s())
            if self.settings.is_failure(response.head.status):
                self._record_failure(member, is_trial=is_trial)
            else:
                breaker.record_success(is_trial=is_trial)
            return response
        except UpstreamError as error:
            if not isinstance(error, UpstreamBusy | UploadBroken):
                is_told = True
                self._record_failure(member, is_trial=is_trial)
            raise
        finally:
            if not is_told:
                breaker.record_cancellation(is_trial=is_trial)
            member.update_fast_path()

    def _record_failure(self, member: Member, *, is_trial: bool) -> None:
        count = member.breaker.open_count
        member.breaker.record_failure(self._clock.monotonic_ms(), is_trial=is_trial)
        if member.breaker.open_count > count:
            member.pool.stats.breaker_opens += 1
            if not is_trial:
                _log.warning(
                    "origin circuit breaker opened", extra={"origin": member.settings.origin.url}
                )

    async def _probe_for_ever(self, member: Member, health: HealthConfig, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        while True:
            is_ok = await self._probe(member, health)
            if is_ok is not None:
                member.pool.stats.probes += 1
                member.pool.stats.probe_failures += not is_ok
                if member.probes.record(is_ok=is_ok):
                    member.update_fast_path()
                    fields = {"origin": member.settings.origin.url}
                    if is_ok:
                        _log.warning("origin health check passed", extra=fields)
                    else:
                        _log.warning("origin health check failed", extra=fields)
            await asyncio.sleep(health.interval_ms / 1_000)

    async def _probe(self, member: Member, health: HealthConfig) -> bool | None:
        """Whether the origin passed; None where no connection was to be had at our side."""
        host = health.host.encode("ascii") if health.host else member.pool.settings.authority
        fields = [(b"Host", host), (b"User-Agent", b"NeuroCache-health"), (b"Accept", b"*/*")]
        request = UpstreamRequest(b"GET", (health.path or "/").encode("ascii"), fields)
        try:
            async with asyncio.timeout(health.timeout_ms / 1_000):
                response = await member.pool.fetch(request)
                await discard(response)
        except UpstreamBusy:
            return None
        except (UpstreamError, TimeoutError):
            return False
        return any(low <= response.head.status <= high for low, high in health.statuses)


def _correct_partial_status(request: UpstreamRequest, response: UpstreamResponse) -> None:
    """Change a 200 that carries only a part to 206, so that nothing takes it for the whole."""
    head = response.head
    if head.status != 200 or request.method != b"GET":
        return
    if (content_range := head.fields.get(b"content-range")) is None:
        return
    has_range = any(name.lower() == b"range" for name, _ in request.fields)
    if is_mislabeled_part(content_range, head.content_length, has_range=has_range):
        response.head = replace(head, status=206)
