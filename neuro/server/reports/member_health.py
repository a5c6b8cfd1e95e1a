"""The state of each cluster member, which `neuro.server.reports.health` builds on.

It is computed from what all nodes share (membership, leases and reports), so followers and nodes on
etcd reach the same result as the Raft leader. This module does no I/O.

| State | Meaning |
|---|---|
| `down` | The member's lease has ended. |
| `draining` | It is drained or shutting down. |
| `lagging` | It is not ready, is behind the cluster, or another member cannot reach it. |
| `no_origin` | It reaches none of its origins, or not one that another member reaches. |
| `up` | None of the above. |
| `unknown` | This node has no quorum or is cut off, or the member has not reported yet. |
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.member_reports import MemberReport

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from neuro.telemetry.schemas.member_health import MemberHealth, MemberRole, MemberState

OBSERVED_REASONS: Final = frozenset(
    ("purges_behind", "log_behind", "cluster_port_unreachable", "peer_port_unreachable")
)
"""The reasons that come from comparing members, and that none of a node's own checks reports."""
_DRAIN_REASONS: Final = frozenset(("drained", "draining"))
_NO_REPORT: Final = MemberReport()


@dataclass(frozen=True, slots=True)
class ClusterView:
    """What one node knows about its cluster at one time. All mappings are by node ID."""

    own: int
    roles: Mapping[int, MemberRole]
    """All members, including this node and those that are down."""
    reports: Mapping[int, MemberReport]
    """The other members' reports, and this node's current one."""
    epochs: Mapping[int, int] = field(default_factory=dict)
    """The lease ID of each node that holds a lease."""
    is_current: bool = True
    """Whether this node receives the cluster's updates. If not, leases and reports are outdated."""
    last_seen_s: Mapping[int, float] = field(default_factory=dict)
    """Seconds since the last sign of life."""
    dns: Mapping[int, str] = field(default_factory=dict)

    def find_report(self, node: int) -> MemberReport:
        """Return a member's report if it describes the running process, or else an empty one."""
        report = self.reports.get(node, _NO_REPORT)
        return report if node == self.own or report.epoch == self.epochs.get(node) else _NO_REPORT


def evaluate_members(view: ClusterView) -> list[MemberHealth]:
    """Return the health of every member, sorted by ID."""
    leader = next((node for node, role in view.roles.items() if role == "leader"), 0)
    leader_report = view.find_report(leader)
    sources = view.roles if view.is_current else (view.own,)
    reached = {url for node in sources for url in view.find_report(node).origins_up}
    unresponsive = {other for node in sources for other in view.find_report(node).unresponsive}
    without_peer_port = {
        other for node in sources for other in view.find_report(node).unresponsive_peer_ports
    }
    rows: list[MemberHealth] = []
    for node, role in sorted(view.roles.items()):
        report, reasons, origins = view.find_report(node), list[str](), list[str]()
        state = _find_absence(view, node)
        down_sites = [] if state else list(report.down_sites)
        if state is None:
            reasons = list(report.reasons)
            if view.is_current and node in unresponsive:
                reasons.append("cluster_port_unreachable")
            if view.is_current and node in without_peer_port:
                reasons.append("peer_port_unreachable")
            if view.is_current and node in leader_report.behind:
                reasons.append("log_behind")
            origins = [url for url in report.origins_down if report.has_no_origin or url in reached]
            state = _classify(reasons, has_origin_fault=bool(origins))
        # A running node without a current report may have been rolled back to an older version.
        last = view.reports.get(node, _NO_REPORT)
        version = report.version if node in view.epochs else last.version
        rows.append(
            {
                "node": node,
                "role": role,
                "state": state,
                "reasons": reasons,
                "unreachable_origins": origins,
                "down_sites": down_sites,
                "region": last.region or None,
                "version": version or None,
                "dns": view.dns.get(node),
                "last_seen_s": 0.0 if node == view.own else view.last_seen_s.get(node),
            }
        )
    return rows


def is_cut_off(
    origins: Collection[str], reports: Mapping[int, MemberReport], reachable: Mapping[int, bool]
) -> bool:
    """Whether a node that reaches none of its origins should leave its traffic to other nodes.

    If the origins are down for all nodes, each must stay in rotation to serve from its cache.

    Args:
        origins: The URLs of the node's origins.
        reports: The last known report of each running node, by ID.
        reachable: Whether the node can connect to each peer that shares its cache, by ID.
    """
    urls = set(origins)
    if relays := {node for node, report in reports.items() if urls.intersection(report.origins_up)}:
        return not any(reachable.get(node) for node in relays)
    # An isolated node receives no more reports, and assumes that the fault is its own. A single
    # peer is too little evidence for that: it may have failed together with the origin.
    if len(reachable) <= 1 or any(reachable.values()):
        return False
    return any(urls.difference(reports.get(node, _NO_REPORT).origins_down) for node in reachable)


def _find_absence(view: ClusterView, node: int) -> MemberState | None:
    """Return `down` or `unknown`, or None if the member is known to be running."""
    if node == view.own:
        return None
    if not view.is_current:
        return "unknown"
    if node not in view.epochs:
        return "down"
    return "unknown" if view.find_report(node) is _NO_REPORT else None


def _classify(reasons: Collection[str], *, has_origin_fault: bool) -> MemberState:
    if _DRAIN_REASONS.intersection(reasons):
        return "draining"
    if reasons:
        return "lagging"
    return "no_origin" if has_origin_fault else "up"
