"""Advising the rule, as a gymnasium environment, for whoever wants to try another learner.

Owns the forms of gymnasium; what happens is said in `rl_environment.py`, which needs no gymnasium.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import gymnasium
import numpy as np

from neuro.train.policy.rl_environment import OBSERVATION_MAX, Episodes
from neuro.tuning.core.tuning_policy_interface import CHOICE_COUNTS, INPUT_COUNT

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.train.policy.scenario_simulation import Scenario


class PolicyEnvironment(gymnasium.Env[np.ndarray, np.ndarray]):
    """Each episode is one of the scenarios, drawn by the seed.

    Observation: `neuro.tuning.core.tuning_policy_interface.Observation` as numbers, float32
    [INPUT_COUNT].
    Action: places in `CAUTIONS` (renewals), `CAUTIONS` (what may come next), and in `STALE_RISKS`
    for
        each kind of object.
    Reward: waits spared less outdated answers and origin work, a request, against the rule.
    """

    metadata = {"render_modes": []}

    def __init__(self, scenarios: Sequence[Scenario]) -> None:
        self.action_space = gymnasium.spaces.MultiDiscrete(CHOICE_COUNTS)
        self.observation_space = gymnasium.spaces.Box(
            -OBSERVATION_MAX, OBSERVATION_MAX, (INPUT_COUNT,), np.float32
        )
        self._episodes = Episodes(scenarios)
        self._count = len(scenarios)

    def reset(
        self, *, seed: int | None = None, options: dict[str, Any] | None = None
    ) -> tuple[np.ndarray, dict[str, Any]]:
        """Begins an episode, with the rule in force for its first window.

        Args:
            options: `{"scenario": place}` chooses one.
        """
        super().reset(seed=seed)
        chosen = (options or {}).get("scenario")
        place = int(self.np_random.integers(self._count)) if chosen is None else chosen
        return self._episodes.begin(place), {"scenario": place}

    def step(self, action: np.ndarray) -> tuple[np.ndarray, float, bool, bool, dict[str, Any]]:
        """Only time ends an episode."""
        if self._episodes.is_over:
            raise gymnasium.error.ResetNeeded("call reset before step")
        return self._episodes.step(action)
