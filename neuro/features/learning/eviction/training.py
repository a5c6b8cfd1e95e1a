"""Trains the *actor*, the network that decides eviction, with PPO in the engine's cache simulator.

At each step, the actor grants an object a *lease*, which lets it stay cached until its next review,
or releases it for eviction. The reward is 1 for a hit, minus a *rent* for the space that the object
has occupied (zig/src/eviction/exploration.zig). `explore` also subtracts `REVIEW_COST` for each
lease.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import numpy as np
import torch

from neuro import native
from neuro.abi import constants
from neuro.features.learning.ppo import ppo

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from numpy.random import Generator
    from numpy.typing import NDArray

    from neuro.features.learning.eviction.traces import Scenario

FEATURE_COUNT: Final = constants.EVICTION_FEATURE_COUNT
HIDDEN_COUNT: Final = constants.EVICTION_HIDDEN_COUNT
ACTION_COUNT: Final = constants.EVICTION_ACTION_COUNT
"""These three are the numbers of inputs, hidden units and actions of the network that decides
eviction.
"""
REVIEW_COST: Final = 0.0005
"""The penalty in training for each decision to keep an object cached for another period, as a
fraction of the cost of a miss.

The engine must review the object at the end of each period, which takes CPU time. Without this
penalty, many short periods would be as cheap as one long one.
"""
_STEPS_PER_REQUEST_MAX: Final = 6
_STEP: Final[np.dtype[np.void]] = np.dtype(constants.SIMULATOR_STEP.describe_dtype())
"""The NumPy type of one eviction decision that the cache simulator records for training."""


def train_actor(
    draw_scenario: Callable[[Generator], Scenario],
    schedule: ppo.Schedule,
    report: Callable[[float, ppo.Statistics], None],
    *,
    weights: bytes | None = None,
    rollout_count: int = 8,
    seed: int = 0,
) -> bytes:
    """Train the eviction policy's network with PPO on random cache simulations, and return its
    weights in the engine's format.

    Args:
        draw_scenario: Returns the requests, cache size and goal of one simulation.
        report: Receives the completed share and the statistics after each iteration.
        weights: The weights to start from, or None for random ones.
        rollout_count: Simulations per iteration.
    """
    torch.set_num_threads(1)
    torch.manual_seed(seed)
    random = np.random.default_rng(seed)
    agent = ppo.ActorCritic(FEATURE_COUNT, HIDDEN_COUNT, ACTION_COUNT)
    if weights is not None:
        load_weights(agent, weights)

    def collect() -> Iterator[ppo.Rollout]:
        current = export_weights(agent)
        for _ in range(rollout_count):
            yield explore(draw_scenario(random), current, int(random.integers(1 << 63)))

    ppo.train(agent, collect, schedule, report)
    return export_weights(agent)


def explore(scenario: Scenario, weights: bytes, seed: int) -> ppo.Rollout:
    """Simulate a cache whose eviction policy draws its actions at random from the network's
    probabilities, and return each decision with its reward, as training data for PPO.
    """
    simulator = native.Simulator(scenario.capacity_bytes)
    simulator.set_policy(scenario.goal, weights)
    steps: NDArray[np.void] = np.empty(_STEPS_PER_REQUEST_MAX * len(scenario.requests), _STEP)
    requests = scenario.requests.view(np.uint8).data
    step_count = simulator.explore(requests, seed, steps.view(np.uint8).data)
    steps = steps[:step_count]
    action = torch.from_numpy(steps["action"].astype(np.int64))
    review_cost = torch.where(action > 0, REVIEW_COST, 0.0)  # Action 0 grants no lease.
    return ppo.Rollout(
        torch.from_numpy(steps["features"].copy()),
        action,
        torch.from_numpy(steps["reward"].copy()) - review_cost,
        torch.from_numpy(steps["next"].astype(np.int64)),
    )


def export_weights(agent: ppo.ActorCritic) -> bytes:
    """Return the weights of the eviction policy's network as bytes, in the layout of `Actor` in
    zig/src/eviction/actor.zig.
    """
    return b"".join(part.detach().numpy().astype("<f4").tobytes() for part in _list_parts(agent))


def load_weights(agent: ppo.ActorCritic, weights: bytes) -> None:
    """Load the weights of the eviction policy's network from bytes in the engine's format."""
    parts = _list_parts(agent)
    values = torch.from_numpy(np.frombuffer(weights, "<f4").copy())
    for part, own in zip(parts, values.split([part.numel() for part in parts]), strict=True):
        part.detach().copy_(own.view(part.shape))


def _list_parts(agent: ppo.ActorCritic) -> list[torch.Tensor]:
    hidden_weights, hidden_bias, output_weights, output_bias = agent.actor.parameters()
    return [hidden_weights.T, hidden_bias, output_weights, output_bias]
