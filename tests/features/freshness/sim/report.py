"""Describes a run for a person who must find the cause of its failure."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from tests.support.virtual_loop import START_S

if TYPE_CHECKING:
    from tests.features.freshness.sim.world import World

EVENTS_MAX: Final = 200


def describe_run(world: World, *, script: str = "", has_checks: bool = False) -> str:
    """Return the scenario, the events up to the first violation, and the command to repeat it."""
    events = list(world.events)
    if has_checks:
        events += [
            f"{each.started_s - START_S:9.2f}     check {each.region} {each.url}"
            for each in world.origin.checks
        ]
        events.sort(key=lambda event: float(event[:9]))
    else:
        end = next((n for n, event in enumerate(events) if "VIOLATION" in event), len(events))
        events = events[: end + 1][-EVENTS_MAX:]
    flags = "--trace" if world.is_extended else "--trace --basic"
    if script:
        flags = f"--trace --script {script}"
    command = f'make sim NAME=freshness SIM_ARGS="--seed {world.seed} {flags}"'
    return "\n".join([str(world.scenario), *events, command])
