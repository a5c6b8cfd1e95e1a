"""Seeds for random tests: fixed by default, and new ones under `make soak NAME=seeds`.

A chance finding must not fail an unrelated change. Failures from new seeds become examples in their
tests.
"""

from __future__ import annotations

import os
import random

from hypothesis import HealthCheck, settings

IS_FREE = os.environ.get("NEUROCACHE_NEW_SEEDS") == "1"

# A temporarily slow host must not fail a test either.
_PATIENT = settings(deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("repeating", _PATIENT, derandomize=True, database=None)
settings.register_profile("free", _PATIENT, print_blob=True)


def choose_seed(usual: int) -> int:
    """Return the usual seed or a new one. A failing test must print it."""
    return random.SystemRandom().randrange(1 << 30) if IS_FREE else usual
