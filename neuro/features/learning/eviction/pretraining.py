"""Pretrains the network that decides cache eviction on generated traffic, for `make models`.

The engine embeds the resulting weights, so it has to be rebuilt afterward.
"""

from __future__ import annotations

import sys
from functools import partial
from pathlib import Path
from typing import Final

from neuro.features.learning.eviction.generated_traffic import draw_scenario
from neuro.features.learning.eviction.training import train_actor
from neuro.features.learning.ppo.ppo import Schedule, Statistics

WEIGHTS_FILE: Final = Path(__file__).parents[4] / "zig/src/eviction/pretrained_actor.f32"
SCHEDULE: Final = Schedule(iterations=500, learning_rate=0.01, entropy_coefficient=0.02)
CHANGE_SCHEDULE: Final = Schedule(
    iterations=80, learning_rate=0.0002, entropy_coefficient=0.002, critic_iterations=30
)
"""The second stage of pretraining the eviction policy, whose traffic also changes suddenly, with
replaced objects and bursts. Training on such traffic from the start made the policy worse.
"""


def main() -> None:
    """Pretrain the network that decides cache eviction, and overwrite the weights that ship with
    the engine.
    """
    steady = train_actor(draw_scenario, SCHEDULE, _report)
    draw_changing = partial(draw_scenario, may_change=True)
    WEIGHTS_FILE.write_bytes(train_actor(draw_changing, CHANGE_SCHEDULE, _report, weights=steady))
    sys.stdout.write(f"models: wrote {WEIGHTS_FILE.name}\n")


def _report(share: float, statistics: Statistics) -> None:
    sys.stdout.write(f"models: PPO {share:.1%} {statistics}\n")


if __name__ == "__main__":
    main()
