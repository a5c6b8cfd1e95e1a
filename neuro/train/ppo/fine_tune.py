"""Learning on: a policy that is good already takes small steps in another world.

Owns what keeps it near where it began. Its value function is new, and a wrong one would lead it
away: so at first only that learns.
"""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING, Final

import torch
from torch.optim import Adam

from neuro.train.ppo.rollout_collection import Player
from neuro.train.ppo.trainer import improve

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from torch import Tensor, nn

    from neuro.train.ppo.actor_critic import ActorCritic
    from neuro.train.ppo.hyperparameters import Environment, PpoSettings

_VALUE_SHARE: Final = 0.3
"""Of the updates, the first: the policy stands still in them."""
_VALUE_HASTE: Final = 10.0
"""The value function has all to learn, and takes larger steps while it is alone."""


def continue_training(
    policy: ActorCritic,
    environments: Sequence[Environment],
    *,
    settings: PpoSettings,
    distance_max: float,
    seed: int = 0,
    on_progress: Callable[[float], None] = lambda _: None,
) -> float:
    """Changes the policy, until all steps are used or it has gone as far as it may.

    Args:
        distance_max: between what it would do first and last, see `find_distance`.
        on_progress: gets the share of the steps that are used.

    Returns:
        How far it went.
    """
    torch.manual_seed(seed)
    first = copy.deepcopy(policy)
    player = Player(environments, settings, seed)
    count = max(2, settings.steps // (settings.horizon * len(environments)))
    value_only_count = max(1, round(_VALUE_SHARE * count))

    def make_optimiser(part: nn.Module) -> Adam:
        return Adam(part.parameters(), eps=1e-5)

    optimiser, rate = make_optimiser(policy.critic), _VALUE_HASTE * settings.learning_rate
    gone = 0.0
    for update in range(count):
        if update == value_only_count:
            optimiser, rate = make_optimiser(policy), settings.learning_rate
        rollout = player.play(policy)
        before = copy.deepcopy(policy.actor.state_dict())
        improve(policy, optimiser, rate * (1 - update / count), rollout, settings)
        distance = find_distance(first, policy, rollout.observations)
        if distance > distance_max:
            policy.actor.load_state_dict(before)
            break
        gone = distance
        on_progress((update + 1) / count)
    return gone


@torch.no_grad()
def find_distance(first: ActorCritic, second: ActorCritic, normalised: Tensor) -> float:
    """KL divergence of what both would do, the mean over observations: 0 for the same policy.

    Both have the same scale of observations, those of `normalised`.
    """
    pairs = zip(
        first.log_probabilities(normalised), second.log_probabilities(normalised), strict=True
    )
    parts = [(one.exp() * (one - other)).sum(-1).mean() for one, other in pairs]
    return float(torch.stack(parts).sum())
