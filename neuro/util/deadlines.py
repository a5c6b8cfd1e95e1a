"""The one factor by which tests lengthen the real-time deadlines of a process.

A deadline is a time limit whose expiry treats slowness as a failure, such as an election timeout, a
lease or the wait for another node's reply. Each is defined as `scale_deadline(VALUE)`. With
`NEUROCACHE_DEADLINE_SCALE=4`, all are four times as long, so the relations between them still hold.
All nodes of a cluster need the same factor.

Intervals, TTLs, rate limits and the timeouts that an operator configures are not scaled. Neither
are the limits that are compiled into the engine, or systemd's watchdog. The variable is not a
setting: without it, each deadline has the value in its definition.
"""

from __future__ import annotations

import functools
import os
from typing import Final

from neuro.errors import ConfigError

VARIABLE: Final = "NEUROCACHE_DEADLINE_SCALE"
SCALE_MAX: Final = 20
"""Keeps the scaled timeouts of requests within the limit of the KV protocol."""


@functools.cache
def get_deadline_scale() -> int:
    """Return the factor, which is constant in a process.

    Raises:
        ConfigError: The variable is invalid.
    """
    text = os.environ.get(VARIABLE, "1")
    if not text.isdecimal() or not 1 <= int(text) <= SCALE_MAX:
        fault = f"invalid {VARIABLE}: expected an integer from 1 to {SCALE_MAX}, got `{text}`"
        raise ConfigError(fault, faults=(fault,))
    return int(text)


def scale_deadline[DurationT: (int, float)](duration: DurationT) -> DurationT:
    """Return the length of a deadline in this process, in the unit of `duration`."""
    return duration * get_deadline_scale()
