"""What this node shares with others: announcements of what it holds, and their figures.

Owns when the announcer runs, and the part of status and metrics that speaks of the shared cache.
Never: how words travel (neuro.cluster), or what is announced (neuro.peers.announcer).
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from datetime import UTC, datetime
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.metadata.access_patterns import TICKS_PER_S
from neuro.peers.announcer import Announcer
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from neuro.cluster.control_plane.control_plane import GroupPlane
    from neuro.cluster.metadata.access_patterns import AccessPattern
    from neuro.cluster.service.membership_admin import Control
    from neuro.peers.warmup_gate import Warmth
    from neuro.prefetch.pattern_collector import VisitWatch
    from neuro.purge.cluster_purge import SharedPurges
    from neuro.storage import ObjectStore

_log = logging.getLogger("neuro.server")

PATIENCE_S: Final = 15.0
"""Without a word of the group. Some elections, and longer than others take to start beside it."""
POLL_S: Final = 0.25
UNHEARD: Final = frozenset(("store_no_leader", "store_ended", "etcd_unreachable"))
"""Reasons for which nobody can say when waiting ends."""


class SharedCache:
    """The shared cache as one node takes part in it; `start` once, then `stop`."""

    def __init__(
        self,
        plane: GroupPlane,
        purges: SharedPurges,
        store: ObjectStore,
        control: Control,
        visits: VisitWatch | None = None,
        warmth: Warmth | None = None,
    ) -> None:
        self._warmth = warmth
        self._plane = plane
        self._control = control
        self._wait = StartWait(self._find_faults)
        self._visits = visits
        self._purges = purges
        self._announcer = Announcer(store, plane.metadata, plane.membership)

    def start(self) -> None:
        """Begins to announce; a node alone has no epoch, so nothing is read for it."""
        self._wait.start()
        self._announcer.start()
        if self._warmth is not None:
            self._warmth.start(self._find_faults, self._announcer.note_hits)
        if self._visits is not None:
            self._visits.start()

    async def stop(self) -> None:
        """Ends; every pin is given back."""
        if self._visits is not None:
            await self._visits.stop()
        if self._warmth is not None:
            await self._warmth.stop()
        await self._announcer.stop()
        await self._wait.stop()

    def _find_faults(self) -> Sequence[str]:
        """Why this node may not know what its group decides, the cause alone. `purges_replaying`:
        it hears, and older objects are hidden until it has heard all."""
        replaying = ["purges_replaying"] if self._purges.is_hiding else []
        return self._control.find_faults() or replaying

    def find_unready_reasons(self) -> Sequence[str]:
        """Why the group keeps clients away: at the start, or since this node has left it."""
        faults = self._find_faults()
        if not faults and self._warmth is not None and self._warmth.is_due:
            return ["warming"]
        return [fault for fault in faults if self._is_forbidding(fault)]

    def find_warnings(self) -> Sequence[str]:
        """What of the group is missing although clients may come."""
        return [fault for fault in self._find_faults() if not self._is_forbidding(fault)]

    def _is_forbidding(self, fault: str) -> bool:
        return fault == "store_removed" or not self._wait.is_over

    def purge_stats(self) -> dict[str, int]:
        """How far this node is in the purges of the group."""
        behind = self._plane.purges.last_sequence - self._purges.position
        return {"catchup_active": int(self._purges.is_hiding), "lag": max(0, behind)}

    def pattern_stats(self) -> dict[str, Any]:
        """What is kept of access patterns here, whoever told it, and what this node adds."""
        patterns = self._plane.patterns
        return {
            "batches": patterns.batch_count,
            "bytes": patterns.size_bytes,
            "lost": patterns.lost,
            "watch": None if self._visits is None else self._visits.stats(),
        }

    async def describe_patterns(self, count: int, skip: int) -> dict[str, Any]:
        """The newest ones but for `skip`, the newest last; read in a thread: there may be many."""
        batches = self._plane.patterns.recent()
        return {"sessions": await asyncio.to_thread(_read_newest, batches, count, skip)}

    def describe(self) -> dict[str, Any]:
        """The `shared` part of the status document."""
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
            "purge_catchup": self._purges.is_hiding,
            "patterns": self.pattern_stats(),
            "pending": len(member.pending),
            "counts": {
                "batches": member.batches_sent,
                "changes": member.changes_sent,
                "rejected": member.changes_refused,
                "dropped": member.pending.dropped,
                **self._announcer.stats(),
            },
        }


def _read_newest(
    batches: Iterable[tuple[AccessPattern, ...]], count: int, skip: int
) -> list[dict[str, Any]]:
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


# -- How long a node that starts waits for its group before it serves without it. A group that
# nobody leads may not come back for hours, and its last machine has to serve meanwhile: nothing
# that was purged, because what it held before the start stays hidden (neuro.purge.cluster_purge). A
# group that is there is waited for, however long catching up takes.


class StartWait:
    """One node's; `start`, then `stop`."""

    def __init__(self, find_faults: Callable[[], Sequence[str]]) -> None:
        """`find_faults` says what of the group is missing; empty once the node has caught up."""
        self._find_faults = find_faults
        self._task: asyncio.Task[None] | None = None
        self.is_over = False
        """Whether clients may come, whatever becomes of the group."""

    def start(self) -> None:
        """Begins to count."""
        self._task = keep_running(self._run, "wait for the cluster")

    async def stop(self) -> None:
        """Ends. Idempotent."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        unheard_s = 0.0
        while (faults := self._find_faults()) and unheard_s < PATIENCE_S:
            await asyncio.sleep(POLL_S)
            unheard_s = unheard_s + POLL_S if UNHEARD.intersection(faults) else 0.0
        if faults:
            _log.warning(
                "serving without the cluster",
                extra={
                    "reasons": list(faults),
                    "effect": "objects cached before the restart are fetched from the origin "
                    "until missed purges are applied",
                },
            )
        self.is_over = True
