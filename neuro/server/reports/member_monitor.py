"""Publishes this node's health report, and gathers the input of the member health model.

The monitor polls the local replica, so a status request never waits for the cluster.
`neuro.server.reports.member_health` interprets the data.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

import neuro
from neuro.cluster.metadata.member_reports import MemberReport
from neuro.errors import NeuroCacheError
from neuro.server.reports.member_health import ClusterView, evaluate_members, is_cut_off
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.cluster.metadata import NodeRecord
    from neuro.config import Config
    from neuro.server.reports.origin_health import OriginHealth
    from neuro.telemetry.schemas.member_health import MemberHealth, MemberRole
    from neuro.util.clock import Clock

POLL_S: Final = 0.5
SILENT_MS_MAX: Final = 10_000
"""Time without a Raft message after which a member is down instead of behind: one lease."""
LOG_LAG_MAX: Final = 10_000
"""Raft entries that a member may lag behind: a few seconds of writes at full speed."""
PURGE_LAG_POLLS: Final = 10
"""Polls within which a member must apply a purge: 5 s, where it normally takes milliseconds."""
SITES_REPORTED_MAX: Final = 8
ORIGINS_REPORTED_MAX: Final = 32
LEAVE_TIMEOUT_S: Final = 3.0
"""How long a stopping node tries to report that it leaves: enough for one Raft election."""
_MS_PER_S: Final = 1_000
_log = logging.getLogger("neuro.server")


@runtime_checkable
class DnsStates(Protocol):
    """The feature that knows the state of each node in the DNS zone, by node ID."""

    def get_dns_states(self) -> Mapping[int, str]: ...


class MemberMonitor(Service):
    """Background service that tracks the health of this node and of the other members.

    Args:
        find_reasons: Returns the codes of why this node is not ready or is behind the cluster.
    """

    def __init__(
        self,
        config: Config,
        control: Control | None,
        origins: OriginHealth,
        clock: Clock,
        *,
        find_reasons: Callable[[], Sequence[str]],
        list_down_sites: Callable[[], Iterable[str]] = tuple,
        dns: DnsStates | None,
    ) -> None:
        self._node, self._region = config.node.id, config.node.region or ""
        self._leaves_on_shutdown = config.cluster.leave_on_shutdown
        self._has_reported = False
        self._control = control
        self._plane = None if control is None else control.plane
        self._store = None if control is None else control.status
        self._origins = origins
        self._clock = clock
        self._find_reasons = find_reasons
        self._list_down_sites = list_down_sites
        self._dns = dns
        self._leases: Mapping[int, NodeRecord] = {}  # At the previous poll.
        self._seen_ms: dict[int, int] = {}  # Unix time of each member's last sign of life.
        self._purge_sequences: deque[int] = deque([0], maxlen=PURGE_LAG_POLLS + 1)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Observe and report. At the end, report that this node leaves, if it is configured to."""
        if (plane := self._plane) is None:
            yield
            return
        loops = partial(self._observe_forever, plane), partial(self._report_forever, plane)
        async with run_tasks(*loops):
            yield
        if self._can_leave():
            await self._report_leaving(plane)

    @property
    def is_report_pending(self) -> bool:
        """Whether the cluster has yet to store this node's first report, which has its region."""
        return self._plane is not None and self._node not in self._plane.read_reports()

    @property
    def is_unregistered(self) -> bool:
        """Whether the cluster may still count this node as having left.

        Such a node must not receive traffic: a purge that misses it would report full success.
        """
        return not self._has_reported and self._can_leave()

    def list_members(self) -> list[MemberHealth]:
        """Return the health of every member, including this node, sorted by ID."""
        plane, now_ms = self._plane, self._clock.wall_ms()
        leases = {} if plane is None else plane.list_leases()
        due = self._purge_sequences[0]
        view = ClusterView(
            own=self._node,
            roles=self._list_roles(),
            reports={**self._read_reports(), self._node: self._make_report()},
            epochs={node: lease.epoch for node, lease in leases.items()},
            is_current=self._is_current(),
            purges_behind={node for node, lease in leases.items() if lease.position < due},
            last_seen_s={
                node: max(0, now_ms - seen_ms) / _MS_PER_S
                for node, seen_ms in self._merge_last_seen().items()
            },
            dns={} if self._dns is None else self._dns.get_dns_states(),
        )
        return evaluate_members(view)

    def read_origin_reports(self) -> dict[int, MemberReport]:
        """Return the reports of the running nodes. This node's has only its unreachable origins."""
        leases = {} if self._plane is None else self._plane.list_leases()
        reports = self._read_reports().items()
        current = {n: each for n, each in reports if n in leases and each.epoch == leases[n].epoch}
        return current | {self._node: MemberReport(origins_down=tuple(sorted(self._origins.down)))}

    def cannot_fetch(self, reachable: Mapping[int, bool]) -> bool:
        """Whether this node reaches neither its origins nor a peer that does; see `is_cut_off`."""
        return self._origins.are_all_down and is_cut_off(
            self._origins.down, self.read_origin_reports(), reachable
        )

    def _list_roles(self) -> dict[int, MemberRole]:
        roles: dict[int, MemberRole] = {self._node: "node"}
        if self._store is None:
            return roles | dict.fromkeys(self._plane.cache_nodes if self._plane else (), "node")
        left = () if self._plane is None else self._plane.list_forgotten() - {self._node}
        roles |= self._store.list_roles()
        return {node: role for node, role in roles.items() if role != "learner" or node not in left}

    def _can_leave(self) -> bool:
        return self._leaves_on_shutdown and self._list_roles()[self._node] in ("learner", "node")

    async def _report_leaving(self, plane: ClusterControlPlane) -> None:
        report = replace(self._make_report(), epoch=plane.member.epoch, is_forgotten=True)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_TIMEOUT_S):
                while True:
                    with contextlib.suppress(NeuroCacheError):
                        await plane.write_report(self._node, report)
                        return
                    await sleep_until_tick(POLL_S)
        fix = f"if the node does not return, run `neurocache ctl members forget {self._node}`"
        _log.warning("leaving the cluster failed", extra={"fix": fix})

    def _is_current(self) -> bool:
        """Whether this node's information about the other members is being updated."""
        return self._control is not None and not self._control.find_faults()

    def _read_reports(self) -> Mapping[int, MemberReport]:
        return {} if self._plane is None else self._plane.read_reports()

    def _merge_last_seen(self) -> dict[int, int]:
        """Combine this node's observations with reported ones, which survive its restart."""
        seen_ms = dict(self._seen_ms)
        for report in self._read_reports().values():
            for node, seen_s in report.last_seen:
                seen_ms[node] = max(seen_ms.get(node, 0), seen_s * _MS_PER_S)
        return seen_ms

    def _make_report(self) -> MemberReport:
        """Return this node's current report, without `epoch` and `last_seen`."""
        peers = () if self._store is None else self._store.list_replication_progress()
        responding = [peer for peer in peers if peer.has_replied and peer.silent_ms < SILENT_MS_MAX]
        return MemberReport(
            version=neuro.__version__,
            region=self._region,
            reasons=tuple(self._find_reasons()),
            down_sites=tuple(sorted(self._list_down_sites())[:SITES_REPORTED_MAX]),
            origins_down=tuple(sorted(self._origins.down)[:ORIGINS_REPORTED_MAX]),
            origins_up=tuple(sorted(self._origins.confirmed_up)[:ORIGINS_REPORTED_MAX]),
            has_no_origin=self._origins.are_all_down,
            behind=tuple(peer.node for peer in responding if peer.lag > LOG_LAG_MAX),
        )

    async def _observe_forever(self, plane: ClusterControlPlane) -> None:
        while True:
            leases = plane.list_leases() if self._is_current() else {}
            now_ms = self._clock.wall_ms()
            for node, lease in leases.items():
                # Each renewal replaces the record, even if its values stay the same.
                if self._leases.get(node, lease) is not lease:
                    self._seen_ms[node] = now_ms
            for peer in () if self._store is None else self._store.list_replication_progress():
                if peer.has_replied:
                    self._seen_ms[peer.node] = now_ms - peer.silent_ms
            self._leases = leases
            if plane.purges.last_sequence < self._purge_sequences[-1]:  # The log was replaced.
                self._purge_sequences.clear()
                self._purge_sequences.append(0)
            self._purge_sequences.append(plane.purges.last_sequence)
            down_elsewhere = {
                url
                for node, report in plane.read_reports().items()
                if node in leases and node != self._node
                for url in report.origins_down
            }
            self._origins.watch(down_elsewhere, probes_new_origins=len(leases) > 1)
            await sleep_until_tick(POLL_S)

    async def _report_forever(self, plane: ClusterControlPlane) -> None:
        while True:
            await sleep_until_tick(POLL_S)
            if (own := plane.own) is None or not self._is_current():
                continue
            known = plane.read_reports().get(self._node)
            # A time that is already reported is kept, so that rounding cannot cause a write.
            seen_s = {node: ms // _MS_PER_S for node, ms in self._merge_last_seen().items()}
            seen_s |= dict(known.last_seen) if known is not None else {}
            rows = self.list_members() if seen_s.keys() - plane.list_leases().keys() else ()
            down = (row["node"] for row in rows if row["state"] == "down")
            last_seen = tuple((node, seen_s[node]) for node in down if node in seen_s)
            report = replace(self._make_report(), epoch=own.epoch, last_seen=last_seen)
            if report != known:
                with contextlib.suppress(NeuroCacheError):  # Retried after the next poll.
                    await plane.write_report(self._node, report)
                    self._has_reported = True
