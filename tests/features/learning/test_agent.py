"""A learner takes effect only while it beats the baseline, and the agent keeps it over restarts."""

from __future__ import annotations

import json
from math import inf, isfinite, nan
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from neuro.features.learning.ppo.agent import FILE_NAME, OnlineAgent, encode_weights
from neuro.features.learning.ppo.learner import CURVE_POINTS_MAX, Decision, Learner

if TYPE_CHECKING:
    from pathlib import Path

DECISION = Decision("test", feature_count=2, price_min=0.5, price_max=8)


def run(learner: Learner, count: int, *, is_baseline_right: bool = False) -> None:
    """Acting succeeds if the first feature is positive. The baseline is right, or never acts."""
    random = Random(count)
    for _ in range(count):
        features = (random.gauss(0, 1), random.gauss(0, 1))
        is_success = features[0] > 0
        choice = learner.decide(features, 0, 2, baseline_acts=is_success and is_baseline_right)
        learner.observe(choice, float(is_success))


def test_untrained_learner_follows_the_baseline_and_its_network_follows_the_prior() -> None:
    choice = Learner(DECISION).decide((1, -1), prior=1, price=2, baseline_acts=False)
    assert (choice.learned_acts, choice.acts) == (True, False)
    assert not Learner(DECISION).decide((1, -1), 1, 3, baseline_acts=False).learned_acts
    assert not Learner(DECISION).decide((1, -1), 99, inf, baseline_acts=False).learned_acts


@pytest.mark.parametrize(
    ("prior", "baseline_acts", "acts"),
    [(0.9, False, False), (1.1, False, True), (-1.9, True, True), (-2.1, True, False)],
)
def test_network_overrules_the_baseline_only_beyond_the_margin(
    prior: float, baseline_acts: bool, acts: bool
) -> None:
    learner = Learner(Decision("refresh", 1, 1, 1, tolerance=1, margin=1))
    assert learner.decide([0], prior, 1, baseline_acts=baseline_acts).acts == acts


def test_learned_policy_takes_effect_while_it_is_better() -> None:
    learner = Learner(DECISION)
    run(learner, 2_000)
    status = learner.status()
    assert (status.policy, status.updates) == ("learned", 2_000 // 64)
    assert status.learned.reward >= status.chosen.reward - 2 > 300 > status.baseline.reward
    assert learner.decide((2, 0), 0, 2, baseline_acts=False).acts
    assert not learner.decide((-2, 0), 0, 2, baseline_acts=True).acts
    for _ in range(1_000):  # What it has learned becomes wrong.
        learner.observe(learner.decide((4, 0), 5, 2, baseline_acts=False), 0)
    assert learner.status().policy == "baseline"


def test_better_baseline_stays_in_effect_and_the_curve_is_bounded() -> None:
    learner = Learner(DECISION)
    run(learner, 9_000, is_baseline_right=True)
    status = learner.status()
    assert (status.policy, status.learned_samples) == ("baseline", 0)
    assert status.chosen == status.baseline
    assert len(status.curve) < CURVE_POINTS_MAX
    assert [point.samples for point in status.curve] == list(range(256, 9_000, 256))


def test_extreme_inputs_leave_the_weights_finite() -> None:
    learner = Learner(DECISION)
    for value in (nan, inf, -inf, 1e300) * 64:
        learner.observe(learner.decide((value, 1), value, inf, baseline_acts=True), value > 0)
    assert all(map(isfinite, [*learner.network.get_weights(), learner.status().recent_gain]))


async def test_weights_and_the_policy_in_effect_survive_a_restart(tmp_path: Path) -> None:
    agent = OnlineAgent(tmp_path)
    async with agent:
        run(agent.learner(DECISION), 1_000)
    restarted = OnlineAgent(tmp_path).learner(DECISION)
    assert restarted.export() == agent.learner(DECISION).export()
    assert restarted.is_learned_active


@pytest.mark.parametrize(
    "damage",
    [{"version": 2}, {"weights": [1.0]}, {"weights": [nan] * 67}, {"updates": -1}, {"gain": None}],
)
def test_unusable_weights_are_ignored(
    damage: dict[str, Any], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    trained = Learner(DECISION)
    run(trained, 64)
    (tmp_path / FILE_NAME).write_bytes(encode_weights({"test": trained.export() | damage}))
    assert OnlineAgent(tmp_path).learner(DECISION).export() == Learner(DECISION).export()
    assert caplog.messages == ["saved policy weights ignored"]


@pytest.mark.parametrize("text", ["", "[" * 100_000, json.dumps({"format": "other"})], ids=len)
def test_unusable_file_is_ignored(
    text: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / FILE_NAME).write_text(text)
    assert OnlineAgent(tmp_path).learner(DECISION).network.updates == 0
    assert caplog.messages == ["saved policy weights ignored"]
