"""The origins of a site or route.

The engine chooses the origin and decides on retries (zig/src/upstream/origin_set.zig). This module
runs the health checks and logs failures.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Final

from neuro import native
from neuro.abi.constants import AttemptOutcome, Balance, Breaker, Failure, Health
from neuro.edge.origins.clock_skew import ClockSkewMonitor
from neuro.edge.origins.failure_log import FailureLog
from neuro.edge.origins.fetch_errors import make_error
from neuro.edge.origins.health_check import HealthSnapshot, HealthState
from neuro.errors import (
    UpstreamBusy,
    UpstreamError,
    UpstreamOpen,
    UpstreamTimeout,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Sequence
    from typing import Any

    from neuro.config.sites.origins import HealthConfig
    from neuro.edge.origins.client import UpstreamResponse
    from neuro.edge.origins.pool import OriginPool, Upstreams
    from neuro.engine.http.headers import Headers
    from neuro.engine.settings import OriginMember, OriginsSettings
    from neuro.native import FetchEvent
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")

DISCARD_BYTES_MAX: Final = 65_536
DISCARD_S_MAX: Final = 1.0
"""Limits on reading the body of a health check. Beyond them, a new connection is cheaper."""

_BREAKER_STATES: Final[dict[int, str]] = {Breaker.OPEN: "open", Breaker.HALF_OPEN: "half-open"}


class Member:
    """One origin of a site, with its connection pool and health check state."""

    def __init__(self, settings: OriginMember, pool: OriginPool, site: OriginsSettings) -> None:
        self.settings = settings
        self.pool = pool
        self.clock = ClockSkewMonitor(pool.settings.url)
        self.logged_trips = 0  # Of the circuit breaker.
        self.probes = HealthState(site.probe_failures, site.probe_successes)


class OriginSet:
    """The origins of a site or route, with load balancing, failover and health checks."""

    def __init__(
        self,
        settings: OriginsSettings,
        pools: Sequence[OriginPool],
        upstreams: Upstreams,
        *,
        clock: Clock,
    ) -> None:
        self.settings = settings
        self.members = [
            Member(member, pool, settings)
            for member, pool in zip(settings.members, pools, strict=True)
        ]
        self._clock = clock
        self._upstreams = upstreams
        statuses = settings.retry.statuses or ()
        self.native = native.OriginSet(
            upstreams.engine,
            [(member.pool.origin, member.settings) for member in self.members],
            method=Balance[settings.balance.method.upper().replace("-", "_")],
            retries_max=settings.retries_max,
            retry_budget_percent=settings.retry_budget_percent,
            breaker_failures=settings.breaker.failures or 0,
            breaker_open_ms=settings.breaker.open_ms,
            failure_statuses={each for low, high in statuses for each in range(low, high + 1)},
        )
        upstreams.retry_listeners[self.native.number] = self._record_engine_retries
        self._failures = FailureLog(clock)
        self.on_failure: Callable[[OriginSet], None] = lambda _: None
        self._wall_offset_s = clock.wall_s() - clock.monotonic_ms() / 1_000
        self._probing: list[asyncio.Task[None]] = []

    @property
    def urls(self) -> frozenset[str]:
        """The URLs of all origins."""
        return frozenset(member.origin.url for member in self.settings.members)

    @property
    def url(self) -> str:
        """The first origin, for messages; empty if there is none."""
        return self.settings.members[0].origin.url if self.members else ""

    def check_clock(self, pool: object, headers: Headers) -> None:
        """Check the clock of the origin behind `pool` against a response."""
        for member in self.members:
            if member.pool is pool:
                member.clock.record_response(headers, self._clock.wall_s())

    def start_probes(
        self, spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]
    ) -> None:
        """Start the health checks, if they are configured."""
        health = self.settings.health
        if health is not None and not self._probing:
            count = len(self.members)
            for index in range(count):
                delay_s = health.interval_ms / 1_000 * index / count  # spread over the interval
                self._probing.append(spawn(self._run_health_checks(index, health, delay_s)))

    def stop_probes(self) -> None:
        """Stop the health checks and failure reports of a set that is no longer used."""
        while self._probing:
            self._probing.pop().cancel()
        self._upstreams.retry_listeners.pop(self.native.number, None)

    def states(self) -> list[tuple[str, str, int]]:
        """Return each origin's URL, state (`up`, `down`, `open` or `half-open`) and weight."""
        rows = []
        for index, member in enumerate(self.members):
            breaker = self.native.read_state(index, self._clock.monotonic_ms())["breaker"]
            state = _BREAKER_STATES.get(breaker, "up" if member.probes.is_up else "down")
            rows.append((member.settings.origin.url, state, member.settings.weight))
        return rows

    def snapshot(self, index: int) -> HealthSnapshot:
        """Return the state of a member."""
        probes = self.members[index].probes
        state = self.native.read_state(index, self._clock.monotonic_ms())
        until_s = self._wall_offset_s + state["until_ms"] / 1_000 if state["backoff"] else 0.0
        return HealthSnapshot(
            not probes.is_up, state["backoff"], state["failure_count"], probes.streak, until_s
        )

    def restore(self, index: int, state: HealthSnapshot) -> None:
        """Continue from an earlier state, as far as this set has health checks and breakers."""
        probes, now_ms = self.members[index].probes, self._clock.monotonic_ms()
        wait_ms = max(0, int((state.open_until_s - self._wall_offset_s) * 1_000) - now_ms)
        self.native.restore_breaker(index, state.failure_count, state.backoff, wait_ms, now_ms)
        if self.settings.health is not None and probes.is_up:
            probes.is_up, probes.streak = not state.is_down, state.streak
            self.native.set_health(index, Health.DOWN if state.is_down else Health.UP, now_ms)

    def _record_engine_retries(self, event: FetchEvent) -> None:
        """Count and log the failed attempts that the engine reports."""
        outcome, _, failure, index = event.data
        pool, count = self.members[index].pool, self.native.take_unreported(index, outcome)
        if outcome != AttemptOutcome.RESPONSE:
            error = make_error(pool, Failure(failure), event)
            pool.stats.count_error(error.code, count)
            self._failures.record(error, count)
        self._upstreams.activity.add(pool)
        self._log_breaker(index)
        self.on_failure(self)

    def record_unavailable(self, count: int) -> None:
        """Log requests that failed because no origin could be tried."""
        text = "no origin is available: all circuit breakers are open"
        self._failures.record(UpstreamOpen(text, origin=self.url), count)

    def record_busy(self, index: int, count: int) -> None:
        """Count and log requests that got no connection to a member."""
        pool = self.members[index].pool
        url, limit = pool.settings.url, pool.settings.connections_max
        error = UpstreamBusy(f"all {limit} connections to {url} are in use", origin=url)
        self._upstreams.activity.add(pool)
        pool.stats.requests += count
        pool.stats.count_error(error.code, count)
        self._failures.record(error, count)

    def _log_breaker(self, index: int) -> None:
        member = self.members[index]
        trips = self.native.read_state(index, self._clock.monotonic_ms())["trip_count"]
        if trips != member.logged_trips:
            member.logged_trips = trips
            _log.warning(
                "origin circuit breaker opened", extra={"origin": member.settings.origin.url}
            )

    async def _run_health_checks(self, index: int, config: HealthConfig, delay_s: float) -> None:
        member = self.members[index]
        name = config.host or (self.settings.site_host if member.settings.keeps_host else None)
        host = name.encode("ascii") if name else member.pool.settings.authority
        await asyncio.sleep(delay_s if member.probes.is_up else 0)
        while True:
            self._record_health(index, await _check_health(member.pool, config, host))
            await asyncio.sleep(config.interval_ms / 1_000)

    def _record_health(self, index: int, result: Health) -> None:
        member, is_ok = self.members[index], result is Health.UP
        self._upstreams.activity.add(member.pool)
        member.pool.stats.probes += 1
        member.pool.stats.probe_failures += not is_ok
        if member.probes.record(is_ok=is_ok):
            fields = {"origin": member.settings.origin.url}
            if is_ok:
                _log.warning("origin health check passed", extra=fields)
            else:
                _log.warning("origin health check failed", extra=fields)
        if not is_ok:
            self.on_failure(self)
        if is_ok is member.probes.is_up:
            self.native.set_health(index, result, self._clock.monotonic_ms())


async def _check_health(pool: OriginPool, config: HealthConfig, host: bytes) -> Health:
    """Send one health check. It takes no slot, because a queue does not mean a failed origin."""
    headers = [(b"Host", host), (b"User-Agent", b"NeuroCache-health"), (b"Accept", b"*/*")]
    path = (config.path or "/").encode("ascii")
    try:
        async with asyncio.timeout(config.timeout_ms / 1_000):
            with await pool.open(b"GET", path, headers, needs_slot=False) as response:
                await _discard_body(response)
    except UpstreamTimeout, TimeoutError:
        return Health.HUNG
    except UpstreamError:
        return Health.DOWN
    is_ok = any(low <= response.status <= high for low, high in config.statuses)
    return Health.UP if is_ok else Health.DOWN


async def _discard_body(response: UpstreamResponse) -> None:
    """Read a short body to its end, so that the connection can be reused."""
    read_bytes = 0
    with contextlib.suppress(UpstreamError, TimeoutError):
        async with asyncio.timeout(DISCARD_S_MAX):
            while read_bytes <= DISCARD_BYTES_MAX and (data := await response.read()):
                read_bytes += len(data)
