"""Validates our PPO against stable-baselines3 on two classic control problems.

Run `python -m bench.learning.classic_control [--check]`, which takes about 10 minutes on one core.
Both implementations use the same hyperparameters, seeds and step counts. Only the final policy is
evaluated, so one that learned and then regressed fails.
"""

from __future__ import annotations

import argparse
import dataclasses
import json
import statistics
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import gymnasium
import torch

from neuro.train.ppo.hyperparameters import PpoSettings
from neuro.train.ppo.trainer import train

if TYPE_CHECKING:
    from collections.abc import Callable

EVALUATION_EPISODES = 20
_EVALUATION_SEED = 10_000
"""Seed for the evaluation episodes, distinct from all training seeds."""


class Problem(NamedTuple):
    """An environment, its hyperparameters, and the minimum mean return required after training."""

    name: str
    least: float
    settings: PpoSettings


PROBLEMS = (
    Problem("CartPole-v1", 475, PpoSettings(steps=100_000)),
    Problem("Acrobot-v1", -100, PpoSettings(steps=150_000)),
)
ENVIRONMENT_COUNT = 32
"""Parallel environments. A forward pass for 32 takes as long as for one."""


class Result(NamedTuple):
    """The mean episode returns at the end of one training run."""

    latest: float  # Last 100 training episodes, including exploration.
    chosen: float  # 20 new episodes with greedy actions.
    seconds: float


def run_ours(problem: Problem, seed: int) -> Result:
    """Train and evaluate our PPO implementation on `problem`."""
    environments = [gymnasium.make(problem.name) for _ in range(ENVIRONMENT_COUNT)]
    latest: list[float] = []

    def remember(_: int, returns: Any) -> None:
        latest[:] = returns

    started_s = time.process_time()
    policy = train(
        environments,
        observation_size=environments[0].observation_space.shape[0],
        choice_counts=[environments[0].action_space.n],
        settings=problem.settings,
        seed=seed,
        on_progress=remember,
    )
    seconds = time.process_time() - started_s
    chosen = evaluate(problem.name, lambda observation: policy.choose(observation)[0])
    return Result(statistics.fmean(latest), chosen, seconds)


def run_baseline(problem: Problem, seed: int) -> Result:
    """Train and evaluate stable-baselines3's PPO with the same hyperparameters."""
    from stable_baselines3 import PPO  # noqa: PLC0415 (only where it is installed)
    from stable_baselines3.common.env_util import make_vec_env  # noqa: PLC0415
    from stable_baselines3.common.vec_env import VecNormalize  # noqa: PLC0415

    settings = problem.settings
    environments = VecNormalize(
        make_vec_env(problem.name, ENVIRONMENT_COUNT, seed=seed), gamma=settings.discount
    )
    model = PPO(
        "MlpPolicy",
        environments,
        learning_rate=lambda left: settings.learning_rate * left,
        n_steps=settings.horizon,
        batch_size=settings.minibatch_size,
        n_epochs=settings.epochs,
        gamma=settings.discount,
        gae_lambda=settings.gae_lambda,
        clip_range=settings.clip_coefficient,
        clip_range_vf=settings.value_clip,
        target_kl=settings.kl_max,
        ent_coef=settings.entropy_coefficient,
        seed=seed,
        device="cpu",
    )
    started_s = time.process_time()
    model.learn(settings.steps)
    seconds = time.process_time() - started_s
    latest = statistics.fmean(episode["r"] for episode in model.ep_info_buffer or [])

    def choose(observation: Any) -> int:
        return int(model.predict(environments.normalize_obs(observation), deterministic=True)[0])

    return Result(latest, evaluate(problem.name, choose), seconds)


def evaluate(name: str, choose: Callable[[Any], int]) -> float:
    """Return the mean return of the policy `choose` over new episodes of environment `name`."""
    environment = gymnasium.make(name)
    returns = []
    for episode in range(EVALUATION_EPISODES):
        observation, _ = environment.reset(seed=_EVALUATION_SEED + episode)
        total_reward, is_over = 0.0, False
        while not is_over:
            observation, reward, is_terminated, is_truncated, _ = environment.step(
                choose(observation)
            )
            total_reward += float(reward)
            is_over = is_terminated or is_truncated
        returns.append(total_reward)
    return statistics.fmean(returns)


def main(arguments: list[str] | None = None) -> int:
    """Run the comparison. With `--check`, return 1 if a problem was not solved."""
    parser = argparse.ArgumentParser(prog="bench.learning.classic_control", description=__doc__)
    parser.add_argument("--only", choices=[problem.name for problem in PROBLEMS])
    parser.add_argument("--seeds", type=int, default=3)
    parser.add_argument("--steps", type=int, help="number of training steps")
    parser.add_argument("--without-peer", action="store_true", help="no stable-baselines3")
    parser.add_argument(
        "--check",
        action="store_true",
        help="exit with status 1 if a target is missed",
    )
    parser.add_argument("--json", type=Path, help="write all results to this JSON file")
    options = parser.parse_args(arguments)
    torch.set_num_threads(1)  # With networks this small, more threads only add contention.
    learners = {"ours": run_ours} | ({} if options.without_peer else {"sb3": run_baseline})
    rows = []
    print(f"{'problem':12} {'by':5} {'seed':>4} {'latest 100':>10} {'chosen':>8} {'CPU s':>6}")
    for problem in PROBLEMS:
        if options.only not in (None, problem.name):
            continue
        if options.steps:
            problem = problem._replace(
                settings=dataclasses.replace(problem.settings, steps=options.steps)
            )
        for by, run in learners.items():
            results = []
            for seed in range(options.seeds):
                result = run(problem, seed)
                results.append(result)
                show(problem.name, by, str(seed), result)
            mean = Result(*map(statistics.fmean, zip(*results, strict=True)))
            show(problem.name, by, "mean", mean)
            is_learned = min(mean.latest, mean.chosen) >= problem.least
            rows.append(
                {
                    "problem": problem.name,
                    "by": by,
                    "least": problem.least,
                    "is_learned": is_learned,
                    **mean._asdict(),
                    "seeds": [result._asdict() for result in results],
                }
            )
    if options.json:
        options.json.write_text(json.dumps(rows, indent=2))
    has_failed = any(row["by"] == "ours" and not row["is_learned"] for row in rows)
    return int(options.check and has_failed)


def show(name: str, by: str, seed: str, result: Result) -> None:
    """Print one row of the results table."""
    columns = f"{result.latest:10.1f} {result.chosen:8.1f} {result.seconds:6.0f}"
    print(f"{name:12} {by:5} {seed:>4} {columns}", flush=True)


if __name__ == "__main__":
    sys.exit(main())
