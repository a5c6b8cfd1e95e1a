"""What PPO learns from while a node runs: now and then a window is its own, to try something.

Owns which windows, how an action is drawn, and what it is paid: what that window has earned by the
node's account (waits spared, less outdated answers and origin work), over the windows just before.
A fetch stands on the page of the window that bought it, so a step is whole when its pages are.

Never learns (neuro.train.online, in a process of its own), and never puts in force what was
learned: that is tried in turns with the rule, as any adviser is (policy_switchback_experiment.py).
"""

from __future__ import annotations

import math
from bisect import bisect
from collections import deque
from itertools import accumulate
from typing import TYPE_CHECKING, Final, NamedTuple

from neuro.tuning.core.policy_switchback_experiment import SwitchbackTest
from neuro.tuning.core.ppo_network_inference import find_chances
from neuro.tuning.core.prefetch_reward import mean_reward
from neuro.tuning.core.tuning_policy_interface import Action

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.tuning.core.ppo_network_inference import LearnedPolicy
    from neuro.tuning.core.prefetch_reward import WindowRecord
    from neuro.tuning.core.tuning_policy_interface import Observation

APART_WINDOWS: Final = 11
"""Between two that it tries something in: a twelfth of the time is its own."""
COMPARED_WINDOWS: Final = 4
"""The last of these. More would be of another hour, and fewer are more luck."""
UPDATE_STEPS: Final = 32
"""Half an hour at least, and 96,000 requests."""


class Step(NamedTuple):
    """One window in which PPO has tried something."""

    inputs: list[float]
    """The window before: `Observation.to_vector`."""
    choices: list[int]
    log_probability: float
    """Of these together, under the weights that drew them."""
    reward: float = 0.0
    """In waits of clients, for each request."""


class Exploration:
    """Of one node."""

    def __init__(self, learned: LearnedPolicy, draw: Callable[[], float], updates: int = 0):
        """`draw` gives numbers from 0 to 1; `updates` have made the adviser what it is."""
        self.learned = learned
        self.trial = SwitchbackTest(learned)
        self.updates = updates
        self.action: Action | None = None
        """What is tried in the window that passes."""
        self.steps: deque[Step] = deque(maxlen=UPDATE_STEPS)
        self._draw = draw
        self._step: Step | None = None
        self._usual: list[WindowRecord] = []
        self._open: list[tuple[Step, list[WindowRecord]]] = []  # pages are closed after an hour

    def end_window(self, page: WindowRecord, now_s: float, *, was_free: bool) -> None:
        """`was_free`: no trial was comparing, and the guard was not in force."""
        if self._step is not None:
            self._open.append((self._step, [*self._usual[-COMPARED_WINDOWS:], page]))
            self._step, self.action, self._usual = None, None, []
        else:
            self._usual = [*self._usual, page][-APART_WINDOWS:] if was_free else []
        waiting, self._open = self._open, []
        for step, pages in waiting:
            if all(each.is_known(now_s) for each in pages):
                reward = mean_reward(pages[-1:]) - mean_reward(pages[:-1])
                self.steps.append(step._replace(reward=reward))
            else:
                self._open.append((step, pages))

    def sample_action(self, observation: Observation) -> None:
        """The next window is free: draws an action for it, if one is due."""
        if len(self._usual) < APART_WINDOWS:
            return
        inputs, choices, log_probability = observation.to_vector(), [], 0.0
        for chances in find_chances(self.learned.score(inputs)):
            choices.append(bisect(list(accumulate(chances[:-1])), self._draw()))
            log_probability += math.log(chances[choices[-1]])
        self._step = Step(inputs, choices, log_probability)
        self.action = Action.from_choices(*choices)

    def take_steps(self) -> list[Step]:
        """Those of an update, once; none until there are enough."""
        if len(self.steps) < UPDATE_STEPS:
            return []
        steps = list(self.steps)
        self.steps.clear()
        return steps

    def take_update(self, learned: LearnedPolicy) -> None:
        """It practises with these weights from now on, and they have the next turn of its trial."""
        self.learned = self.trial.candidate = learned
        self.updates += 1
