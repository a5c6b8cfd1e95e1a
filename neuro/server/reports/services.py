"""The services of a running node, as the admin API and the status reports use them.

`neuro.server.node` creates these records once all their members exist.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from neuro.cluster.coordination.member_calls import Calls
    from neuro.edge.api.session_store import SessionStore
    from neuro.edge.feature import Features
    from neuro.edge.service import EdgeService
    from neuro.engine.storage import ObjectStore
    from neuro.server.access_log_controller import AccessLogController
    from neuro.server.handover_changes import HandoverChanges
    from neuro.server.reload import Reloader
    from neuro.server.reports.capacity_monitor import CapacityMonitor
    from neuro.server.reports.member_monitor import MemberMonitor
    from neuro.server.reports.readiness import ClusterServices, NodeReadiness
    from neuro.server.reports.stats_sampler import StatsSampler
    from neuro.server.request_history import RequestHistory
    from neuro.telemetry.loop_lag import LoopLag
    from neuro.telemetry.metrics import NodeMetrics
    from neuro.telemetry.schemas.status import SupervisorState
    from neuro.telemetry.unhandled_exception_counter import UnhandledErrorCounter
    from neuro.util.clock import Clock
    from neuro.util.units import Address


@dataclass(frozen=True, slots=True, kw_only=True)
class Identity:
    """The attributes of a node that stay the same until it restarts."""

    id: int
    edge_address: Address
    admin_address: Address
    started_wall_ms: int
    started_monotonic_ms: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Monitors:
    """The collectors of a node's statistics and health."""

    sampler: StatsSampler
    capacity: CapacityMonitor
    members: MemberMonitor
    failures: UnhandledErrorCounter
    loop_lag: LoopLag
    log_records_dropped: Callable[[], int]
    metrics: NodeMetrics


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeServices:
    """The components of a running node."""

    identity: Identity
    clock: Clock
    edge: EdgeService
    store: ObjectStore
    features: Features
    calls: Calls
    cluster: ClusterServices
    monitors: Monitors
    readiness: NodeReadiness
    access_log: AccessLogController
    request_history: RequestHistory
    reloader: Reloader
    sessions: SessionStore
    handover_changes: HandoverChanges
    describe_supervisor: Callable[[], SupervisorState | None]
    restart: Callable[[str], Awaitable[int]]
    """Given the requester, begins a restart and returns the new PID, or raises `RestartFailed`."""

    def list_nodes(self) -> list[int]:
        """Return the IDs of all members, including this node and those that are down."""
        return [row["node"] for row in self.monitors.members.list_members()]
