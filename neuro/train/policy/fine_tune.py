"""An adviser learns on from a site's own traffic, and shows whether that was good for it.

Owns how much it learns: three minutes of a core, in steps a tenth as long as those that made it.
"""

from __future__ import annotations

from datetime import UTC, datetime
from random import Random
from typing import TYPE_CHECKING, Final, NamedTuple

import torch

from neuro.train.policy.evaluation import gain
from neuro.train.policy.log_dataset import divide
from neuro.train.policy.prediction_annotated_trace import annotate
from neuro.train.policy.rl_environment import Episodes
from neuro.train.policy.scenario_sampler import KINDS, sample_scenario
from neuro.train.policy.weights_io import read_network, write_network
from neuro.train.ppo.fine_tune import continue_training
from neuro.train.ppo.hyperparameters import PpoSettings
from neuro.tuning.core.ppo_network_inference import read_weights

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.train.policy.prediction_annotated_trace import Access, Traffic
    from neuro.train.policy.scenario_simulation import Scenario
    from neuro.tuning.core.ppo_network_inference import LearnedPolicy

STEPS: Final = 6_000
DISTANCE_MAX: Final = 0.1
"""KL divergence."""
SCENARIO_COUNT: Final = 30
KEPT_SCENARIO_COUNT: Final = 36
"""To be judged by: with fewer, it is luck which of two similar advisers is better."""
_ENVIRONMENT_COUNT: Final = 8


class FineTuneResult(NamedTuple):
    """What came of it, on the last requests, which it has not learned from.

    Gains are over the rule, in per cent of the cost with everything off.
    """

    file: str
    judged: int
    gain_before: float
    gain_after: float
    distance: float


def teach(
    initial: LearnedPolicy,
    visits: Sequence[Access],
    *,
    steps: int = STEPS,
    seed: int = 0,
    on_progress: Callable[[float], None] = lambda _: None,
) -> FineTuneResult:
    """Learns from the first part of the visits, and is judged by the last.

    Args:
        on_progress: gets the share of the learning that is done.
    """
    torch.manual_seed(seed)  # its value function begins at random
    policy = read_network(initial)
    learned, kept = divide(annotate(visits))
    random = Random(seed)

    def draw(traffic: dict[int, Traffic], count: int) -> list[Scenario]:
        named = {"own": traffic}
        return [sample_scenario(random, named, KINDS[at % len(KINDS)]) for at in range(count)]

    scenarios, tests = draw(learned, SCENARIO_COUNT), draw(kept, KEPT_SCENARIO_COUNT)
    settings = PpoSettings(
        steps=steps, horizon=16, epochs=6, minibatch_size=128, learning_rate=1e-4, discount=0.9
    )
    distance = continue_training(
        policy,
        [Episodes(scenarios) for _ in range(_ENVIRONMENT_COUNT)],
        settings=settings,
        distance_max=DISTANCE_MAX,
        seed=seed,
        on_progress=on_progress,
    )
    made = {
        "by": "neurocache ctl policy train",
        "at": datetime.now(UTC).isoformat(timespec="seconds"),
        "from": f"{len(visits)} requests to the site",
    }
    file = write_network(policy, made)
    taught = read_weights(file.encode("ascii"))
    evaluated = len(next(iter(kept.values())).requests)
    return FineTuneResult(file, evaluated, gain(initial, tests), gain(taught, tests), distance)
