"""Confidence interval of a mean, for evaluations and benchmarks."""

from __future__ import annotations

import math
from statistics import fmean, stdev
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

VALUES_MIN: Final = 3
_Z: Final = 1.96
"""The 97.5% quantile of the normal distribution."""


def find_bounds(values: Sequence[float]) -> tuple[float, float]:
    """Return the 95% confidence interval of the mean, by Student's t distribution.

    The bounds are infinite for fewer than `VALUES_MIN` values.

    Source: Abramowitz and Stegun, 26.7.5, which is within 0.1% from 4 degrees of freedom on.
    """
    count = len(values)
    if count < VALUES_MIN:
        return -math.inf, math.inf
    degrees_of_freedom = count - 1
    quantile = (
        _Z
        + (_Z**3 + _Z) / (4 * degrees_of_freedom)
        + (5 * _Z**5 + 16 * _Z**3 + 3 * _Z) / (96 * degrees_of_freedom**2)
        + (3 * _Z**7 + 19 * _Z**5 + 17 * _Z**3 - 15 * _Z) / (384 * degrees_of_freedom**3)
    )
    mean = fmean(values)
    half_width = quantile * stdev(values) / math.sqrt(count)
    return mean - half_width, mean + half_width
