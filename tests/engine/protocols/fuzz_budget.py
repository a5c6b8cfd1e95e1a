"""How many random clients lie to the engine: a few in each run of the tests, as many as wanted in `make soak-clients`.

Owns: seeds, and how to repeat one.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

CONNECTION_COUNT = int(os.environ.get("NEUROCACHE_HOSTILE_CONNECTIONS", "60"))
FIRST_SEED = int(os.environ.get("NEUROCACHE_HOSTILE_SEED", "1"))
LIFETIME_S = 7 * 86_400
"""Of what honest clients ask for meanwhile: no origin is there to renew it."""


def seeds() -> Iterator[int]:
    """One for each connection; the last that is printed is the one that did it."""
    for seed in range(FIRST_SEED, FIRST_SEED + CONNECTION_COUNT):
        print(f"NEUROCACHE_HOSTILE_SEED={seed} repeats this connection", flush=True)
        yield seed
