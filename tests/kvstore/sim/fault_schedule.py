"""Schedule of the faults of a run, generated before the run starts.

Each fault has its own random stream, so removing one leaves the others unchanged. Shrinking a
failing run relies on this.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from tests.kvstore.sim.rng import Rng
from tests.kvstore.sim.swarm import Swarm

FIRST_MS_MAX: Final = 2_000


@dataclass(frozen=True)
class ScheduledFault:
    """One fault and its time. The number selects its random stream."""

    number: int
    at_ms: int
    fault: str


def draw_faults(chance: Rng, swarm: Swarm, fault_ms: int) -> tuple[ScheduledFault, ...]:
    """Return all faults of a run whose fault phase ends at `fault_ms`."""
    strikes: list[ScheduledFault] = []
    at_ms = chance.randrange(FIRST_MS_MAX)
    while swarm.faults and at_ms < fault_ms:
        strikes.append(ScheduledFault(len(strikes), at_ms, chance.choice(swarm.faults)))
        at_ms += 1 + chance.randrange(2 * swarm.fault_gap_ms)
    return tuple(strikes)
