"""Trains the adviser and writes its file: `python -m neuro.train.policy [--write]`.

Owns the amount of training and the choice among seeds. It takes five minutes of one slow core, and
gives the same file for the same seed and versions. Without `--write` it only says what it got.
"""

from __future__ import annotations

import argparse
import sys
import time
from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

import torch

from neuro.train.policy.evaluation import gain
from neuro.train.policy.gymnasium_environment import PolicyEnvironment
from neuro.train.policy.prediction_annotated_trace import annotate
from neuro.train.policy.scenario_sampler import KINDS, sample_scenario
from neuro.train.policy.synthetic_sites import draw_visits
from neuro.train.policy.weights_io import write_network
from neuro.train.ppo.hyperparameters import PpoSettings
from neuro.train.ppo.trainer import train
from neuro.tuning.core.ppo_network_inference import path_of, read_weights
from neuro.tuning.core.tuning_policy_interface import CHOICE_COUNTS, INPUT_COUNT, RULE

if TYPE_CHECKING:
    from neuro.train.policy.prediction_annotated_trace import Traffic

SITE_COUNT = 12
SITE_REQUESTS = 6_000
SCENARIO_COUNT = 60
"""To learn from; a fifth as many choose among the seeds."""
ENVIRONMENT_COUNT = 16
PPO = PpoSettings(
    steps=12_000,
    horizon=16,
    epochs=6,
    minibatch_size=128,
    learning_rate=1e-3,
    discount=0.95,
    hidden_size=32,
)


def make_sites(count: int) -> dict[str, dict[int, Traffic]]:
    """The traffic that is learned from, by name."""
    return {f"site {seed}": annotate(draw_visits(seed, SITE_REQUESTS)) for seed in range(count)}


def main(arguments: list[str] | None = None) -> int:
    """Entry point."""
    parser = argparse.ArgumentParser(
        prog="neuro.train.policy",
        description="Train the learned policy with PPO on synthetic sites.",
    )
    parser.add_argument(
        "--write", action="store_true", help="overwrite the weights file in this package"
    )
    parser.add_argument(
        "--seeds", type=int, default=1, help="number of training runs; the best one is kept"
    )
    parser.add_argument(
        "--share",
        type=float,
        default=1.0,
        help="fraction of the default sites, scenarios and steps to use",
    )
    options = parser.parse_args(arguments)
    torch.set_num_threads(1)
    share, started_s = options.share, time.process_time()

    def report(text: str) -> None:
        sys.stderr.write(f"{time.process_time() - started_s:5.0f} s  {text}\n")

    random = Random(0)
    traffic = make_sites(max(2, round(SITE_COUNT * share)))
    report(f"{len(traffic)} sites")
    count = max(len(KINDS), round(SCENARIO_COUNT * share))
    pool = [
        sample_scenario(random, traffic, KINDS[at % len(KINDS)]) for at in range(count * 6 // 5)
    ]
    learned, kept = pool[:count], pool[count:] or pool
    files: list[tuple[float, str]] = []
    for seed in range(options.seeds):
        made = {"by": "python -m neuro.train.policy", "seed": seed, "from": "synthetic sites"}
        policy = train(
            [PolicyEnvironment(learned) for _ in range(ENVIRONMENT_COUNT)],
            observation_size=INPUT_COUNT,
            choice_counts=CHOICE_COUNTS,
            settings=replace(PPO, steps=round(PPO.steps * share)),
            seed=100 * seed,
            favoured=RULE.to_choices(),
        )
        file = write_network(policy, made)
        files.append((gain(read_weights(file.encode()), kept), file))
        report(f"seed {seed}: reward {files[-1][0]:+.2f} points compared with the baseline policy")
        if options.write:
            path_of("ppo").write_text(max(files)[1], encoding="ascii")
    return 0


if __name__ == "__main__":
    sys.exit(main())
