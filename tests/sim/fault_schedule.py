"""When which fault strikes, drawn before a run begins.

Owns the schedule. Each strike has a stream of chance of its own, so that a run without it leaves the
others as they were: that is what makes a failing run small.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from tests.sim.rng import Chance
from tests.sim.swarm import Swarm

FIRST_MS_MAX: Final = 2_000


@dataclass(frozen=True)
class Strike:
    """One fault at its time; the number names its stream of chance."""

    number: int
    at_ms: int
    fault: str


def draw_strikes(chance: Chance, swarm: Swarm, fault_ms: int) -> tuple[Strike, ...]:
    """All strikes of a run whose faults end at `fault_ms`."""
    strikes: list[Strike] = []
    at_ms = chance.randrange(FIRST_MS_MAX)
    while swarm.faults and at_ms < fault_ms:
        strikes.append(Strike(len(strikes), at_ms, chance.choice(swarm.faults)))
        at_ms += 1 + chance.randrange(2 * swarm.fault_gap_ms)
    return tuple(strikes)
