"""PPO does what its equations say, and learns something easy within seconds."""

from __future__ import annotations

from typing import Any

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import numpy as np
import torch

from neuro.train.ppo.actor_critic import ActorCritic, RunningMoments
from neuro.train.ppo.hyperparameters import PpoSettings
from neuro.train.ppo.rollout_collection import Player, Rollout, estimate_advantages, sum_chosen
from neuro.train.ppo.trainer import compute_loss, train

pytest.importorskip("torch", reason="the extra `train` is not installed")


class Corridor:
    """Environment of five cells in a row, with the reward in the last and a 40-step limit.

    Both action components must be right to advance. The second must match the observation.
    """

    def __init__(self) -> None:
        self._random = np.random.default_rng(0)

    def reset(self, *, seed: int | None = None) -> tuple[Any, dict[str, Any]]:
        if seed is not None:
            self._random = np.random.default_rng(seed)
        self._cell = self._time = 0
        return self._look(), {}

    def step(self, action: Any) -> tuple[Any, float, bool, bool, dict[str, Any]]:
        direction, guess = action
        self._time += 1
        if guess == self._wanted:
            self._cell = max(0, self._cell + (1 if direction == 2 else -1))
        is_there = self._cell == 4
        return self._look(), float(is_there), is_there, self._time == 40, {}

    def _look(self) -> Any:
        self._wanted = int(self._random.integers(2))
        return np.array([self._cell * 100.0, self._wanted], np.float32)


def test_it_learns_to_walk_a_corridor_with_two_knobs() -> None:
    torch.set_num_threads(1)
    settings = PpoSettings(
        steps=12_288, epochs=8, minibatch_size=128, discount=0.95, hidden_size=32
    )
    seen: list[float] = []
    policy = train(
        [Corridor() for _ in range(16)],
        observation_size=2,
        choice_counts=(3, 2),
        settings=settings,
        on_progress=lambda _, returns: seen.append(sum(returns) / max(1, len(returns))),
    )
    assert seen[0] < 0.6, "a random policy often runs out of time"
    assert seen[-1] > 0.9
    assert policy.choose([200.0, 0.0]) == [2, 0]
    assert policy.choose([200.0, 1.0]) == [2, 1]


def test_a_saved_policy_decides_alike() -> None:
    """The observation scale is saved too. Without it, the policy would behave differently."""
    policy = ActorCritic(2, (4,), 8)
    torch.nn.init.normal_(policy.actor[-1].weight)
    policy.moments.update(torch.tensor([[1e3, 1.0], [3e3, 2.0]]))
    copy = ActorCritic(2, (4,), 8)
    copy.load_state_dict(policy.state_dict())
    for observation in ([1e3, 1.0], [2.5e3, 1.2], [-1e3, 9.0]):
        row = torch.tensor([observation])
        (expected,), (found,) = (
            one.log_probabilities(one.normalise(row)) for one in (policy, copy)
        )
        np.testing.assert_allclose(found.detach(), expected.detach())


def test_another_scale_changes_neither_decisions_nor_values() -> None:
    """Otherwise the policy would drift with the observation statistics, even without training."""
    policy = ActorCritic(2, (3,), 8)
    torch.nn.init.normal_(policy.actor[-1].weight)
    rows = torch.randn(500, 2, generator=torch.Generator().manual_seed(3))
    policy.learn_scales(rows, rows[:, :1])

    def evaluate() -> tuple[np.ndarray, np.ndarray]:
        normalised = policy.normalise(rows)
        (log_probabilities,) = policy.log_probabilities(normalised)
        values = policy.value(normalised) * policy.return_moments.deviation()
        return log_probabilities.detach().numpy(), values.detach().numpy()

    before = evaluate()
    policy.learn_scales(rows * 1.5 + 1.0, rows[:, :1] * 2)
    for found, expected in zip(evaluate(), before, strict=True):
        np.testing.assert_allclose(found, expected, atol=1e-4)


@pytest.mark.parametrize("gae_lambda", [0.0, 0.7, 1.0])
def test_advantages_are_the_discounted_sum_of_errors(gae_lambda: float) -> None:
    """Equation 11 of the paper, term by term, over three episodes in one rollout."""
    generator = torch.Generator().manual_seed(1)
    rewards, values, after = torch.randn(3, 9, 1, generator=generator)
    is_over = torch.zeros(9, 1, dtype=torch.bool)
    is_over[[2, 6]] = True
    next_values = torch.where(is_over, after, torch.cat([values[1:], after[-1:]]))
    found = estimate_advantages(
        rewards, values, next_values, is_over, discount=0.9, gae_lambda=gae_lambda
    )
    errors = rewards + 0.9 * next_values - values
    for begin, end in ((0, 3), (3, 7), (7, 9)):
        for at in range(begin, end):
            expected = sum(
                (0.9 * gae_lambda) ** (later - at) * float(errors[later])
                for later in range(at, end)
            )
            assert float(found[at]) == pytest.approx(expected, abs=1e-5)


def test_truncation_bootstraps_from_the_value_function() -> None:
    """After truncation the value function estimates the rest. After termination it is zero."""

    class Ends(Corridor):
        def __init__(self, *, by_time: bool) -> None:
            self._by_time = by_time

        def reset(self, *, seed: int | None = None) -> tuple[Any, dict[str, Any]]:
            return np.zeros(1, np.float32), {}

        def step(self, action: Any) -> tuple[Any, float, bool, bool, dict[str, Any]]:
            return np.ones(1, np.float32), 0.0, not self._by_time, self._by_time, {}

    settings = PpoSettings(horizon=1, discount=0.5, gae_lambda=1.0)
    for by_time, expected in ((True, 0.5 * 7.0), (False, 0.0)):
        policy = ActorCritic(1, (2,), 4)
        torch.nn.init.zeros_(policy.critic[-1].weight)
        torch.nn.init.constant_(policy.critic[-1].bias, 7.0)
        rollout = Player([Ends(by_time=by_time)], settings, 0).play(policy)
        assert float(rollout.returns[0]) == pytest.approx(expected)


@pytest.mark.parametrize(
    ("shift", "advantages", "is_moved"),
    [
        (
            0.5,
            [1.0, -1.0],
            False,
        ),  # the good action is 1.6 times as likely already, the bad one 0.6
        (0.5, [-1.0, 1.0], True),  # it went the wrong way, and must come back
        (0.1, [1.0, -1.0], True),  # within the clip
    ],
)
def test_what_has_moved_far_enough_moves_no_further(
    shift: float, advantages: list[float], is_moved: bool
) -> None:
    """Equation 7: the clipped objective has no gradient there."""
    policy = ActorCritic(1, (2,), 4)
    observations, actions = torch.zeros(2, 1), torch.tensor([[0], [1]])
    present = sum_chosen(policy.log_probabilities(observations), actions).detach()
    earlier = present - torch.tensor([shift, -shift])
    values = policy.value(observations).detach()
    batch = Rollout(
        observations, actions, earlier, values, torch.tensor(advantages), values.clone()
    )
    loss, kl = compute_loss(policy, batch, PpoSettings())
    loss.backward()
    gradient = policy.actor[-1].bias.grad
    assert gradient is not None
    assert bool(gradient.abs().max() > 1e-6) == is_moved
    assert kl == pytest.approx(np.cosh(shift) - 1, abs=1e-5)


def test_running_moments_are_those_of_all_rows() -> None:
    rows = torch.randn(1_000, 3, generator=torch.Generator().manual_seed(2)) * 50 + 1_000
    moments = RunningMoments(3)
    for part in rows.split([1, 99, 900]):
        moments.update(part)
    np.testing.assert_allclose(moments.mean, rows.double().mean(0))
    np.testing.assert_allclose(moments.variance, rows.double().var(0, correction=0))
