"""Learning from what was tried: the loop of PPO and its objective.

Owns the optimiser. Never decides what a reward is.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch
from torch import Tensor
from torch.optim import Adam

from neuro.train.ppo.actor_critic import ActorCritic
from neuro.train.ppo.rollout_collection import Player, Rollout, sum_chosen

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.train.ppo.hyperparameters import Environment, PpoSettings

_KL_TOLERANCE = 1.5
"""The usual slack: an estimate from one minibatch jumps."""
_ADVANTAGE_DEVIATION_MIN = 0.1
"""In deviations of the returns. When a policy is as good as can be, all that is left of the
advantages is noise; blown up to full size it would lead the policy away again."""


def train(
    environments: Sequence[Environment],
    *,
    observation_size: int,
    choice_counts: Sequence[int],
    settings: PpoSettings,
    seed: int = 0,
    favoured: Sequence[int] = (),
    on_progress: Callable[[int, Sequence[float]], None] = lambda *_: None,
) -> ActorCritic:
    """Plays and learns in turns, until all steps are used.

    Args:
        environments: each a world of its own; they are seeded with `seed`, `seed` + 1, ...
        choice_counts: possible choices for each knob; one number for a plain discrete action.
        favoured: for each knob a choice that is known to be good; it is tried most at first.
        on_progress: gets the steps so far, and the returns of the latest 100 episodes.
    Source: arXiv 1707.06347, algorithm 1.
    """
    torch.manual_seed(seed)
    policy = ActorCritic(observation_size, choice_counts, settings.hidden_size)
    policy.favour(favoured)
    optimiser = Adam(policy.parameters(), eps=1e-5)
    player = Player(environments, settings, seed)
    steps_each = settings.horizon * len(environments)
    update_count = max(1, settings.steps // steps_each)
    for update in range(update_count):
        learning_rate = settings.learning_rate * (1 - update / update_count)
        improve(policy, optimiser, learning_rate, player.play(policy), settings)
        on_progress((update + 1) * steps_each, player.episode_returns)
    return policy


def improve(
    policy: ActorCritic,
    optimiser: Adam,
    learning_rate: float,
    rollout: Rollout,
    settings: PpoSettings,
) -> None:
    """Several passes over one rollout, ended when the policy has moved far enough."""
    (group,) = optimiser.param_groups
    group["lr"] = learning_rate
    for _ in range(settings.epochs):
        order = torch.randperm(len(rollout.values))
        for chosen in order.split(settings.minibatch_size):
            batch = Rollout(*(part[chosen] for part in rollout))
            loss, kl = compute_loss(policy, batch, settings)
            if kl > _KL_TOLERANCE * settings.kl_max:
                return
            optimiser.zero_grad()
            torch.autograd.backward(loss, inputs=group["params"])
            torch.nn.utils.clip_grad_norm_(group["params"], settings.gradient_norm_max)
            optimiser.step()


def compute_loss(
    policy: ActorCritic, batch: Rollout, settings: PpoSettings
) -> tuple[Tensor, float]:
    """The negative of the objective, and how far the policy is from the one that played.

    Source: arXiv 1707.06347, equations 7 and 9; the divergence is estimated as (r - 1) - log r,
    which is never negative (Schulman, "Approximating KL Divergence", 2020).
    """
    log_probabilities = policy.log_probabilities(batch.observations)
    log_ratio = sum_chosen(log_probabilities, batch.actions) - batch.log_probabilities
    ratio = log_ratio.exp()  # r_t(theta)
    advantages = batch.advantages
    deviation = advantages.std(correction=0).clamp(min=_ADVANTAGE_DEVIATION_MIN)
    advantages = (advantages - advantages.mean()) / deviation

    epsilon = settings.clip_coefficient
    clipped = ratio.clamp(1 - epsilon, 1 + epsilon)
    policy_objective = torch.min(ratio * advantages, clipped * advantages).mean()  # L^CLIP

    values = policy.value(batch.observations)
    near = batch.values + (values - batch.values).clamp(-settings.value_clip, settings.value_clip)
    errors = torch.max((values - batch.returns) ** 2, (near - batch.returns) ** 2)
    value_loss = 0.5 * errors.mean()  # L^VF

    entropies = [-(part.exp() * part).sum(-1) for part in log_probabilities]
    entropy = torch.stack(entropies).sum(0).mean()  # S

    loss = (
        settings.value_coefficient * value_loss
        - policy_objective
        - settings.entropy_coefficient * entropy
    )
    return loss, float((ratio - 1 - log_ratio).mean().detach())
