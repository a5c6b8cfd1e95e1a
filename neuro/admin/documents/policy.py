"""What a node decides for itself, what an operator has set, and what came of it."""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict


class OriginCost(TypedDict):
    """What a request to an origin costs, in visitors' waits."""

    operator: float
    now: float
    slowdown: Annotated[float, "the origins' latency now, by that when they are at rest"]


class Knob(TypedDict):
    """Something that may change at run time, and who has set it."""

    name: str
    text: str
    unit: str
    value: Annotated[float | None, "in force; null: off"]
    operator: Annotated[float | None, "the operator's own value; null: he leaves it to the node"]
    is_off_by_operator: bool
    set_here: Annotated[bool, "by a request of this API; `reset` takes it back"]
    minimum: float
    maximum: float
    may_be_off: bool
    set_by: Literal["operator", "baseline", "learned", "guardrail"]
    since: str
    reason: str


KnobDecision = TypedDict(
    "KnobDecision",
    {
        "at": str,
        "knob": str,
        "from": float | None,
        "to": float | None,
        "by": str,
        "reason": str,
    },
)
KnobDecision.__doc__ = "A knob that got another value."


class Reward(TypedDict):
    """What fetches ahead of clients have earned since the start, in misses of visitors."""

    windows: int
    requests: int
    saved: int
    unused: int
    extra: Annotated[int, "requests that origins would not have got without them"]
    total: float
    total_ms: float
    per_request: float | None
    latest: Annotated[list[float], "per request, of the latest windows, oldest first"]


class LearnedPolicy(TypedDict):
    """One who would turn the knobs: tried in turns with the rule, in force if he earns more."""

    name: str
    state: str
    windows: int
    windows_needed: int
    differs: float | None
    gain: Annotated[float | None, "over the rule, misses a request; null: not known yet"]
    lower: Annotated[float | None, "95 % bound of the gain"]
    upper: float | None


class Guardrail(TypedDict):
    """Switches fetches ahead off where they do harm."""

    is_tripped: bool
    windows_left: int
    trips: int
    reason: str


class StaleTally(TypedDict):
    """Answers from copies that had expired, by a budget of outdated ones."""

    requests: Annotated[int, "that the budget is for, since it was set"]
    served_stale: Annotated[int, "of these, got an expired copy and did not wait"]
    confirmed: Annotated[int, "of these, the renewal found unchanged"]
    outdated: Annotated[int, "and changed; the rest is not known"]


class StaleBudget(StaleTally):
    """Of a site, or of some of its paths."""

    site: str
    rule: Annotated[int, "its place among `[[site.stale]]`, from 1; 0: all other paths"]
    is_active: Annotated[bool, "else the counts say what it would have brought"]
    one_in: Annotated[int, "one answer in so many may be outdated"]


class Stale(TypedDict):
    """What budgets of outdated answers have brought, and what one would where none is set."""

    active: StaleTally
    projected: StaleTally
    projected_one_in: int
    budgets: Annotated[list[StaleBudget], "those that spare most, up to 20"]


class Learning(TypedDict):
    """How far PPO has learned on from this node's own traffic."""

    is_on: Annotated[bool, "it takes a budget of outdated answers, and `policy.online_learning`"]
    updates: Annotated[int, "that have made the adviser `learned`, also before a restart"]
    steps: Annotated[int, "windows of practice that wait for the next"]
    steps_needed: int
    failures: Annotated[int, "updates that came to nothing, since the start"]
    is_failing: Annotated[bool, "the last one did; the log says why"]


class Policy(TypedDict):
    """What matters to the operator, who is in force, and who has set what."""

    schema_version: int
    goal: Literal["hits", "bytes", "latency"]
    origin_cost: str
    cost: OriginCost
    active: str
    knobs: list[Knob]
    decisions: Annotated[list[KnobDecision], "the newest first, up to 200"]
    reward: NotRequired[Reward]
    learned_policies: NotRequired[list[LearnedPolicy]]
    guardrail: NotRequired[Guardrail]
    stale: NotRequired[Stale]
    learning: NotRequired[Learning]


class KnobRequest(TypedDict, total=False):
    """What to turn."""

    set: Annotated[dict[str, float | str], 'a number, or "off"']
    reset: Annotated[list[str], "knobs that the node may turn again"]


class WeightsLayer(TypedDict):
    """Of an adviser's network."""

    weights: Annotated[list[list[float]], "a row for each output"]
    biases: list[float]


class WeightsFile(TypedDict):
    """An adviser as it is kept in a file."""

    format: str
    name: str
    made: Annotated[dict[str, str | float], "by what, and from what"]
    means: Annotated[list[float], "of each input, in training"]
    deviations: list[float]
    layers: list[WeightsLayer]
