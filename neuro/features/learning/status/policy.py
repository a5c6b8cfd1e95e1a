"""Schemas of `GET /api/v1/policy`, which reports on the learned caching policies and on the limits
for serving stale responses.
"""

from __future__ import annotations

from typing import Annotated, Literal, NotRequired, TypedDict

from neuro.telemetry.stat_declarations import (
    Counter,
    Gauge,
    Nested,
)

PolicyName = Literal["baseline", "untrained", "learned"]

_STALE_RESPONSES = Counter(
    "stale_budget_responses",
    "Responses served stale under a staleness budget (`served`), and of these the ones "
    "that revalidation found unchanged (`confirmed`) or changed (`outdated`)",
    by="result",
)


class StaleTally(TypedDict):
    """Counters of the expired responses that were served immediately under a staleness budget,
    which is a limit on the share of responses that may turn out to differ from the origin's.
    """

    requests: Annotated[int, "Requests covered by the budget since it was set"]
    served_stale: Annotated[
        int,
        "Requests that were served stale instead of waiting for the origin",
        _STALE_RESPONSES.series("served"),
    ]
    checked: Annotated[int, "Stale responses for pages that background checks keep current"]
    saved_s: Annotated[
        float,
        "Waiting time that the other stale responses saved, each at its object's fetch time",
    ]
    confirmed: Annotated[
        int,
        "Stale responses that revalidation found unchanged",
        _STALE_RESPONSES.series("confirmed"),
    ]
    outdated: Annotated[
        int,
        "Stale responses that revalidation found changed. The result of the remaining ones "
        "is unknown",
        _STALE_RESPONSES.series("outdated"),
    ]
    page_views: Annotated[int, "Page views among `requests`"]
    outdated_page_views: Annotated[
        float,
        "Page views among `outdated`, plus an estimate of the pages that changed while a browser "
        "kept them as a prefetch",
    ]


class StaleBudget(StaleTally):
    """The limit and the counters of one staleness budget, which applies to a site or to some of its
    paths. It lets the node serve expired responses immediately, as long as at most a given share of
    all responses turns out to be outdated.
    """

    site: str
    rule: Annotated[int, "Position among the `[[site.stale]]` rules, from 1; 0 for all other paths"]
    is_active: Annotated[
        bool, "False if no budget is configured; the counters are then a projection"
    ]
    one_in: Annotated[
        int, "At most one in this many page views may be outdated, and of other responses too"
    ]


class Stale(TypedDict):
    """The effect of the staleness budgets, which let the node serve expired responses immediately
    while few of them turn out to be outdated.

    `active` counts the traffic that has a budget. `projected` estimates what a budget would do for
    the remaining traffic.
    """

    active: Annotated[StaleTally, Nested(StaleTally)]
    projected: StaleTally
    projected_one_in: Annotated[int, "The budget that the projection assumes"]
    budgets: Annotated[
        list[StaleBudget], "Up to 20 budgets, those with the most stale responses first"
    ]


class PolicyScore(TypedDict):
    """How well one policy has made one kind of caching decision since the node started, such as
    whether to revalidate an object before it expires.
    """

    successes: Annotated[
        int, "Times that the policy chose to act, and a client was spared a wait as a result"
    ]
    failures: Annotated[int, "Times that the policy chose to act in vain"]
    reward: Annotated[
        float,
        "Misses avoided, weighted by origin latency, minus their cost",
        Gauge(
            "policy_reward",
            "Misses avoided minus their cost since the node started, for the `learned` and the "
            "`baseline` policy on the same outcomes, and for the one in effect (`chosen`). For "
            "`duration`, it is a projection without a staleness budget",
        ),
    ]


class LearningCurvePoint(TypedDict):
    """One point of the chart that compares a learned caching policy with the hand-written baseline
    policy: the total reward of each after the results of `samples` decisions were known.
    """

    samples: int
    baseline: float
    learned: float


_SCORES = Nested(PolicyScore, by="policy")


class LearnedDecision(TypedDict):
    """A comparison of the learned policy and the hand-written baseline policy for one kind of
    caching decision. Both are scored on the same outcomes, where an outcome is the observed result
    of one decision.
    """

    name: Annotated[
        str,
        "`refresh` (whether to revalidate an object before it expires) or `duration` (whether"
        " to serve an expired object under a staleness budget)",
    ]
    policy: Annotated[
        PolicyName,
        "The policy in effect. `untrained` is the network before its first update, which follows "
        "a fixed estimate",
        Gauge(
            "policy_learned_active",
            "1 if the learned policy makes the decision (`refresh` or `duration`), 0 if the "
            "baseline policy or an untrained network does",
            read=lambda decision: decision["policy"] == "learned",
        ),
    ]
    samples: Annotated[
        int,
        "Outcomes observed since the node started",
        Counter("policy_outcomes", "Outcomes on which the policies were scored"),
    ]
    learned_samples: Annotated[int, "Outcomes observed while the learned policy was in effect"]
    updates: Annotated[
        int, "PPO updates, including those before a restart", Counter("policy_updates")
    ]
    recent_gain: Annotated[float, "Recent reward per outcome, learned minus baseline"]
    baseline: Annotated[PolicyScore, _SCORES.series("baseline")]
    learned: Annotated[PolicyScore, _SCORES.series("learned")]
    chosen: Annotated[
        PolicyScore, "Result of whichever policy was in effect", _SCORES.series("chosen")
    ]
    curve: Annotated[list[LearningCurvePoint], "Up to 64 evenly spaced points, oldest first"]


class DecisionSavings(TypedDict):
    """The waiting time that clients were spared because one kind of caching decision is made by a
    policy trained with reinforcement learning (PPO), instead of by the hand-written baseline
    policy.
    """

    name: str
    title: Annotated[str, "Name of the decision, for display"]
    baseline: Annotated[str, "Name of the baseline policy, for display"]
    decisions: Annotated[int, "Decisions that were evaluated since the node started"]
    saved_s: Annotated[
        float,
        "Estimated waiting time that PPO's own choices have saved since the node started: those "
        "that neither the baseline nor an untrained network would have made. It can be negative",
    ]
    is_active: Annotated[bool, "Whether a trained policy makes the decision now"]
    note: Annotated[str, "Remark on the state, such as why the decision has no effect; or empty"]


class Learning(TypedDict):
    """The state and the results of the caching policies that the node trains on its own traffic
    with reinforcement learning (PPO).
    """

    is_on: Annotated[bool, "The value of `policy.online_learning`"]
    decisions: Annotated[
        list[LearnedDecision],
        "The decisions that are learned online",
        Nested(LearnedDecision, by="decision", key="name"),
    ]
    savings: Annotated[list[DecisionSavings], "One entry for each kind of decision"]


class EvictionPolicy(TypedDict):
    """Which policy decides what a full cache stores and evicts, and how many decisions of each kind
    it has made since the node started. The policy is either a network trained with PPO or a fixed
    formula.
    """

    goal: Annotated[str, "The value of `policy.goal`"]
    policy: Annotated[str, "`PPO, pretrained`, `PPO, fine-tuned` or `formula`"]
    leases: Annotated[int, "Decisions of the PPO actor to keep an object until its next review"]
    releases: Annotated[int, "Decisions of the PPO actor that an object may be evicted"]
    not_admitted: Annotated[int, "Responses that were not stored because the cache was full"]


class Policy(TypedDict):
    """What the node optimizes its cache for, how many expired responses it has served under the
    sites' limits on outdated responses, and how its learned caching policies perform.
    """

    schema_version: int
    goal: Literal["hits", "bytes", "latency"]
    origin_cost: Annotated[str, "The value of `policy.origin_cost`"]
    stale: NotRequired[Annotated[Stale, Nested(Stale)]]
    learning: NotRequired[Annotated[Learning, Nested(Learning)]]
