"""Numeric values for the `policy.goal` and `policy.origin_cost` presets.

They were measured on public logs. docs/guides/prefetch/tuning.md describes their effects.
"""

from __future__ import annotations

from typing import Final

ORIGIN_COSTS: Final = {"low": 0.1, "normal": 0.25, "high": 0.5}
"""Cost of one background request for each preset, in client waits."""
LARGE_BYTES: Final = 160 * 1024
"""Mean response size at which transfer is 25% of a miss (50 ms to first byte, then 10 MB/s), so
that bytes affect latency too.
"""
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


def eviction_goal_of(goal: str, mean_bytes: float, current: float) -> tuple[int, str]:
    """Return the eviction goal (100: object hit ratio, 0: byte hit ratio) and its reason.

    Args:
        goal: The value of `policy.goal`.
        mean_bytes: Mean response size, or 0 before any request.
        current: The current eviction goal, used for hysteresis.
    """
    if goal == "hits":
        return 100, "policy.goal is hits"
    if goal == "bytes":
        return 0, "policy.goal is bytes"
    limit = LARGE_BYTES * (0.8 if current == 75 else 1.25)
    if mean_bytes > limit:
        return (
            75,
            f"policy.goal is latency, and the mean response size is {mean_bytes / 1_000:.0f} kB",
        )
    return 100, "policy.goal is latency"
