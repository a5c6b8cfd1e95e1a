"""The way between an adviser's file and the network that learns.

Owns that both give the same advice: the scale of what was seen goes with the weights.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import torch
from torch import nn

from neuro.train.ppo.actor_critic import DEVIATION_MIN, ActorCritic
from neuro.tuning.core.ppo_network_inference import Layer, WeightsInvalid, write_weights
from neuro.tuning.core.tuning_policy_interface import CHOICE_COUNTS, INPUT_COUNT

if TYPE_CHECKING:
    from neuro.tuning.core.ppo_network_inference import LearnedPolicy

_ROWS_SEEN: Final = 1e12
"""So much experience counts the scale of a file for: what comes now does not move it."""


def write_network(policy: ActorCritic, made: dict[str, Any]) -> str:
    """A trained policy as an adviser's file."""
    linear = [layer for layer in policy.actor if isinstance(layer, nn.Linear)]
    layers = [Layer(each.weight.tolist(), each.bias.tolist()) for each in linear]
    means, deviations = policy.moments.mean.tolist(), policy.moments.deviation().tolist()
    for at, deviation in enumerate(deviations):
        if deviation < 2 * DEVIATION_MIN:  # it never changed, so nothing was learned about it
            deviations[at] = 1.0
            for row in layers[0].weights:
                row[at] = 0.0
    return write_weights("ppo", means, deviations, layers, made)


def read_network(learned: LearnedPolicy) -> ActorCritic:
    """An adviser as a policy that can learn on. Its value function knows nothing yet: a file has
    none.

    Raises:
        WeightsInvalid: it has no hidden layers, so PPO has not made it.
    """
    if len(learned.layers) == 1:
        raise WeightsInvalid(
            "cannot fine-tune this policy: it has no hidden layers; start from a copy of the "
            "weights shipped with this version, or omit `--file`"
        )
    hidden = len(learned.layers[0].biases)
    policy = ActorCritic(INPUT_COUNT, CHOICE_COUNTS, hidden)
    parts: list[nn.Module] = []
    for weights, biases in learned.layers:
        layer = nn.Linear(len(weights[0]), len(biases))
        layer.weight.data, layer.bias.data = torch.tensor(weights), torch.tensor(biases)
        parts += [layer, nn.Tanh()]
    policy.actor = nn.Sequential(*parts[:-1])
    policy.moments.mean = torch.tensor(learned.means, dtype=torch.float64)
    deviations = torch.tensor(learned.deviations, dtype=torch.float64)
    policy.moments.variance = (deviations**2 - DEVIATION_MIN**2).clamp(min=0)
    policy.moments.count += _ROWS_SEEN
    return policy
