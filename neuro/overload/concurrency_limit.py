"""Adaptive concurrency limit for one origin.

The origin counts as overloaded when its time to first byte is twice the baseline and requests
accumulate; neither alone is enough. The limit then rises while latency stays low and falls while it
is high. If a lower limit does not reduce latency, the origin is slow for another reason and is not
throttled further.

Latencies are medians, so a few expensive URLs or long polls do not affect them. If most requests
are expensive, the remaining ("unaffected") requests decide: while they are fast, the origin has
capacity. Long polls that outnumber all other requests are recognized by `filter_long_poll`.
Pages also have a baseline of their own, because most responses may be far faster static files.

Source: Brakmo and Peterson, TCP Vegas, 1995; Little's law for the initial limit.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from neuro.util.clock import Clock

SLOW_FACTOR: Final = 2.0
"""Multiple of the baseline latency that counts as slow. Pages normally differ by this much."""
SLOWDOWN_S_MIN: Final = 0.25
"""Minimum latency increase that counts as slow. Users do not notice 5 ms compared with 50 ms."""
BACKLOG_COUNT: Final = 16
"""Concurrent requests above normal that count as a backlog: more than a few page loads cause."""
RECOVERY_S: Final = 60.0
"""Time without saturation after which the overload ends. Traffic surges have lulls."""
LEARN_S: Final = 600.0
"""Time constant of the baseline, long enough not to absorb a surge that builds over minutes."""
PAGE_SAMPLES: Final = 256
"""The first pages, which have equal weight in their baseline."""
PAGE_SEEDS: Final = 16
"""The first pages, whose median starts their baseline even during a backlog."""
PAGE_NETWORKS: Final = 15
"""Recent client networks that each contribute their latest page to a sample of that baseline."""
PAGE_BASELINE_S_MAX: Final = 1.0
"""Limits the overload that many networks together can hide by requesting slow pages."""

WINDOW_COUNT: Final = 8
WINDOW_S: Final = 0.25
"""Minimum detection window, halved for steep surges. Detection must take under a second, because
requests sent until then queue at the origin without priority.
"""
ROUND_COUNT: Final = 16
ROUND_S_MIN: Final = 1.0
ROUND_S_MAX: Final = 10.0
"""A limit is evaluated after `ROUND_COUNT` responses, or after this time at the latest."""
UNAFFECTED_MIN: Final = 3
"""Minimum number of unaffected requests in a round for their latency to be meaningful."""
PAGE_SHARE_MIN: Final = 0.1
"""From this share of a round's responses, the pages alone determine the limit. Static files stay
fast while the application is overloaded.
"""

FIRST_GAIN: Final = 2.0
INITIAL_LIMIT_MIN: Final = 8
LIMIT_MIN: Final = 4
_INCREASE, _FAST_INCREASE, _DECREASE = 1.25, 2.0, 1.5
_IDLE, _BEARABLE = 1.2, 1.5  # Multiples of the latency without queuing.
_HELPS: Final = 0.75
"""Two decreases more than halve the latency if requests queue at the origin. If it stays above this
fraction, queuing is not the cause.
"""
_INTRINSIC_DECAY: Final = 0.97  # Per round, so that noise does not accumulate over days.
_MS_PER_S: Final = 1_000


class ConcurrencyLimiter:
    """Overload detector and adaptive concurrency limit for one origin.

    Callers report latencies with `record_latency` and keep the request counts up to date.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.in_flight = 0
        """Requests from the queue that are waiting for response headers."""
        self.engine_in_flight = 0
        """Requests that the engine has sent with direct slots, which bypass the queue."""
        self.overflow_count = 0
        """Requests in overflow slots, which are not included in `in_flight`."""
        self.waiting_count = 0
        self.baseline_latency_s = 0.0
        """Time to first byte under normal load; 0 until measured."""
        self.baseline_in_flight = 0.0
        """Average number of requests in flight under normal load."""
        self.page_baseline_s = 0.0
        """The pages' typical time to first byte under normal load; 0 until measured."""
        self._page_count, self._page_learned_s = 0, self.now_s()
        self._page_seeds: list[float] = []
        self._latest_pages: dict[int, float] = {}  # Latency by client network, oldest first.
        self.latency_s = 0.0
        self.responses_per_s = 0.0
        self.limit = 0
        self.is_overloaded = False
        self.is_enforced = False
        """Whether the limit is enforced: the origin is overloaded and a site enables protection."""
        self.is_slow_for_all = False
        """Whether unaffected requests became slow too, and have not been clearly faster since."""
        self.since_s = 0.0
        self._is_enabled = False
        self._listeners: list[Callable[[], None]] = []
        self._samples: list[tuple[float, int]] = []  # Latency in seconds, and count.
        self._page_samples: list[tuple[float, int]] = []
        self._unaffected: list[tuple[float, int]] = []  # Unaffected page latency, and weight.
        self._held_up_count = 0  # Unaffected requests that were slow.
        self._sample_count = self._ended_count = self._window_count = 0
        self._backlogged_count = 0  # Slow responses during a backlog.
        self._begun_s = self._pressed_s = self.now_s()
        self._was_full = False
        self._capacity_per_s = 0.0  # The response rate when the overload began.
        self._challenge_count, self._challenges_since_s = 0, 0.0
        self._intrinsic_latency_s = (
            0.0  # Latency without queuing in this overload; 0 means the baseline.
        )
        self._slow_rounds: list[float] = []
        # When the latest fast request was sent, and the latest fast page.
        self._fast_sent_s = self._fast_page_sent_s = -math.inf

    def now_s(self) -> float:
        """Return the monotonic time in seconds, on the same scale as `since_s`."""
        return self._clock.monotonic_ms() / _MS_PER_S

    def add_listener(self, listener: Callable[[], None]) -> None:
        """Register a callback for changes of `is_enforced` or `is_overloaded`."""
        self._listeners.append(listener)

    def set_enforcement(self, *, is_enabled: bool) -> None:
        """Set whether the concurrency limit is enforced while the origin is overloaded."""
        self._is_enabled = is_enabled
        self._set(is_overloaded=self.is_overloaded)

    def restore_baselines(self, latency_s: float, in_flight: float, page_s: float) -> None:
        """Continue with the baselines from before a restart."""
        self.baseline_latency_s, self.baseline_in_flight = latency_s, in_flight
        self.page_baseline_s, self._page_count = page_s, PAGE_SAMPLES if page_s else 0

    def learn_page_latency(self, elapsed_s: float, network: int) -> None:
        """Update the baseline of pages with one time to first byte, unless load may explain it.

        The baseline follows the median of recent client networks, so that a single `network` cannot
        move it with many requests.
        """
        baseline_s, now_s, latest = self.page_baseline_s, self.now_s(), self._latest_pages
        slow_s, is_seeded = _compute_slow_s(baseline_s), self._page_count >= PAGE_SEEDS
        if self.is_overloaded or (is_seeded and elapsed_s > slow_s and self.has_backlog):
            return
        latest.pop(network, None)
        latest[network] = min(max(elapsed_s, 1 / _MS_PER_S), PAGE_BASELINE_S_MAX)
        if len(latest) > PAGE_NETWORKS:
            del latest[next(iter(latest))]
        sample_s = _upper_median(latest.values())
        weight = min(now_s - self._page_learned_s, ROUND_S_MAX) / LEARN_S
        if self._page_count < PAGE_SAMPLES:
            self._page_count += 1
            weight = max(weight, 1 / self._page_count)
        if is_seeded:
            self.page_baseline_s *= (min(sample_s, slow_s) / baseline_s) ** weight
        else:
            self._page_seeds.append(sample_s)
            self.page_baseline_s = _upper_median(self._page_seeds)
        self._page_learned_s = now_s

    def record_latency(self, elapsed_s: float, count: int = 1, *, is_page: bool = False) -> None:
        """Record `count` responses whose times to first byte add up to `elapsed_s`.

        At the end of a window, this updates the overload state and the limit. Do not report server
        errors, which a failing origin returns quickly, or uploads, whose time depends on the
        client.
        """
        if not count:
            return
        now_s, each_s = self.now_s(), elapsed_s / count
        self._ended_count += count
        if not self.is_enforced or now_s - each_s >= self._begun_s:  # Sent under this limit.
            self._samples.append((each_s, count))
            self._sample_count += count
            if is_page:
                self._page_samples.append((each_s, count))
            if each_s > _compute_slow_s(self._get_baseline_s(is_page=is_page)) and self.has_backlog:
                self._backlogged_count += count
        passed_s = now_s - self._begun_s
        if not self._is_window_over(passed_s):
            return
        page_count = sum(weight for _, weight in self._page_samples)
        has_pages = page_count >= max(UNAFFECTED_MIN, PAGE_SHARE_MIN * self._sample_count)
        uses_pages = self.is_enforced and has_pages
        self.latency_s = _weighted_median(self._page_samples if uses_pages else self._samples)
        self.responses_per_s = self._ended_count / passed_s
        if not self.is_overloaded:
            self._detect_overload(now_s, passed_s, page_count / self._sample_count)
        elif self.is_enforced and self._was_full:
            self._adjust_limit(self._get_baseline_s(is_page=uses_pages))
        self._samples.clear()
        self._page_samples.clear()
        self._unaffected.clear()
        self._sample_count = self._ended_count = self._backlogged_count = self._held_up_count = 0
        self._begun_s, self._was_full = now_s, False

    def filter_long_poll(self, elapsed_s: float, *, is_page: bool) -> bool:
        """Observe a response during a backlog, and return whether to ignore it as a long poll.

        A slow request did not wait in a queue if a fast one, sent in the second half of its wait,
        overtook it. Static files overtake an overloaded application too, so the fast request must
        be a page unless the slow one outlasted `lease_s`. A page is never a long poll.
        """
        now_s = self.now_s()
        if elapsed_s <= self._slow_s:
            self._fast_sent_s = now_s - elapsed_s
            if is_page:
                self._fast_page_sent_s = self._fast_sent_s
            return False
        overtaken_s = self._fast_sent_s if elapsed_s > self.lease_s else self._fast_page_sent_s
        return not is_page and overtaken_s >= now_s - elapsed_s / 2

    @property
    def has_backlog(self) -> bool:
        """Whether far more requests are in flight or queued than under normal load."""
        return self._demand_count > self._backlog_threshold

    def record_unaffected(self, elapsed_s: float, weight: int) -> None:
        """Record the latency of a request whose client and URL have no history of slow responses.

        These samples show whether the whole origin is slow or only some expensive requests are.
        Call this before `record_latency`.

        Args:
            weight: The sample's weight in the median. Use 0 for anything but pages, because static
                files stay fast even when the application is overloaded.
        """
        if self.is_enforced and self.now_s() - elapsed_s >= self._begun_s:
            slow_s = _compute_slow_s(self._get_baseline_s(is_page=weight > 0))
            self._held_up_count += elapsed_s > slow_s
            if weight:
                self._unaffected.append((elapsed_s, weight))

    def is_expensive(self, elapsed_s: float) -> bool:
        """Whether a response was so slow that its client and URL should be treated as expensive.

        It must be well above the origin's baseline latency and at least half of the current
        latency. Always False unless the origin is overloaded or requests are accumulating.
        """
        if elapsed_s <= self._slow_s or SLOW_FACTOR * elapsed_s < self.latency_s:
            return False
        return self.is_overloaded or self.has_backlog

    def count_used_slots(self, now_s: float) -> int:
        """Return the number of in-flight origin requests that count toward the concurrency limit.

        Requests that the engine sent with direct slots stop counting `lease_s` seconds
        after enforcement of the limit began.
        """
        is_recent = not self.is_enforced or now_s - self.since_s < self.lease_s
        return self.in_flight + self.engine_in_flight * is_recent

    @property
    def lease_s(self) -> float:
        """Maximum time that a request holds a slot, so that long polls do not count as load."""
        return max(5.0, 4 * self.baseline_latency_s)

    def record_challenge(self) -> None:
        """Count a request that the proof-of-work challenge has kept from the origin.

        The overload lasts while such requests would use half of the origin's capacity. Otherwise it
        would end and begin again every `RECOVERY_S`, and each detection admits a burst.
        """
        now_s = self.now_s()
        self._challenge_count += 1
        if (passed_s := now_s - self._challenges_since_s) >= ROUND_S_MAX:
            if 2 * self._challenge_count >= self._capacity_per_s * passed_s:
                self._pressed_s = now_s
            self._challenge_count, self._challenges_since_s = 0, now_s

    def review(self) -> None:
        """End the overload state once the origin has had spare capacity for `RECOVERY_S` seconds.

        Call this several times per second while the origin is overloaded.
        """
        now_s = self.now_s()
        is_full = self.count_used_slots(now_s) >= self.limit
        self._was_full = self._was_full or is_full
        is_pressed = is_full and (self.is_enforced or self.latency_s > self._slow_s)
        if is_pressed or self.waiting_count:
            self._pressed_s = now_s
        elif now_s - self._pressed_s >= RECOVERY_S:
            # A load that was sustained for a minute without queuing counts as normal.
            self.baseline_in_flight = max(self.baseline_in_flight, self.count_used_slots(now_s))
            self._set(is_overloaded=False)

    # ------------------------------------------------------------- helpers

    def _get_baseline_s(self, *, is_page: bool) -> float:
        return max(self.baseline_latency_s, self.page_baseline_s * is_page)

    @property
    def _slow_s(self) -> float:
        return _compute_slow_s(self.baseline_latency_s)

    @property
    def _demand_count(self) -> int:
        return self.in_flight + self.engine_in_flight + self.waiting_count

    @property
    def _backlog_threshold(self) -> float:
        return 1.5 * self.baseline_in_flight + BACKLOG_COUNT

    @property
    def _are_unaffected_fast(self) -> bool:
        """Whether unaffected requests are fast, which rules out a queue at the origin."""
        if len(self._unaffected) < UNAFFECTED_MIN:
            return False
        slow_s = _compute_slow_s(self._get_baseline_s(is_page=True))
        return _weighted_median(self._unaffected) <= min(slow_s, self.latency_s / SLOW_FACTOR)

    def _is_window_over(self, passed_s: float) -> bool:
        if not self.is_enforced:
            # A busy node reports a weighted sample, of which a few may be slow by chance.
            if (
                len(self._samples) < min(ROUND_COUNT, self._sample_count)
                and passed_s < 2 * WINDOW_S
            ):
                return False
            haste = 2 if self._demand_count > 2 * self._backlog_threshold else 1
            return haste * self._sample_count >= WINDOW_COUNT and haste * passed_s >= WINDOW_S
        if passed_s >= ROUND_S_MAX:
            return self._sample_count > 0
        # The first responses of a round are biased toward the fast ones.
        is_long = passed_s >= max(ROUND_S_MIN, 2 * self.latency_s)
        return is_long and self._sample_count >= ROUND_COUNT

    def _detect_overload(self, now_s: float, passed_s: float, page_share: float) -> None:
        if not self.baseline_latency_s:
            self.baseline_latency_s, self._window_count = max(self.latency_s, 1 / _MS_PER_S), 1
        elif 2 * self._backlogged_count > self._sample_count:
            page_s = self._get_baseline_s(is_page=True)
            mean_s = page_share * page_s + (1 - page_share) * self.baseline_latency_s
            busy_count = FIRST_GAIN * self.responses_per_s * mean_s
            self.limit = math.ceil(max(INITIAL_LIMIT_MIN, busy_count, self.baseline_in_flight))
            self.since_s = self._pressed_s = now_s
            self._capacity_per_s = self.responses_per_s
            self._intrinsic_latency_s, self._slow_rounds = 0.0, [self.latency_s]
            self.is_slow_for_all = False
            self._set(is_overloaded=True)
        else:
            weight = min(passed_s, ROUND_S_MAX) / LEARN_S
            self.baseline_in_flight += weight * (self._demand_count - self.baseline_in_flight)
            if (
                self._window_count and self.latency_s < self.baseline_latency_s
            ):  # Early samples were cold.
                self._window_count += 1
                weight = max(weight, 1 / self._window_count)
            self.baseline_latency_s += weight * (
                min(self.latency_s, self._slow_s) - self.baseline_latency_s
            )

    def _adjust_limit(self, baseline_s: float) -> None:
        latency_s, rounds = self.latency_s, self._slow_rounds
        self._intrinsic_latency_s = min(self._intrinsic_latency_s * _INTRINSIC_DECAY, latency_s)
        has_capacity = self._are_unaffected_fast
        if has_capacity:
            self.is_slow_for_all = False
        elif not self.is_slow_for_all and self._held_up_count >= UNAFFECTED_MIN:
            self.is_slow_for_all = True
            # The round's latency reflects all admitted requests, including overflow.
            self.limit = max(self.limit, self.in_flight + self.overflow_count)
        if not has_capacity and latency_s > max(
            _compute_slow_s(baseline_s), _BEARABLE * self._intrinsic_latency_s
        ):
            rounds[:] = [*rounds[-2:], latency_s]
            if len(rounds) < 3 or latency_s < _HELPS * rounds[0]:
                self.limit = max(LIMIT_MIN, round(self.limit / _DECREASE))
                return
            self._intrinsic_latency_s = latency_s
        rounds.clear()
        is_idle = has_capacity or latency_s <= _IDLE * max(self._intrinsic_latency_s, baseline_s)
        self.limit = math.ceil(self.limit * (_FAST_INCREASE if is_idle else _INCREASE))

    def _set(self, *, is_overloaded: bool) -> None:
        state = (is_overloaded, is_overloaded and self._is_enabled)
        if state != (self.is_overloaded, self.is_enforced):
            self.is_overloaded, self.is_enforced = state
            for listener in self._listeners:
                listener()


def _compute_slow_s(baseline_s: float) -> float:
    return max(SLOW_FACTOR * baseline_s, baseline_s + SLOWDOWN_S_MIN)


def _upper_median(values: Collection[float]) -> float:
    return sorted(values)[len(values) // 2]


def _weighted_median(samples: list[tuple[float, int]]) -> float:
    passed, count = 0, sum(weight for _, weight in samples)
    for each_s, weight in sorted(samples):
        passed += weight
        if 2 * passed >= count:
            return each_s
    return 0.0
