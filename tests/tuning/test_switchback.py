"""Tests that the learned policy is active only while its reward beats the baseline's."""

from __future__ import annotations

import math
import random

import pytest

from neuro.tuning.core.controller import WINDOW_REQUESTS
from neuro.tuning.core.policy_switchback_experiment import (
    AWAY_WINDOWS,
    BLOCK_WINDOWS,
    EXEMPT_WINDOWS,
    PAIRS_NEEDED,
    PAIRS_TO_REFUSE,
    SwitchbackTest,
    find_bounds,
)
from neuro.tuning.core.prefetch_reward import WindowRecord
from neuro.tuning.core.tuning_policy_interface import RULE, Action, Observation
from tests.tuning.simulated_node import SimulatedNode

CAREFUL = Action(refresh_threshold=2.5)
OFF = Action(refresh_threshold=math.inf, prefetch_threshold=math.inf)
SEEN = Observation(
    origin_work=0.25,
    hits=0.5,
    requests_per_s=10,
    budget=1,
    refreshed=0,
    refreshed_used=0.5,
    fetched=0,
    fetched_used=0.5,
    reward=0,
)


class ConstantPolicy:
    """Policy that always returns the same action."""

    name = "stubborn"

    def __init__(self, action: Action) -> None:
        self.action = action

    def advise(self, _: Observation) -> Action:
        return self.action


class Traffic:
    """Windows in which the baseline avoids 20 waits, and the learned policy `more` on top."""

    def __init__(self, trial: SwitchbackTest) -> None:
        self.trial = trial
        self.luck = random.Random(3)
        self.heard: list[bool] = []
        trial.query(SEEN)

    def run(self, windows: int, *, more: float) -> None:
        for _ in range(windows):
            is_heard = self.trial.is_heard
            page = WindowRecord(0.25, requests=250, ended_s=1, reward=self.luck.gauss(20, 1))
            page.stale_reward = more * is_heard
            self.heard.append(is_heard)
            self.trial.end_window(page, 1)
            self.trial.query(SEEN)
            if self.trial.may_begin:
                self.trial.begin()


def test_policy_waits_is_tested_promoted_and_demoted() -> None:
    traffic = Traffic(SwitchbackTest(ConstantPolicy(CAREFUL)))
    trial = traffic.trial
    traffic.run(EXEMPT_WINDOWS, more=5)
    assert (trial.state, any(traffic.heard)) == ("trial", False)
    traffic.run(PAIRS_NEEDED * 62, more=5)
    assert trial.state == "active"
    tried = traffic.heard[EXEMPT_WINDOWS:]
    assert 0.07 < sum(tried[:400]) / 400 < 0.1, "little is lost if it was wrong"
    traffic.run(300, more=-10)
    assert trial.state == "trial"
    traffic.run(1_000, more=-10)
    assert trial.state == "waiting"
    assert not any(traffic.heard[-100:])


@pytest.mark.parametrize(("more", "between"), [(5, OFF), (-3, CAREFUL)])
def test_new_weights_decide_outside_their_turns_only_when_they_have_won_one(
    more: float, between: Action
) -> None:
    traffic = Traffic(trial := SwitchbackTest(ConstantPolicy(CAREFUL)))
    traffic.run(1_000, more=5)
    traffic.run(2 * BLOCK_WINDOWS * trial.is_comparing, more=5)  # to the end of a pair
    trial.candidate = ConstantPolicy(OFF)
    while not trial.is_comparing:
        assert (trial.is_heard, trial.advice) == (True, CAREFUL)
        traffic.run(1, more=5)
    for _ in range(2 * BLOCK_WINDOWS):
        assert trial.advice == OFF
        traffic.run(1, more=more)
    traffic.run(1, more=more)
    assert (trial.state, trial.advice) == ("active", between)


def test_losing_policy_is_dropped_after_three_blocks() -> None:
    traffic = Traffic(SwitchbackTest(ConstantPolicy(OFF)))
    traffic.run(500, more=-10)
    assert sum(traffic.heard) == PAIRS_TO_REFUSE * BLOCK_WINDOWS
    assert traffic.trial.describe()["upper"] < 0


def test_policy_equal_to_the_baseline_is_never_activated() -> None:
    traffic = Traffic(SwitchbackTest(ConstantPolicy(RULE)))
    traffic.run(500, more=5)
    assert not any(traffic.heard)
    assert traffic.trial.describe()["differs"] == 0


def test_suspended_policy_waits() -> None:
    traffic = Traffic(SwitchbackTest(ConstantPolicy(CAREFUL)))
    traffic.run(EXEMPT_WINDOWS + 5, more=5)
    traffic.trial.suspend()
    traffic.run(AWAY_WINDOWS - 1, more=5)
    assert traffic.trial.state == "waiting"
    traffic.run(2, more=5)
    assert traffic.trial.state == "trial"


@pytest.mark.parametrize("action", [None, Action(refresh_threshold=0.1), Action(stale_risks=(9,))])
def test_failing_policy_is_not_called_again(action: Action | None) -> None:
    trial = SwitchbackTest(ConstantPolicy(action))  # type: ignore[arg-type]
    trial.query(SEEN)
    assert (trial.state, trial.advice) == ("failed", RULE)


def test_confidence_bounds_use_students_t() -> None:
    gains = [1.0, 2.0, 3.0, 4.0, 5.0]
    lower, upper = find_bounds(gains)  # 3 +- 2.776 * 1.581 / sqrt(5)
    assert lower == pytest.approx(3 - 1.963, abs=0.02)
    assert upper == pytest.approx(3 + 1.963, abs=0.02)


def test_bad_policy_costs_at_most_a_quarter_until_dropped() -> None:
    rule, advised = SimulatedNode(), SimulatedNode([ConstantPolicy(OFF)])
    never = SimulatedNode()
    never.policy.set_baseline_action(OFF, 0)
    never.steer()
    nodes, trial = (rule, advised, never), advised.policy.trials[0]
    best, tried, worst = (node.play(EXEMPT_WINDOWS * WINDOW_REQUESTS) for node in nodes)
    assert tried == best, "nothing while it waits"
    costs = []
    while trial.is_on:
        costs.append([node.play(WINDOW_REQUESTS) for node in nodes])
        assert len(costs) < 200
    best, tried, worst = map(sum, zip(*costs, strict=True))
    assert best < tried < best + (worst - best) / 4
    assert trial.describe()["windows"] == PAIRS_TO_REFUSE * BLOCK_WINDOWS


def test_a_predictor_that_lies_costs_little() -> None:
    requests = 15_000
    without = SimulatedNode(forgotten_after_s=30)  # Objects are popular only briefly.
    lied_to = SimulatedNode(fixed_probability=0.99, forgotten_after_s=30)
    without.policy.knobs.change({"refresh_threshold": "off"}, [], 0)
    without.steer()
    assert lied_to.play(requests) < 1.03 * without.play(requests)
    assert lied_to.own > 100
