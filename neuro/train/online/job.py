"""The child process of a node that makes one update: `python -m neuro.train.online.job`.

Owns its words: `adviser`, `steps` and `made` come as JSON on stdin, and the new adviser's file
leaves on stdout. It writes no file, and takes the processor only when nobody else wants it.
"""

from __future__ import annotations

import json
import os
import sys
from typing import Final

from neuro.train.online.update import improve
from neuro.tuning.core.exploration import Step
from neuro.tuning.core.learned_policy import read_adviser, write_adviser

NICENESS: Final = 15
"""Updates yield the CPU to serving."""


def main(_words: list[str] | None = None) -> int:
    """The exit code."""
    os.nice(NICENESS)
    asked = json.load(sys.stdin)
    steps = [Step(*each) for each in asked["steps"]]
    new = improve(read_adviser(asked["adviser"].encode()), steps)
    sys.stdout.write(write_adviser(new.name, new.means, new.deviations, new.layers, asked["made"]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
