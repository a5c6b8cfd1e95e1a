"""Priority queue and per-origin congestion control for background requests.

Each origin has a concurrency window that grows with every fast response and halves when latency
rises, like LEDBAT (RFC 6817). A window below 1 is a duty cycle, so a slow origin gets almost no
prefetches. A 429 or 503 pauses the origin for its Retry-After. Hard limits on requests per second
and bytes per minute always apply. This module does no I/O and has no clock.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, Final

WAITING_MAX: Final = 1_024
"""Queue capacity. Beyond it, the lowest-priority entry is dropped."""
WINDOW_START: Final = 2.0
WINDOW_MAX: Final = 16.0
WINDOW_MIN: Final = 1 / 16
SLOWER_THAN: Final = 2.0
"""Multiple of the baseline latency at which an origin counts as busy."""
SLOWER_BY_S: Final = 0.05
TAKEN_S_MIN: Final = 0.001
"""Measurement resolution. A latency of 0 would mean an unknown baseline."""
_QUIET_GROWTH: Final = 1.02
"""Maximum growth factor of the baseline latency per response, so that it follows lasting changes.
"""
PAUSE_S: Final = 30.0
"""Pause after a failure, or after a 429 or 503 without Retry-After."""
PAUSE_S_MAX: Final = 3_600.0
CLIENT_FETCHES_MAX: Final = 20
"""Prefetches that one client can trigger per `CLIENT_WINDOW_S`: enough for a normal session."""
CLIENT_WINDOW_S: Final = 60.0
_CLIENTS_MAX: Final = 8_192
_BUSY: Final = frozenset((429, 503))


@dataclass(frozen=True, slots=True, eq=False)
class Wanted:
    """A queued background request for one cache key."""

    key: bytes
    origin: str
    worth: float
    deadline_s: float
    """Time after which the prefetch is useless."""
    client: int = 0
    """Client that triggered the prefetch, or 0 if it was no single client."""


@dataclass(slots=True)
class OriginPace:
    """Congestion control state for background requests to one origin."""

    window: float = WINDOW_START
    running: int = 0
    rests_until_s: float = 0.0
    """End of the idle period that implements a window below 1."""
    quiet_s: float = 0.0
    """Latency of the unloaded origin; 0 until measured."""
    paused_until_s: float = 0.0


@dataclass(slots=True)
class _Allowance:
    """Token bucket with a constant refill rate, which can be overdrawn once."""

    per_s: float = 0.0
    full: float = math.inf
    level: float = math.inf

    def change(self, per_s: float, full: float) -> None:
        self.per_s, self.full, self.level = per_s, full, min(self.level, full)

    def refill(self, passed_s: float) -> None:
        self.level = min(self.full, self.level + self.per_s * max(0.0, passed_s))


class OwnFetches:
    """A node's priority queue of background requests, paced per origin."""

    def __init__(self, pace: int = 1) -> None:
        """Create an empty queue. `time_scale` is the speedup factor when a log is replayed."""
        self._client_window_s = CLIENT_WINDOW_S / pace
        self._requests = _Allowance()
        self._bytes = _Allowance()
        self._refilled_s = 0.0
        self.held = 0
        """Requests that the hard limits held back at the last poll."""
        self._waiting: dict[bytes, Wanted] = {}
        self._running: set[bytes] = set()
        self._clients: OrderedDict[int, tuple[float, int]] = OrderedDict()
        self.origins: dict[str, OriginPace] = {}
        self.refused: dict[str, int] = {"twice": 0, "full": 0, "client": 0, "paused": 0, "late": 0}
        """Dropped requests by reason."""

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def running(self) -> int:
        """Number of background requests in flight."""
        return len(self._running)

    def limit(self, requests_per_s: float, bytes_per_min: float) -> None:
        """Set the hard rate limits for background requests."""
        self._requests.change(requests_per_s, requests_per_s)
        self._bytes.change(bytes_per_min / 60, bytes_per_min)

    def offer(self, wanted: Wanted, now_s: float) -> Wanted | None:
        """Enqueue a background request, and return the one dropped as a result, if any.

        The dropped request is either the new one or the lowest-priority entry of a full queue.
        """
        if wanted.key in self._waiting or wanted.key in self._running:
            return self._refuse("twice", wanted)
        if self._pace(wanted.origin).paused_until_s > now_s:
            return self._refuse("paused", wanted)
        if wanted.client and not self._count_client(wanted.client, now_s):
            return self._refuse("client", wanted)
        self._waiting[wanted.key] = wanted
        if len(self._waiting) <= WAITING_MAX:
            return None
        least = min(self._waiting.values(), key=lambda other: other.worth)
        del self._waiting[least.key]
        return self._refuse("full", least)

    def take(self, now_s: float) -> tuple[list[Wanted], list[Wanted]]:
        """Dequeue the requests to start now, best first, and those to drop as late or paused."""
        self._pass_time(now_s)
        self.held = 0
        begun: list[Wanted] = []
        given_up: list[Wanted] = []
        for wanted in sorted(self._waiting.values(), key=lambda other: -other.worth):
            pace = self._pace(wanted.origin)
            if wanted.deadline_s <= now_s:
                given_up.append(self._refuse("late", wanted))
            elif pace.paused_until_s > now_s:
                given_up.append(self._refuse("paused", wanted))
            elif self._requests.level < 1 or self._bytes.level <= 0:
                self.held += 1
            elif pace.running < max(1, int(pace.window)) and pace.rests_until_s <= now_s:
                self._requests.level -= 1
                pace.running += 1
                self._running.add(wanted.key)
                begun.append(wanted)
        for wanted in (*begun, *given_up):
            del self._waiting[wanted.key]
        return begun, given_up

    def end(
        self,
        wanted: Wanted,
        now_s: float,
        *,
        status: int,
        taken_s: float = 0.0,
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
        pace = self._pace(wanted.origin)
        self._running.discard(wanted.key)
        pace.running -= 1
        self._bytes.level -= size_bytes
        if not status or status in _BUSY:
            pace.window = min(1.0, pace.window)
            pace.paused_until_s = now_s + min(retry_after_s or PAUSE_S, PAUSE_S_MAX)
            return
        taken_s = max(taken_s, TAKEN_S_MIN)
        quiet_s = pace.quiet_s or taken_s
        pace.quiet_s = min(taken_s, quiet_s * _QUIET_GROWTH)
        if taken_s > SLOWER_THAN * quiet_s + SLOWER_BY_S:
            pace.window = max(WINDOW_MIN, pace.window / 2)
        else:
            pace.window = min(WINDOW_MAX, pace.window + min(pace.window, 1 / pace.window))
        pace.rests_until_s = now_s + taken_s * max(0.0, 1 / pace.window - 1)

    def cancel(self, wanted: Wanted) -> None:
        """Release the slot of a dequeued request that was not sent."""
        self._running.discard(wanted.key)
        self._pace(wanted.origin).running -= 1

    def describe(self, now_s: float) -> dict[str, Any]:
        """Return the queue length, drop counts and per-origin windows as JSON data."""
        return {
            "waiting": len(self._waiting),
            "running": len(self._running),
            "held": self.held,
            "rejected": dict(self.refused),
            "origins": [
                {
                    "url": url,
                    "window": int(pace.window) if pace.window >= 1 else round(pace.window, 2),
                    "quiet_ms": round(1_000 * pace.quiet_s),
                    "paused_for_s": round(max(0.0, pace.paused_until_s - now_s)),
                }
                for url, pace in self.origins.items()
            ],
        }

    def _pass_time(self, now_s: float) -> None:
        """Refill the token buckets. If the clock went backward, shift the pauses with it."""
        passed_s, self._refilled_s = now_s - self._refilled_s, now_s
        for allowance in (self._requests, self._bytes):
            allowance.refill(passed_s)
        if passed_s < 0:
            self._clients.clear()
            for pace in self.origins.values():
                pace.rests_until_s += passed_s
                pace.paused_until_s += passed_s

    def _pace(self, origin: str) -> OriginPace:
        return self.origins.setdefault(origin, OriginPace())

    def _refuse(self, reason: str, wanted: Wanted) -> Wanted:
        self.refused[reason] += 1
        return wanted

    def _count_client(self, client: int, now_s: float) -> bool:
        begun_s, count = self._clients.pop(client, (now_s, 0))
        if now_s - begun_s >= self._client_window_s:
            begun_s, count = now_s, 0
        self._clients[client] = (begun_s, count + 1)
        if len(self._clients) > _CLIENTS_MAX:
            self._clients.popitem(last=False)
        return count < CLIENT_FETCHES_MAX
