"""A learner takes effect only while it beats the baseline, and the agent keeps it over restarts."""

from __future__ import annotations

import asyncio
import json
from math import inf, isfinite, nan
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from neuro.config.data_files import POLICY
from neuro.features.learning.ppo.agent import (
    SAVE_INTERVAL_S,
    OnlineAgent,
    decode_weights,
    encode_weights,
)
from neuro.features.learning.ppo.learner import (
    CURVE_POINTS_MAX,
    UPDATE_SAMPLES,
    Decision,
    Learner,
    Mode,
    Score,
)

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
    assert status.learned_samples > 1_000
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
    [
        {"version": 2},
        {"weights": [1.0]},
        {"weights": [nan] * 67},
        {"updates": -1},
        {"gain": None},
        {"gain": inf},
    ],
)
def test_unusable_weights_are_ignored(
    damage: dict[str, Any], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    trained = Learner(DECISION)
    run(trained, 64)
    (tmp_path / POLICY.pattern).write_bytes(encode_weights({"test": trained.export() | damage}))
    assert OnlineAgent(tmp_path).learner(DECISION).export() == Learner(DECISION).export()
    assert caplog.messages == ["saved policy weights ignored"]


@pytest.mark.parametrize("text", ["", "[" * 100_000, json.dumps({"format": "other"})], ids=len)
def test_unusable_file_is_ignored(
    text: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / POLICY.pattern).write_text(text)
    assert OnlineAgent(tmp_path).learner(DECISION).network.updates == 0
    assert caplog.messages == ["unreadable file renamed"]


@pytest.mark.parametrize(
    "document", [[], {"format": "other", "decisions": {}}, {"format": POLICY.tag, "decisions": []}]
)
def test_document_of_another_format_is_rejected(document: object) -> None:
    with pytest.raises(ValueError, match="expected a JSON object"):
        decode_weights(json.dumps(document).encode())


def test_each_policy_is_scored_on_the_outcomes_for_which_it_acted() -> None:
    learner = Learner(DECISION)
    learner.observe(learner.decide((0, 0), -9, 2, baseline_acts=True), 3, latency_s=0.5)
    learner.observe(learner.decide((0, 0), 9, 2, baseline_acts=True), 0, latency_s=7)
    learner.observe(learner.decide((0, 0), 9, 100, baseline_acts=False), 0, latency_s=7)
    status = learner.status()
    assert status.baseline == status.chosen == Score(1, 1, reward=3 - 2)
    assert status.learned == Score(0, 2, reward=-2 - DECISION.price_max)
    assert status.recent_gain == pytest.approx((-3 - DECISION.price_max) / 3, rel=0.01)


@pytest.mark.parametrize(
    ("correction", "prior", "baseline_acts", "saved_s"),
    [(9, 0, False, 0.5), (-9, 3, True, -0.5), (9, 0, True, 0), (0, 3, False, 0), (9, 3, False, 0)],
)
def test_saved_time_counts_only_choices_that_no_fixed_rule_would_have_made(
    correction: float, prior: float, baseline_acts: bool, saved_s: float
) -> None:
    learner = Learner(DECISION, mode="frozen")
    learner.network.set_weights([*learner.network.get_weights()[:-1], correction], 1)
    learner.observe(learner.decide((0, 0), prior, 2, baseline_acts=baseline_acts), 1, 0.5)
    assert learner.status().saved_s == saved_s


def test_policy_without_an_update_is_not_reported_as_learned() -> None:
    agent = OnlineAgent(None)
    agent.learner(DECISION._replace(tolerance=1))
    (savings,) = agent.describe()["savings"]
    assert (savings["is_active"], savings["note"]) == (False, "not trained yet")


def test_learned_policy_does_not_act_at_odds_that_equal_the_price() -> None:
    assert not Learner(DECISION).decide((0, 0), 0, 1, baseline_acts=False).learned_acts


@pytest.mark.parametrize(
    ("mode", "has_spare_cpu", "policy", "updates"),
    [
        ("baseline", True, "baseline", 0),
        ("frozen", True, "untrained", 0),
        ("learned", True, "learned", 1),
        ("learned", False, "untrained", 0),
    ],
)
def test_mode_selects_the_policy_and_an_update_needs_spare_cpu_time(
    mode: Mode, has_spare_cpu: bool, policy: str, updates: int
) -> None:
    learner = Learner(DECISION, mode=mode, has_spare_cpu=lambda: has_spare_cpu)
    run(learner, UPDATE_SAMPLES, is_baseline_right=True)
    assert (learner.status().policy, learner.status().updates) == (policy, updates)


def test_baselines_of_all_decisions_apply_while_learning_is_off() -> None:
    def list_active() -> list[bool]:
        return [savings["is_active"] for savings in agent.describe()["savings"]]

    agent, tolerant = OnlineAgent(None), DECISION._replace(tolerance=1)
    first = agent.learner(tolerant)
    agent.set_learning(is_on=False)
    for learner in (first, agent.learner(tolerant._replace(name="second"))):
        learner.network.set_weights(learner.network.get_weights(), 1)  # As after an update.
    assert (agent.describe()["is_on"], list_active()) == (False, [False, False])
    agent.set_learning(is_on=True)
    assert (agent.describe()["is_on"], list_active()) == (True, [True, True])
    first.unused_reason = "no site has a budget"
    assert list_active() == [False, True]
    assert agent.learner(tolerant) is first


@pytest.mark.virtual_time
async def test_weights_are_saved_at_intervals_if_they_have_changed(tmp_path: Path) -> None:
    file = tmp_path / POLICY.pattern
    async with OnlineAgent(tmp_path) as agent:
        learner = agent.learner(DECISION)
        await asyncio.sleep(SAVE_INTERVAL_S + 1)
        assert not file.exists()
        run(learner, UPDATE_SAMPLES)
        await asyncio.sleep(SAVE_INTERVAL_S)
        assert decode_weights(file.read_bytes()) == {DECISION.name: learner.export()}
        file.unlink()
    assert not file.exists()


async def test_agent_without_a_directory_saves_nothing(caplog: pytest.LogCaptureFixture) -> None:
    async with OnlineAgent(None) as agent:
        run(agent.learner(DECISION), UPDATE_SAMPLES)
    assert caplog.messages == []
