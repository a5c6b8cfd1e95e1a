"""PPO follows the paper, learns in the replay environment, and matches what the node computes."""

from __future__ import annotations

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import numpy as np
import torch

from neuro.learning.actions.refresh_ahead import compute_lead_s
from neuro.learning.ppo import environment, ppo
from neuro.learning.ppo.actor import Actor
from neuro.learning.ppo.environment import STATE_COUNT, ReplayEnvironment
from neuro.learning.ppo.observation import FEATURE_COUNT, Action, Costs, History, observe
from neuro.learning.train.refresh.evaluation import Prices, compare
from tests.support.refresh_policy import TTL_S, make_periodic_visits, make_visit

KEEP, PREFETCH, EVICT = Action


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
    agent, state, allowed = ppo.Agent(), torch.ones(2, STATE_COUNT), torch.ones(2, 3).bool()
    action, advantage = torch.tensor([0, 1]), torch.tensor([1.0, -1.0])
    old = agent(state, allowed)[0].log_prob(action).detach() - change * advantage
    loss = ppo.compute_loss(agent, ppo.Batch(state, allowed, action, old, advantage, advantage))
    gradients = torch.autograd.grad(loss, list(agent.actor.parameters()))
    assert any(each.any() for each in gradients) != is_clipped


@pytest.fixture
def life(monkeypatch: pytest.MonkeyPatch) -> ReplayEnvironment:
    """An object that expires at 300 s and is next visited at 410 s. A revalidation costs 1 wait."""
    monkeypatch.setattr(environment, "END_PROBABILITY", 0)
    monkeypatch.setattr(environment, "FULL_CACHE_SHARE", 1)
    monkeypatch.setattr(environment, "THRESHOLD_RANGE", (1, 1))
    monkeypatch.setattr(environment, "SPACE_COST_RANGE", (0.5, 0.5))
    visits = [*map(make_visit, (0, 200, 410)), make_visit(9_000, 1)]
    return ReplayEnvironment(visits, lambda _: 2, count=1, seed=1)  # Starts at the second visit.


@pytest.mark.parametrize(
    ("actions", "waits_gained"),
    [
        ((KEEP, KEEP, KEEP), [0, 0, 0]),
        ((KEEP, PREFETCH), [0, 1]),
        ((PREFETCH, KEEP), [-1, 0]),
        ((PREFETCH, PREFETCH), [-1, 1]),
        ((KEEP, EVICT), [0, 0.5 * 0.62 - 1]),  # Frees the space for 62 s, but needs a download.
    ],
)
def test_actions_change_later_rewards(
    life: ReplayEnvironment, actions: tuple[Action, ...], waits_gained: list[float]
) -> None:
    rewards = [2 * life.step(np.array([action]))[0][0] for action in actions]
    assert rewards == pytest.approx(waits_gained)


def test_node_computes_the_same_logits_as_training(life: ReplayEnvironment) -> None:
    history, agent = History(), ppo.Agent()
    for parameter in agent.parameters():
        torch.nn.init.normal_(parameter)
    history.add_visit(0, TTL_S)
    history.add_visit(200, TTL_S)
    features = observe(history.summarize(), 0.98, 0.02, Costs(1, 1, 2, 0.5))
    expected = agent.actor(torch.from_numpy(life.observe()[0])[0, :FEATURE_COUNT]).tolist()
    assert Actor(agent.export_actor()).compute_logits(features) == pytest.approx(expected, abs=1e-4)


@pytest.mark.slow
def test_policy_learns_when_to_prefetch_and_to_evict(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ppo, "ITERATIONS", 25)
    torch.set_num_threads(1)
    visits = make_periodic_visits()
    replay = ReplayEnvironment(visits[:900], compute_lead_s, 256, seed=0)
    actor, history = Actor(ppo.train(replay, 0, lambda _: None).export_actor()), History()
    assert compare(actor, visits, 900, Prices(0.25)).is_better
    for number in range(10):
        history.add_visit(5.5 * number, 1)

    def choose(idle: float, space_cost: float) -> Action:
        features = observe(history.summarize(), idle, 0, Costs(1, 0.25, 0.5, space_cost))
        return actor.choose(features, may_evict=True)

    assert [choose(1.5, 0.01), choose(5, 0.01), choose(1.5, 1)] == [KEEP, PREFETCH, EVICT]
