"""Schema of the `[policy]` section: the goal of eviction, and the budgets of prediction."""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Literal

from neuro.config.option_declaration import option
from neuro.config.value_types import BOOLEAN, ONE_IN, SIZE, ValueType, choice
from neuro.errors import UnitError

ORIGIN_COST_PRESETS = {"low": 0.1, "normal": 0.25, "high": 0.5}
"""Cost of one background request in client waits. The values were measured on public logs."""
ORIGIN_COST_MIN = 0.01
ORIGIN_COST_MAX = 10.0


def _parse_origin_cost(text: str) -> str:
    if text in ORIGIN_COST_PRESETS:
        return text
    try:
        number = float(text)
    except ValueError:
        number = math.nan
    if not ORIGIN_COST_MIN <= number <= ORIGIN_COST_MAX:
        raise UnitError(f"expected {_ORIGIN_COST.expected}, found `{text}`", text=text)
    return f"{number:g}"


_ORIGIN_COST = ValueType(
    "`low`, `normal`, `high` or a number",
    "`low`, `normal`, `high` or a number from 0.01 to 10",
    "low|normal|high|NUMBER",
    _parse_origin_cost,
    str,
    takes_numbers=True,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyConfig:
    """Goals and budgets of the cache; see `neurocache ctl predict status`."""

    goal: Literal["hits", "bytes", "latency"] = option(
        choice("latency", "hits", "bytes"),
        "What a full cache optimizes. `latency` minimizes a weighted sum of client wait time, "
        "misses and origin traffic. `hits` minimizes only origin requests, and `bytes` only origin "
        "traffic",
        reason="a client waits for every miss",
        default="latency",
        is_public=True,
    )
    origin_cost: str = option(
        _ORIGIN_COST,
        "Cost of one background request (prefetch or refresh-ahead) to the origin, relative to "
        "one client waiting for a miss. Higher values prefetch less. `low` is 0.1, `normal` 0.25 "
        "and `high` 0.5; numbers from 0.01 to 10 are also accepted",
        reason="avoiding one miss may cost the origin up to 4 requests",
        default="normal",
        is_public=True,
    )
    outdated_max: int = option(
        ONE_IN,
        "Staleness budget: the maximum fraction of page views, and of other responses, that may be "
        "outdated because they were served after their TTL, for example `1/1000`. Within the "
        "budget, expired objects that rarely change are served immediately and "
        "revalidated in the background. `neurocache ctl predict status -v` estimates the "
        "benefit before you enable it",
        reason="the origin's TTLs are honored unless you opt in",
        default=0,
        is_public=True,
    )
    adaptive_ttl: bool = option(
        BOOLEAN,
        "For responses without an explicit TTL, compute the heuristic TTL from each object's "
        "request rate and the time since it last changed, up to 1 hour",
        reason="causes fewer origin requests than a fixed percentage of the age, without more "
        "outdated responses for popular objects",
        default=True,
        is_public=True,
    )
    prefetch_bytes_max: int | None = option(
        SIZE,
        "Maximum body bytes per minute for background requests (checks, prefetches and warming); "
        "0 stops them",
        reason="roughly 1/10 of a gigabit link",
        default_text="`1GiB`",
        minimum=0,
        maximum=1 << 40,
        is_public=True,
    )
    online_learning: bool = option(
        BOOLEAN,
        "Let the policies that the node learns with PPO make per-object decisions, within your "
        "budgets. If false, the baseline policies decide, and nothing is learned",
        reason="a learned policy is used only while it outperforms the baseline policy",
        default=True,
        is_public=True,
    )
