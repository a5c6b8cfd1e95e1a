"""The `Clock` protocol and its system implementation, for injecting time.

I/O-free cores never read a clock. They receive monotonic milliseconds and, if an RFC requires a
date, Unix seconds.
"""

from __future__ import annotations

import asyncio
import time
from typing import Protocol


class Clock(Protocol):
    """A source of monotonic and wall-clock time that tests can replace."""

    def monotonic_ms(self) -> int:
        """Return monotonic time in milliseconds from an arbitrary starting point."""
        ...

    def wall_s(self) -> int:
        """Return Unix time in seconds, rounded down. It can jump if the system time is set."""
        ...

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds, rounded down. It can jump if the system time is set."""
        ...


class SystemClock:
    """A `Clock` that reads the operating system's clocks."""

    __slots__ = ()

    def monotonic_ms(self) -> int:
        """Return `CLOCK_MONOTONIC` in milliseconds."""
        return time.monotonic_ns() // 1_000_000

    def wall_s(self) -> int:
        """Return Unix time in seconds."""
        return time.time_ns() // 1_000_000_000

    def wall_ms(self) -> int:
        """Return Unix time in milliseconds."""
        return time.time_ns() // 1_000_000


def read_boot_time_s() -> float:
    """Return the event loop's time plus the time in which the host was suspended.

    This is `CLOCK_BOOTTIME`, or slightly earlier, unless a test has replaced the loop's clock.
    """
    loop_s = asyncio.get_running_loop().time()
    return loop_s + time.clock_gettime(time.CLOCK_BOOTTIME) - time.monotonic()
