"""The child process of a node that makes one update: `python -m neuro.train.online.job`.

Owns its words: `adviser`, `steps` and `made` come as JSON on stdin, and the new adviser's file
leaves on stdout. It writes no file, and takes the processor only when nobody else wants it.
"""

from __future__ import annotations

import json
import os
import sys
from typing import Final

from neuro.train.online.ppo_update import improve
from neuro.tuning.core.ppo_exploration import Step
from neuro.tuning.core.ppo_network_inference import read_weights, write_weights

NICENESS: Final = 15
"""Updates yield the CPU to serving."""


def main(_words: list[str] | None = None) -> int:
    """The exit code."""
    os.nice(NICENESS)
    request = json.load(sys.stdin)
    steps = [Step(*each) for each in request["steps"]]
    new = improve(read_weights(request["adviser"].encode()), steps)
    sys.stdout.write(
        write_weights(new.name, new.means, new.deviations, new.layers, request["made"])
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
