"""An adviser in force, in a scenario: what it would have cost.

Owns how an adviser is judged, in training and in benches. Needs no torch.
"""

from __future__ import annotations

import statistics
from random import Random
from typing import TYPE_CHECKING

from neuro.train.policy.scenario_simulation import OFF, Simulation
from neuro.tuning.core.ppo_exploration import Exploration
from neuro.tuning.core.tuning_policy_interface import RULE

if TYPE_CHECKING:
    from collections.abc import Iterable

    from neuro.train.policy.scenario_simulation import Scenario, Window
    from neuro.tuning.core.ppo_network_inference import LearnedPolicy
    from neuro.tuning.core.tuning_policy_interface import ActionPolicy


def play(learned: ActionPolicy, scenario: Scenario) -> list[Window]:
    """Each window with the adviser in force; the rule has the first."""
    going = Simulation(scenario)
    windows = [going.step(RULE)]
    while len(windows) < scenario.window_count:
        windows.append(going.step(learned.advise(windows[-1].observation)))
    return windows


def explore(learned: LearnedPolicy, scenario: Scenario, random: Random) -> list[Window]:
    """Each window as a node with a budget begins: the rule, and PPO's practice now and then."""
    going = Simulation(scenario)
    going.policy.exploration = Exploration(learned, random.random)
    return [going.step() for _ in range(scenario.window_count)]


def sum_costs(windows: Iterable[Window]) -> float:
    """Of a whole play."""
    return sum(window.cost for window in windows)


def gain(learned: ActionPolicy, scenarios: Iterable[Scenario]) -> float:
    """Cost saved beyond the rule, in per cent of what it costs with everything off."""
    gains = []
    for scenario in scenarios:
        rule, off = (sum_costs(scenario.simulate(action)) for action in (RULE, OFF))
        gains.append(100 * (rule - sum_costs(play(learned, scenario))) / off)
    return statistics.fmean(gains)
