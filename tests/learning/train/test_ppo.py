"""PPO follows the paper, and learns an action whose reward is delayed."""

from __future__ import annotations

from typing import Any

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import numpy as np
import torch

from neuro.learning.ppo import ppo


def test_advantages_follow_equation_11_and_stop_at_the_end_of_an_episode() -> None:
    rewards, values = torch.tensor([[1.0], [2.0], [3.0]]), torch.tensor([[4.0], [5.0], [6.0]])
    dones = torch.tensor([[False], [True], [False]])
    deltas = 1 + ppo.GAMMA * 5 - 4, 2 - 5, 3 + ppo.GAMMA * 7 - 6
    expected = [deltas[0] + ppo.GAMMA * ppo.GAE_LAMBDA * deltas[1], *deltas[1:]]
    found = ppo.estimate_advantages(rewards, values, dones, torch.tensor([7.0]))
    assert found.flatten().tolist() == pytest.approx(expected, abs=1e-5)


@pytest.mark.parametrize(("change", "is_clipped"), [(0.1, False), (0.3, True), (-0.3, False)])
def test_equation_7_clips_only_large_improvements(
    change: float, is_clipped: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ppo, "ENTROPY_COEFFICIENT", 0)
    agent, state, allowed = ppo.Agent(4, 8, 3), torch.ones(2, 4), torch.ones(2, 3).bool()
    action, advantage = torch.tensor([0, 1]), torch.tensor([1.0, -1.0])
    old = agent(state, allowed)[0].log_prob(action).detach() - change * advantage
    loss = ppo.compute_loss(agent, ppo.Batch(state, allowed, action, old, advantage, advantage))
    gradients = torch.autograd.grad(loss, list(agent.actor.parameters()))
    assert any(each.any() for each in gradients) != is_clipped


class Investment:
    """Action 1 costs 1 in an episode's first step, and earns 3 in its second step."""

    def __init__(self) -> None:
        self.states: Any = np.zeros(64, dtype=np.int64)  # 0: first step. 2: has invested.

    def observe(self) -> tuple[Any, Any]:
        return np.eye(3, dtype=np.float32)[self.states], np.ones((64, 2), dtype=bool)

    def step(self, action: Any) -> tuple[Any, Any]:
        done = self.states > 0
        reward = np.where(done, 3.0 * (self.states == 2), -action)
        self.states = np.where(done, 0, 1 + action)
        return reward, done


@pytest.mark.slow
def test_policy_accepts_a_cost_for_a_later_reward(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ppo, "ITERATIONS", 10)
    torch.manual_seed(0)
    ppo.train(agent := ppo.Agent(3, 8, 2), Investment(), lambda _: None)
    assert agent(torch.eye(3), torch.ones(3, 2).bool())[0].probs[0, 1] > 0.8
