"""What the operator's words mean in figures.

Owns the two tables. `policy.goal` says what the cache is for, `policy.origin_cost` how dear a
request to the origin is that no visitor waits for. Measured on public logs;
docs/guides/prefetch/tuning.md says what each word changes.
"""

from __future__ import annotations

from typing import Final

ORIGIN_PRICES: Final = {"low": 0.1, "normal": 0.25, "high": 0.5}
"""What such a request costs, in waits of visitors for the origin."""
LARGE_BYTES: Final = 160 * 1024
"""Answers of this size on average spend a quarter of a miss on the line: 50 ms until the first
byte, then 10 MB/s. Then bytes matter to whoever waits, too."""
_EXTRA_PERCENT: Final = 2.5
_WASTED_PERCENT: Final = 3.75
_BUDGET_PERCENT_MAX: Final = 50


def price_of(origin_work: str) -> float:
    """The price that `policy.origin_cost` names, by a word or as a number."""
    return ORIGIN_PRICES.get(origin_work) or float(origin_work)


def budgets_of(price: float) -> tuple[int, int]:
    """Extra requests to origins, and bytes fetched for nobody; per cent of what clients ask for."""
    extra, wasted = (
        min(_BUDGET_PERCENT_MAX, int(percent / price + 0.5))
        for percent in (_EXTRA_PERCENT, _WASTED_PERCENT)
    )
    return extra, wasted


def eviction_goal_of(goal: str, mean_bytes: float, current: float) -> tuple[int, str]:
    """What eviction shall mind, in per cent (100: hits of objects, 0: of bytes), and why.

    Args:
        goal: `policy.goal`.
        mean_bytes: Of an answer to a client; 0: nothing was asked for yet.
        current: What it minds now, so that a mean near the limit does not move it to and fro.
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
