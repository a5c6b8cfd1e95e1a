"""Whether a node should receive traffic, and the problems that do not prevent it."""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from neuro.cluster.lifecycle.membership_admin import Control, MembershipAdmin
    from neuro.cluster.lifecycle.status import StoreStatus
    from neuro.config import Config
    from neuro.edge.feature import Features
    from neuro.edge.service import EdgeService
    from neuro.server.cache_sharing_service import SharedCache
    from neuro.server.reports.capacity_monitor import CapacityMonitor
    from neuro.server.site_availability import SiteAvailability
    from neuro.telemetry.alerts import Problem

_log = logging.getLogger("neuro.server")


@dataclass(frozen=True, slots=True)
class ClusterServices:
    """A node's connection to its cluster. `control` and `shared` are None without one."""

    membership: MembershipAdmin
    control: Control | None
    shared: SharedCache | None

    @property
    def store(self) -> StoreStatus | None:
        """The status of this node's member of the KV store."""
        return None if self.control is None else self.control.status


class NodeReadiness:
    """The readiness of one node."""

    def __init__(
        self,
        get_config: Callable[[], Config],
        edge: EdgeService,
        cluster: ClusterServices,
        capacity: CapacityMonitor,
        features: Features,
        is_unregistered: Callable[[], bool],
        *,
        availability: SiteAvailability,
    ) -> None:
        self._availability = availability
        self._get_config = get_config
        self._node_id = get_config().node.id
        self._edge = edge
        self._cluster = cluster
        self._capacity = capacity
        self._features = features
        self._is_unregistered = is_unregistered
        self.is_draining = False
        self.is_engine_stalled = False

    def begin_shutdown(self) -> None:
        """Report the node as not ready from now on."""
        self.is_draining = True

    def probe_engine(self, missed_max: int) -> int:
        """Probe the engine's threads. Return the ID of one that has missed so many probes, or 0."""
        thread = self._edge.engine.probe_threads(missed_max)
        if thread and not self.is_engine_stalled:
            _log.error("engine thread stalled", extra={"thread_id": thread})
        self.is_engine_stalled = bool(thread)
        return thread

    def get_unready_reasons(self) -> list[str]:
        """Return the codes of the reasons why the node is not ready; empty if it is ready.

        The codes are stable, and documented in docs/reference/admin-api.md.
        """
        reasons = []
        if not self._edge.is_serving.is_set():
            reasons.append("edge_not_listening")
        if self.is_engine_stalled:
            reasons.append("engine_stalled")
        store = self._cluster.store
        if (shared := self._cluster.shared) is not None:
            reasons += shared.find_unready_reasons()
        if store is not None and not store.can_vote:
            # A rolling restart must not take the next voter away while this one does not count.
            reasons.append("store_cannot_vote")
        if self._is_unregistered():
            reasons.append("unregistered")
        if self._get_config().lacks_revision:
            reasons.append("config_missing")
        reasons += [code for each in self._features for code in each.find_unready_reasons()]
        if self._cluster.membership.is_drained:
            reasons.append("drained")
        if self.is_draining:
            reasons.append("draining")
        return reasons

    def get_store_unready_reasons(self) -> list[str] | None:
        """Return why this member cannot serve KV clients, or None if it runs no KV store."""
        store = self._cluster.store
        if store is None:
            return None
        reasons = list(store.find_unready_reasons())
        if self._cluster.membership.is_drained:
            reasons.append("drained")
        return [*reasons, "draining"] if self.is_draining else reasons

    def get_warnings(self, problems: Sequence[Problem]) -> list[str]:
        """Return the codes of problems that do not make the node unready."""
        warnings = self._find_lag_warnings()
        warnings += [code for each in self._features for code in each.find_warnings()]
        broken = self._availability.broken_sites
        warnings += ["site_down" if each["is_down"] else "site_at_risk" for each in broken]
        control = self._cluster.control
        if control and control.plane.system.list_full():
            warnings.append("system_table_full")
        warnings += [warning.code for warning in self._capacity.warnings]
        # This node's own state is in its reasons and in the codes above, except for its origins.
        for problem in problems:
            if problem.node != self._node_id:
                warnings.append(problem.code)
            elif problem.code == "member_without_origin":
                warnings.append("no_origin")
        return list(dict.fromkeys(warnings))

    def find_member_reasons(self) -> list[str]:
        """Return the codes of why this node is not ready or is behind the cluster."""
        found = self._capacity.warnings
        disk = [one.code for one in found if one.code in ("disk_frozen", "disk_read_only")]
        return [*self.get_unready_reasons(), *self._find_lag_warnings(), *disk]

    def _find_lag_warnings(self) -> list[str]:
        shared = self._cluster.shared
        warnings = [] if shared is None else list(shared.find_warnings())
        return warnings + [code for each in self._features for code in each.find_lag_warnings()]
