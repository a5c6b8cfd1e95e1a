"""Spaces the background requests to one origin evenly. This module does no I/O and has no clock.

There are no bursts, because an origin behind nginx's `limit_req` rejects a request that follows
another one too soon, unless that directive has a `burst`.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final

REPEATS_MAX: Final = 2
REPEAT_PERIOD_S: Final = 1.0
"""One URL gets at most `REPEATS_MAX` background requests in this period, because Apache's
mod_evasive bans a client at its third request for one page in a second.
"""
REMEMBERED_MAX: Final = 64
"""The number of recent background requests to an origin that are remembered, to limit how often one
URL is requested per second. This covers one second at 64 requests per second, which is 8 times the
default rate.
"""


class Pace:
    """A rate limiter that spaces the background requests to one origin evenly, without bursts."""

    def __init__(self) -> None:
        self.next_s = -inf
        self._duration_s = 0.0
        self._recent: deque[tuple[bytes, float]] = deque(maxlen=REMEMBERED_MAX)

    def find_start_s(self, key: bytes) -> float:
        """Return the earliest time at which a background request for this URL may be sent, given
        the origin's rate limit and the limit on repeated requests for one URL.
        """
        times_s = [ended_s for each, ended_s in self._recent if each == key]
        if len(times_s) < REPEATS_MAX:
            return self.next_s
        return max(self.next_s, times_s[-REPEATS_MAX] + REPEAT_PERIOD_S)

    def record_start(self, gap_s: float, now_s: float) -> None:
        """Record that a background request starts. The next one to this origin must wait for
        `gap_s`.
        """
        self.next_s = max(self.next_s, now_s + gap_s)

    def cancel_start(self, now_s: float) -> None:
        """Record that the background request that was last started has not been sent after all, so
        that the next one need not wait for the rate limit.
        """
        self.next_s = min(self.next_s, now_s)

    def record_end(self, key: bytes, duration_s: float, gap_s: float, now_s: float) -> None:
        """Record the end of a background request, and postpone the next one if this one may have
        reached the origin late.

        A rate limit at the origin measures the gap between arrivals. If this request took longer
        than the previous one, the extra time may have been spent on the way there, so `gap_s` is
        counted from that later arrival.
        """
        arrived_s = now_s - min(duration_s, self._duration_s)
        self.next_s = max(self.next_s, arrived_s + gap_s)
        self._duration_s = duration_s
        self._recent.append((key, now_s))
