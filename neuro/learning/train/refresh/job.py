"""The training process of the refresh policy.

PPO trains on the first two thirds of a recording, and the last third evaluates the result. The last
line of output has the `actor`, `is_better` and a `summary`, or an `error`.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from neuro.learning.actions.refresh_ahead import compute_lead_s
from neuro.learning.ppo.actor import Actor
from neuro.learning.ppo.recording import decode_visits
from neuro.learning.train.job_reporting import NotEnoughData, ProgressReporter, run_job
from neuro.learning.train.refresh.evaluation import Prices, compare

if TYPE_CHECKING:
    from collections.abc import Callable


def main(arguments: list[str] | None = None) -> int:
    """Run the job from the command line, and return the exit code."""
    parser = argparse.ArgumentParser(prog="neuro.learning.train.refresh.job", description=__doc__)
    parser.add_argument("--origin-cost", type=float, required=True)
    parser.add_argument("--turnover-per-s", type=float, required=True)
    parser.add_argument("recording", type=Path)
    options = parser.parse_args(arguments)
    prices, report = Prices(options.origin_cost, options.turnover_per_s), ProgressReporter().step
    return run_job(lambda: run(options.recording.read_bytes(), prices, report), ("torch", "numpy"))


def run(
    recording: bytes, prices: Prices, report: Callable[[str, float], None], seed: int = 0
) -> dict[str, Any]:
    """Train an actor and evaluate it. `report` receives each step and its completed share.

    Raises:
        NotEnoughData: The recording has nothing to learn from.
    """
    from neuro.learning.ppo import environment, ppo  # noqa: PLC0415 (need optional packages)

    visits = decode_visits(recording)
    first = len(visits) * 2 // 3
    try:
        replay = environment.ReplayEnvironment(
            visits[:first], compute_lead_s, ppo.ENVIRONMENTS, seed
        )
    except ValueError as error:
        raise NotEnoughData(f"not enough training data: {error}") from error
    actor = ppo.train(replay, seed, lambda share: report("train", share)).export_actor()
    report("evaluate", 0)
    return {"actor": actor, **compare(Actor(actor), visits, first, prices)._asdict()}


if __name__ == "__main__":
    sys.exit(main())
