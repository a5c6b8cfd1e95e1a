"""The queue of what the node fetches for itself: never in anybody's way.

Owns who waits, who goes next, and how much of it an origin takes: one window for each origin, which
opens by one answer after another and closes by half as soon as answers take longer than they did,
as LEDBAT does for downloads in the background (RFC 6817). Below one it is a share of the time: an
origin that stays slow is hardly asked any more. 429 and 503 end everything for as long as the
origin says. Above all stand two hard limits, requests a second and bytes a minute, which no
promise of worth can move. Never sends anything, and has no clock.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass
from typing import Any, Final

WAITING_MAX: Final = 1_024
"""The least worth goes when there are more."""
WINDOW_START: Final = 2.0
WINDOW_MAX: Final = 16.0
WINDOW_MIN: Final = 1 / 16
SLOWER_THAN: Final = 2.0
"""An origin that takes so many times as long as on a quiet day is busy with its clients."""
SLOWER_BY_S: Final = 0.05
TAKEN_S_MIN: Final = 0.001
"""As fine as it is measured: nothing at all would be an origin of which nothing is known."""
_QUIET_GROWTH: Final = 1.02
"""By which the quiet time of an answer may rise with each one: it follows an origin that moves."""
PAUSE_S: Final = 30.0
"""After a 429 or 503 that says nothing, and after a failure."""
PAUSE_S_MAX: Final = 3_600.0
CLIENT_FETCHES_MAX: Final = 20
"""Fetched for what one client did, within CLIENT_WINDOW_S: a visit, and no flood."""
CLIENT_WINDOW_S: Final = 60.0
_CLIENTS_MAX: Final = 8_192
_BUSY: Final = frozenset((429, 503))


@dataclass(frozen=True, slots=True, eq=False)
class Wanted:
    """Something to be fetched."""

    key: bytes
    origin: str
    worth: float
    deadline_s: float
    """When it is of no use any more."""
    client: int = 0
    """Whose requests made us want it; 0: everybody's."""


@dataclass(slots=True)
class OriginPace:
    """What one origin takes now."""

    window: float = WINDOW_START
    running: int = 0
    rests_until_s: float = 0.0
    """Where the window is below one."""
    quiet_s: float = 0.0
    """How long an answer takes when nothing is in its way; 0: unknown."""
    paused_until_s: float = 0.0


@dataclass(slots=True)
class _Allowance:
    """What may be spent; it fills again evenly, and may be overdrawn once."""

    per_s: float = 0.0
    full: float = math.inf
    level: float = math.inf

    def change(self, per_s: float, full: float) -> None:
        self.per_s, self.full, self.level = per_s, full, min(self.level, full)

    def refill(self, passed_s: float) -> None:
        self.level = min(self.full, self.level + self.per_s * max(0.0, passed_s))


class OwnFetches:
    """All of one node."""

    def __init__(self, pace: int = 1) -> None:
        """`pace`: how many times faster than life clients are, when a log is replayed."""
        self._client_window_s = CLIENT_WINDOW_S / pace
        self._requests = _Allowance()
        self._bytes = _Allowance()
        self._refilled_s = 0.0
        self.held = 0
        """Waiting because of the hard limits, at the last look."""
        self._waiting: dict[bytes, Wanted] = {}
        self._running: set[bytes] = set()
        self._clients: OrderedDict[int, tuple[float, int]] = OrderedDict()
        self.origins: dict[str, OriginPace] = {}
        self.refused: dict[str, int] = {"twice": 0, "full": 0, "client": 0, "paused": 0, "late": 0}
        """Why something was not fetched, how often each."""

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def running(self) -> int:
        """Fetches in progress."""
        return len(self._running)

    def limit(self, requests_per_s: float, bytes_per_min: float) -> None:
        """What is never exceeded, over a second and a minute."""
        self._requests.change(requests_per_s, requests_per_s)
        self._bytes.change(bytes_per_min / 60, bytes_per_min)

    def offer(self, wanted: Wanted, now_s: float) -> Wanted | None:
        """Enters something; gives back what will not be fetched, itself or another one."""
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
        """What to fetch now, the most worth first, and what has become too late."""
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
        """A fetch is over.

        Args:
            size_bytes: Of the body that it brings.
            status: Of the answer; 0: there was none.
            taken_s: Until its head arrived.
            retry_after_s: What the origin asks for.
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
        """It was not begun after all."""
        self._running.discard(wanted.key)
        self._pace(wanted.origin).running -= 1

    def describe(self, now_s: float) -> dict[str, Any]:
        """What waits, what was refused, and what each origin takes; plain JSON."""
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
        """Fills what may be spent. Where the clock was set back, what has an end moves with it."""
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
