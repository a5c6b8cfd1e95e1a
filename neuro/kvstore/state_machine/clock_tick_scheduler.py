"""Scheduling of the `TICK` commands that advance the replicated clock.

A tick contains the clock value from which its elapsed time was measured, and has no effect if the
clock has moved since. Duplicate proposals, or two members that both act as leader, therefore cannot
speed up the clock, and no lease expires early. The caller supplies the local time.
"""

from __future__ import annotations

from typing import Final

from neuro.kvstore.state_machine.commands import Op, make_payload
from neuro.kvstore.state_machine.limits import TICK_ELAPSED_MS_MAX

LEASE_TICK_MS: Final = 500
"""Tick interval while leases exist, and thus how late a lease may expire in normal operation."""
SESSION_TICK_MS: Final = 30_000
"""Tick interval while only sessions exist. Sessions last 30 minutes, so frequent ticks would only
grow the log.
"""


class Ticker:
    """Timer that decides when the leader proposes a tick to advance the replicated clock.

    Each member has its own. `now_ms` arguments are that member's monotonic time.
    """

    __slots__ = ("_measured_from_ms", "_proposed_at_ms", "_time_ms")

    def __init__(self) -> None:
        self._time_ms: int | None = None
        self._measured_from_ms = 0
        self._proposed_at_ms: int | None = None

    def stop(self) -> None:
        """Discard the running measurement, because this member is no longer the leader."""
        self._time_ms = None

    def observe(self, time_ms: int, now_ms: int) -> bool:
        """Restart the measurement if the replicated clock has moved, and return whether it has.

        Time between applying a tick and this call is not counted, so leases expire late, never
        early.
        """
        if time_ms == self._time_ms:
            return False
        self._time_ms, self._measured_from_ms, self._proposed_at_ms = time_ms, now_ms, None
        return True

    def find_due_ms(self, lease_count: int) -> int:
        """Return the time of the next tick, if there are leases or sessions."""
        since_ms = self._measured_from_ms if self._proposed_at_ms is None else self._proposed_at_ms
        return since_ms + (LEASE_TICK_MS if lease_count else SESSION_TICK_MS)

    def poll(self, time_ms: int, lease_count: int, session_count: int, now_ms: int) -> bytes | None:
        """Return the payload of a `TICK` command if one is due, or None.

        Args:
            time_ms: The replicated clock, as applied on this member.
            lease_count: Number of leases.
            session_count: Number of client sessions.
            now_ms: This member's monotonic time.
        """
        if self.observe(time_ms, now_ms):
            return None
        if not lease_count and not session_count:
            self._measured_from_ms = now_ms
            return None
        if now_ms < self.find_due_ms(lease_count):
            return None
        self._proposed_at_ms = now_ms
        elapsed_ms = min(now_ms - self._measured_from_ms, TICK_ELAPSED_MS_MAX)
        return make_payload(Op.TICK, time_ms, elapsed_ms)
