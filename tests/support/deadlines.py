"""Decides by which factor the current test lengthens the deadlines of its nodes and members.

The test process itself does not set `NEUROCACHE_DEADLINE_SCALE`, so the constants that a test
imports have their real values. Outside pytest, as in benchmarks and soak tests, the factor is 1.
"""

from __future__ import annotations

from neuro.util import deadlines

LENGTHENED = 4
"""Gives election timeouts of 4 s to 8 s. A lease of 40 s still ends within `DEADLINE_S`."""

scale = 1
"""The factor for the current test. tests/conftest.py sets it."""


def make_environment() -> dict[str, str]:
    """Return the variables that pass the factor to a process."""
    if scale == 1:
        return {}
    return {deadlines.VARIABLE: str(scale)}
