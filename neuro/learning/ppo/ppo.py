"""Proximal Policy Optimization (PPO) with an actor, a critic and discrete actions.

Each iteration samples trajectories from the current policy, estimates their advantages, and then
optimizes the clipped objective on minibatches for a few epochs.

Source: Schulman et al., "Proximal Policy Optimization Algorithms", 2017 (arXiv 1707.06347),
algorithm 1. The equation numbers are the paper's. The layout, the initialization and most
hyperparameters follow CleanRL's `ppo.py` (Huang et al., JMLR 2022).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

import torch
from torch import Tensor, nn
from torch.distributions import Categorical

if TYPE_CHECKING:
    from collections.abc import Callable

    from numpy.typing import NDArray

ITERATIONS: Final = 40
STEPS: Final = 32
"""Steps per environment and iteration."""
EPOCHS: Final = 3
MINIBATCHES: Final = 8
LEARNING_RATE: Final = 0.005
GAMMA: Final = 0.99
GAE_LAMBDA: Final = 0.8
CLIP_COEFFICIENT: Final = 0.2
ENTROPY_COEFFICIENT: Final = 0.02
VALUE_COEFFICIENT: Final = 0.5
GRADIENT_NORM_MAX: Final = 0.5
CRITIC_HIDDEN: Final = 32


class Environment(Protocol):
    """Episodes that run in parallel. One that ends is replaced at once."""

    def observe(self) -> tuple[NDArray[Any], NDArray[Any]]:
        """Return the states, float32 [env, features], and allowed actions, bool [env, actions]."""
        ...

    def step(self, action: NDArray[Any]) -> tuple[NDArray[Any], NDArray[Any]]:
        """Apply one action per episode. Return the rewards, and whether each episode has ended."""
        ...


def make_layer(inputs: int, outputs: int, gain: float = 2**0.5) -> nn.Linear:
    """Return a linear layer with orthogonal weights and zero bias."""
    layer = nn.Linear(inputs, outputs)
    nn.init.orthogonal_(layer.weight, gain)
    nn.init.zeros_(layer.bias)
    return layer


class Agent(nn.Module):
    """The actor and the critic, which share no parameters."""

    def __init__(self, feature_count: int, hidden: int, action_count: int) -> None:
        super().__init__()
        self.actor = nn.Sequential(
            make_layer(feature_count, hidden, gain=0.5),
            nn.Tanh(),
            make_layer(hidden, action_count, gain=0.01),
        )
        self.critic = nn.Sequential(
            make_layer(feature_count, CRITIC_HIDDEN),
            nn.Tanh(),
            make_layer(CRITIC_HIDDEN, CRITIC_HIDDEN),
            nn.Tanh(),
            make_layer(CRITIC_HIDDEN, 1, gain=1.0),
        )

    def forward(self, state: Tensor, allowed: Tensor) -> tuple[Categorical, Tensor]:
        """Return the distribution over the allowed actions, and the state's value [batch]."""
        logits = self.actor(state).masked_fill(~allowed, -1e8)
        return Categorical(logits=logits, validate_args=False), self.critic(state).squeeze(-1)


class Batch(NamedTuple):
    """Steps that the policy has taken. Fields are [batch] unless noted."""

    state: Tensor
    """float32 [batch, features]"""
    allowed: Tensor
    """bool [batch, actions]"""
    action: Tensor
    log_probability: Tensor
    advantage: Tensor
    value_target: Tensor


def collect(agent: Agent, environment: Environment) -> Batch:
    """Run the policy for `STEPS` steps in every environment, sampling its actions."""
    steps = []
    for _ in range(STEPS):
        state, allowed = map(torch.from_numpy, environment.observe())
        policy, value = agent(state, allowed)
        action = policy.sample()
        reward, done = map(torch.from_numpy, environment.step(action.numpy()))
        steps.append((state, allowed, action, policy.log_prob(action), value, reward.float(), done))
    *taken, values, rewards, dones = map(torch.stack, zip(*steps, strict=True))  # [step, env, ...]
    _, next_value = agent(*map(torch.from_numpy, environment.observe()))
    advantages = estimate_advantages(rewards, values, dones, next_value)
    return Batch(*(each.flatten(0, 1) for each in (*taken, advantages, advantages + values)))


def estimate_advantages(
    rewards: Tensor, values: Tensor, dones: Tensor, next_value: Tensor
) -> Tensor:
    """Return the generalized advantage estimates (GAE; equations 11 and 12).

    All tensors are [step, env], except for `next_value` [env], the value after the last step.
    """
    advantages, advantage = torch.zeros_like(rewards), torch.zeros_like(next_value)
    for step in reversed(range(len(rewards))):
        discount = GAMMA * ~dones[step]
        delta = rewards[step] + discount * next_value - values[step]
        advantages[step] = advantage = delta + discount * GAE_LAMBDA * advantage
        next_value = values[step]
    return advantages


def compute_loss(agent: Agent, batch: Batch) -> Tensor:
    """Return the negated objective of equation 9 for a minibatch."""
    policy, value = agent(batch.state, batch.allowed)
    advantage = (batch.advantage - batch.advantage.mean()) / (batch.advantage.std() + 1e-8)
    ratio = (policy.log_prob(batch.action) - batch.log_probability).exp()
    clipped = ratio.clamp(1 - CLIP_COEFFICIENT, 1 + CLIP_COEFFICIENT)
    surrogate = torch.minimum(ratio * advantage, clipped * advantage).mean()  # Equation 7.
    value_loss = (value - batch.value_target).square().mean()
    entropy = policy.entropy().mean()
    loss: Tensor = -surrogate + VALUE_COEFFICIENT * value_loss - ENTROPY_COEFFICIENT * entropy
    return loss


def train(agent: Agent, environment: Environment, report: Callable[[float], None]) -> None:
    """Train an agent in place. `report` receives the completed share after each iteration."""
    optimizer = torch.optim.Adam(agent.parameters(), LEARNING_RATE, eps=1e-5)
    for iteration in range(ITERATIONS):
        optimizer.param_groups[0]["lr"] = LEARNING_RATE * (1 - iteration / ITERATIONS)
        with torch.no_grad():
            batch = collect(agent, environment)
        for _ in range(EPOCHS):
            for rows in torch.randperm(len(batch.action)).chunk(MINIBATCHES):
                loss = compute_loss(agent, Batch(*(column[rows] for column in batch)))
                optimizer.zero_grad()
                loss.backward()
                nn.utils.clip_grad_norm_(agent.parameters(), GRADIENT_NORM_MAX)
                optimizer.step()
        report((iteration + 1) / ITERATIONS)
