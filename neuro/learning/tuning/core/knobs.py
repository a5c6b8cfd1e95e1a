"""Run-time tuning knobs: their bounds, current values and change history.

A value from the configuration takes precedence over the one that the node has chosen, by its rules
(`baseline`) or by the guardrail. The node's own values survive a reload.
"""

from __future__ import annotations

import math
from collections import deque
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

    from neuro.learning.status.tuning import Knob as KnobDocument
    from neuro.learning.status.tuning import KnobDecision, KnobState

By = Literal["operator", "baseline", "guardrail"]

OFF: Final = math.inf
"""Threshold multiplier that disables fetching. It is shown as `off`."""
DECISIONS_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class Knob:
    """Definition of a tunable parameter: its name, unit, bounds and initial value."""

    name: str
    text: str
    unit: str
    minimum: float
    maximum: float
    start: float
    may_be_off: bool = False


KNOBS: Final = {
    knob.name: knob
    for knob in (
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


class Decision(NamedTuple):
    """Record of one change of a knob's value, with its source and reason."""

    at_s: float
    knob: str
    before: float
    after: float
    by: By
    reason: str

    def describe(self) -> KnobDecision:
        """Return the knob change as JSON data, with `off` as null."""
        return {
            "at": _format_time(self.at_s),
            "knob": self.knob,
            "from": to_json(self.before),
            "to": to_json(self.after),
            "by": self.by,
            "reason": self.reason,
        }


@dataclass(slots=True)
class _State:
    """Current values of one knob from each source."""

    own: float
    since_s: float
    own_by: By = "baseline"
    own_why: str = "initial value"
    configured: float | None = None

    @property
    def value(self) -> float:
        return self.own if self.configured is None else self.configured

    def explain(self) -> tuple[By, str]:
        if self.configured is not None:
            return "operator", "set in the configuration"
        return self.own_by, self.own_why


class Knobs:
    """Current values and change history of a node's knobs. Unix times are for display only."""

    def __init__(self, now_s: float) -> None:
        self._states = {name: _State(knob.start, now_s) for name, knob in KNOBS.items()}
        self._decisions: deque[Decision] = deque(maxlen=DECISIONS_MAX)
        self._unlogged: list[Decision] = []

    def __getitem__(self, name: str) -> float:
        """Return the effective value of a knob."""
        return self._states[name].value

    def configure(self, values: Mapping[str, float | None], now_s: float) -> None:
        """Replace the knob values from the configuration. None leaves a knob to the node."""
        for name in KNOBS:
            self._put(name, now_s, configured=values.get(name))

    def decide(self, name: str, value: float, by: By, reason: str, now_s: float) -> None:
        """Set the automatically tuned value of a knob, clamped to its bounds.

        It takes effect only while the configuration does not set the knob. `by` and `reason`
        record which component chose the value and why.
        """
        knob = KNOBS[name]
        if not (value == OFF and knob.may_be_off):
            value = min(knob.maximum, max(knob.minimum, value))
        self._put(name, now_s, own=value, own_by=by, own_why=reason)

    def pop_decisions(self) -> list[Decision]:
        """Return and clear the knob changes that have not been logged yet."""
        unlogged, self._unlogged = self._unlogged, []
        return unlogged

    def describe(self) -> KnobState:
        """Return all knobs and their recent changes as JSON data, with `off` as null."""
        return {
            "knobs": [_describe(KNOBS[name], state) for name, state in self._states.items()],
            "decisions": [one.describe() for one in reversed(self._decisions)],
        }

    def _put(self, name: str, now_s: float, **changes: Any) -> None:
        before = self._states[name]
        after = self._states[name] = replace(before, **changes)
        if after.value != before.value:
            after.since_s = now_s
            decision = Decision(now_s, name, before.value, after.value, *after.explain())
            self._decisions.append(decision)
            self._unlogged.append(decision)


def to_json(value: float) -> float | None:
    """Convert a knob value for JSON: rounded to 4 decimals, or None for `off`."""
    if value == OFF:
        return None
    return int(value) if value == int(value) else round(value, 4)


def _format_time(at_s: float) -> str:
    return datetime.fromtimestamp(at_s, UTC).isoformat(timespec="seconds").replace("+00:00", "Z")


def _describe(knob: Knob, state: _State) -> KnobDocument:
    by, reason = state.explain()
    return {
        "name": knob.name,
        "text": knob.text,
        "unit": knob.unit,
        "value": to_json(state.value),
        "set_by": by,
        "since": _format_time(state.since_s),
        "reason": reason,
    }
