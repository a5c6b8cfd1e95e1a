"""The child process that teaches an adviser: `python -m neuro.train.policy.job LOG...`.

Owns the order of the work. It writes no file: the last line that it tells has the new adviser's as
`file`, and `report`; or `error`.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Any

from neuro.train.job_reporting import NotEnoughData, ProgressReporter, run_job
from neuro.train.log_reader import read_logs
from neuro.tuning.core.ppo_network_inference import path_of, read_weights


def main(words: list[str] | None = None) -> int:
    """Reads, learns and judges; the exit code."""
    parser = argparse.ArgumentParser(prog="neuro.train.policy.job", description=__doc__)
    parser.add_argument(
        "--start", type=Path, default=path_of("ppo"), help="weights file to fine-tune"
    )
    parser.add_argument("--steps", type=int, default=0)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("logs", nargs="+", type=Path)
    options = parser.parse_args(words)
    return run_job(lambda: run(options), ("torch", "numpy"))


def run(options: argparse.Namespace) -> dict[str, Any]:
    """The whole work."""
    from neuro.train.policy.log_dataset import REQUESTS_MIN, VisitReader  # noqa: PLC0415 (numpy)

    learned = read_weights(options.start.read_bytes())
    teller, reader = ProgressReporter(), VisitReader()
    told = read_logs(options.logs, reader.take, teller)
    visits = reader.finish()
    if len(visits) < REQUESTS_MIN:
        raise NotEnoughData(
            f"not enough training data: {len(visits)} requests in {told['lines']} log lines "
            f"({told['bad_lines']} unparsable), and at least {REQUESTS_MIN} are required"
        )

    import torch  # noqa: PLC0415 (takes seconds: only when there is something to learn)

    from neuro.train.policy.fine_tune import STEPS, teach  # noqa: PLC0415

    torch.set_num_threads(1)
    result = teach(
        learned,
        visits,
        steps=options.steps or STEPS,
        seed=options.seed,
        on_progress=lambda share: teller.step("learn", share),
    )
    report = {
        "logs": told,
        "learned": len(visits) - result.judged,
        "judged": result.judged,
        "gain_before": result.gain_before,
        "gain_after": result.gain_after,
        "distance": result.distance,
        "is_kept": result.gain_after >= result.gain_before,
    }
    return {"file": result.file, "report": report}


if __name__ == "__main__":
    sys.exit(main())
