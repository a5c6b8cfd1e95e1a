"""Publishes this node's health report, and gathers the input of the member health model.

The monitor reads only local memory, so a status request never waits for the cluster.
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
from neuro.cluster.coordination.responsiveness import LASTING_S, Link
from neuro.cluster.metadata.member_reports import MemberRecord, MemberReport
from neuro.errors import NeuroCacheError
from neuro.server.reports.member_health import ClusterView, evaluate_members, is_cut_off
from neuro.util.backoff import Backoff
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import sleep_until_tick

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.server.reports.origin_health import OriginHealth
    from neuro.telemetry.schemas.member_health import MemberHealth, MemberRole
    from neuro.util.clock import Clock

POLL_S: Final = 0.5
RETRY_S_MAX: Final = 4.0
SILENT_MS_MAX: Final = 10_000
"""Time without a Raft message after which a member is down instead of behind: one lease."""
LOG_LAG_MAX: Final = 10_000
"""Raft entries that a member may lag behind: a few seconds of writes at full speed."""
PURGE_LAG_POLLS: Final = 10
"""Polls within which a member must apply a purge: 5 s, where it normally takes milliseconds."""
SITES_REPORTED_MAX: Final = 8
ORIGINS_REPORTED_MAX: Final = 32
LEAVE_TIMEOUT_S: Final = scale_deadline(3.0)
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
        self._record = MemberRecord(neuro.__version__, self._region)
        self._live: set[int] = set()
        self._current_ms = 0  # Unix time at which `_live` was last known to be current.
        self._down_since_ms: dict[int, int] = {}
        self._unrecorded: set[int] = set()  # Members whose record may not say that they are down.
        self._down_elsewhere: set[str] = set()
        self._have_members_changed = True
        self._purge_sequences: deque[int] = deque([0], maxlen=PURGE_LAG_POLLS + 1)

    async def _lifespan(self) -> AsyncIterator[None]:
        """Observe and report. At the end, report that this node leaves, if it is configured to."""
        if (plane := self._plane) is None:
            yield
            return
        loops = partial(self._observe_forever, plane), partial(self._record_forever, plane)
        unsubscribe = plane.watch_nodes(self._on_members_changed)
        async with run_tasks(*loops):
            yield
        unsubscribe()
        if self._can_leave():
            await self._report_leaving(plane)

    @property
    def is_report_pending(self) -> bool:
        """Whether the cluster has yet to store this node's record, which has its region."""
        return self._plane is not None and self._node not in self._plane.read_records()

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
        view = ClusterView(
            own=self._node,
            roles=self._list_roles(),
            reports={**self._read_reports(), self._node: self._make_report()},
            epochs={node: lease.epoch for node, lease in leases.items()},
            is_current=self._is_current(),
            last_seen_s={
                node: max(0, now_ms - seen_ms) / _MS_PER_S
                for node, seen_ms in self._merge_last_seen().items()
            },
            dns={} if self._dns is None else self._dns.get_dns_states(),
        )
        return evaluate_members(view)

    def read_origin_reports(self, nodes: Iterable[int]) -> dict[int, MemberReport]:
        """Return the regions and the origin health of this node and of the running `nodes`."""
        leases = {} if self._plane is None else self._plane.list_leases()
        reports = self._read_reports()
        current = {
            node: each if each.epoch == leases[node].epoch else MemberReport(region=each.region)
            for node in nodes
            if node in leases and (each := reports.get(node))
        }
        own = MemberReport(region=self._region, origins_down=tuple(sorted(self._origins.down)))
        return current | {self._node: own}

    def cannot_fetch(self, reachable: Mapping[int, bool]) -> bool:
        """Whether this node reaches neither its origins nor a peer that does; see `is_cut_off`."""
        return self._origins.are_all_down and is_cut_off(
            self._origins.down, self.read_origin_reports(self._read_reports()), reachable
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
        record = replace(self._record, is_forgotten=True, may_return=True)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_TIMEOUT_S):
                while True:
                    with contextlib.suppress(NeuroCacheError):
                        await plane.write_record(self._node, record)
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
        """Combine this node's observations with the records, which survive its restart."""
        records = {} if self._plane is None else self._plane.read_records()
        seen_ms = {node: each.down_since_s * _MS_PER_S for node, each in records.items()}
        seen_ms |= self._down_since_ms | dict.fromkeys(self._live, self._current_ms)
        for peer in () if self._store is None else self._store.list_replication_progress():
            if peer.has_replied:
                seen_ms[peer.node] = self._clock.wall_ms() - peer.silent_ms
        return {node: at_ms for node, at_ms in seen_ms.items() if at_ms}

    def _list_reasons(self) -> tuple[str, ...]:
        is_behind = self._plane and self._plane.purges.position < self._purge_sequences[0]
        return (*self._find_reasons(), *(["purges_behind"] if is_behind else []))

    def _make_report(self) -> MemberReport:
        """Return this node's current report, without `epoch`."""
        peers = () if self._store is None else self._store.list_replication_progress()
        responding = [peer for peer in peers if peer.has_replied and peer.silent_ms < SILENT_MS_MAX]
        return MemberReport(
            version=neuro.__version__,
            region=self._region,
            reasons=self._list_reasons(),
            unresponsive=() if self._plane is None else self._plane.health.list_unresponsive(),
            unresponsive_peer_ports=self._list_unresponsive_peer_ports(),
            down_sites=tuple(sorted(self._list_down_sites())[:SITES_REPORTED_MAX]),
            origins_down=tuple(sorted(self._origins.down)[:ORIGINS_REPORTED_MAX]),
            origins_up=tuple(sorted(self._origins.confirmed_up)[:ORIGINS_REPORTED_MAX]),
            has_no_origin=self._origins.are_all_down,
            behind=tuple(peer.node for peer in responding if peer.lag > LOG_LAG_MAX),
        )

    def _list_unresponsive_peer_ports(self) -> tuple[int, ...]:
        if self._plane is None:
            return ()
        nodes = self._plane.responsiveness.list_unresponsive(Link.PEER_PORT, LASTING_S)
        return tuple(sorted(nodes))

    def _on_members_changed(self) -> None:
        self._have_members_changed = True

    async def _observe_forever(self, plane: ClusterControlPlane) -> None:
        while True:
            if is_current := self._is_current():
                if self._have_members_changed:
                    self._observe_members(plane)
                self._current_ms = self._clock.wall_ms()
            if plane.purges.last_sequence < self._purge_sequences[-1]:  # The log was replaced.
                self._purge_sequences.clear()
                self._purge_sequences.append(0)
            self._purge_sequences.append(plane.purges.last_sequence)
            self._origins.watch(
                self._down_elsewhere if is_current else set(),
                probes_new_origins=is_current and len(self._live) > 1,
            )
            await sleep_until_tick(POLL_S)
            self._publish(plane)

    def _publish(self, plane: ClusterControlPlane) -> None:
        if (own := plane.own) is None:
            return
        if self._is_current():
            plane.health.publish(self._make_report(), own.epoch)
        elif (
            asyncio.get_running_loop().time() > plane.purges.synced_at_s + SILENT_MS_MAX / _MS_PER_S
        ):
            # A node can keep its lease without receiving the log. It then probes no origins.
            last = plane.read_reports().get(self._node) or self._make_report()
            plane.health.publish(replace(last, reasons=self._list_reasons()), own.epoch)

    def _observe_members(self, plane: ClusterControlPlane) -> None:
        self._have_members_changed = False
        before, self._live = self._live, set(plane.list_leases())
        self._down_since_ms |= dict.fromkeys(before - self._live, self._current_ms)
        self._unrecorded = (self._unrecorded | before) - self._live
        self._down_elsewhere = {
            url
            for node, report in plane.read_reports().items()
            if node != self._node
            for url in report.origins_down
        }

    async def _record_forever(self, plane: ClusterControlPlane) -> None:
        """Keep this node's record current. One node also records when the others went down."""
        backoff = Backoff(POLL_S, RETRY_S_MAX)
        while True:
            await sleep_until_tick(POLL_S)
            if plane.own is None or not self._is_current():
                continue
            try:
                if plane.read_records().get(self._node) != self._record:
                    await plane.write_record(self._node, self._record)
                self._has_reported = True
                # One per poll, so that the loss of a region does not delay purges.
                if self._unrecorded and plane.oldest_node == self._node:
                    node = min(self._unrecorded)
                    await plane.record_down(node, self._down_since_ms[node] // _MS_PER_S)
                    self._unrecorded.discard(node)
                backoff.reset()
            except NeuroCacheError:
                await backoff.wait()
