"""A manually advanced clock for tests."""

from __future__ import annotations


class ManualClock:
    """A `neuro.util.clock.Clock` that changes only when the test advances it."""

    __slots__ = ("_monotonic_ms", "_wall_ms")

    def __init__(self, *, monotonic_ms: int = 0, wall_ms: int = 1_700_000_000_000) -> None:
        self._monotonic_ms = monotonic_ms
        self._wall_ms = wall_ms

    def monotonic_ms(self) -> int:
        """Milliseconds since the start that was given."""
        return self._monotonic_ms

    def wall_s(self) -> int:
        """Unix seconds."""
        return self._wall_ms // 1_000

    def wall_ms(self) -> int:
        """Unix milliseconds."""
        return self._wall_ms

    def advance_ms(self, duration_ms: int) -> None:
        """Advance the monotonic and wall clocks.

        Raises:
            ValueError: The duration is negative.
        """
        if duration_ms < 0:
            raise ValueError("a clock does not go back")
        self._monotonic_ms += duration_ms
        self._wall_ms += duration_ms

    def jump_wall_ms(self, wall_ms: int) -> None:
        """Set only the wall clock, as an operator or NTP would."""
        self._wall_ms = wall_ms
