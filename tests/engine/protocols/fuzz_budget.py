"""Seeds for the protocol fuzz tests: a few per test run, and any number in `make soak NAME=clients`."""

from __future__ import annotations

import os
from collections.abc import Iterator

CONNECTION_COUNT = int(os.environ.get("NEUROCACHE_HOSTILE_CONNECTIONS", "60"))
FIRST_SEED = int(os.environ.get("NEUROCACHE_HOSTILE_SEED", "1"))
LIFETIME_S = 7 * 86_400
"""TTL of the objects that well-behaved clients request. No origin exists to revalidate them."""


def seeds() -> Iterator[int]:
    """Yield one seed per connection. The last seed printed reproduces a failure."""
    for seed in range(FIRST_SEED, FIRST_SEED + CONNECTION_COUNT):
        print(f"NEUROCACHE_HOSTILE_SEED={seed} repeats this connection", flush=True)
        yield seed
