"""Priority queue and per-origin congestion control for background requests.

Each origin has a concurrency window that grows with every fast response and halves when latency
rises, like LEDBAT (RFC 6817). A window below 1 is a duty cycle, so a slow origin gets almost no
prefetches. A 429 or 503 pauses the origin for its Retry-After. Hard limits on requests per second
and bytes per minute always apply. This module does no I/O and has no clock.

An idle origin serves a script much faster than a page, and a 304 faster than a 200. A latency is
therefore compared only with those of the same URL and status, or at first of the same URL pattern.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from neuro.engine.cache.key import primary_of
from neuro.features.learning.stale.change_history import url_pattern
from neuro.util.key_parts import split_key
from neuro.util.record_table import RecordTable
from neuro.util.scaled_clock import to_real_s

if TYPE_CHECKING:
    from neuro.features.learning.status.prediction import FetchQueue

WAITING_MAX: Final = 1_024
"""Queue capacity. Beyond it, the lowest-priority entry is dropped."""
WINDOW_START: Final = 2.0
WINDOW_MAX: Final = 48.0
"""Leaves 1/4 of a site's background requests to stale-while-revalidate."""
WINDOW_MIN: Final = 1 / 16
SLOWER_THAN: Final = 2.0
"""Multiple of the baseline latency at which an origin counts as busy."""
SLOWER_BY_S: Final = 0.05
SLOW_RESPONSES_MIN: Final = 3
"""Consecutive slow responses from which the window shrinks, like LEDBAT's filter of the current
delay. At an idle origin, some pages take twice as long as others too.
"""
CLEARLY_SLOWER_THAN: Final = 6.0
"""Multiple of the baseline from which one response is enough."""
BASELINES_MAX: Final = 16_384
"""Baseline latencies of URLs and URL patterns (about 0.3 MB)."""
_BASELINE_RISE: Final = 0.02
_BASELINE_FALL: Final = 0.1
"""Weights of a slower and of a faster response in a baseline, which follows lasting changes."""
PAUSE_S: Final = 30.0
"""Pause after a failure, or after a 429 or 503 without Retry-After."""
PAUSE_S_MAX: Final = 3_600.0
CLIENT_FETCHES_MAX: Final = 20
"""Prefetches that one client can trigger per `CLIENT_WINDOW_S`: enough for a normal session."""
CLIENT_WINDOW_S: Final = 60.0
RATE_MIN: Final = 100
RATE_MAX: Final = 6_400
RATE_SHARE: Final = 0.25
"""The default limit on background requests per second is this share of the client requests."""
RATE_WINDOW_S: Final = 5.0
_CLIENTS_MAX: Final = 8_192
_BUSY: Final = frozenset((429, 503))


@dataclass(frozen=True, slots=True, eq=False)
class PrefetchRequest:
    """A queued background request for one cache key."""

    key: bytes
    origin: str
    priority: float
    deadline_s: float
    """Time after which the prefetch is useless."""
    client: int = 0
    """Client that triggered the prefetch, or 0 if it was no single client."""


@dataclass(slots=True)
class OriginWindow:
    """Congestion control state for background requests to one origin."""

    window: float = WINDOW_START
    running: int = 0
    rests_until_s: float = 0.0
    """End of the idle period that implements a window below 1."""
    paused_until_s: float = 0.0
    slow_count: int = 0
    slow_baseline_s: float = 0.0
    """The number of consecutive slow responses, and the baseline of the last one."""


@dataclass(slots=True)
class _TokenBucket:
    """Token bucket with a constant refill rate, which can be overdrawn once."""

    per_s: float = 0.0
    capacity: float = math.inf
    level: float = math.inf

    def change(self, per_s: float, capacity: float) -> None:
        self.per_s, self.capacity, self.level = per_s, capacity, min(self.level, capacity)

    def refill(self, passed_s: float) -> None:
        self.level = min(self.capacity, self.level + self.per_s * max(0.0, passed_s))


class PrefetchQueue:
    """A node's priority queue of background requests, paced per origin."""

    def __init__(self) -> None:
        self._client_window_s = to_real_s(CLIENT_WINDOW_S)
        self._requests = _TokenBucket()
        self._bytes = _TokenBucket()
        self._refilled_s = 0.0
        self._is_rate_fixed = True
        self._client_requests, self._counted_since_s = 0, 0.0
        self.held = 0
        """Requests that the hard limits held back at the last poll."""
        self._waiting: dict[bytes, PrefetchRequest] = {}
        self._running: set[bytes] = set()
        self._clients: OrderedDict[int, tuple[float, int]] = OrderedDict()
        self._baselines_s = RecordTable(float, BASELINES_MAX)
        self.origins: dict[str, OriginWindow] = {}
        self.rejected: dict[str, int] = {"twice": 0, "full": 0, "client": 0, "paused": 0, "late": 0}
        """Dropped requests by reason."""

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def running(self) -> int:
        """Number of background requests in flight."""
        return len(self._running)

    def has_room(self, origin: str) -> bool:
        """Whether requests are waiting, and at least half of an origin's window is unused."""
        state = self._origin_state(origin)
        return bool(self._waiting) and 2 * state.running <= state.window

    def set_limits(self, requests_per_s: float | None, bytes_per_min: float) -> None:
        """Set the hard rate limits for background requests. None follows the client requests."""
        self._is_rate_fixed = requests_per_s is not None
        rate = RATE_MIN if requests_per_s is None else requests_per_s
        self._requests.change(rate, rate)
        self._bytes.change(bytes_per_min / 60, bytes_per_min)

    def reserve_request(self, now_s: float) -> float:
        """Count a check toward the hard limits and return 0, or else the seconds to wait."""
        self._advance_clock(now_s)
        if self._requests.level < 1 or self._bytes.level <= 0:
            return 1 / max(1, self._requests.per_s * (self._bytes.level > 0))
        self._requests.level -= 1
        return 0

    def charge_bytes(self, size_bytes: int) -> None:
        """Count the body of a check toward the hard limits."""
        self._bytes.level -= size_bytes

    def record_client_requests(self, count: int, now_s: float) -> None:
        """Count client requests, whose rate determines the default limit."""
        self._client_requests += count
        if (passed_s := abs(now_s - self._counted_since_s)) < RATE_WINDOW_S:
            return
        if not self._is_rate_fixed:
            rate = min(RATE_MAX, max(RATE_MIN, RATE_SHARE * self._client_requests / passed_s))
            self._requests.change(rate, rate)
        self._client_requests, self._counted_since_s = 0, now_s

    def offer(self, request: PrefetchRequest, now_s: float) -> PrefetchRequest | None:
        """Enqueue a background request, and return the one dropped as a result, if any.

        The dropped request is either the new one or the lowest-priority entry of a full queue.
        """
        if request.key in self._waiting or request.key in self._running:
            return self._reject("twice", request)
        if self._origin_state(request.origin).paused_until_s > now_s:
            return self._reject("paused", request)
        if request.client and not self._count_client(request.client, now_s):
            return self._reject("client", request)
        self._waiting[request.key] = request
        if len(self._waiting) <= WAITING_MAX:
            return None
        least = min(self._waiting.values(), key=lambda other: other.priority)
        del self._waiting[least.key]
        return self._reject("full", least)

    def pop_ready(self, now_s: float) -> tuple[list[PrefetchRequest], list[PrefetchRequest]]:
        """Dequeue the background requests that the rate and concurrency limits allow now.

        Returns:
            The requests to start, highest priority first, and the requests that were dropped
            because their deadline has passed or their origin is paused after an error.
        """
        self._advance_clock(now_s)
        self.held = 0
        begun: list[PrefetchRequest] = []
        dropped: list[PrefetchRequest] = []
        for request in sorted(self._waiting.values(), key=lambda other: -other.priority):
            state = self._origin_state(request.origin)
            if request.deadline_s <= now_s:
                dropped.append(self._reject("late", request))
            elif state.paused_until_s > now_s:
                dropped.append(self._reject("paused", request))
            elif self._requests.level < 1 or self._bytes.level <= 0:
                self.held += 1
            elif state.running < max(1, int(state.window)) and state.rests_until_s <= now_s:
                self._requests.level -= 1
                state.running += 1
                self._running.add(request.key)
                begun.append(request)
        for request in (*begun, *dropped):
            del self._waiting[request.key]
        return begun, dropped

    def end(
        self,
        request: PrefetchRequest,
        now_s: float,
        *,
        status: int,
        latency_s: float = 0.0,
        retry_after_s: int = 0,
        size_bytes: int = 0,
    ) -> None:
        """Record a finished background request, and adjust its origin's window.

        Args:
            status: HTTP status, or 0 if there was no response.
            latency_s: Time to first byte.
            retry_after_s: The origin's Retry-After, or 0.
            size_bytes: Body size.
        """
        state = self._origin_state(request.origin)
        self._running.discard(request.key)
        state.running -= 1
        self._bytes.level -= size_bytes
        if not status or status in _BUSY:
            state.window = min(1.0, state.window)
            state.paused_until_s = now_s + min(retry_after_s or PAUSE_S, PAUSE_S_MAX)
            return
        baseline_latency_s = self._update_baselines(request, status, latency_s)
        if latency_s > SLOWER_THAN * baseline_latency_s + SLOWER_BY_S:
            state.slow_count, state.slow_baseline_s = state.slow_count + 1, baseline_latency_s
            is_clear = latency_s > CLEARLY_SLOWER_THAN * baseline_latency_s
            if is_clear or state.slow_count >= SLOW_RESPONSES_MIN:
                state.window = max(WINDOW_MIN, state.window / 2)
        else:
            # A fast static file does not show that the application has capacity.
            if SLOWER_THAN * baseline_latency_s + SLOWER_BY_S >= state.slow_baseline_s:
                state.slow_count = 0
            state.window = min(WINDOW_MAX, state.window + min(state.window, 1 / state.window))
        state.rests_until_s = now_s + latency_s * max(0.0, 1 / state.window - 1)

    def cancel(self, request: PrefetchRequest) -> None:
        """Release the slot of a dequeued request that was not sent."""
        self._running.discard(request.key)
        self._origin_state(request.origin).running -= 1

    def describe(self, now_s: float) -> FetchQueue:
        """Return the queue length, drop counts and per-origin windows as JSON data."""
        return {
            "waiting": len(self._waiting),
            "running": len(self._running),
            "held": self.held,
            "rejected": dict(self.rejected),
            "origins": [
                {
                    "url": url,
                    "window": int(state.window) if state.window >= 1 else round(state.window, 2),
                    "paused_for_s": round(max(0.0, state.paused_until_s - now_s)),
                }
                for url, state in self.origins.items()
            ],
        }

    def _update_baselines(self, request: PrefetchRequest, status: int, latency_s: float) -> float:
        """Record a latency, and return the one to expect from the unloaded origin."""
        url = primary_of(request.key)
        expected_s = latency_s
        for name in (url_pattern(split_key(url).target), url):
            slot = hash((request.origin, status, name))
            if (baseline_s := self._baselines_s.get(slot)) is None:
                baseline_s = latency_s
            else:
                expected_s = baseline_s
            weight = _BASELINE_RISE if latency_s > baseline_s else _BASELINE_FALL
            self._baselines_s[slot] = baseline_s + weight * (latency_s - baseline_s)
        return expected_s

    def _advance_clock(self, now_s: float) -> None:
        """Refill the token buckets. If the clock went backward, shift the pauses with it."""
        passed_s, self._refilled_s = now_s - self._refilled_s, now_s
        for bucket in (self._requests, self._bytes):
            bucket.refill(passed_s)
        if passed_s < 0:
            self._clients.clear()
            for state in self.origins.values():
                state.rests_until_s += passed_s
                state.paused_until_s += passed_s

    def _origin_state(self, origin: str) -> OriginWindow:
        return self.origins.get(origin) or self.origins.setdefault(origin, OriginWindow())

    def _reject(self, reason: str, request: PrefetchRequest) -> PrefetchRequest:
        self.rejected[reason] += 1
        return request

    def _count_client(self, client: int, now_s: float) -> bool:
        begun_s, count = self._clients.pop(client, (now_s, 0))
        if now_s - begun_s >= self._client_window_s:
            begun_s, count = now_s, 0
        self._clients[client] = (begun_s, count + 1)
        while (
            len(self._clients) > _CLIENTS_MAX
            or now_s - next(iter(self._clients.values()))[0] > self._client_window_s
        ):
            self._clients.popitem(last=False)
        return count < CLIENT_FETCHES_MAX
