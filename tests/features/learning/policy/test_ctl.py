"""Tests of the output of `neurocache ctl predict status` about the learned policies."""

from __future__ import annotations

from neuro.cli.ctl.policy_report import describe
from neuro.features.learning.ppo.agent import OnlineAgent
from neuro.features.learning.ppo.learner import UPDATE_SAMPLES, Choice, Decision
from neuro.features.learning.status.policy import Learning
from tests.telemetry.samples import POLICY, collect


def test_status_and_metrics_compare_the_learned_policy_with_the_baseline() -> None:
    agent = OnlineAgent(None)
    learner = agent.learner(Decision("prefetch", 1, 0.1, 10))
    for learned_acts in (True, False):  # The baseline always acts, and every other action fails.
        for _ in range(32):
            learner.observe(Choice([0], 0, 0.5, True, True, True), 1)
            learner.observe(Choice([1], 0, 0.5, True, learned_acts, True), 0)
    assert list(describe(POLICY | {"learning": agent.describe()}))[3:7] == [
        "  prefetch: learned policy in effect (128 outcomes, 2 updates)",
        "    learned:  reward 48 (64 useful actions, 32 wasted)",
        "    baseline: reward 32 (64 useful actions, 64 wasted)",
        "    learning curve (gain per 100 outcomes, oldest first): +0.0 +25.0",
    ]
    active, *_, reward = collect((Learning, agent.describe()))
    assert [each.value for each in (*active.samples, *reward.samples)] == [1, 32, 48, 32]
    agent.set_learning(is_on=False)
    text = "\n".join(describe(POLICY | {"learning": agent.describe()}))
    assert "is off, so they are neither trained nor used\n  prefetch: baseline policy in" in text


def test_policy_without_an_update_is_not_shown_as_learned() -> None:
    agent = OnlineAgent(None)
    learner = agent.learner(Decision("prefetch", 1, 0.1, 10, tolerance=1))
    for _ in range(UPDATE_SAMPLES - 1):
        learner.observe(learner.decide([0], 5, 0.5, baseline_acts=False), 1, latency_s=1)
    learning = agent.describe()
    (decision,) = learning["decisions"]
    assert (decision["policy"], decision["learned_samples"]) == ("untrained", 0)
    text = "\n".join(describe(POLICY | {"learning": learning}))
    assert "prefetch: untrained policy in effect (63 outcomes, 0 updates)" in text
    (savings,) = learning["savings"]
    assert (savings["saved_s"], savings["decisions"], savings["note"]) == (0, 63, "not trained yet")
    assert "learned" not in text
    active, *_ = collect((Learning, learning))
    assert [each.value for each in active.samples] == [0]
