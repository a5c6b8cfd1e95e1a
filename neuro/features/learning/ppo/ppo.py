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
"""The number of steps that PPO samples from each rollout (one run of the simulator) for training,
so that a long rollout does not outweigh the others.
"""
GAE_LAMBDA: Final = 0.8
GAE_STEPS: Final = 12
"""The number of steps of an episode that the advantage estimate (GAE) looks ahead. Later steps
would weigh less than 7%, and the critic's value estimate stands in for them.
"""
CLIP_COEFFICIENT: Final = 0.2
FINAL_ENTROPY_COEFFICIENT: Final = 0.0005


class Schedule(NamedTuple):
    """The number of iterations of a PPO training run, and its initial learning rate and entropy
    coefficient. Both fall linearly during the run.
    """

    iterations: int
    learning_rate: float
    entropy_coefficient: float
    critic_iterations: int = 0
    """The number of initial iterations that train only the critic (the value network). This keeps
    an untrained critic from degrading an actor (the policy network) that is already trained.
    """


class ActorCritic(nn.Module):
    """The two networks of PPO, which share no parameters: the actor gives the logits of the
    actions, and the critic estimates the future reward.
    """

    def __init__(self, feature_count: int, hidden_count: int, action_count: int) -> None:
        super().__init__()
        self.actor = nn.Sequential(
            nn.Linear(feature_count, hidden_count), nn.ReLU(), nn.Linear(hidden_count, action_count)
        )
        self.critic = nn.Sequential(
            nn.Linear(feature_count, hidden_count), nn.ReLU(), nn.Linear(hidden_count, 1)
        )


class Rollout(NamedTuple):
    """The observations, actions and rewards of one run of a policy, in which many episodes
    interleave.

    Each tensor has one element per step, unless noted.
    """

    observation: Tensor
    """The inputs of the policy at each step: float32 [step, feature]."""
    action: Tensor
    reward: Tensor
    following: Tensor
    """For each step of the rollout, the index of the next step of the same episode, or -1 if the
    episode ends there.
    """


class Batch(NamedTuple):
    """Training data for a PPO update: sampled steps with their advantages and value targets.

    Each tensor has one element per step, unless noted.
    """

    observation: Tensor
    """The inputs of the policy at each sampled step: float32 [batch, feature]."""
    action: Tensor
    log_probability: Tensor
    advantage: Tensor
    value_target: Tensor


class Statistics(NamedTuple):
    """The losses and diagnostics of one PPO iteration, averaged over its minibatches. They
    correspond to what CleanRL's `ppo.py` logs as `losses/*`.
    """

    policy_loss: float
    """The negative of PPO's clipped surrogate objective, without the entropy bonus."""
    value_loss: float
    """The mean squared error of the critic's estimate of future reward. CleanRL reports half of
    it.
    """
    entropy: float
    """The policy's entropy, in nats."""
    approximate_kl: float
    """Estimate of KL(old policy, new policy) (Schulman, "Approximating KL Divergence", 2020)."""
    clip_fraction: float
    """The share of the training steps in which the ratio of the new to the old action probability
    is outside PPO's clipping range.
    """

    def __str__(self) -> str:
        return " ".join(f"{name}={value:.3g}" for name, value in self._asdict().items())


def estimate_advantages(reward: Tensor, value: Tensor, following: Tensor) -> Tensor:
    """Return the generalized advantage estimate (GAE) of each step of a rollout: how much better
    its action turned out than the critic expected. See equations 11 and 12 of the PPO paper.
    """
    after_end = torch.zeros(1)  # Index -1 selects it.
    delta = reward + torch.cat([value, after_end])[following] - value
    advantage = delta
    for _ in range(GAE_STEPS - 1):
        advantage = delta + GAE_LAMBDA * torch.cat([advantage, after_end])[following]
    return advantage


@torch.no_grad()
def make_batch(agent: ActorCritic, rollout: Rollout) -> Batch:
    """Compute the advantages and value targets of a rollout, and return a random sample of its
    steps as training data for PPO.
    """
    value = agent.critic(rollout.observation)[:, 0]
    advantage = estimate_advantages(rollout.reward, value, rollout.following)
    kept = torch.randperm(len(value))[:STEPS_PER_ROLLOUT]
    observation, action = rollout.observation[kept], rollout.action[kept]
    log_probability = agent.actor(observation).log_softmax(-1).gather(1, action[:, None])[:, 0]
    return Batch(observation, action, log_probability, advantage[kept], (advantage + value)[kept])


def compute_losses(
    agent: ActorCritic, batch: Batch, entropy_coefficient: float
) -> tuple[Tensor, Tensor, Statistics]:
    """Return the actor's loss, the critic's loss and their statistics for one minibatch. See
    equations 7 and 9 of the PPO paper.
    """
    log_probabilities = agent.actor(batch.observation).log_softmax(-1)
    log_ratio = log_probabilities.gather(1, batch.action[:, None])[:, 0] - batch.log_probability
    ratio = log_ratio.exp()
    clipped = ratio.clamp(1 - CLIP_COEFFICIENT, 1 + CLIP_COEFFICIENT)
    surrogate = torch.minimum(ratio * batch.advantage, clipped * batch.advantage)
    entropy = -(log_probabilities.exp() * log_probabilities).sum(-1)
    actor_loss = -(surrogate + entropy_coefficient * entropy).mean()
    value_loss = (agent.critic(batch.observation)[:, 0] - batch.value_target).square().mean()
    statistics = Statistics(
        policy_loss=-surrogate.mean().item(),
        value_loss=value_loss.item(),
        entropy=entropy.mean().item(),
        approximate_kl=(ratio - 1 - log_ratio).mean().item(),
        clip_fraction=(ratio != clipped).float().mean().item(),
    )
    return actor_loss, value_loss, statistics


def train(
    agent: ActorCritic,
    collect: Callable[[], Iterable[Rollout]],
    schedule: Schedule,
    report: Callable[[float, Statistics], None],
) -> None:
    """Train an actor and its critic with PPO, in place.

    Args:
        collect: Returns rollouts in which the agent's current actor has sampled the actions.
        report: Receives the completed share and the statistics after each iteration.
    """
    optimizer = torch.optim.Adam(agent.parameters(), fused=True)
    for iteration in range(schedule.iterations):
        left = 1 - iteration / schedule.iterations
        optimizer.param_groups[0]["lr"] = left * schedule.learning_rate
        entropy_coefficient = FINAL_ENTROPY_COEFFICIENT + left * schedule.entropy_coefficient
        batches = [make_batch(agent, rollout) for rollout in collect()]
        batch = Batch(*map(torch.cat, zip(*batches, strict=True)))
        batch = batch._replace(advantage=batch.advantage / (batch.advantage.std() + 1e-8))
        statistics = []
        for rows in torch.randperm(len(batch.action)).chunk(MINIBATCHES):
            minibatch = Batch(*(column[rows] for column in batch))
            actor_loss, value_loss, measured = compute_losses(agent, minibatch, entropy_coefficient)
            statistics.append(measured)
            loss = value_loss if iteration < schedule.critic_iterations else value_loss + actor_loss
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
        means = Statistics(*torch.tensor(statistics).mean(0).tolist())
        report((iteration + 1) / schedule.iterations, means)
