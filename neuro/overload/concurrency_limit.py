"""Whether an origin suffers, and how many requests at once it can do then.

Owns what its answers take on a quiet day and now, and the count of places. Never: who gets one
(admission.py), sockets, timers.

An origin suffers when its answers take twice as long as on a quiet day *and* requests pile up at
it: dear pages alone are no reason, nor is a crowd that is served at once. Then it gets more places
while it stays fast, and fewer while it is slow. Where fewer do not make it faster it is slow for a
reason of its own, and is not starved for that. Times are medians, which a few dear pages and long
polls do not move. Where dear pages are most of what is asked for, those of bystanders tell: while
they are quick, the origin has room.

Source: Brakmo and Peterson, TCP Vegas, 1995; Little's law for the first count.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.clock import Clock

SLOW: Final = 2.0
"""Times the quiet latency: pages differ among each other by that much."""
FELT_S: Final = 0.25
"""And longer by this at least: nobody feels whether it is 5 ms or 50."""
CROWD_COUNT: Final = 16
"""Requests at once beyond what is usual: a visitor or two who open a page make no crowd."""
CALM_AFTER_S: Final = 60.0
"""Since all places were last taken. Waves have troughs."""
LEARN_S: Final = 600.0
"""In which a quiet day becomes another one; a wave that swells for minutes is none."""

WINDOW_COUNT: Final = 8
WINDOW_S: Final = 0.25
"""A wave is seen within a second, a steep one by windows of half that size: all that comes before
waits at the origin, in no order."""
ROUND_COUNT: Final = 16
ROUND_S_MIN: Final = 1.0
ROUND_S_MAX: Final = 10.0
"""A count of places is judged by so many answers, or by those that came in this time."""
BYSTANDERS_MIN: Final = 3
"""In a round, before they say more than chance does."""

FIRST_GAIN: Final = 2.0
FIRST_PLACES_MIN: Final = 8
PLACES_MIN: Final = 4
_MORE, _MANY_MORE, _FEWER = 1.25, 2.0, 1.5
_IDLE, _BEARABLE = 1.2, 1.5  # times what it takes without a queue
_HELPS: Final = 0.75
"""Twice fewer places take a queue at the origin down to less than half; of this it is none."""
_OWN_FADES: Final = 0.97  # each round, so that chance does not add up in a wave of days
_MS_PER_S: Final = 1_000


class Strain:
    """Of one origin. Whoever asks it calls `note`, and keeps the counts of requests up to date."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.in_flight = 0
        """Requests of the event loop that have no answer yet."""
        self.engine_in_flight = 0
        """Those that the engine has sent by itself."""
        self.beside_count = 0
        """Those that were let in beside the places; they are not `in_flight`."""
        self.waiting_count = 0
        self.quiet_s = 0.0
        """Until an answer begins, on a quiet day; 0: not known yet."""
        self.usual_count = 0.0
        """Requests in flight on such a day."""
        self.latency_s = 0.0
        self.answers_per_s = 0.0
        self.places = 0
        self.is_suffering = False
        self.is_in_force = False
        """It suffers, and a site wants a line then: each of its requests must stand in it."""
        self.is_slow_for_all = False
        """Bystanders have been slow as well, and not clearly quicker than the rest since."""
        self.since_s = 0.0
        self._is_wanted = False
        self._listeners: list[Callable[[], None]] = []
        self._answers: list[tuple[float, int]] = []  # seconds for each, and how many
        self._bystanders: list[tuple[float, int]] = []  # their pages: seconds, and the weight
        self._held_up_count = 0  # slow ones among all bystanders
        self._judged_count = self._ended_count = self._window_count = 0
        self._crowded_count = 0  # of the answers: slow ones, while requests piled up
        self._begun_s = self._pressed_s = self.now_s()
        self._was_full = False
        self._own_s = 0.0  # what it takes in this wave however few ask; 0: as on a quiet day
        self._slow_rounds: list[float] = []

    def now_s(self) -> float:
        """The time in which `since_s` is told."""
        return self._clock.monotonic_ms() / _MS_PER_S

    def watch(self, listener: Callable[[], None]) -> None:
        """Calls it whenever `is_in_force` or `is_suffering` has changed."""
        self._listeners.append(listener)

    def want_line(self, *, is_wanted: bool) -> None:
        """Whether a line is to be in force while it suffers."""
        self._is_wanted = is_wanted
        self._set(is_suffering=self.is_suffering)

    def note(self, elapsed_s: float, count: int = 1) -> None:
        """So many answers have begun, which took `elapsed_s` together.

        Not for server errors, which are fast where an origin is worst off, nor for requests with a
        body, whose time is their client's.
        """
        if not count:
            return
        now_s, each_s = self.now_s(), elapsed_s / count
        self._ended_count += count
        if not self.is_in_force or now_s - each_s >= self._begun_s:  # under these places
            self._answers.append((each_s, count))
            self._judged_count += count
            if each_s > self._slow_s and self._asking_count > self._crowd_count:
                self._crowded_count += count
        passed_s = now_s - self._begun_s
        if not self._is_window_over(passed_s):
            return
        self.latency_s = _find_median(self._answers)
        self.answers_per_s = self._ended_count / passed_s
        if not self.is_suffering:
            self._judge(now_s, passed_s)
        elif self.is_in_force and self._was_full:
            self._steer()
        self._answers.clear()
        self._bystanders.clear()
        self._judged_count = self._ended_count = self._crowded_count = self._held_up_count = 0
        self._begun_s, self._was_full = now_s, False

    def note_bystander(self, elapsed_s: float, weight: int) -> None:
        """Before `note`: nothing said that this one would be dear. Only pages have a weight, as
        files are quick where an application is worst off."""
        if self.is_in_force and self.now_s() - elapsed_s >= self._begun_s:
            self._held_up_count += elapsed_s > self._slow_s
            if weight:
                self._bystanders.append((elapsed_s, weight))

    def is_dear(self, elapsed_s: float) -> bool:
        """Whether an answer is among those that make it look slow; on a quiet day none is."""
        if elapsed_s <= self._slow_s or SLOW * elapsed_s < self.latency_s:
            return False
        return self.is_suffering or self._asking_count > self._crowd_count

    def count_taken(self, now_s: float) -> int:
        """Places that are taken. What the engine sent before the line counts as long as others."""
        is_recent = not self.is_in_force or now_s - self.since_s < self.lease_s
        return self.in_flight + self.engine_in_flight * is_recent

    @property
    def lease_s(self) -> float:
        """After which a request holds no place any more: a long poll is no work."""
        return max(5.0, 4 * self.quiet_s)

    def review(self) -> None:
        """Several times a second while it suffers; this is how that ends."""
        now_s = self.now_s()
        is_full = self.count_taken(now_s) >= self.places
        self._was_full = self._was_full or is_full
        is_pressed = is_full and (self.is_in_force or self.latency_s > self._slow_s)
        if is_pressed or self.waiting_count:
            self._pressed_s = now_s
        elif now_s - self._pressed_s >= CALM_AFTER_S:
            # What it has borne for a minute without anybody waiting is no crowd.
            self.usual_count = max(self.usual_count, self.count_taken(now_s))
            self._set(is_suffering=False)

    # ------------------------------------------------------------- helpers

    @property
    def _slow_s(self) -> float:
        return max(SLOW * self.quiet_s, self.quiet_s + FELT_S)

    @property
    def _asking_count(self) -> int:
        return self.in_flight + self.engine_in_flight + self.waiting_count

    @property
    def _crowd_count(self) -> float:
        return 1.5 * self.usual_count + CROWD_COUNT

    @property
    def _are_bystanders_quick(self) -> bool:
        """A queue at the origin would hold them up like all others."""
        if len(self._bystanders) < BYSTANDERS_MIN:
            return False
        return _find_median(self._bystanders) <= min(self._slow_s, self.latency_s / SLOW)

    def _is_window_over(self, passed_s: float) -> bool:
        if not self.is_in_force:
            haste = 2 if self._asking_count > 2 * self._crowd_count else 1
            return haste * self._judged_count >= WINDOW_COUNT and haste * passed_s >= WINDOW_S
        if passed_s >= ROUND_S_MAX:
            return self._judged_count > 0
        # The first answers of a round are its fast ones.
        is_long = passed_s >= max(ROUND_S_MIN, 2 * self.latency_s)
        return is_long and self._judged_count >= ROUND_COUNT

    def _judge(self, now_s: float, passed_s: float) -> None:
        if not self.quiet_s:
            self.quiet_s, self._window_count = max(self.latency_s, 1 / _MS_PER_S), 1
        elif 2 * self._crowded_count > self._judged_count:
            busy_count = FIRST_GAIN * self.answers_per_s * self.quiet_s
            self.places = math.ceil(max(FIRST_PLACES_MIN, busy_count, self.usual_count))
            self.since_s = self._pressed_s = now_s
            self._own_s, self._slow_rounds = 0.0, [self.latency_s]
            self.is_slow_for_all = False
            self._set(is_suffering=True)
        else:
            weight = min(passed_s, ROUND_S_MAX) / LEARN_S
            self.usual_count += weight * (self._asking_count - self.usual_count)
            if self._window_count and self.latency_s < self.quiet_s:  # the first ones were cold
                self._window_count += 1
                weight = max(weight, 1 / self._window_count)
            self.quiet_s += weight * (min(self.latency_s, self._slow_s) - self.quiet_s)

    def _steer(self) -> None:
        latency_s, rounds = self.latency_s, self._slow_rounds
        self._own_s = min(self._own_s * _OWN_FADES, latency_s)
        has_room = self._are_bystanders_quick
        if has_room:
            self.is_slow_for_all = False
        elif not self.is_slow_for_all and self._held_up_count >= BYSTANDERS_MIN:
            self.is_slow_for_all = True
            # The round is that of all who were let in.
            self.places = max(self.places, self.in_flight + self.beside_count)
        if not has_room and latency_s > max(self._slow_s, _BEARABLE * self._own_s):
            rounds[:] = [*rounds[-2:], latency_s]
            if len(rounds) < 3 or latency_s < _HELPS * rounds[0]:
                self.places = max(PLACES_MIN, round(self.places / _FEWER))
                return
            self._own_s = latency_s
        rounds.clear()
        is_idle = has_room or latency_s <= _IDLE * max(self._own_s, self.quiet_s)
        self.places = math.ceil(self.places * (_MANY_MORE if is_idle else _MORE))

    def _set(self, *, is_suffering: bool) -> None:
        state = (is_suffering, is_suffering and self._is_wanted)
        if state != (self.is_suffering, self.is_in_force):
            self.is_suffering, self.is_in_force = state
            for listener in self._listeners:
                listener()


def _find_median(answers: list[tuple[float, int]]) -> float:
    passed, count = 0, sum(weight for _, weight in answers)
    for each_s, weight in sorted(answers):
        passed += weight
        if 2 * passed >= count:
            return each_s
    return 0.0
