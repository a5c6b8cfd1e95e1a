"""Proximal Policy Optimization (PPO) with an actor, a critic and discrete actions.

Each iteration samples rollouts from the current policy, estimates their advantages, and then
optimizes the clipped objective for one epoch of minibatches. Episodes are short and always end,
so rewards are not discounted.

Source: Schulman et al., "Proximal Policy Optimization Algorithms", 2017 (arXiv 1707.06347),
algorithm 1. The equation numbers are the paper's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

import torch
from torch import Tensor, nn

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

MINIBATCHES: Final = 8
STEPS_PER_ROLLOUT: Final = 8_000
"""Steps kept from each rollout, so that a long one does not outweigh the others."""
GAE_LAMBDA: Final = 0.8
GAE_STEPS: Final = 12
"""Later steps of an episode weigh less than 7% in an advantage, and are left to the critic."""
CLIP_COEFFICIENT: Final = 0.2
FINAL_ENTROPY_COEFFICIENT: Final = 0.0005


class Schedule(NamedTuple):
    """The length of a training run, and the initial values of what falls linearly during it."""

    iterations: int
    learning_rate: float
    entropy_coefficient: float
    critic_iterations: int = 0
    """Iterations at the start that train only the critic, for an actor that is already trained."""


class ActorCritic(nn.Module):
    """The actor and the critic, which share no parameters."""

    def __init__(self, feature_count: int, hidden_count: int, action_count: int) -> None:
        super().__init__()
        self.actor = nn.Sequential(
            nn.Linear(feature_count, hidden_count), nn.ReLU(), nn.Linear(hidden_count, action_count)
        )
        self.critic = nn.Sequential(
            nn.Linear(feature_count, hidden_count), nn.ReLU(), nn.Linear(hidden_count, 1)
        )


class Rollout(NamedTuple):
    """The steps of many interleaved episodes. Fields are [step] unless noted."""

    observation: Tensor
    """float32 [step, feature]"""
    action: Tensor
    reward: Tensor
    following: Tensor
    """Index of the next step of the same episode, or -1 for its last step."""


class Batch(NamedTuple):
    """Steps with their learning targets. Fields are [batch] unless noted."""

    observation: Tensor
    """float32 [batch, feature]"""
    action: Tensor
    log_probability: Tensor
    advantage: Tensor
    value_target: Tensor


def estimate_advantages(reward: Tensor, value: Tensor, following: Tensor) -> Tensor:
    """Return the generalized advantage estimates (GAE; equations 11 and 12) of a rollout."""
    after_end = torch.zeros(1)  # Index -1 selects it.
    delta = reward + torch.cat([value, after_end])[following] - value
    advantage = delta
    for _ in range(GAE_STEPS - 1):
        advantage = delta + GAE_LAMBDA * torch.cat([advantage, after_end])[following]
    return advantage


@torch.no_grad()
def make_batch(agent: ActorCritic, rollout: Rollout) -> Batch:
    """Compute the targets of a rollout, and return a random sample of its steps."""
    value = agent.critic(rollout.observation)[:, 0]
    advantage = estimate_advantages(rollout.reward, value, rollout.following)
    kept = torch.randperm(len(value))[:STEPS_PER_ROLLOUT]
    observation, action = rollout.observation[kept], rollout.action[kept]
    log_probability = agent.actor(observation).log_softmax(-1).gather(1, action[:, None])[:, 0]
    return Batch(observation, action, log_probability, advantage[kept], (advantage + value)[kept])


def compute_value_loss(agent: ActorCritic, batch: Batch) -> Tensor:
    """Return the critic's mean squared error."""
    loss: Tensor = (agent.critic(batch.observation)[:, 0] - batch.value_target).square().mean()
    return loss


def compute_policy_loss(agent: ActorCritic, batch: Batch, entropy_coefficient: float) -> Tensor:
    """Return the negated sum of the clipped objective (equation 7) and the entropy bonus."""
    log_probabilities = agent.actor(batch.observation).log_softmax(-1)
    taken = log_probabilities.gather(1, batch.action[:, None])[:, 0]
    ratio = (taken - batch.log_probability).exp()
    clipped = ratio.clamp(1 - CLIP_COEFFICIENT, 1 + CLIP_COEFFICIENT)
    surrogate = torch.minimum(ratio * batch.advantage, clipped * batch.advantage)
    entropy = -(log_probabilities.exp() * log_probabilities).sum(-1)
    loss: Tensor = -(surrogate + entropy_coefficient * entropy).mean()
    return loss


def train(
    agent: ActorCritic,
    collect: Callable[[], Iterable[Rollout]],
    schedule: Schedule,
    report: Callable[[float], None],
) -> None:
    """Train an agent in place.

    Args:
        collect: Returns rollouts in which the agent's current actor has sampled the actions.
        report: Receives the completed share after each iteration.
    """
    optimizer = torch.optim.Adam(agent.parameters(), fused=True)
    for iteration in range(schedule.iterations):
        left = 1 - iteration / schedule.iterations
        optimizer.param_groups[0]["lr"] = left * schedule.learning_rate
        entropy_coefficient = FINAL_ENTROPY_COEFFICIENT + left * schedule.entropy_coefficient
        batches = [make_batch(agent, rollout) for rollout in collect()]
        batch = Batch(*map(torch.cat, zip(*batches, strict=True)))
        batch = batch._replace(advantage=batch.advantage / (batch.advantage.std() + 1e-8))
        for rows in torch.randperm(len(batch.action)).chunk(MINIBATCHES):
            minibatch = Batch(*(column[rows] for column in batch))
            loss = compute_value_loss(agent, minibatch)
            if iteration >= schedule.critic_iterations:
                loss = loss + compute_policy_loss(agent, minibatch, entropy_coefficient)
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
        report(1 - left + 1 / schedule.iterations)
