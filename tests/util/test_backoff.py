"""Exponential backoff with jitter."""

from __future__ import annotations

from random import Random

from neuro.util.backoff import Backoff


def test_pauses_double_up_to_the_limit_until_a_success() -> None:
    backoff = Backoff(1, 6)
    for _ in range(2):
        for limit_s in (1, 2, 4, 6, 6):
            assert limit_s / 2 <= backoff.record_failure() <= limit_s
        backoff.reset()


def test_operations_that_fail_together_get_different_pauses() -> None:
    random = Random(1)
    assert len({Backoff(1, 1, random).record_failure() for _ in range(10)}) == 10
