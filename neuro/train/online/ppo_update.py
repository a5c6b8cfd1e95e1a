"""One PPO update of the last layer of the learned policy, with a hand-written gradient.

A few dozen steps cannot train thousands of weights, so the earlier layers stay fixed. There is no
value function: each reward is the result of its window minus that of the preceding windows, so it
already is the advantage.

Source: arXiv 1707.06347, equations 7 and 9. The torch reference is neuro.train.ppo.trainer.
"""

from __future__ import annotations

import math
from dataclasses import replace
from operator import mul
from statistics import fmean, pstdev
from typing import TYPE_CHECKING, Final

from neuro.train.ppo.hyperparameters import PpoSettings
from neuro.tuning.core.ppo_network_inference import Layer, find_chances

if TYPE_CHECKING:
    from collections.abc import Sequence

    from neuro.tuning.core.ppo_exploration import Step
    from neuro.tuning.core.ppo_network_inference import LearnedPolicy

PPO: Final = PpoSettings(epochs=10, learning_rate=0.4, entropy_coefficient=0.05, kl_max=0.05)
"""The steps are plain ones, in units of scores: Adam would go as far for noise as for a gain. The
entropy keeps every choice alive, for a site changes."""
_DEVIATION_MIN: Final = 0.01
"""Waits a request. Smaller differences are not blown up to full size."""


def improve(learned: LearnedPolicy, steps: Sequence[Step]) -> LearnedPolicy:
    """Several passes over the steps; one that would move the policy too far is the end."""
    rewards = [step.reward for step in steps]
    mean, deviation = fmean(rewards), max(_DEVIATION_MIN, pstdev(rewards))
    advantages = [(reward - mean) / deviation for reward in rewards]
    features = [[*learned.find_features(step.inputs), 1.0] for step in steps]  # 1 for the bias
    columns = list(zip(*features, strict=True))
    rate = PPO.learning_rate / sum(sum(map(mul, each, each)) for each in features)
    rows = [[*row, bias] for row, bias in zip(*learned.layers[-1], strict=True)]

    def score(rows: list[list[float]]) -> list[list[float]]:
        return [[sum(map(mul, row, each)) for row in rows] for each in features]

    first = scores = score(rows)
    for _ in range(PPO.epochs):
        slopes = zip(*map(find_slopes, scores, steps, advantages), strict=True)  # [score, step]
        moved = [
            [
                weight + rate * sum(map(mul, slope, column))
                for weight, column in zip(row, columns, strict=True)
            ]
            for row, slope in zip(rows, slopes, strict=True)
        ]
        scores = score(moved)
        if fmean(map(find_divergence, first, scores)) > PPO.kl_max:
            break
        rows = moved
    last = Layer([row[:-1] for row in rows], [row[-1] for row in rows])
    return replace(learned, layers=[*learned.layers[:-1], last])


def find_slopes(scores: list[float], step: Step, advantage: float) -> list[float]:
    """The gradient of one step's L^CLIP + c2 S, by each score."""
    knobs = list(zip(find_chances(scores), step.choices, strict=True))
    log_probability = sum(math.log(chances[choice]) for chances, choice in knobs)
    ratio = math.exp(log_probability - step.log_probability)  # r_t(theta)
    is_clipped = (ratio - 1 if advantage > 0 else 1 - ratio) > PPO.clip_coefficient
    pull = 0.0 if is_clipped else ratio * advantage
    slopes = []
    for chances, choice in knobs:
        entropy = -sum(chance * math.log(chance) for chance in chances)
        slopes += [
            pull * ((at == choice) - chance)
            - PPO.entropy_coefficient * chance * (math.log(chance) + entropy)
            for at, chance in enumerate(chances)
        ]
    return slopes


def find_divergence(first: list[float], second: list[float]) -> float:
    """KL divergence of what two rows of scores would do."""
    return sum(
        one * math.log(one / other)
        for knob in zip(find_chances(first), find_chances(second), strict=True)
        for one, other in zip(*knob, strict=True)
    )
