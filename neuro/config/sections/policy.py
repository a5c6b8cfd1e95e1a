"""The options of the policy: what matters to an operator, and what a node may do for it by itself.

Owns that part of the schema; `schema` puts it beside the others. What the words mean in figures is
said in neuro.policy.words.
"""

# ruff: noqa: RUF009 (option() makes a dataclass field, and is called once for each on purpose)

from __future__ import annotations

import math
from dataclasses import dataclass
from pathlib import Path

from neuro.config.kinds import BOOLEAN, INTEGER, ONE_IN, PATH, SIZE, Kind, choice
from neuro.config.option import option
from neuro.errors import UnitError

ORIGIN_COST_PRESETS = ("low", "normal", "high")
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
        raise UnitError(f"expected {_ORIGIN_COST.wants}, found `{text}`", text=text)
    return f"{number:g}"


_ORIGIN_COST = Kind(
    "`low`, `normal`, `high` or a number",
    "`low`, `normal`, `high` or a number from 0.01 to 10",
    "low|normal|high|NUMBER",
    _parse_origin_cost,
    str,
    takes_numbers=True,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyConfig:
    """What matters to you; the node sets its own knobs by it, see `neurocache ctl policy`."""

    goal: str = option(
        choice("latency", "hits", "bytes"),
        "What the cache is for: `latency` that visitors wait less, `hits` that fewer requests "
        "reach the origin, `bytes` that its line carries less",
        reason="somebody waits for each miss",
        default="latency",
    )
    origin_cost: str = option(
        _ORIGIN_COST,
        "How dear a request to the origin is that no visitor waits for: `low`, `normal`, "
        "`high`, or its price in waits of visitors (`0.25` is `normal`)",
        reason="to spare one visitor the wait may cost the origin four requests",
        default="normal",
    )
    outdated_max: int = option(
        ONE_IN,
        "How many answers may be outdated, like `1/1000`: within that, visitors get at once what "
        "has expired and has hardly changed, while it is renewed; `neurocache ctl policy status` "
        "says beforehand what it would bring",
        reason="an origin's lifetimes hold until you say otherwise",
        default=0,
    )
    adaptive_ttl: bool = option(
        BOOLEAN,
        "Where an origin states no lifetime, guess it for each object by how often it is asked for "
        "and how long it has not changed, for an hour at most",
        reason="fewer requests to the origin than a fixed share of its age, and no more old pages "
        "where many would see them",
        default=True,
    )
    prefetch_requests_max: int | None = option(
        INTEGER,
        "Requests a second that the node makes before anybody asks, whatever they seem to be worth",
        reason="an origin that serves a busy site does not notice them",
        default_text="100",
        minimum=0,
        maximum=100_000,
    )
    prefetch_bytes_max: int | None = option(
        SIZE,
        "The same in bytes of bodies a minute",
        reason="a tenth of a gigabit line",
        default_text="`1GiB`",
        minimum=0,
        maximum=1 << 40,
    )
    online_learning: bool = option(
        BOOLEAN,
        "Where an `outdated_max` is set, PPO tries other risks and prices in a twelfth of the "
        "requests, within your budgets, and learns from what came of it",
        reason="what it learns decides only where it earns more than the rule",
        default=True,
    )
    weights_file: Path | None = option(
        PATH,
        "A file with an adviser of your own, beside the one that came with this version; it is "
        "tried in turns with the rule, and a reload reads the file again",
        default_text="`adviser.json` in `node.data_dir`, once `ctl policy train` has made it",
    )
