"""Benchmarks of PPO on one thread.

The eviction actor is compared with the formula that it replaces, and a training iteration with its
rollout alone. The online update in Cython is compared with its reference in torch.
"""

from __future__ import annotations

import pytest

pytest.importorskip("torch", reason="the extra `train` is not installed")

import numpy as np
import torch
from pytest_benchmark.fixture import BenchmarkFixture

from neuro import native
from neuro.features.learning.eviction import traces, training
from neuro.features.learning.eviction.generated_traffic import draw_scenario
from neuro.features.learning.ppo import ppo
from neuro.features.learning.ppo.learner import Decision, Learner
from tests.features.learning.train import ppo_reference as reference

DECISION = Decision("benchmark", feature_count=27, price_min=0.05, price_max=150)


@pytest.fixture(scope="module")
def scenario() -> traces.Scenario:
    return draw_scenario(np.random.default_rng(0))


@pytest.mark.parametrize("policy", ["actor", "formula"])
def test_eviction(benchmark: BenchmarkFixture, scenario: traces.Scenario, policy: str) -> None:
    benchmark.group = f"PPO: eviction for {len(scenario.requests):,} requests"
    weights = native.pretrained_eviction_weights() if policy == "actor" else None
    assert benchmark(traces.simulate, scenario, weights).any()


@pytest.mark.parametrize("part", ["iteration", "rollout"])
@pytest.mark.benchmark(group="PPO: training of the eviction actor")
def test_training(benchmark: BenchmarkFixture, scenario: traces.Scenario, part: str) -> None:
    weights = native.pretrained_eviction_weights()
    schedule = ppo.Schedule(iterations=1, learning_rate=0.005, entropy_coefficient=0.005)

    def train() -> bytes:
        return training.train_actor(
            lambda _: scenario, schedule, lambda *_: None, weights=weights, rollout_count=1
        )

    if part == "iteration":
        assert benchmark(train) != weights
    else:
        assert benchmark(training.explore, scenario, weights, 0).action.any()


@pytest.mark.parametrize("kind", ["cython", "torch"])
@pytest.mark.benchmark(group=f"PPO: online update with {reference.BATCH} samples")
def test_online_update(benchmark: BenchmarkFixture, kind: str) -> None:
    torch.set_num_threads(1)
    torch.manual_seed(0)
    features = torch.randn(reference.BATCH, DECISION.feature_count, dtype=torch.float64)
    samples = reference.Samples(features, prior=features[:, 0], benefit=features[:, 1].relu())
    network = Learner(DECISION).network
    before = network.get_weights()
    if kind == "cython":
        for row in zip(*(column.tolist() for column in samples), strict=True):
            network.add_sample(*row)
        benchmark(network.update, [(index, 1.0) for index in range(reference.BATCH)])
        assert network.get_weights() != before
    else:
        policy = reference.Policy(DECISION.feature_count, before)
        prices = torch.ones(reference.BATCH, dtype=torch.float64)
        benchmark(reference.update, policy, reference.make_optimizer(policy), samples, prices)
        assert policy.get_weights() != before
