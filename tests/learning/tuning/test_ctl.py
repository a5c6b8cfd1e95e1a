"""Tests of the output of `neurocache ctl predict status` about the tuning policy."""

from __future__ import annotations

from neuro.cli.ctl.tuning_report import describe
from neuro.learning.ppo.agent import OnlineAgent
from neuro.learning.ppo.learner import Choice, Decision
from neuro.learning.status.tuning import Learning
from neuro.learning.tuning.core.controller import PolicySettings, TuningController
from neuro.learning.tuning.core.knobs import OFF
from tests.operations.telemetry.samples import collect


def test_output_shows_who_set_each_knob_and_why() -> None:
    policy = TuningController(PolicySettings("hits", "high", {"wasted_bytes": 40}), 0)
    policy.knobs.decide("refresh_threshold", OFF, "guardrail", "prefetching loses", 60)
    lines = list(describe(policy.describe()))
    assert lines[:2] == ["goal: hits", "origin cost: high (configured 0.5, current 0.5)"]
    assert "  wasted_bytes: 40 %, set by operator: set in the configuration" in lines
    assert "  extra_requests: 5 %, set by baseline: policy.origin_cost is high" in lines
    assert "  prefetch_bytes: 1 GiB/min, set by baseline: initial value" in lines
    told = "1970-01-01T00:01:00Z refresh_threshold: 1 -> off, set by guardrail: prefetching"
    assert any(told in line for line in lines)


def test_status_and_metrics_compare_the_learned_policy_with_the_baseline() -> None:
    agent = OnlineAgent(None)
    learner = agent.learner(Decision("prefetch", 1, 0.1, 10))
    for learned_acts in (True, False):  # The baseline always acts, and every other action fails.
        for _ in range(32):
            learner.observe(Choice([0], 0, 0.5, True, True, True), 1)
            learner.observe(Choice([1], 0, 0.5, True, learned_acts, True), 0)
    state = TuningController(PolicySettings(), 0).describe()
    assert list(describe(state | {"learning": agent.describe()}))[3:7] == [
        "  prefetch: learned policy in effect (128 outcomes, 2 updates)",
        "    learned:  reward 48 (64 useful actions, 32 wasted)",
        "    baseline: reward 32 (64 useful actions, 64 wasted)",
        "    learning curve (gain per 100 outcomes, oldest first): +0.0 +25.0",
    ]
    active, *_, reward = collect((Learning, agent.describe()))
    assert [each.value for each in (*active.samples, *reward.samples)] == [1, 32, 48, 32]
    agent.set_learning(is_on=False)
    text = "\n".join(describe(state | {"learning": agent.describe()}))
    assert "is off, so they are neither trained nor used\n  prefetch: baseline policy in" in text
