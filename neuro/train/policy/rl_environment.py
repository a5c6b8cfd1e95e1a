"""Advising the rule, episode by episode: a step is a window of 250 requests.

Owns what a learner sees, may do, and is paid. The reward is a paired difference: how much less the
window cost than the same window under the rule. So 0 means "as good as the rule", and what traffic
does by itself (night, a crawler, another site) is no noise.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import numpy as np

from neuro.train.policy.scenario_simulation import Simulation
from neuro.tuning.core.tuning_policy_interface import RULE, Action

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.train.policy.scenario_simulation import Scenario

OBSERVATION_MAX: Final = 10.0


class Episodes:
    """Each is one of the scenarios, drawn by the seed. `gymnasium_environment.py` has them for
    gymnasium.
    """

    def __init__(self, scenarios: Sequence[Scenario]) -> None:
        self._scenarios = scenarios
        self._random = np.random.default_rng()
        self._rule_costs: list[float] = []
        self._play: Simulation | None = None
        self._at = 0

    @property
    def is_over(self) -> bool:
        """Whether the next step needs another beginning."""
        return self._play is None

    def reset(self, *, seed: int | None = None) -> tuple[np.ndarray, dict[str, Any]]:
        """Begins one that is drawn."""
        if seed is not None:
            self._random = np.random.default_rng(seed)
        return self.begin(int(self._random.integers(len(self._scenarios)))), {}

    def begin(self, place: int) -> np.ndarray:
        """Begins one, with the rule in force for its first window: what was seen in that."""
        scenario = self._scenarios[place]
        self._rule_costs = [window.cost for window in scenario.simulate(RULE)]
        self._play = Simulation(scenario)
        self._at = 1
        return _observe(self._play.step(RULE).observation.to_vector())

    def step(self, action: np.ndarray) -> tuple[np.ndarray, float, bool, bool, dict[str, Any]]:
        """Only time ends an episode."""
        assert self._play is not None, "no episode has been started"
        window = self._play.step(Action.from_choices(*map(int, action)))
        reward = self._rule_costs[self._at] - window.cost
        self._at += 1
        is_over = self._at >= len(self._rule_costs)
        if is_over:
            self._play = None
        seen = _observe(window.observation.to_vector())
        return seen, reward, False, is_over, {"cost": window.cost}


def _observe(vector: list[float]) -> np.ndarray:
    return np.clip(vector, -OBSERVATION_MAX, OBSERVATION_MAX).astype(np.float32)
