"""A node's participation in the cluster's shared cache.

Runs object announcements, cache warming and the measurement of peers, and reports their status and
effect on readiness. The transport is in `neuro.cluster`, and
`neuro.edge.peers.object_directory_announcer` chooses what to announce.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final, Protocol, runtime_checkable

from neuro.edge.peers.cache_warming import PeerCopier
from neuro.edge.peers.object_directory_announcer import Announcer
from neuro.edge.peers.warmup_scheduler import WarmupGate
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, cancel_tasks, run_tasks
from neuro.util.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Sequence

    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.config import Config
    from neuro.edge.feature import Features
    from neuro.edge.service import EdgeService
    from neuro.server.cache_sharing_status import Shared

_log = logging.getLogger("neuro.server")

CLUSTER_TIMEOUT_S: Final = scale_deadline(15.0)
"""How long startup waits for an unreachable cluster. Covers several elections, and the startup of
nodes that start at the same time.
"""
POLL_S: Final = 0.25
UNREACHABLE_REASONS: Final = frozenset(
    ("store_no_leader", "store_ended", "etcd_unreachable", "etcd_read_only")
)
"""Reason codes that mean the cluster is unreachable, so the wait could be unbounded."""


@runtime_checkable
class PurgeProgress(Protocol):
    """The feature that applies the cluster's purges."""

    def is_catching_up(self) -> bool: ...
    def is_lagging(self) -> bool: ...
    def get_position(self) -> int: ...


class SharedCache(Service):
    """Background services through which a node shares its cache with the cluster.

    They tell peers which objects this node has, and warm its cache from peers. The class also
    reports whether the node has applied all of the cluster's purges.
    """

    def __init__(
        self,
        get_config: Callable[[], Config],
        edge: EdgeService,
        control: Control,
        features: Features,
    ) -> None:
        assert edge.peers is not None
        self._control, self._peers = control, edge.peers
        self._plane = plane = control.plane
        self._purges = features[PurgeProgress]
        self._wait = StartupReadinessGate(self._get_problems)
        self._announcer = Announcer(
            edge.store, plane.metadata, plane.membership, edge.access.activity
        )
        self._warmer = WarmupGate(
            get_config(),
            edge.peers,
            edge.access,
            edge.store,
            plane.metadata,
            features[PeerCopier],
            is_behind=lambda: bool(self._get_problems()) or get_config().lacks_revision,
            record_hits=self._announcer.record_hits,
        )

    async def _lifespan(self) -> AsyncIterator[None]:
        tasks = run_tasks(self._peers.topology.run, self._peers.probe_suspects)
        async with tasks, self._wait, self._announcer, self._warmer:
            yield

    def _get_problems(self) -> Sequence[str]:
        """Return the root-cause codes for why this node may be behind the cluster.

        `purges_replaying` means that it is connected, but hides older objects until it has caught
        up.
        """
        replaying = ["purges_replaying"] if self._purges.is_catching_up() else []
        return self._control.find_faults() or replaying

    def find_unready_reasons(self) -> Sequence[str]:
        """Return the codes of the cluster-related reasons why this node is not ready for traffic.

        The node may still be catching up with the cluster after its start, be warming its cache, or
        have been removed from the cluster.
        """
        self._wait.end_if_caught_up()
        problems = self._get_problems()
        if not problems and self._warmer.is_due:
            return ["warming"]
        return [problem for problem in problems if self._blocks_readiness(problem)]

    def find_warnings(self) -> Sequence[str]:
        """Return the codes of cluster problems that do not make the node unready."""
        return [code for code in self._get_problems() if not self._blocks_readiness(code)]

    def _blocks_readiness(self, problem: str) -> bool:
        return problem == "store_removed" or not self._wait.is_over

    def describe(self) -> Shared:
        """Return the `shared` section of the status document."""
        plane, member = self._plane, self._plane.member
        own = plane.membership.own
        return {
            "control_plane": self._control.describe(),
            "epoch": own.epoch if own is not None else 0,
            "nodes": [
                {
                    "node": node.id,
                    "content_address": node.content_address,
                }
                for node in plane.metadata.nodes()
            ],
            "entries": plane.entry_count,
            "entry_bytes": plane.memory_bytes,
            "purge_position": self._purges.get_position(),
            "purge_last": plane.purges.last_sequence,
            "purge_catchup": self._purges.is_catching_up(),
            "purge_revalidating": self._purges.is_lagging(),
            "pending": len(member.pending),
            "counts": {
                "batches": member.batches_sent,
                "changes": member.changes_sent,
                "rejected": member.changes_rejected,
                "dropped": member.pending.dropped,
                **self._announcer.stats(),
            },
        }


# -- Startup wait for the cluster. A cluster without a leader may be down for hours, and its last
# node must serve meanwhile. That node serves nothing purged, because objects from before the
# restart stay hidden (neuro.features.purge.cluster_purge). If the cluster is reachable, the node
# waits however long catching up takes.


class StartupReadinessGate(Service):
    """Readiness gate that holds a starting node until it has caught up with the cluster.

    If the cluster is unreachable, the gate opens after a timeout, so that the node can serve alone.
    """

    def __init__(self, get_problems: Callable[[], Sequence[str]]) -> None:
        """`get_problems` returns cluster problem codes: none once the node has caught up."""
        self._get_problems = get_problems
        self._task: asyncio.Task[None] | None = None
        self.is_over = False
        """Whether the wait has ended. Later cluster outages do not reset this."""

    async def _lifespan(self) -> AsyncIterator[None]:
        self._task = keep_running(self._run, "wait for the cluster")
        yield
        await cancel_tasks(self._task)

    def end_if_caught_up(self) -> None:
        """End a started wait now if the node has caught up, instead of at the next poll.

        Otherwise, an outage between two polls would make a node unready after it reported ready.
        """
        if self._task is not None and not self._get_problems():
            self.is_over = True
            self._task.cancel()

    async def _run(self) -> None:
        unreachable_s = 0.0
        while (problems := self._get_problems()) and unreachable_s < CLUSTER_TIMEOUT_S:
            await asyncio.sleep(POLL_S)
            unreachable_s = (
                unreachable_s + POLL_S if UNREACHABLE_REASONS.intersection(problems) else 0.0
            )
        if problems:
            _log.warning(
                "serving without the cluster",
                extra={
                    "reasons": list(problems),
                    "effect": "objects cached before the restart are fetched from the origin "
                    "until missed purges are applied",
                },
            )
        self.is_over = True
