"""PPO follows the paper, and learns an action whose reward is delayed."""

from __future__ import annotations

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import torch

from neuro.features.learning.ppo import ppo


def test_advantages_follow_equation_11_along_interleaved_episodes() -> None:
    rewards, values = torch.tensor([1.0, 2.0, 3.0]), torch.tensor([4.0, 5.0, 6.0])
    deltas = 1 + 6 - 4, 2 - 5, 3 - 6
    found = ppo.estimate_advantages(rewards, values, torch.tensor([2, -1, -1]))
    assert found.tolist() == pytest.approx([deltas[0] + ppo.GAE_LAMBDA * deltas[2], *deltas[1:]])


@pytest.mark.parametrize(("change", "is_clipped"), [(0.1, False), (0.3, True), (-0.3, False)])
def test_equation_7_clips_only_large_improvements(change: float, is_clipped: bool) -> None:
    agent, observation = ppo.ActorCritic(4, 8, 3), torch.ones(2, 4)
    action, advantage = torch.tensor([0, 1]), torch.tensor([1.0, -1.0])
    old = agent.actor(observation).log_softmax(-1)[0, :2].detach() - change * advantage
    batch = ppo.Batch(observation, action, old, advantage, advantage)
    gradients = torch.autograd.grad(
        ppo.compute_losses(agent, batch, 0)[0], list(agent.actor.parameters())
    )
    assert any(each.any() for each in gradients) != is_clipped


@pytest.mark.slow
def test_critic_learns_the_return() -> None:
    """Episodes have one step, and the reward is 2 in one state and -1 in the other."""
    torch.manual_seed(0)
    agent, states, rewards = ppo.ActorCritic(2, 8, 2), torch.eye(2), torch.tensor([2.0, -1.0])
    action, following = torch.zeros(32, dtype=torch.int64), torch.full((32,), -1)
    rollout = ppo.Rollout(states.repeat(16, 1), action, rewards.repeat(16), following)
    ppo.train(
        agent, lambda: [rollout], ppo.Schedule(20, 0.05, 0, critic_iterations=20), lambda *_: None
    )
    assert agent.critic(states)[:, 0].tolist() == pytest.approx(rewards.tolist(), abs=0.1)


def test_entropy_bonus_lowers_the_loss_as_in_equation_9() -> None:
    agent, zeros = ppo.ActorCritic(4, 8, 3), torch.zeros(2)
    batch = ppo.Batch(torch.ones(2, 4), torch.tensor([0, 1]), zeros, zeros, zeros)
    entropy = torch.distributions.Categorical(logits=agent.actor(torch.ones(4))).entropy()
    loss = ppo.compute_losses(agent, batch, entropy_coefficient=0.5)[0]
    assert loss.item() == pytest.approx(-0.5 * entropy.item(), rel=1e-5)


@pytest.mark.slow
def test_policy_accepts_a_cost_for_a_later_reward() -> None:
    """Action 1 costs 1 in an episode's first step, and yields 3 in its second step."""
    torch.manual_seed(0)
    agent, states, count = ppo.ActorCritic(3, 8, 2), torch.eye(3), 256

    def act(observation: torch.Tensor) -> torch.Tensor:
        return torch.multinomial(agent.actor(observation).softmax(-1), 1)[:, 0]

    def collect() -> list[ppo.Rollout]:
        first = states[0].expand(count, -1)
        invests = act(first)
        second = states[1 + invests]
        following = torch.cat([count + torch.arange(count), torch.full((count,), -1)])
        actions, rewards = torch.cat([invests, act(second)]), torch.cat([-invests, 3.0 * invests])
        return [ppo.Rollout(torch.cat([first, second]), actions, rewards, following)]

    reports: dict[float, ppo.Statistics] = {}
    ppo.train(agent, collect, ppo.Schedule(15, 0.02, 0), reports.__setitem__)
    assert agent.actor(states[0]).softmax(-1)[1] > 0.8
    assert reports[1].entropy < reports[1 / 15].entropy
    assert reports[1].value_loss < reports[1 / 15].value_loss


def test_statistics_match_their_definitions() -> None:
    """The policy is uniform. The old one took the first action in 3 of 5 steps."""
    agent, action = ppo.ActorCritic(1, 1, 2), torch.tensor([0, 0, 0, 1, 1])
    for parameter in agent.parameters():
        torch.nn.init.zeros_(parameter)
    old, ones = torch.tensor([0.6, 0.4]), torch.ones(5)
    batch = ppo.Batch(ones[:, None], action, old.log()[action], ones, 3 * ones)
    expected = ppo.Statistics(
        policy_loss=-(3 * 0.5 / 0.6 + 2 * 1.2) / 5,
        value_loss=9,
        entropy=0.69315,
        approximate_kl=(old * (old / 0.5).log()).sum().item(),
        clip_fraction=0.4,
    )
    assert ppo.compute_losses(agent, batch, 0.5)[2] == pytest.approx(expected, rel=1e-4)


def test_batch_pairs_each_step_with_its_advantage_return_and_old_probability() -> None:
    agent, observation = ppo.ActorCritic(3, 4, 3), torch.eye(3)
    reward = torch.tensor([1.0, 2.0, 3.0])
    rollout = ppo.Rollout(observation, torch.arange(3), reward, torch.full((3,), -1))
    batch = ppo.make_batch(agent, rollout)
    steps = batch.action  # Each step has its own action.
    log_probability = agent.actor(observation).log_softmax(-1).diagonal()
    assert torch.equal(batch.observation, observation[steps])
    assert torch.allclose(batch.value_target, reward[steps])
    assert torch.allclose(batch.advantage, (reward - agent.critic(observation)[:, 0])[steps])
    assert torch.allclose(batch.log_probability, log_probability[steps])
    assert not batch.log_probability.requires_grad


def test_advantage_discounts_the_rewards_of_a_limited_number_of_steps() -> None:
    count = ppo.GAE_STEPS + 1
    reward, following = torch.zeros(count), torch.tensor([*range(1, count), -1])
    reward[-1] = 1
    found = ppo.estimate_advantages(reward, torch.zeros(count), following)
    discounts = [ppo.GAE_LAMBDA**distance for distance in range(ppo.GAE_STEPS)]
    assert found.tolist() == pytest.approx([0, *reversed(discounts)], rel=1e-5)


@pytest.mark.slow
def test_actor_does_not_change_during_the_iterations_of_the_critic() -> None:
    torch.manual_seed(0)
    agent, observation, actions = ppo.ActorCritic(2, 4, 2), torch.eye(2), torch.tensor([0, 1])
    rollout = ppo.Rollout(observation, actions, torch.tensor([1.0, -1.0]), torch.full((2,), -1))
    initial, is_unchanged = agent.actor(observation), []
    ppo.train(
        agent,
        lambda: [rollout],
        ppo.Schedule(2, 0.05, 0, critic_iterations=1),
        lambda *_: is_unchanged.append(torch.equal(agent.actor(observation), initial)),
    )
    assert is_unchanged == [True, False]
