"""Schedule of the faults of a run, generated before the run starts.

Each fault has its own random stream, so removing one leaves the others unchanged. Shrinking a
failing run relies on this.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from tests.sim.rng import Chance
from tests.sim.swarm import Swarm

FIRST_MS_MAX: Final = 2_000


@dataclass(frozen=True)
class Strike:
    """One fault and its time. The number selects its random stream."""

    number: int
    at_ms: int
    fault: str


def draw_strikes(chance: Chance, swarm: Swarm, fault_ms: int) -> tuple[Strike, ...]:
    """Return all faults of a run whose fault phase ends at `fault_ms`."""
    strikes: list[Strike] = []
    at_ms = chance.randrange(FIRST_MS_MAX)
    while swarm.faults and at_ms < fault_ms:
        strikes.append(Strike(len(strikes), at_ms, chance.choice(swarm.faults)))
        at_ms += 1 + chance.randrange(2 * swarm.fault_gap_ms)
    return tuple(strikes)
