"""Numeric values for the presets of `policy.origin_cost`.

They were measured on public logs. docs/guides/prefetch/tuning.md describes their effects.
"""

from __future__ import annotations

from typing import Final

ORIGIN_COSTS: Final = {"low": 0.1, "normal": 0.25, "high": 0.5}
"""Cost of one background request for each preset, in client waits."""
_EXTRA_PERCENT: Final = 2.5
_WASTED_PERCENT: Final = 3.75
_BUDGET_PERCENT_MAX: Final = 50


def parse_origin_cost(origin_cost: str) -> float:
    """Convert `policy.origin_cost` (`low`, `normal`, `high` or a number) to a float.

    The result is the cost of one origin request, relative to one client waiting for a cache miss.
    """
    return ORIGIN_COSTS.get(origin_cost) or float(origin_cost)


def budgets_of(cost: float) -> tuple[int, int]:
    """Return the prefetch budgets for extra origin requests and wasted bytes, in percent of
    traffic.

    Both are inversely proportional to `cost`, the cost of one origin request relative to one client
    waiting for a cache miss.
    """
    extra, wasted = (
        min(_BUDGET_PERCENT_MAX, int(percent / cost + 0.5))
        for percent in (_EXTRA_PERCENT, _WASTED_PERCENT)
    )
    return extra, wasted
