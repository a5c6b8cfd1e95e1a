"""The node's compiled PPO update equals the torch reference, and the reference learns."""

from __future__ import annotations

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import torch

from neuro.features.learning.ppo.learner import Decision, Learner
from tests.features.learning.train import ppo_reference
from tests.features.learning.train.ppo_reference import (
    Policy,
    Samples,
    make_optimizer,
    train,
    update,
)

pytestmark = pytest.mark.slow  # An optimizer of torch takes seconds to import.

DECISION = Decision("test", feature_count=27, price_min=0.05, price_max=150)


def make_samples(count: int, scale: float) -> Samples:
    """Acting succeeds if the first two features have the same sign. Values are exact in float32."""
    random = torch.Generator().manual_seed(1)
    features = scale * torch.randn(count, DECISION.feature_count, generator=random)
    benefit = (features[:, 0] * features[:, 1] > 0) * (0.5 + torch.rand(count, generator=random))
    return Samples(
        features.double(), torch.randn(count, generator=random).double(), benefit.double()
    )


def compare_updates() -> float:
    """Return the largest difference between the weights after 8 updates of both implementations."""
    samples, network = make_samples(300, scale=5), Learner(DECISION).network
    for row in zip(*(column.tolist() for column in samples), strict=True):
        network.add_sample(*row)
    policy = Policy(DECISION.feature_count, network.get_weights())
    optimizer = make_optimizer(policy)
    for _ in range(8):
        batch = network.draw_batch()
        network.update(batch)
        rows, prices = map(list, zip(*batch, strict=True))
        price = torch.tensor(prices, dtype=torch.float64)
        update(policy, optimizer, Samples(*(column[rows] for column in samples)), price)
    pairs = zip(network.get_weights(), policy.get_weights(), strict=True)
    return max(abs(compiled - reference) for compiled, reference in pairs)


def test_compiled_update_equals_the_reference() -> None:
    assert compare_updates() < 1e-9


@pytest.mark.parametrize("name", ["CLIP_COEFFICIENT", "ENTROPY_COEFFICIENT"])
def test_comparison_depends_on_clipping_and_entropy(
    name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ppo_reference, name, 0.25)
    assert compare_updates() > 1e-5


def test_entropy_bonus_keeps_the_policy_closer_to_uniform(monkeypatch: pytest.MonkeyPatch) -> None:
    """The comparison above would pass if both implementations had the wrong sign."""
    samples, price = make_samples(300, scale=1), torch.ones(300, dtype=torch.float64)
    weights = Learner(DECISION).network.get_weights()

    def train_entropy() -> float:
        policy = Policy(DECISION.feature_count, weights)
        optimizer = make_optimizer(policy)
        for _ in range(10):
            update(policy, optimizer, samples, price)
        return float(policy(samples, price).entropy().mean().item())

    with_bonus = train_entropy()
    monkeypatch.setattr(ppo_reference, "ENTROPY_COEFFICIENT", 0)
    assert with_bonus > train_entropy()


def test_reference_learns_a_rule_that_is_not_linear() -> None:
    samples = make_samples(4_000, scale=1)
    policy = Policy(DECISION.feature_count, Learner(DECISION).network.get_weights())
    train(policy, DECISION, Samples(*(column[:3_000] for column in samples)), updates=200, seed=0)
    held_out = Samples(*(column[3_000:] for column in samples))
    acts = policy(held_out, torch.ones(1_000, dtype=torch.float64)).probs[:, 1] > 0.5
    assert (acts == (held_out.benefit > 0)).double().mean() > 0.8
