"""The one owner of what may change while a node runs.

Owns each knob's bounds, who has set it, since when and why, and the log of decisions. Three have a
say, and the first that speaks wins:

    1. the operator here and now   `neurocache ctl policy set`, until `reset` or a restart
    2. the operator's configuration   replaced by a reload, which touches nothing else
    3. the node itself   the rule, an adviser, the guard: `decide`

So what a node has learned outlives a reload, and nothing that an operator has said is changed by a
program. Never decides anything, and never touches what a knob moves.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

from neuro.errors import NeuroCacheError
from neuro.stale.budget import KINDS

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

By = Literal["operator", "baseline", "learned", "guardrail"]

OFF: Final = math.inf
"""The value of a caution at which nothing is fetched; people read and write `off`."""
DECISIONS_MAX: Final = 200


class KnobInvalid(NeuroCacheError):
    """There is no such knob, or it does not take such a value."""

    code = "policy_invalid"


@dataclass(frozen=True, slots=True)
class Knob:
    """Something that may be set between two bounds."""

    name: str
    text: str
    unit: str
    minimum: float
    maximum: float
    start: float
    may_be_off: bool = False

    def check(self, value: object) -> float:
        """A value from outside: a number within the bounds, or `off`.

        Raises:
            KnobInvalid: with what it takes.
        """
        if value == "off" and self.may_be_off:
            return OFF
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        if is_number and self.minimum <= value <= self.maximum:  # type: ignore[operator]
            return float(value)  # type: ignore[arg-type]
        off = ", or `off`" if self.may_be_off else ""
        raise KnobInvalid(
            f"invalid `{self.name}`: expected a number from {self.minimum:g} "
            f"to {self.maximum:g}{off}, not `{value}`"
        )


KNOBS: Final = {
    knob.name: knob
    for knob in (
        Knob(
            "eviction_goal",
            "what eviction optimizes: object hit ratio (100) or byte hit ratio (0)",
            *("%", 0, 100, 100),
        ),
        Knob(
            "origin_cost",
            "cost of one origin request, relative to one client waiting for a miss",
            *("", 0.01, 100, 0.25),
        ),
        Knob(
            "refresh_threshold",
            "multiplier of the admission threshold for refresh-ahead; higher refreshes less",
            *("x", 0.5, 100, 1, True),
        ),
        Knob(
            "prefetch_threshold",
            "multiplier of the admission threshold for prefetching; higher prefetches less",
            *("x", 0.5, 100, 1, True),
        ),
        *(
            Knob(
                f"{kind}_stale_risk",
                f"multiplier of the risk accepted when serving stale {kind} responses",
                *("x", 0, 10, 1),
            )
            for kind in KINDS
        ),
        Knob(
            "extra_requests",
            "budget for background requests, as a share of client requests to origins",
            *("%", 0, 100, 10),
        ),
        Knob(
            "wasted_bytes",
            "budget for prefetched bytes that go unused, as a share of bytes requested by clients",
            *("%", 0, 100, 15),
        ),
        Knob(
            "prefetch_requests",
            "hard limit on prefetch and refresh-ahead requests",
            *("/s", 0, 100_000, 100),
        ),
        Knob(
            "prefetch_bytes",
            "hard limit on prefetch and refresh-ahead bytes",
            *("B/min", 0, 1 << 40, 1 << 30),
        ),
    )
}
KNOB_ALIASES: Final = {
    "origin_price": "origin_cost",  # dialect: ok
    "refresh_caution": "refresh_threshold",  # dialect: ok
    "prefetch_caution": "prefetch_threshold",  # dialect: ok
    **{f"{kind}_daring": f"{kind}_stale_risk" for kind in KINDS},  # dialect: ok
    "own_requests": "prefetch_requests",  # dialect: ok
    "own_bytes": "prefetch_bytes",  # dialect: ok
}
"""Former knob names that are still accepted as input."""


class Decision(NamedTuple):
    """A knob has another value."""

    at_s: float
    knob: str
    before: float
    after: float
    by: By
    why: str

    def describe(self) -> dict[str, Any]:
        """Plain JSON; `off` is null."""
        return {
            "at": _format_time(self.at_s),
            "knob": self.knob,
            "from": to_json(self.before),
            "to": to_json(self.after),
            "by": self.by,
            "reason": self.why,
        }


@dataclass(slots=True)
class _State:
    """One knob, now."""

    own: float
    since_s: float
    own_by: By = "baseline"
    own_why: str = "initial value"
    configured: float | None = None
    set_here: float | None = None

    @property
    def said(self) -> float | None:
        """The operator's word."""
        return self.configured if self.set_here is None else self.set_here

    @property
    def value(self) -> float:
        return self.own if self.said is None else self.said

    def explain(self) -> tuple[By, str]:
        if self.set_here is not None:
            return "operator", "set with `neurocache ctl policy set`"
        if self.configured is not None:
            return "operator", "set in the configuration"
        return self.own_by, self.own_why


class Knobs:
    """All of one node. Times are seconds of the wall clock, for people alone."""

    def __init__(self, now_s: float) -> None:
        self._states = {name: _State(knob.start, now_s) for name, knob in KNOBS.items()}
        self._decisions: deque[Decision] = deque(maxlen=DECISIONS_MAX)
        self._untold: list[Decision] = []
        self.tried: Mapping[str, float] = {}
        """Values for one window of practice. They are no decisions, and would drown those."""

    def __getitem__(self, name: str) -> float:
        """The value in force."""
        value = self._states[name].value
        return self.tried.get(name, value) if self.is_free(name) else value

    def is_free(self, name: str) -> bool:
        """Whether the operator leaves it to the node."""
        return self._states[name].said is None

    def configure(self, values: Mapping[str, float | None], now_s: float) -> None:
        """What the configuration says from now on; None: nothing. What was learned stays."""
        for name in KNOBS:
            self._put(name, now_s, configured=values.get(name))

    def change(self, values: Mapping[str, object], reset: Sequence[str], now_s: float) -> None:
        """The operator sets knobs by hand, and takes back what he has set so.

        Raises:
            KnobInvalid: nothing was changed.
        """
        said: dict[str, float | None] = {find_knob(name).name: None for name in reset}
        for name, value in values.items():
            knob = find_knob(name)
            said[knob.name] = knob.check(value)
        for name, checked in said.items():
            self._put(name, now_s, set_here=checked)

    def decide(self, name: str, value: float, by: By, why: str, now_s: float) -> None:
        """What the node itself would have; it counts where the operator has said nothing."""
        knob = KNOBS[name]
        if not (value == OFF and knob.may_be_off):
            value = min(knob.maximum, max(knob.minimum, value))
        self._put(name, now_s, own=value, own_by=by, own_why=why)

    def take_decisions(self) -> list[Decision]:
        """Those since the last call, for the log."""
        untold, self._untold = self._untold, []
        return untold

    def describe(self) -> dict[str, Any]:
        """All knobs and the latest decisions; plain JSON, `off` as null."""
        return {
            "knobs": [_describe(KNOBS[name], state) for name, state in self._states.items()],
            "decisions": [one.describe() for one in reversed(self._decisions)],
        }

    def _put(self, name: str, now_s: float, **said: Any) -> None:
        before = self._states[name]
        after = self._states[name] = replace(before, **said)
        if after.value != before.value:
            after.since_s = now_s
            decision = Decision(now_s, name, before.value, after.value, *after.explain())
            self._decisions.append(decision)
            self._untold.append(decision)


def find_knob(name: object) -> Knob:
    """The knob of a name, which comes from outside.

    Raises:
        KnobInvalid: there is none; it says which there are.
    """
    if isinstance(name, str):
        name = KNOB_ALIASES.get(name, name)
    if not isinstance(name, str) or name not in KNOBS:
        known = ", ".join(f"`{known}`" for known in KNOBS)
        raise KnobInvalid(f"unknown knob `{name}`: expected one of {known}")
    return KNOBS[name]


def to_json(value: float) -> float | None:
    """A number as JSON has it; `off` is null."""
    if value == OFF:
        return None
    return int(value) if value == int(value) else round(value, 4)


def _format_time(at_s: float) -> str:
    return datetime.fromtimestamp(at_s, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def _describe(knob: Knob, state: _State) -> dict[str, Any]:
    by, why = state.explain()
    return {
        "name": knob.name,
        "text": knob.text,
        "unit": knob.unit,
        "value": to_json(state.value),
        "operator": None if state.said is None else to_json(state.said),
        "is_off_by_operator": state.said == OFF,
        "set_here": state.set_here is not None,
        "minimum": knob.minimum,
        "maximum": knob.maximum,
        "may_be_off": knob.may_be_off,
        "set_by": by,
        "since": _format_time(state.since_s),
        "reason": why,
    }
