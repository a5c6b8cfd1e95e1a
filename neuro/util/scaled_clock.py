"""Conversions between real time and the time of traffic that a test or benchmark replays faster.

With `NEUROCACHE_TIME_SCALE=60`, a node's learning treats one real second as a minute of traffic.
So do the origin budget, pace and routine interval of the background checks, the number of parallel
prefetches, and the age limit of a stale page. TTLs, timeouts, the reaction to an edit and the
cluster keep real time. The variable is not a setting: without it, both times are equal.
"""

from __future__ import annotations

import functools
import os
from typing import Final

VARIABLE: Final = "NEUROCACHE_TIME_SCALE"


@functools.cache
def get_time_scale() -> int:
    """Return the seconds of traffic per real second, at least 1. It is constant in a process."""
    return max(1, int(os.environ.get(VARIABLE, "1")))


def to_real_s(traffic_s: float) -> float:
    """Return how long a duration of the traffic takes in real time."""
    return traffic_s / get_time_scale()


def to_traffic_s(real_s: float) -> float:
    """Return a real time or duration as the traffic's clock shows it."""
    return real_s * get_time_scale()
