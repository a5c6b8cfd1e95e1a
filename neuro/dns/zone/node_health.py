"""Node health for GeoDNS: decides which nodes are in DNS rotation.

A node is live if it has a lease, reports itself ready, and is not unreachable for most of the peers
that probe it. Every node computes the same result from the reports in its own replica.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

PROBED_PEER_COUNT: Final = 3
"""Peers that each node probes. With three, a prober with a bad link of its own is outvoted."""
LIVE, SILENT, UNREADY, UNREACHED = "live", "silent", "unready", "unreached"


@dataclass(frozen=True, slots=True)
class Host:
    """Public identity of a node in DNS: its ID, region and IP addresses."""

    node: int
    region: str
    addresses: tuple[str, ...]

    @property
    def label(self) -> str:
        """The node's DNS label within the zone, such as `ns3`."""
        return f"ns{self.node}"


@dataclass(frozen=True, slots=True)
class Report:
    """Health report that a node publishes: its readiness and its probe results."""

    host: Host
    port: int
    is_ready: bool = False
    reached: tuple[int, ...] = ()
    unreached: tuple[int, ...] = ()
    challenges_revision: int = 0
    """Revision of the newest DNS-01 challenge response that the node serves."""


def choose_probed_peers(own: int, others: Collection[int]) -> list[int]:
    """Return the peers that node `own` probes: its successors in the ring of node IDs."""
    ring = sorted(set(others) - {own}, key=lambda node: (node < own, node))
    return ring[:PROBED_PEER_COUNT]


def evaluate_health(reports: Mapping[int, Report], leased: Collection[int]) -> dict[int, str]:
    """Return each node's health state: `LIVE`, `SILENT` (no lease), `UNREADY` or `UNREACHED`.

    Args:
        leased: IDs of the nodes that hold a lease. Only their probe results count.
    """
    probers = [report for node, report in reports.items() if node in leased]
    states = {}
    for node, report in reports.items():
        against = sum((node in each.unreached) - (node in each.reached) for each in probers)
        if node not in leased:
            states[node] = SILENT
        elif not report.is_ready:
            states[node] = UNREADY
        else:
            states[node] = UNREACHED if against > 0 else LIVE
    return states


def evaluate_health_locally(
    reports: Mapping[int, Report], own: int, before: Mapping[int, str]
) -> dict[int, str]:
    """Return each node's health state from this node's own probes, when the cluster is unreachable.

    Other nodes' reports may be outdated, and a dead node's last report says that it is ready. A
    node that was down in `before` therefore stays down, even through an election, until this node
    reaches it.
    """
    reachable = {node for node, state in before.items() if state in (LIVE, UNREADY)}
    reachable = {own, *reachable, *reports[own].reached} - {*reports[own].unreached}
    return {
        node: SILENT if node not in reachable else LIVE if report.is_ready else UNREADY
        for node, report in reports.items()
    }


def choose_rotation(states: Mapping[int, str]) -> list[int]:
    """Return the sorted IDs of the nodes to put in DNS rotation.

    Fails open: without a live node, falls back to unreachable nodes, then unready ones, then all.
    If no node reaches any other, the probes are probably at fault.
    """
    for wanted in (LIVE, UNREACHED, UNREADY):
        if nodes := [node for node, state in states.items() if state == wanted]:
            return sorted(nodes)
    return sorted(states)
