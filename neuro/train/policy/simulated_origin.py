"""An origin that slows down with what it is asked.

Owns the model: a queue with one server. With a share u of its time taken, answers take 1 / (1 - u)
times as long as on a quiet day, at most twenty times.
"""

from __future__ import annotations

from math import exp

from neuro.prefetch.predictors.prefetch_queue import SLOWER_BY_S, SLOWER_THAN

QUIET_S = 0.1
"""How long answers take that nobody competes with."""
_LOAD_MAX = 0.95
_BITS = 32


class SlowOrigin:
    """One, and what a node measures of it."""

    def __init__(self) -> None:
        self.factor = 1.0
        """How many times as long as usual its last answers took."""
        self.answers = [0] * _BITS
        """By the bit length of their microseconds, in hundredths of an answer."""

    @property
    def is_busy(self) -> bool:
        """Whether they were so slow that a node asks for nothing of its own."""
        return QUIET_S * self.factor > SLOWER_THAN * QUIET_S + SLOWER_BY_S

    def answer(self, fetches: int, load: float) -> None:
        """So many requests to it, while a share `load` of its time is taken."""
        self.factor = 1 / (1 - min(_LOAD_MAX, load))
        slower = [exp(-(2.0**bits) / (1e6 * QUIET_S * self.factor)) for bits in range(-1, _BITS)]
        for bits in range(_BITS):
            self.answers[bits] += round(100 * fetches * (slower[bits] - slower[bits + 1]))
