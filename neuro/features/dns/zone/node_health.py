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
    """Return the IDs of the peers that the node with ID `own` must health check.

    These are the next `PROBED_PEER_COUNT` IDs in `others` in ascending order, wrapping around.
    """
    ring = sorted(set(others) - {own}, key=lambda node: (node < own, node))
    return ring[:PROBED_PEER_COUNT]


def evaluate_health(reports: Mapping[int, Report], leased: Collection[int]) -> dict[int, str]:
    """Return each node's health state for DNS, by node ID, from the nodes' health reports.

    The state is `SILENT` if the node's lease (its liveness registration) has expired, `UNREADY` if
    it reports that it is not ready, `UNREACHED` if more peers fail to connect to it than succeed,
    and otherwise `LIVE`.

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
    node that was down before therefore stays down until this node connects to it.

    Args:
        reports: The last known health report of each node, by ID.
        own: This node's ID.
        before: The previous health state of each node.
    """
    reachable = {node for node, state in before.items() if state in (LIVE, UNREADY)}
    reachable = {own, *reachable, *reports[own].reached} - {*reports[own].unreached}
    return {
        node: SILENT if node not in reachable else LIVE if report.is_ready else UNREADY
        for node, report in reports.items()
    }


def choose_rotation(states: Mapping[int, str]) -> list[int]:
    """Return the sorted IDs of the nodes whose addresses DNS responses should contain.

    These are normally the healthy (`LIVE`) nodes. If there are none, it fails open: first to the
    nodes that peers cannot reach, because the probes are then probably at fault, then to unready
    nodes, and then to all.
    """
    for wanted in (LIVE, UNREACHED, UNREADY):
        if nodes := [node for node, state in states.items() if state == wanted]:
            return sorted(nodes)
    return sorted(states)
