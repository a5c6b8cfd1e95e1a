"""Adaptive concurrency limit for one origin.

The origin counts as overloaded when its time to first byte is twice the baseline and requests
accumulate; neither alone is enough. The limit then rises while latency stays low and falls while it
is high. If a lower limit does not reduce latency, the origin is slow for another reason and is not
throttled further.

Latencies are medians, so a few expensive URLs or long polls do not affect them. If most requests
are expensive, the remaining ("unaffected") requests decide: while they are fast, the origin has
capacity.

Source: Brakmo and Peterson, TCP Vegas, 1995; Little's law for the initial limit.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.clock import Clock

SLOW: Final = 2.0
"""Multiple of the baseline latency that counts as slow. Pages normally differ by this much."""
FELT_S: Final = 0.25
"""Minimum latency increase that counts as slow. Users do not notice 5 ms compared with 50 ms."""
CROWD_COUNT: Final = 16
"""Concurrent requests above normal that count as a backlog: more than a few page loads cause."""
CALM_AFTER_S: Final = 60.0
"""Time without saturation after which the overload ends. Traffic surges have lulls."""
LEARN_S: Final = 600.0
"""Time constant of the baseline, long enough not to absorb a surge that builds over minutes."""

WINDOW_COUNT: Final = 8
WINDOW_S: Final = 0.25
"""Minimum detection window, halved for steep surges. Detection must take under a second, because
requests sent until then queue at the origin without priority.
"""
ROUND_COUNT: Final = 16
ROUND_S_MIN: Final = 1.0
ROUND_S_MAX: Final = 10.0
"""A limit is evaluated after `ROUND_COUNT` responses, or after this time at the latest."""
BYSTANDERS_MIN: Final = 3
"""Minimum number of unaffected requests in a round for their latency to be meaningful."""

FIRST_GAIN: Final = 2.0
FIRST_PLACES_MIN: Final = 8
PLACES_MIN: Final = 4
_MORE, _MANY_MORE, _FEWER = 1.25, 2.0, 1.5
_IDLE, _BEARABLE = 1.2, 1.5  # Multiples of the latency without queuing.
_HELPS: Final = 0.75
"""Two decreases more than halve the latency if requests queue at the origin. If it stays above this
fraction, queuing is not the cause.
"""
_OWN_FADES: Final = 0.97  # Per round, so that noise does not accumulate over days.
_MS_PER_S: Final = 1_000


class Strain:
    """Overload detector and adaptive concurrency limit for one origin.

    Callers report latencies with `record_latency` and keep the request counts up to date.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.in_flight = 0
        """Slow-path requests that are waiting for response headers."""
        self.engine_in_flight = 0
        """Fast-path requests that the engine has sent to the origin."""
        self.beside_count = 0
        """Requests in overflow slots, which are not included in `in_flight`."""
        self.waiting_count = 0
        self.quiet_s = 0.0
        """Time to first byte under normal load; 0 until measured."""
        self.usual_count = 0.0
        """Average number of requests in flight under normal load."""
        self.latency_s = 0.0
        self.answers_per_s = 0.0
        self.places = 0
        self.is_suffering = False
        self.is_in_force = False
        """Whether the limit is enforced: the origin is overloaded and a site enables protection."""
        self.is_slow_for_all = False
        """Whether unaffected requests became slow too, and have not been clearly faster since."""
        self.since_s = 0.0
        self._is_wanted = False
        self._listeners: list[Callable[[], None]] = []
        self._answers: list[tuple[float, int]] = []  # Latency in seconds, and count.
        self._bystanders: list[tuple[float, int]] = []  # Unaffected page latency, and weight.
        self._held_up_count = 0  # Unaffected requests that were slow.
        self._judged_count = self._ended_count = self._window_count = 0
        self._crowded_count = 0  # Slow responses during a backlog.
        self._begun_s = self._pressed_s = self.now_s()
        self._was_full = False
        self._own_s = 0.0  # Latency without queuing in this overload; 0 means the baseline.
        self._slow_rounds: list[float] = []

    def now_s(self) -> float:
        """Return the monotonic time in seconds, on the same scale as `since_s`."""
        return self._clock.monotonic_ms() / _MS_PER_S

    def watch(self, listener: Callable[[], None]) -> None:
        """Register a callback for changes of `is_enforced` or `is_overloaded`."""
        self._listeners.append(listener)

    def want_line(self, *, is_wanted: bool) -> None:
        """Set whether the concurrency limit is enforced while the origin is overloaded."""
        self._is_wanted = is_wanted
        self._set(is_suffering=self.is_suffering)

    def note(self, elapsed_s: float, count: int = 1) -> None:
        """Record `count` responses whose times to first byte add up to `elapsed_s`.

        At the end of a window, this updates the overload state and the limit. Do not report server
        errors, which a failing origin returns quickly, or uploads, whose time depends on the
        client.
        """
        if not count:
            return
        now_s, each_s = self.now_s(), elapsed_s / count
        self._ended_count += count
        if not self.is_in_force or now_s - each_s >= self._begun_s:  # Sent under this limit.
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
        """Record the latency of a request that was not expected to be expensive.

        Call this before `record_latency`. Only pages should have a nonzero weight, because static
        files stay fast even when the application is overloaded.
        """
        if self.is_in_force and self.now_s() - elapsed_s >= self._begun_s:
            self._held_up_count += elapsed_s > self._slow_s
            if weight:
                self._bystanders.append((elapsed_s, weight))

    def is_dear(self, elapsed_s: float) -> bool:
        """Whether a response time is high enough to mark its client or URL as expensive.

        Always False under normal load.
        """
        if elapsed_s <= self._slow_s or SLOW * elapsed_s < self.latency_s:
            return False
        return self.is_suffering or self._asking_count > self._crowd_count

    def count_taken(self, now_s: float) -> int:
        """Return the number of concurrency slots in use.

        Fast-path requests sent before enforcement began count only for `lease_s`.
        """
        is_recent = not self.is_in_force or now_s - self.since_s < self.lease_s
        return self.in_flight + self.engine_in_flight * is_recent

    @property
    def lease_s(self) -> float:
        """Maximum time that a request holds a slot, so that long polls do not count as load."""
        return max(5.0, 4 * self.quiet_s)

    def review(self) -> None:
        """Track saturation, and end the overload after `RECOVERY_S` without any.

        Call this several times per second while the origin is overloaded.
        """
        now_s = self.now_s()
        is_full = self.count_taken(now_s) >= self.places
        self._was_full = self._was_full or is_full
        is_pressed = is_full and (self.is_in_force or self.latency_s > self._slow_s)
        if is_pressed or self.waiting_count:
            self._pressed_s = now_s
        elif now_s - self._pressed_s >= CALM_AFTER_S:
            # A load that was sustained for a minute without queuing counts as normal.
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
        """Whether unaffected requests are fast, which rules out a queue at the origin."""
        if len(self._bystanders) < BYSTANDERS_MIN:
            return False
        return _find_median(self._bystanders) <= min(self._slow_s, self.latency_s / SLOW)

    def _is_window_over(self, passed_s: float) -> bool:
        if not self.is_in_force:
            haste = 2 if self._asking_count > 2 * self._crowd_count else 1
            return haste * self._judged_count >= WINDOW_COUNT and haste * passed_s >= WINDOW_S
        if passed_s >= ROUND_S_MAX:
            return self._judged_count > 0
        # The first responses of a round are biased toward the fast ones.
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
            if self._window_count and self.latency_s < self.quiet_s:  # Early samples were cold.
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
            # The round's latency reflects all admitted requests, including overflow.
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
