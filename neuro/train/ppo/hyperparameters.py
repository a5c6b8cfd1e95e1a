"""The numbers of PPO, by their names in the paper, and the face of an environment.

Owns defaults that learn small control problems; `bench.learning.classic_control` shows with which
results.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol


@dataclass(frozen=True, slots=True, kw_only=True)
class PpoSettings:
    """How to learn. Letters are those of the paper."""

    steps: int = 100_000
    """Steps of all environments together."""
    horizon: int = 64
    """T: steps of each environment between two updates."""
    epochs: int = 10
    """K: passes of an update over its steps, unless the policy has moved enough before."""
    minibatch_size: int = 512
    """M."""
    learning_rate: float = 1e-3
    """Of Adam; falls to 0 in a straight line, which keeps a good policy from falling back."""
    discount: float = 0.99
    """Gamma: what a reward is worth one step later."""
    gae_lambda: float = 0.95
    """Lambda: 0 trusts the value function alone, 1 only what was really earned."""
    clip_coefficient: float = 0.2
    """Epsilon: how far the probability of an action may move in an update, as a share."""
    value_clip: float = 1.0
    """How far a value may move in an update, in standard deviations of the returns."""
    value_coefficient: float = 0.5
    """c1."""
    entropy_coefficient: float = 0.0
    """c2: the reward for trying, in small problems not needed."""
    kl_max: float = 0.02
    """An update ends early when the policy has moved this far (approximate KL divergence)."""
    gradient_norm_max: float = 0.5
    hidden_size: int = 64
    """Of both layers, in policy and value function."""


class Environment(Protocol):
    """What gymnasium's environments offer (gymnasium.Env), of which this much is needed."""

    def reset(self, *, seed: int | None = None) -> tuple[Any, dict[str, Any]]:
        """Begins an episode: the first observation, and facts that nobody learns from."""

    def step(self, action: Any) -> tuple[Any, Any, bool, bool, dict[str, Any]]:
        """Observation, reward, whether the world ended, whether only time did, and facts."""
