"""Shrinks a failing seed to fewer faults, fewer clients and a shorter run.

It removes faults, each of which has its own random stream, and keeps a step if the run still
violates the same invariant.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

from tests.kvstore.sim.fault_schedule import ScheduledFault, draw_faults
from tests.kvstore.sim.simulation import FAULT_MS, Report, Simulation
from tests.kvstore.sim.swarm import Swarm, draw_swarm
from tests.kvstore.sim.world import World

RUN_COUNT_MAX: Final = 200
CHART_LINE_COUNT: Final = 40


@dataclass(frozen=True)
class Shape:
    """A run that can be made smaller."""

    swarm: Swarm
    strikes: tuple[ScheduledFault, ...]
    fault_ms: int = FAULT_MS


class Search:
    """The smallest shape found so far that still breaks the invariant, and its report."""

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._runs_left = RUN_COUNT_MAX
        world = World(seed)
        swarm = draw_swarm(world.random("swarm"))
        strikes = draw_faults(world.random("strikes"), swarm, FAULT_MS)
        self.shape = Shape(swarm, strikes)
        self.report = self._run(self.shape)
        self._forget_what_came_later()

    def shrink(self) -> None:
        """Takes away what it can: first halves of the strikes, then ever fewer at a time."""
        size = len(self.shape.strikes)
        while size and self._runs_left > 0:
            is_smaller = self._remove_strikes(size)
            if size == 1 and not is_smaller:
                break
            size = max(1, size // 2)
        while any(self._try(smaller) for smaller in _smaller(self.shape)):
            pass

    def _remove_strikes(self, size: int) -> bool:
        """Tries without each so many, the latest first: what was before them stays as it was."""
        count = len(self.shape.strikes)
        stop = count
        while stop > 0:
            strikes = self.shape.strikes
            fewer = strikes[: max(0, stop - size)] + strikes[stop:]
            self._try(replace(self.shape, strikes=fewer))
            stop = min(stop - size, len(self.shape.strikes))
        return len(self.shape.strikes) < count

    def _try(self, smaller: Shape) -> bool:
        if self._runs_left <= 0:
            return False
        report = self._run(smaller)
        if report.violation != self.report.violation:
            return False
        self.shape, self.report = smaller, report
        self._forget_what_came_later()
        return True

    def _run(self, shape: Shape) -> Report:
        self._runs_left -= 1
        return Simulation(
            self._seed,
            keep_trace=True,
            swarm=shape.swarm,
            fault_ms=shape.fault_ms,
            strikes=shape.strikes,
        ).run()

    def _forget_what_came_later(self) -> None:
        end_ms = self.report.simulated_ms
        strikes = tuple(strike for strike in self.shape.strikes if strike.at_ms <= end_ms)
        self.shape = replace(self.shape, strikes=strikes)


def _smaller(shape: Shape) -> Iterator[Shape]:
    swarm = shape.swarm
    for fault_ms in (shape.fault_ms // 2, shape.fault_ms * 3 // 4):
        if fault_ms >= 500:
            yield replace(shape, fault_ms=fault_ms)
    if swarm.client_count > 1:
        yield replace(shape, swarm=replace(swarm, client_count=1))
    if swarm.voter_count > 3:
        yield replace(shape, swarm=replace(swarm, voter_count=3))
    if swarm.is_pre_vote_mixed:
        yield replace(shape, swarm=replace(swarm, is_pre_vote_mixed=False))


def describe(search: Search) -> str:
    """What is left of a failing run, and its last events as a chart: one column a member."""
    shape, report = search.shape, search.report
    strikes = ", ".join(f"{strike.fault} at {strike.at_ms} ms" for strike in shape.strikes)
    head = (
        f"smallest: {shape.swarm.voter_count} voters, {shape.swarm.client_count} clients,"
        f" {shape.fault_ms} ms with {strikes or 'no faults'}"
    )
    return "\n".join([head, *chart(report.trace[-CHART_LINE_COUNT:]), report.detail])


def chart(lines: list[str]) -> list[str]:
    """A sequence chart: messages point from column to column, other events stand below theirs."""
    members = sorted({int(word) for line in lines for word in _members(line)})
    column = {member: 10 + 6 * place for place, member in enumerate(members)}
    width = 10 + 6 * len(members) + 2
    rows = ["".join([" " * 10, *(f"{member:<6}" for member in members)])]
    for line in lines:
        time, _, text = line.strip().partition(" ")
        row = list(f"{time:>8}".ljust(width))
        for place in column.values():
            row[place] = "|"
        named = [int(word) for word in _members(line)]
        if len(named) == 2:
            start, end = column[named[0]], column[named[1]]
            low, high = min(start, end), max(start, end)
            for place in range(low + 1, high):
                row[place] = "-"
            row[end - 1 if start < end else end + 1] = ">" if start < end else "<"
        elif named:
            row[column[named[0]]] = "*"
        rows.append("".join(row) + text)
    return rows


def _members(line: str) -> list[str]:
    """The member, or sender and receiver, that a line of the history begins with."""
    words = line.split()
    if len(words) < 2:
        return []
    sender, _, receiver = words[1].partition(">")
    return [word for word in (sender, receiver) if word.isdigit()]
