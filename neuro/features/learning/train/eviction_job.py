"""The subprocess that adapts the eviction policy, a small network trained with PPO, to a sample
of the requests that a node has received.

It trains the network in a simulated cache on the older requests. It then simulates the newer ones,
to compare the cost of the misses with that under the policy which the node currently uses.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from neuro import native
from neuro.features.learning.train.confidence_interval import find_bounds
from neuro.features.learning.train.job_reporting import NotEnoughData, ProgressReporter, run_job

if TYPE_CHECKING:
    from numpy.random import Generator
    from numpy.typing import NDArray

    from neuro.features.learning.eviction.traces import Scenario

REQUESTS_MIN: Final = 10_000
HELD_OUT_SHARE: Final = 0.3
BLOCKS: Final = 10
"""The test requests for a fine-tuned eviction policy are split into this many consecutive blocks.
The confidence interval of the improvement treats the blocks as independent samples.
"""
ITERATIONS: Final = 40
GAIN_MIN: Final = 0.005
"""A fine-tuned eviction policy replaces the current one only if it lowers the cost of misses by at
least this fraction.
"""


def main(arguments: list[str] | None = None) -> int:
    """Run the process that fine-tunes the eviction policy, and return its exit code."""
    parser = argparse.ArgumentParser(prog="neurocache train-job eviction", description=__doc__)
    parser.add_argument("--goal", choices=("latency", "hits", "bytes"), required=True)
    parser.add_argument("--capacity", type=int, required=True, help="cache size in bytes")
    parser.add_argument("--active", type=Path, required=True, help="weights; empty for the formula")
    parser.add_argument("requests", type=Path, help="array of nc_cache_request")
    options = parser.parse_args(arguments)
    return run_job(lambda: run(options), ("torch",))


def run(options: argparse.Namespace) -> dict[str, Any]:
    """Fine-tune the eviction policy on the older sampled requests, and test it on the newer ones.

    Returns:
        The new `weights` in hex, whether they beat the current policy (`is_won`), and a `summary`.

    Raises:
        NotEnoughData: There are too few requests.
    """
    import numpy as np  # noqa: PLC0415

    from neuro.features.learning.eviction import traces, training  # noqa: PLC0415
    from neuro.features.learning.ppo.ppo import Schedule  # noqa: PLC0415

    requests = np.fromfile(options.requests, traces.REQUEST)
    if len(requests) < REQUESTS_MIN:
        raise NotEnoughData(f"{len(requests):,} requests were sampled, of {REQUESTS_MIN:,} needed")
    first_held_out = int((1 - HELD_OUT_SHARE) * len(requests))

    def draw_scenario(random: Generator) -> Scenario:
        capacity_bytes = int(options.capacity * random.uniform(0.6, 1.4))
        return traces.Scenario(requests[:first_held_out], capacity_bytes, options.goal)

    active = options.active.read_bytes() or None
    progress = ProgressReporter()
    weights = training.train_actor(
        draw_scenario,
        Schedule(ITERATIONS, learning_rate=0.005, entropy_coefficient=0.005, critic_iterations=4),
        lambda share, statistics: progress.step("PPO", share, str(statistics)),
        weights=active or native.pretrained_eviction_weights(),
        rollout_count=3,
    )
    scenario = traces.Scenario(requests, options.capacity, options.goal)
    return {"weights": weights.hex(), **evaluate(scenario, first_held_out, weights, active)}


def evaluate(scenario: Scenario, first: int, weights: bytes, rival: bytes | None) -> dict[str, Any]:
    """Simulate a cache with new eviction weights, with the current ones (`rival`) and with the
    fixed formula, and compare the cost of their misses.

    The requests before index `first` only warm the caches. Returns a `summary`, and in `is_won`
    whether the new weights are significantly better than the current ones.
    """
    import numpy as np  # noqa: PLC0415

    from neuro.features.learning.eviction import traces  # noqa: PLC0415

    costs = traces.compute_costs(scenario.requests, scenario.goal)
    starts = np.linspace(first, len(costs), BLOCKS, endpoint=False).astype(int)

    def sum_miss_costs_by_block(policy: bytes | None) -> NDArray[np.float64]:
        miss_costs = np.where(traces.simulate(scenario, policy), 0.0, costs)
        return np.add.reduceat(miss_costs, starts) + 1e-9  # The sums are used as divisors.

    own = sum_miss_costs_by_block(weights)
    previous = sum_miss_costs_by_block(rival)
    formula = sum_miss_costs_by_block(None)
    gain = float(1 - own.sum() / previous.sum())
    block_gains = (previous - own) / previous.mean()
    lower, upper = find_bounds(block_gains.tolist())
    summary = (
        f"on {len(costs) - first:,} test requests, the fine-tuned actor had {1 - gain:.1%} of the "
        f"previous policy's miss cost (95% CI: {1 - upper:.1%} to {1 - lower:.1%}), and "
        f"{own.sum() / formula.sum():.1%} of the formula's"
    )
    is_won = lower > 0 and gain >= GAIN_MIN
    return {"is_won": is_won, "summary": summary}
