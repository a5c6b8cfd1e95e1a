"""Event queue, seed and counters of one simulated run.

Defines true time (in milliseconds), the order of events and a digest that two runs of one seed must
share. Nothing may depend on the wall clock, hash order or an unseeded generator.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, Final
from zlib import crc32

from tests.kvstore.sim.rng import Rng

MASK: Final = (1 << 32) - 1
DIGEST_PRIME: Final = 16_777_619
"""The 32-bit FNV hash constant."""
TIME_MAX: Final = 10 * 60_000
"""No run lasts that long: what is planned for later never happens."""


class World:
    """One run of one seed."""

    def __init__(self, seed: int, keep_trace: bool = False) -> None:
        self.seed = seed
        self.now = 0
        self.step_count = 0
        self.digest = 0
        self.counters: Counter[str] = Counter()
        self.trace: list[str] | None = [] if keep_trace else None
        self._kinds: dict[str, int] = {}
        self._moments: list[list[tuple[Callable[..., None], tuple[Any, ...]]] | None] = []
        """What happens in each millisecond, in the order in which it was planned."""
        self._waiting_count = 0
        self._cursor = self._place = 0
        """The moment of the next event, or one before it, and how many of its events are over."""

    def random(self, name: str) -> Rng:
        """Return the random stream with this name."""
        return Rng(f"{self.seed}/{name}")

    def at(self, time: int, action: Callable[..., None], *args: Any) -> None:
        """Runs the action at that true time, after whatever was planned for it before."""
        self._plan(max(time, self.now), action, args)

    def after(self, delay_ms: int, action: Callable[..., None], *args: Any) -> None:
        """Runs the action that much later, 0 or more."""
        self._plan(self.now + delay_ms, action, args)

    def _plan(self, time: int, action: Callable[..., None], args: tuple[Any, ...]) -> None:
        if time > TIME_MAX:
            return
        moments = self._moments
        if time >= len(moments):
            moments.extend([None] * (time + 1_000 - len(moments)))
        events = moments[time]
        if events is None:
            moments[time] = [(action, args)]
        else:
            events.append((action, args))
        if time < self._cursor:
            assert not self._place, "the later moment was only looked at"
            self._cursor = time
        self._waiting_count += 1

    def _seek(self) -> None:
        """Moves on to the next event; there is one."""
        events = self._moments[self._cursor]
        while events is None or self._place == len(events):
            self._moments[self._cursor] = None
            self._place = 0
            self._cursor += 1
            events = self._moments[self._cursor]

    def run_one(self) -> bool:
        """Runs the next event; False when there is none."""
        if not self._waiting_count:
            return False
        self._seek()
        events = self._moments[self._cursor]
        assert events is not None
        action, args = events[self._place]
        self.now = self._cursor
        self._place += 1
        self._waiting_count -= 1
        self.step_count += 1
        action(*args)
        return True

    @property
    def next_time(self) -> int:
        """When the next event is due."""
        if not self._waiting_count:
            return self.now
        self._seek()
        return self._cursor

    def note_message(self, sender: int, to: int, kind: str, term: int) -> None:
        """Like `note`, but for messages: the line is formatted only if tracing is on."""
        number = self._kinds.setdefault(kind, len(self._kinds))
        word = (((self.now << 6) + sender << 6) + to << 5) + number
        self.digest = (self.digest * DIGEST_PRIME + word ^ term) & MASK
        if self.trace is not None:
            self.trace.append(f"{self.now:>7} {sender}>{to} {kind} t{term}")

    def note(self, text: str) -> None:
        """Adds a line to the run's history: always to the digest, to the trace on demand."""
        line = f"{self.now:>7} {text}"
        self.digest = crc32(line.encode(), self.digest)
        if self.trace is not None:
            self.trace.append(line)
