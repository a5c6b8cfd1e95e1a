"""Event loop timer for a deadline that changes often.

Postponing the deadline costs nothing: the timer fires early once and then reschedules itself.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable


class DeadlineTimer:
    """Timer that calls `on_due` when a changing deadline, in monotonic milliseconds, passes."""

    def __init__(
        self,
        get_deadline_ms: Callable[[], int],
        now_ms: Callable[[], int],
        on_due: Callable[[], None],
    ) -> None:
        self._get_deadline_ms = get_deadline_ms
        self._now_ms = now_ms
        self._on_due = on_due
        self._loop = asyncio.get_running_loop()
        self._handle: asyncio.TimerHandle | None = None
        self._wakes_ms = 0

    def reschedule(self) -> None:
        """Read the deadline and reschedule if it is earlier. Call whenever it may have changed."""
        due_ms = self._get_deadline_ms()
        if self._handle is not None:
            if self._wakes_ms <= due_ms:
                return
            self._handle.cancel()
        self._wakes_ms = due_ms
        delay_s = max(0, due_ms - self._now_ms()) / 1_000
        self._handle = self._loop.call_later(delay_s, self._wake)

    def cancel(self) -> None:
        """Stop the timer until the next `reschedule`."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _wake(self) -> None:
        self._handle = None
        if self._get_deadline_ms() <= self._now_ms():
            self._on_due()
        else:
            self.reschedule()
