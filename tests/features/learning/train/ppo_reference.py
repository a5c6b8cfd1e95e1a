"""The one-step form of PPO that learns the refresh and duration decisions, in torch.

This is the reference for the update that a node computes in `_core/policy_network.pyx`. It differs
from `neuro/features/learning/ppo/ppo.py` in two ways, both because of the problem:

- Each decision is a one-step episode. The return is the reward, so there is no discounting and no
  generalized advantage estimation.
- The outcome reveals the reward of both actions. The expectation over actions is therefore an exact
  sum instead of a sample, and the state value is computed instead of being learned by a critic.

Action 0 does nothing, and its reward is 0. The reward of action 1 is the sample's benefit if that is
positive, and otherwise the negative price. Prices are drawn at random and are part of the observation.

Source: Schulman et al., "Proximal Policy Optimization Algorithms", 2017 (arXiv 1707.06347),
equations 7 and 9. The layout follows CleanRL's `ppo.py` (Huang et al., JMLR 2022).
"""

from __future__ import annotations

from math import log
from typing import TYPE_CHECKING, Final, NamedTuple

import torch
from torch import Tensor, nn
from torch.distributions import Categorical

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.features.learning.ppo.learner import Decision

HIDDEN: Final = 16
BATCH: Final = 512
EPOCHS: Final = 2
CLIP_COEFFICIENT: Final = 0.2
ENTROPY_COEFFICIENT: Final = 0.3
LEARNING_RATE: Final = 0.005
FEATURE_MAX: Final = 16.0
PRIOR_MAX: Final = 14.0


class Samples(NamedTuple):
    """Decisions with their outcomes."""

    features: Tensor
    """float64 [batch, features]"""
    prior: Tensor
    """float64 [batch]: log odds of success, as estimated without learning."""
    benefit: Tensor
    """float64 [batch]: waits that acting avoids, weighted by origin latency; 0 if it fails."""


class Policy(nn.Module):
    """An MLP with a linear path, whose output corrects the prior's log odds of success."""

    def __init__(self, feature_count: int, weights: Sequence[float]) -> None:
        """Start from a weight vector in the node's layout, which is the order of the parameters."""
        super().__init__()
        self.hidden = nn.Parameter(torch.empty(feature_count, HIDDEN))
        self.hidden_bias = nn.Parameter(torch.empty(HIDDEN))
        self.output = nn.Parameter(torch.empty(HIDDEN))
        self.linear = nn.Parameter(torch.empty(feature_count))
        self.output_bias = nn.Parameter(torch.empty(1))
        self.double()
        nn.utils.vector_to_parameters(torch.tensor(weights, dtype=torch.float64), self.parameters())

    def forward(self, samples: Samples, price: Tensor) -> Categorical:
        """Return the action distribution, with probabilities [batch, 2], for prices [batch]."""
        features = samples.features.clamp(-FEATURE_MAX, FEATURE_MAX)
        hidden = (features @ self.hidden + self.hidden_bias).relu()  # [batch, HIDDEN]
        correction = hidden @ self.output + features @ self.linear + self.output_bias  # [batch]
        logit = samples.prior.clamp(-PRIOR_MAX, PRIOR_MAX) + correction - price.log()
        return Categorical(logits=torch.stack([torch.zeros_like(logit), logit], dim=-1))

    def get_weights(self) -> list[float]:
        """Return the weight vector in the node's layout."""
        return nn.utils.parameters_to_vector(self.parameters()).tolist()


def make_optimizer(policy: Policy) -> torch.optim.Optimizer:
    """Return Adam with the node's settings."""
    return torch.optim.Adam(policy.parameters(), LEARNING_RATE, betas=(0.9, 0.99), eps=2e-5)


def update(
    policy: Policy, optimizer: torch.optim.Optimizer, samples: Samples, price: Tensor
) -> None:
    """Run one PPO update on a batch. `price` is float64 [batch], in client waits."""
    with torch.no_grad():
        old = policy(samples, price).probs  # [batch, 2]
        acting = torch.where(samples.benefit > 0, samples.benefit, -price)  # [batch]
        reward = torch.stack([torch.zeros_like(acting), acting], dim=-1)  # [batch, 2]
        value = (old * reward).sum(dim=-1, keepdim=True)  # [batch, 1]
        advantage = reward - value  # [batch, 2]

    for _ in range(EPOCHS):
        new = policy(samples, price)
        ratio = new.probs / old  # [batch, 2]
        clipped = ratio.clamp(1 - CLIP_COEFFICIENT, 1 + CLIP_COEFFICIENT)
        surrogate = (old * torch.minimum(ratio * advantage, clipped * advantage)).sum(dim=-1)
        # The entropy bonus is relative to the smaller of the two stakes, 1 wait and the price.
        bonus = ENTROPY_COEFFICIENT * price.clamp(max=1) * new.entropy()  # [batch]
        # Without this scaling, the samples with the highest prices would dominate the gradient.
        loss = -((surrogate + bonus) / price.sqrt()).mean()
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()


def train(policy: Policy, decision: Decision, samples: Samples, updates: int, seed: int) -> None:
    """Run `updates` PPO updates, each on random samples with log-uniform random prices."""
    random = torch.Generator().manual_seed(seed)
    optimizer = make_optimizer(policy)
    low, high = log(decision.price_min), log(decision.price_max)
    for _ in range(updates):
        rows = torch.randint(len(samples.prior), (BATCH,), generator=random)
        price = torch.empty(BATCH, dtype=torch.float64).uniform_(low, high, generator=random).exp()
        update(policy, optimizer, Samples(*(column[rows] for column in samples)), price)
