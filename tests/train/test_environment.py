"""Tests of the RL environment: gymnasium conformance, determinism and the reward."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

pytest.importorskip("gymnasium", reason="the extra `train` is not installed")

import numpy as np
from gymnasium.utils.env_checker import check_env

from neuro.train.policy.evaluation import play, sum_costs
from neuro.train.policy.gymnasium_environment import PolicyEnvironment
from neuro.train.policy.prediction_annotated_trace import Traffic, annotate
from neuro.train.policy.scenario_sampler import KINDS, sample_scenario, sample_times
from neuro.train.policy.scenario_simulation import OFF, Conditions, Scenario
from neuro.train.policy.simulated_origin import SimulatedOrigin
from neuro.train.policy.synthetic_sites import draw_visits
from neuro.tuning.core.tuning_policy_interface import CHOICE_COUNTS, RULE, Action, BaselinePolicy

pytest.importorskip("torch", reason="the extra `train` is not installed")
pytest.importorskip("gymnasium")

from neuro.train.policy import __main__ as command
from neuro.tuning.core import ppo_network_inference


@pytest.fixture(scope="module")
def traffic() -> dict[str, dict[int, Traffic]]:
    return {"site": annotate(draw_visits(2, 1_500))}


@pytest.fixture(scope="module")
def scenarios(traffic: dict[str, dict[int, Traffic]]) -> list[Scenario]:
    random = Random(3)
    return [sample_scenario(random, traffic, kind, 4) for kind in KINDS]


def test_gymnasium_finds_no_fault(scenarios: list[Scenario]) -> None:
    check_env(PolicyEnvironment(scenarios), skip_render_check=True)


def test_the_same_seed_gives_the_same_episode(scenarios: list[Scenario]) -> None:
    actions = np.random.default_rng(1).integers(0, CHOICE_COUNTS, (3, len(CHOICE_COUNTS)))

    def run() -> list[object]:
        environment = PolicyEnvironment(scenarios)
        seen: list[object] = [environment.reset(seed=5)[0].tolist()]
        for action in actions:
            observation, reward, _, is_over, _ = environment.step(action)
            seen += [observation.tolist(), reward, is_over]
        return seen

    assert run() == run()


def test_baseline_action_has_zero_reward(scenarios: list[Scenario]) -> None:
    environment = PolicyEnvironment(scenarios)
    for place in range(len(scenarios)):
        environment.reset(options={"scenario": place})
        is_over, rewards = False, []
        while not is_over:
            _, reward, _, is_over, _ = environment.step(np.array(RULE.to_choices()))
            rewards.append(reward)
        assert rewards == [0.0] * (scenarios[place].window_count - 1)


def test_prefetching_is_rewarded_for_predictable_sessions(
    traffic: dict[str, dict[int, Traffic]],
) -> None:
    drawn = [sample_scenario(Random(seed), traffic, "steady", 6) for seed in range(8)]
    rule = sum(sum_costs(play(BaselinePolicy(), scenario)) for scenario in drawn)
    assert rule < 0.95 * sum(window.cost for each in drawn for window in each.simulate(OFF))


def test_a_slow_origin_raises_the_price(traffic: dict[str, dict[int, Traffic]]) -> None:
    steady = sample_scenario(Random(1), traffic, "steady", 4)
    conditions = {0: Conditions(), 2: Conditions(origin_load=0.85)}
    windows = replace(steady, conditions=conditions).simulate()
    assert windows[1].observation.origin_work == 0.25
    assert windows[3].observation.origin_work >= 4


def test_most_aggressive_action_stays_within_the_budget(
    traffic: dict[str, dict[int, Traffic]],
) -> None:
    drawn = sample_scenario(Random(1), traffic, "steady", 6)
    count, requests = len(drawn.changes), drawn.traffic.requests
    begin_s, end_s, random = requests[0].at_s, requests[-1].at_s, Random(1)
    changes = [tuple(sample_times(random, begin_s, end_s, end_s - begin_s)) for _ in range(count)]
    conditions = {0: Conditions(one_in=100)}
    lively = replace(drawn, lifetimes_s=[5] * count, changes=changes, conditions=conditions)
    windows = lively.simulate(Action(stale_risks=(10,) * 4))
    assert 0 < sum(window.outdated for window in windows) <= 1_500 / 100


def test_doubled_latency_marks_an_origin_busy() -> None:
    busy = []
    for load in (0.3, 0.8, 0.1):
        origin = SimulatedOrigin()
        origin.serve(100, load)
        busy.append(origin.is_busy)
    assert busy == [False, True, False]


# -- A tiny run of the command that trains the shipped policy.


@pytest.mark.slow
def test_it_writes_files_that_a_node_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ppo_network_inference, "path_of", lambda name: tmp_path / name)
    monkeypatch.setattr(command, "path_of", lambda name: tmp_path / name)
    monkeypatch.setattr(command, "SITE_REQUESTS", 1_500)
    assert command.main(["--write", "--seeds", "1", "--share", "0.02"]) == 0
    assert [learned.name for learned in ppo_network_inference.load_policies()] == list(
        ppo_network_inference.SHIPPED
    )
