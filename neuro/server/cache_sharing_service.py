"""A node's participation in the cluster's shared cache.

Runs object announcements, cache warming and access pattern recording, and reports their status and
effect on readiness. The transport is in `neuro.cluster`, and
`neuro.peers.object_directory_announcer` chooses what to announce.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from datetime import UTC, datetime
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.access_patterns import TICKS_PER_S
from neuro.peers.object_directory_announcer import Announcer
from neuro.purge.lag_monitor import PurgeLagMonitor
from neuro.util.tasks import Changes, keep_running

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from neuro.cluster.coordination.control_plane import ClusterControlPlane
    from neuro.cluster.lifecycle.membership_admin import Control
    from neuro.cluster.metadata.access_patterns import AccessPattern
    from neuro.engine.storage import ObjectStore
    from neuro.learning.sessions.access_patterns import PatternPublisher
    from neuro.learning.status.prediction import Pattern, Patterns, PatternStats
    from neuro.peers.warmup_scheduler import WarmupGate
    from neuro.purge.cluster_purge import ClusterPurges
    from neuro.purge.status import PurgeStats
    from neuro.server.cache_sharing_status import Shared

_log = logging.getLogger("neuro.server")

CLUSTER_TIMEOUT_S: Final = 15.0
"""How long startup waits for an unreachable cluster. Covers several elections, and the startup of
nodes that start at the same time.
"""
POLL_S: Final = 0.25
UNREACHABLE_REASONS: Final = frozenset(
    ("store_no_leader", "store_ended", "etcd_unreachable", "etcd_read_only")
)
"""Reason codes that mean the cluster is unreachable, so the wait could be unbounded."""


class SharedCache:
    """Background services through which a node shares its cache with the cluster.

    They tell peers which objects this node has, warm its cache from peers, and record access
    patterns. The class also reports whether the node has applied all of the cluster's purges.
    """

    def __init__(
        self,
        plane: ClusterControlPlane,
        purges: ClusterPurges,
        store: ObjectStore,
        control: Control,
        pattern_recorder: PatternPublisher | None = None,
        warmer: WarmupGate | None = None,
        *,
        activity: Changes,
        purge_lag_max_ms: int,
    ) -> None:
        self._warmer = warmer
        self._plane = plane
        self._control = control
        self._wait = StartupReadinessGate(self._get_problems)
        self._pattern_recorder = pattern_recorder
        self._purges = purges
        self._lag = PurgeLagMonitor(
            plane.purges,
            store.slab,
            lambda: control.has_peers,
            lag_max_s=purge_lag_max_ms / 1_000,
            now_s=asyncio.get_running_loop().time(),
        )
        self._lag_task: asyncio.Task[None] | None = None
        self._announcer = Announcer(store, plane.metadata, plane.membership, activity)

    def start(self) -> None:
        """Start announcing cached objects to peers, cache warming and access pattern recording.

        A node without a cluster announces nothing.
        """
        self._wait.start()
        self._lag_task = keep_running(self._lag.run, "purge lag")
        self._announcer.start()
        if self._warmer is not None:
            self._warmer.start(self._get_problems, self._announcer.record_hits)
        if self._pattern_recorder is not None:
            self._pattern_recorder.start()

    async def stop(self) -> None:
        """Stop the background tasks and release all pins."""
        if self._pattern_recorder is not None:
            await self._pattern_recorder.stop()
        if self._warmer is not None:
            await self._warmer.stop()
        await self._announcer.stop()
        await self._wait.stop()
        if self._lag_task is not None:
            self._lag_task.cancel()
            await asyncio.wait([self._lag_task])

    def _get_problems(self) -> Sequence[str]:
        """Return the root-cause codes for why this node may be behind the cluster.

        `purges_replaying` means that it is connected, but hides older objects until it has caught
        up.
        """
        replaying = ["purges_replaying"] if self._purges.is_catching_up else []
        return self._control.find_faults() or replaying

    def find_unready_reasons(self) -> Sequence[str]:
        """Return the codes of the cluster-related reasons why this node is not ready for traffic.

        The node may still be catching up with the cluster after its start, be warming its cache, or
        have been removed from the cluster.
        """
        self._wait.end_if_caught_up()
        problems = self._get_problems()
        if not problems and self._warmer is not None and self._warmer.is_due:
            return ["warming"]
        return [problem for problem in problems if self._blocks_readiness(problem)]

    def find_warnings(self) -> Sequence[str]:
        """Return the codes of cluster problems that do not make the node unready."""
        warnings = [code for code in self._get_problems() if not self._blocks_readiness(code)]
        return [*warnings, "purges_lagging"] if self._lag.is_lagging else warnings

    def _blocks_readiness(self, problem: str) -> bool:
        return problem == "store_removed" or not self._wait.is_over

    def purge_stats(self) -> PurgeStats:
        """Return this node's progress in applying the cluster's purges.

        `lag` is the number of purges not yet applied. `catchup_active` is 1 while the node is
        applying purges that it missed, and `revalidating` is 1 while it may be missing some.
        """
        behind = self._plane.purges.last_sequence - self._purges.position
        return {
            "catchup_active": int(self._purges.is_catching_up),
            "lag": max(0, behind),
            "revalidating": int(self._lag.is_lagging),
        }

    def pattern_stats(self) -> PatternStats:
        """Return statistics on the access patterns stored here, and on those this node records."""
        patterns = self._plane.patterns
        return {
            "batches": patterns.batch_count,
            "bytes": patterns.size_bytes,
            "lost": patterns.lost,
            "sampling": None if self._pattern_recorder is None else self._pattern_recorder.stats(),
        }

    async def describe_patterns(self, count: int, skip: int) -> Patterns:
        """Return `count` access patterns, oldest first, skipping the newest `skip`.

        They are decoded in a thread, because there may be many.
        """
        batches = self._plane.patterns.recent()
        return {"sessions": await asyncio.to_thread(_read_newest, batches, count, skip)}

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
                    "load": node.load,
                }
                for node in plane.metadata.nodes()
            ],
            "entries": plane.entry_count,
            "entry_bytes": plane.memory_bytes,
            "purge_position": self._purges.position,
            "purge_last": plane.purges.last_sequence,
            "purge_catchup": self._purges.is_catching_up,
            "purge_revalidating": self._lag.is_lagging,
            "patterns": self.pattern_stats(),
            "pending": len(member.pending),
            "counts": {
                "batches": member.batches_sent,
                "changes": member.changes_sent,
                "rejected": member.changes_rejected,
                "dropped": member.pending.dropped,
                **self._announcer.stats(),
            },
        }


def _read_newest(
    batches: Iterable[tuple[AccessPattern, ...]], count: int, skip: int
) -> list[Pattern]:
    newest = deque(chain.from_iterable(batches), maxlen=count + skip)
    return [
        {
            "client": pattern.client_id.hex(),
            "started_at": datetime.fromtimestamp(pattern.started_s, UTC)
            .isoformat()
            .replace("+00:00", "Z"),
            "steps": [
                {"after_s": time / TICKS_PER_S, "url": url.decode("latin-1")}
                for url, time in zip(pattern.urls, pattern.times, strict=True)
            ],
        }
        for pattern in islice(newest, max(0, len(newest) - skip))
    ]


# -- Startup wait for the cluster. A cluster without a leader may be down for hours, and its last
# node must serve meanwhile. That node serves nothing purged, because objects from before the
# restart stay hidden (neuro.purge.cluster_purge). If the cluster is reachable, the node waits
# however long catching up takes.


class StartupReadinessGate:
    """Readiness gate that holds a starting node until it has caught up with the cluster.

    If the cluster is unreachable, the gate opens after a timeout, so that the node can serve alone.
    """

    def __init__(self, get_problems: Callable[[], Sequence[str]]) -> None:
        """`get_problems` returns cluster problem codes: none once the node has caught up."""
        self._get_problems = get_problems
        self._task: asyncio.Task[None] | None = None
        self.is_over = False
        """Whether the wait has ended. Later cluster outages do not reset this."""

    def start(self) -> None:
        """Start polling the cluster's state in the background."""
        self._task = keep_running(self._run, "wait for the cluster")

    def end_if_caught_up(self) -> None:
        """End a started wait now if the node has caught up, instead of at the next poll.

        Otherwise, an outage between two polls would make a node unready after it reported ready.
        """
        if self._task is not None and not self._get_problems():
            self.is_over = True
            self._task.cancel()

    async def stop(self) -> None:
        """Cancel the wait. Idempotent."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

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
