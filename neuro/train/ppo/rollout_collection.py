"""Trying: a policy plays for a while in several environments, and its steps are judged afterwards.

Owns the rollout and generalised advantage estimation. Never changes the networks.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import torch
from torch import Tensor

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.train.ppo.actor_critic import ActorCritic
    from neuro.train.ppo.hyperparameters import Environment, PpoSettings

_EARLIER_RETURNS = 100


class Rollout(NamedTuple):
    """Steps of N environments, one behind the other: all tensors begin with [T * N]."""

    observations: Tensor  # normalised as they were when the policy saw them
    actions: Tensor  # int64 [T * N, knobs]
    log_probabilities: Tensor  # of those actions, under the policy that chose them
    values: Tensor
    advantages: Tensor
    returns: Tensor  # what the value should have been: advantage + value


class Player:
    """Several environments, each in the middle of an episode."""

    def __init__(
        self, environments: Sequence[Environment], settings: PpoSettings, seed: int
    ) -> None:
        self._environments = environments
        self._settings = settings
        self._observations = np.stack(
            [one.reset(seed=seed + at)[0] for at, one in enumerate(environments)]
        ).astype(np.float32)
        self._returns = np.zeros(len(environments))
        self._discounted = np.zeros(len(environments))
        self.episode_returns: list[float] = []
        """Undiscounted sums of rewards of the latest episodes that ended."""

    @torch.no_grad()
    def play(self, policy: ActorCritic) -> Rollout:
        """`horizon` steps in each environment."""
        horizon, count = self._settings.horizon, len(self._environments)
        seen = np.zeros((horizon, *self._observations.shape), np.float32)
        rewards, discounted = np.zeros((2, horizon, count), np.float32)
        is_over = np.zeros((horizon, count), np.bool_)
        lasts: list[tuple[int, int, np.ndarray]] = []  # where time ended, and not the world
        steps = []
        for at in range(horizon):
            seen[at] = self._observations
            normalised = policy.normalise(torch.from_numpy(self._observations))
            steps.append(_sample(policy.log_probabilities(normalised)))
            for index, action in enumerate(steps[-1].numpy()):
                reward, was_last, last = self._step(index, action)
                rewards[at, index], is_over[at, index] = reward, was_last
                discounted[at, index] = self._discounted[index]
                if was_last:
                    self._discounted[index] = 0.0
                if last is not None:
                    lasts.append((at, index, last))

        rows = torch.from_numpy(seen.reshape(horizon * count, -1))
        policy.learn_scales(rows, torch.from_numpy(discounted.reshape(-1, 1)))
        observations, actions = policy.normalise(rows), torch.cat(steps)
        log_probabilities = sum_chosen(policy.log_probabilities(observations), actions)
        values = policy.value(observations).view(horizon, count)
        next_values = torch.zeros_like(values)
        next_values[:-1] = values[1:]
        next_values[-1] = policy.value(policy.normalise(torch.from_numpy(self._observations)))
        next_values[torch.from_numpy(is_over)] = 0.0
        if lasts:
            ends = policy.normalise(torch.from_numpy(np.stack([last for _, _, last in lasts])))
            for (at, index, _), value in zip(lasts, policy.value(ends), strict=True):
                next_values[at, index] = value

        advantages = estimate_advantages(
            torch.from_numpy(rewards) / policy.return_moments.deviation(),
            values,
            next_values,
            torch.from_numpy(is_over),
            discount=self._settings.discount,
            gae_lambda=self._settings.gae_lambda,
        )
        values, advantages = values.flatten(), advantages.flatten()
        return Rollout(
            observations, actions, log_probabilities, values, advantages, advantages + values
        )

    def _step(self, index: int, action: np.ndarray) -> tuple[float, bool, np.ndarray | None]:
        """Reward, whether the episode is over, and its last observation if only time ended it."""
        environment = self._environments[index]
        taken = int(action[0]) if len(action) == 1 else action
        observation, reward, is_terminated, is_truncated, _ = environment.step(taken)
        self._returns[index] += reward
        self._discounted[index] = self._settings.discount * self._discounted[index] + reward
        last = None
        if is_terminated or is_truncated:
            if not is_terminated:
                last = np.asarray(observation, np.float32)
            self.episode_returns.append(float(self._returns[index]))
            del self.episode_returns[:-_EARLIER_RETURNS]
            self._returns[index] = 0.0
            observation, _ = environment.reset()
        self._observations[index] = observation
        return float(reward), is_terminated or is_truncated, last


def estimate_advantages(
    rewards: Tensor,
    values: Tensor,
    next_values: Tensor,
    is_over: Tensor,
    *,
    discount: float,
    gae_lambda: float,
) -> Tensor:
    """How much better than expected each step was, by what followed it: float32 [T, N].

    Args:
        next_values: V of the observation after each step; 0 where the world ended.
        is_over: whether an episode ended with the step, for whatever reason.
    Source: arXiv 1707.06347, equations 11 and 12; arXiv 1506.02438, equation 16.
    """
    errors = rewards + discount * next_values - values  # delta_t
    advantages = torch.zeros_like(errors)
    following = torch.zeros_like(errors[0])
    for at in reversed(range(len(errors))):
        following = errors[at] + discount * gae_lambda * following * ~is_over[at]
        advantages[at] = following
    return advantages


def _sample(log_probabilities: Sequence[Tensor]) -> Tensor:
    """A choice for each knob by its probability: int64 [N, knobs]."""
    return torch.cat([part.exp().multinomial(1) for part in log_probabilities], dim=-1)


def sum_chosen(log_probabilities: Sequence[Tensor], actions: Tensor) -> Tensor:
    """log pi(action | observation): the sum over the knobs, float32 [batch]."""
    chosen = [
        part.gather(-1, actions[:, knob, None]).squeeze(-1)
        for knob, part in enumerate(log_probabilities)
    ]
    return torch.stack(chosen).sum(0)
