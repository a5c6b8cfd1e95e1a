"""Who is named in the DNS: what each node says of itself and of its neighbours, and what follows.

Owns the rules. A node is live while its lease runs, it says that it is ready, and most of those
who watch it reach its port. Every node draws the same conclusion from its own replica.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

WATCHED_COUNT: Final = 3
"""Neighbours of each node: one with a bad line of its own is outvoted."""
LIVE, SILENT, UNREADY, UNREACHED = "live", "silent", "unready", "unreached"


@dataclass(frozen=True, slots=True)
class Host:
    """A node as the world finds it."""

    node: int
    region: str
    addresses: tuple[str, ...]

    @property
    def label(self) -> str:
        """Its name in the zone."""
        return f"ns{self.node}"


@dataclass(frozen=True, slots=True)
class Report:
    """What a node tells the others."""

    host: Host
    port: int
    is_ready: bool = False
    reached: tuple[int, ...] = ()
    unreached: tuple[int, ...] = ()
    proofs_revision: int = 0
    """Of the newest proof that its name server gives."""


def choose_watched(own: int, others: Collection[int]) -> list[int]:
    """Those that follow a node in the ring of ids."""
    ring = sorted(set(others) - {own}, key=lambda node: (node < own, node))
    return ring[:WATCHED_COUNT]


def judge(reports: Mapping[int, Report], leased: Collection[int]) -> dict[int, str]:
    """`LIVE` for each node, or why it is not."""
    watchers = [report for node, report in reports.items() if node in leased]
    verdicts = {}
    for node, report in reports.items():
        against = sum((node in each.unreached) - (node in each.reached) for each in watchers)
        if node not in leased:
            verdicts[node] = SILENT
        elif not report.is_ready:
            verdicts[node] = UNREADY
        else:
            verdicts[node] = UNREACHED if against > 0 else LIVE
    return verdicts


def judge_alone(
    reports: Mapping[int, Report], own: int, before: Mapping[int, str]
) -> dict[int, str]:
    """For a node that does not hear its group: what others said may be long over.

    The last word of a dead node is that it is ready. So who was gone `before` stays so, also
    through an election, until this node reaches it.
    """
    there = {node for node, verdict in before.items() if verdict in (LIVE, UNREADY)}
    there = {own, *there, *reports[own].reached} - {*reports[own].unreached}
    return {
        node: SILENT if node not in there else LIVE if report.is_ready else UNREADY
        for node, report in reports.items()
    }


def choose_named(verdicts: Mapping[int, str]) -> list[int]:
    """Never nobody. Where nobody reaches anybody, it is the check that is wrong."""
    for wanted in (LIVE, UNREACHED, UNREADY):
        if nodes := [node for node, verdict in verdicts.items() if verdict == wanted]:
            return sorted(nodes)
    return sorted(verdicts)
