"""How a revision comes into force: every node checks it, one tastes it, then all take it.

Owns the one small record that says where a group is, what nodes report, and the next step. Never
waits or reads a clock. Any node may take a step: the record changes only where it is still as that
node saw it, so nobody leads, and nobody is missed. At most two configurations are ever in force.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Mapping

CHECK: Final = "check"
TASTE: Final = "taste"
CHECK_S: Final = 30.0
"""For a node that lives and says nothing; thousands of new sites take seconds."""
TASTE_S: Final = 30
"""At 5 requests a second a tenth that fail are seen in 18 s, at 50 a fiftieth."""
REQUESTS_MIN: Final = 30
FAILURES_MIN: Final = 3
SIGMAS: Final = 4
"""The question is asked every second, so chance gets many tries."""
KEPT_COUNT_MAX: Final = 20
KEPT_BYTES_MAX: Final = 6 << 20
PACKED_BYTES_MAX: Final = KEPT_BYTES_MAX // 3
"""What is in force, what was before, and the next one always fit; certificates have the rest."""


class Counts(NamedTuple):
    """Answers of a node, and those with a status from 400 on."""

    requests: int = 0
    failures: int = 0

    @classmethod
    def from_stats(cls, edge: Mapping[str, Any]) -> Counts:
        """Who is told to come back says nothing about a revision, which may be the remedy."""
        classes, told = edge["status_class"], edge["turned_away"]
        return cls(max(0, sum(classes[2:]) - told), max(0, sum(classes[4:]) - told))

    def since(self, earlier: Counts) -> Counts:
        """What came in between; who is told is counted a moment before his answer."""
        return Counts(*(max(0, now - then) for now, then in zip(self, earlier, strict=True)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One revision in the history."""

    number: int = 0
    digest: str
    size_bytes: int
    at_s: int = 0
    node: int = 0
    note: str = ""
    taste_s: int = 0
    before: int = 0
    """What going back from this one leads to."""
    drops: bool = False
    """It goes back, and what the sites that it changes have stored is wrong."""
    was_in_force: bool = False
    verdict: str = ""
    """Why it was given up, or what tasting has shown."""


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
    """Where the group is."""

    entries: tuple[Entry, ...] = ()
    stable: int = 0
    """What all run, and return to; 0: there is none yet."""
    next: int = 0
    step: str = ""
    taster: int = 0

    def find(self, number: int) -> Entry | None:
        """A revision that is still kept."""
        return next((entry for entry in self.entries if entry.number == number), None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """What a node says of itself."""

    runs: int = 0
    behind: str = ""
    """Why that is not the stable one."""
    about: int = 0
    """The revision that it has checked, and that all the rest is about."""
    fault: str = ""
    replay: tuple[tuple[str, str, int, int, str], ...] = ()
    """See `replay.Change`."""
    before: Counts = Counts()  # noqa: RUF009  (a tuple)
    """Of the minute before."""
    during: Counts = Counts()  # noqa: RUF009
    tasted_s: int = 0


def begin(state: State, entry: Entry) -> State:
    """With one more revision, which nodes check now; the oldest ones make room."""
    last = state.entries[-1].number if state.entries else 0
    entry = replace(entry, number=max(entry.number, last + 1))
    stable = state.find(state.stable)
    needed = (entry.number, state.stable, stable.before if stable else 0)
    kept = [*state.entries, entry]
    for old in [each for each in kept if each.number not in needed]:
        if len(kept) > KEPT_COUNT_MAX or sum(each.size_bytes for each in kept) > KEPT_BYTES_MAX:
            kept.remove(old)
    return replace(state, entries=tuple(kept), next=entry.number, step=CHECK)


def end(state: State, verdict: str, *, is_taken: bool = False) -> State:
    """The next revision is the stable one, or is given up."""
    entries = tuple(
        replace(each, verdict=verdict, was_in_force=is_taken) if each.number == state.next else each
        for each in state.entries
    )
    return State(entries=entries, stable=state.next if is_taken else state.stable)


def advance(state: State, live: Mapping[int, Report], age_s: float) -> State:
    """The next state, or the same.

    Args:
        live: the last word of each node that is there.
        age_s: for how long the caller has seen this step.
    """
    entry = state.find(state.next)
    if entry is None:
        return state
    heard = {node: report for node, report in sorted(live.items()) if report.about == state.next}
    for node, report in heard.items():
        if report.fault:
            return end(state, f"node {node}: {report.fault}")
    if state.step == TASTE:
        return _judge_taste(state, entry, heard, age_s)
    if len(heard) < len(live) and age_s <= CHECK_S:
        return state
    if not heard:
        return end(state, "no node has checked it: it has not arrived whole")
    taster = max(heard, key=lambda node: heard[node].before.requests)  # the busiest tells soonest
    if not entry.taste_s or not state.stable:
        return end(state, "", is_taken=True)
    if len(heard) == 1 or not heard[taster].before.requests:
        lacking = "other node" if len(heard) == 1 else "request in the last minute"
        return end(state, f"not tasted: there was no {lacking}", is_taken=True)
    return replace(state, step=TASTE, taster=taster)


def _judge_taste(state: State, entry: Entry, heard: Mapping[int, Report], age_s: float) -> State:
    taster = heard.get(state.taster)
    if taster is None or age_s > entry.taste_s + CHECK_S:
        return end(state, f"node {state.taster} fell silent while it tasted")
    counts = [report.during for node, report in heard.items() if node != state.taster]
    others = Counts(sum(each.requests for each in counts), sum(each.failures for each in counts))
    is_over = taster.tasted_s >= entry.taste_s
    # An origin that is down fails all nodes alike; a scanner was at this node before, too.
    measures = [each for each in (others, taster.before) if each.requests >= REQUESTS_MIN]
    can_tell = others.requests >= REQUESTS_MIN or (is_over and bool(measures))
    told = (
        f"{taster.during.failures} of {taster.during.requests} requests failed on node "
        f"{state.taster}, {others.failures} of {others.requests} on the others"
    )
    if can_tell and all(is_worse(taster.during, measure) for measure in measures):
        return end(state, told)
    if not is_over:
        return state
    is_shown = can_tell and taster.during.requests >= REQUESTS_MIN
    return end(state, told if is_shown else f"{told}: too few to tell", is_taken=True)


def is_worse(own: Counts, other: Counts) -> bool:
    """Whether more fail than chance explains: two proportions, by the normal approximation."""
    if own.requests < REQUESTS_MIN or own.failures < FAILURES_MIN:
        return False
    theirs = (other.failures + 0.5) / (other.requests + 1)
    mean = (own.failures + other.failures + 0.5) / (own.requests + other.requests + 1)
    spread = math.sqrt(mean * (1 - mean) * (1 / own.requests + 1 / (other.requests + 1)))
    return own.failures / own.requests - theirs > SIGMAS * spread
