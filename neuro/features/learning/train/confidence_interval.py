"""Confidence interval of a mean, for evaluations and benchmarks."""

from __future__ import annotations

import math
from statistics import fmean, stdev
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence

VALUES_MIN: Final = 3


def find_bounds(values: Sequence[float]) -> tuple[float, float]:
    """Return the 95% confidence interval of the mean, by Student's t distribution.

    The bounds are infinite for fewer than `VALUES_MIN` values.

    Source: Abramowitz and Stegun, 26.7.5, which is within 0.1% from 4 degrees of freedom on.
    """
    count = len(values)
    if count < VALUES_MIN:
        return -math.inf, math.inf
    free, normal = count - 1, 1.96
    quantile = (
        normal
        + (normal**3 + normal) / (4 * free)
        + (5 * normal**5 + 16 * normal**3 + 3 * normal) / (96 * free**2)
        + (3 * normal**7 + 19 * normal**5 + 17 * normal**3 - 15 * normal) / (384 * free**3)
    )
    reach = quantile * stdev(values) / math.sqrt(count)
    return fmean(values) - reach, fmean(values) + reach
