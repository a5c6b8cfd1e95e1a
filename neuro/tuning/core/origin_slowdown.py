"""How much slower origins answer than on a quiet day, and what their work costs meanwhile.

Owns each origin's quiet latency, found by watching. The latency of a window is the median of its
answers, which a few slow pages do not move. A request that nobody waits for makes those slower that
somebody waits for: with a share u of a latency made by load, another one costs them 4 u / (1 - u)
(measured in a queue; docs/guides/prefetch/tuning.md says what comes of it).

Never: what one origin takes at once (neuro.prefetch.predictors.prefetch_queue).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

Histogram = Sequence[int]
"""Answers by the bit length of their microseconds, since the start."""

ANSWERS_MIN: Final = 8
"""In a window; fewer say nothing."""
TOLERANCE: Final = 2.0
"""Pages differ among each other: what takes less than twice as long is not slow."""
NOISE_US: Final = 20_000.0
"""An origin next door takes one millisecond or ten, as the machine has time; nobody feels that."""
PRICE_MAX: Final = 10.0
"""In waits of visitors. Only what is all but certain is fetched ahead at this price, and it has
to come down again."""
QUIET_DOUBLES_S: Final = 3_600.0
"""An origin that is slow for so long has become a slower one."""
PEAK_REMAINS: Final = 0.9
"""After each window, so that the price does not fall at the first quiet moment."""
_COST: Final = 4.0
_DOUBLINGS_MAX: Final = 32.0
"""A microsecond is an hour by then, and a window may last for months."""


@dataclass(slots=True)
class _Origin:
    seen: Histogram = field(default_factory=tuple)
    quiet_us: float = 0.0


class Slowdown:
    """Of all origins of a node, each by its share of the answers."""

    def __init__(self) -> None:
        self.now = 1.0
        """Latency over the quiet latency, at least 1."""
        self.latency_ms = 0.0
        """Until an answer begins."""
        self._load_peak = 0.0
        self._origins: dict[str, _Origin] = {}

    @property
    def peak(self) -> float:
        """The highest of late."""
        return 1 / (1 - self._load_peak)

    @property
    def price(self) -> float:
        """What a request of our own costs in waits of visitors, by latency alone."""
        return min(PRICE_MAX, _COST * (max(1.0, self.peak / TOLERANCE) - 1))

    def observe(self, histograms: Mapping[str, Histogram], passed_s: float) -> None:
        """A window has passed; `histograms` are those of each origin by its URL."""
        seen_now = list[tuple[int, float, float]]()
        for url, histogram in histograms.items():
            origin = self._origins.setdefault(url, _Origin())
            seen = origin.seen or [0] * len(histogram)
            answers = [now - before for now, before in zip(histogram, seen, strict=True)]
            count = sum(answers)
            if count < ANSWERS_MIN:
                continue  # they count in the next window
            origin.seen = tuple(histogram)
            latency_us = find_median(answers)
            doublings = min(_DOUBLINGS_MAX, passed_s / QUIET_DOUBLES_S)
            quiet_us = origin.quiet_us * 2**doublings or latency_us
            origin.quiet_us = min(quiet_us, latency_us)
            load = max(0.0, 1 - (origin.quiet_us + NOISE_US) / latency_us)
            seen_now.append((count, latency_us, load))
        self._origins = {url: self._origins[url] for url in histograms}
        total = sum(count for count, _, _ in seen_now)
        load = sum(count * load for count, _, load in seen_now) / total if total else 0.0
        if total:
            self.latency_ms = sum(count * us for count, us, _ in seen_now) / total / 1_000
        self.now = 1 / (1 - load)
        self._load_peak = max(load, self._load_peak * PEAK_REMAINS)


def find_median(answers: Sequence[int]) -> float:
    """Of a histogram by bit lengths, interpolated within the one where it lies."""
    half = sum(answers) / 2
    for bits, count in enumerate(answers):
        if count and half <= count:
            return float(2 ** (bits - 1 + half / count))
        half -= count
    return 0.0
