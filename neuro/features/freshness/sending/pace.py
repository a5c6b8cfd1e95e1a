"""Spaces the background requests to one origin evenly. This module does no I/O and has no clock.

There are no bursts, because nginx's `limit_req` rejects a request that follows another one too
soon, unless it has a `burst`.
"""

from __future__ import annotations

from collections import deque
from math import inf
from typing import Final

REPEATS_MAX: Final = 2
REPEAT_PERIOD_S: Final = 1.0
"""Apache's mod_evasive bans a client at its third request for one page in a second."""
REMEMBERED_MAX: Final = 64
"""The number of recent requests that are searched for repetitions of a URL. This covers one second
at 64 requests per second, which is 8 times the default rate.
"""


class Pace:
    """The earliest time of the next request to an origin."""

    def __init__(self) -> None:
        self.next_s = -inf
        self._duration_s = 0.0
        self._recent: deque[tuple[bytes, float]] = deque(maxlen=REMEMBERED_MAX)

    def find_start_s(self, key: bytes) -> float:
        """Return the earliest time of a request for this key."""
        times_s = [ended_s for each, ended_s in self._recent if each == key]
        if len(times_s) < REPEATS_MAX:
            return self.next_s
        return max(self.next_s, times_s[-REPEATS_MAX] + REPEAT_PERIOD_S)

    def record_start(self, gap_s: float, now_s: float) -> None:
        """Record a request, after which the origin gets none for `gap_s`."""
        self.next_s = max(self.next_s, now_s + gap_s)

    def cancel_start(self, now_s: float) -> None:
        """Record that the last request was not sent."""
        self.next_s = min(self.next_s, now_s)

    def record_end(self, key: bytes, duration_s: float, gap_s: float, now_s: float) -> None:
        """Record a response, and postpone the next request if this one may have reached the origin
        late.

        A rate limit measures the gap between arrivals. If this request took longer than the
        previous one, the extra time may have been spent on the way, so the gap is counted from that
        later arrival.
        """
        arrived_s = now_s - min(duration_s, self._duration_s)
        self.next_s = max(self.next_s, arrived_s + gap_s)
        self._duration_s = duration_s
        self._recent.append((key, now_s))
