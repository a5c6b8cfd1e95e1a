"""Carries out in this node what any node of the cluster has purged: in order, and before it serves.

Owns how far this node is in the shared log, kept in its own purge journal with the purges
themselves, so that the two never disagree. Never strikes an object: the purger does.

A node that starts may have missed purges. What it holds is hidden, not removed, until its replica
is as new as any acknowledged purge and all of them are in force here; objects fetched meanwhile are
served. Without a quorum that may take long: older objects stay hidden, which costs requests to the
origin but never a stale answer.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cache.purge_rule import Kind, Purge, Selector
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.metadata.directory_api import PurgeProgress, SharedPurgeLog
    from neuro.purge.log import LocalPurgeLog, PurgeJob

_log = logging.getLogger("neuro.edge")

APPLIED_WAIT_S: Final = 2.0
"""How long an answer waits for other live nodes; on one machine they need some 20 ms."""
JOBS_KEPT: Final = 1_024
RETRY_S: Final = 1.0


class Striker(Protocol):
    """Carries purges out in this node's slab."""

    def hide(self) -> None: ...
    def show(self) -> None: ...
    def enter(self, purge: Purge, shared: tuple[bytes, int] | None = None) -> PurgeJob: ...


class SharedPurges:
    """One node's way through the shared log; `start` once, then `stop`."""

    def __init__(
        self,
        purger: Striker,
        local: LocalPurgeLog,
        shared: SharedPurgeLog,
        *,
        may_have_missed: bool,
    ) -> None:
        self._purger = purger
        self._local = local
        self._shared = shared
        self._position = 0
        self._identity = b""
        self._jobs: dict[int, PurgeJob] = {}
        self._has_news = asyncio.Event()
        self._moved = asyncio.Condition()
        self._failure: OSError | None = None
        self._leave: Callable[[], None] | None = None
        self._task: asyncio.Task[None] | None = None
        self.is_hiding = may_have_missed
        """Whether purges of before this start may be missing: older objects are not served."""

    @property
    def position(self) -> int:
        """Up to here every purge is in force in this node, durably."""
        return self._position

    def start(self) -> None:
        """Before the first hit."""
        self._find_position()
        if self.is_hiding:
            self._purger.hide()
        self._leave = self._shared.watch_purges(self._has_news.set)
        self._has_news.set()
        self._task = keep_running(self._run, "shared purges")

    async def stop(self) -> None:
        """Ends; what was not carried out is carried out after the next start. Idempotent."""
        if self._leave is not None:
            self._leave()
            self._leave = None
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
        async with self._moved:
            self._moved.notify_all()

    async def carry_out(self, purge: Purge) -> tuple[int, PurgeJob | None]:
        """Into the shared log, and in force here; the sequence number, and what it does here.

        Raises:
            PurgeRefused, PurgeUncertain: there is no quorum.
            OSError: this node's disk refuses; the other nodes carry the purge out.
        """
        sequence = await self._shared.append(purge)
        async with self._moved:
            self._failure = None  # of before: the disk is asked again
            self._has_news.set()
            await self._moved.wait_for(lambda: self._position >= sequence or self._is_stuck)
        if self._position < sequence and self._failure is not None:
            raise self._failure
        return sequence, self._jobs.get(sequence)

    @property
    def _is_stuck(self) -> bool:
        return self._task is None or self._failure is not None

    async def wait_applied(self, sequence: int) -> PurgeProgress:
        """Who has carried it out, after a bounded wait for those that are there."""
        return await self._shared.wait_applied(sequence, APPLIED_WAIT_S)

    async def _run(self) -> None:
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            try:
                # Asked first: what is known when it is current are all purges of before.
                is_current = self._shared.is_current
                await self._catch_up()
            except OSError as error:
                _log.error("cannot write cluster purges to disk", extra={"reason": str(error)})
                async with self._moved:
                    self._failure = error
                    self._moved.notify_all()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(RETRY_S):
                        await self._has_news.wait()
                self._has_news.set()
                continue
            if self._shared.has_left:
                await self._forget_all()
            if self.is_hiding and is_current:
                self.is_hiding = False
                self._purger.show()
                _log.info("purge catch-up finished", extra={"position": self._position})

    async def _forget_all(self) -> None:
        """Until this node is stopped, nothing is served for longer than a moment."""
        _log.error(
            "node removed from the cluster no longer receives purges",
            extra={"fix": "stop this node"},
        )
        self.is_hiding = True
        while True:
            self._purger.hide()
            await asyncio.sleep(RETRY_S)

    def _find_position(self) -> None:
        """Where this node is in the log; one that is reached later is known later."""
        identity = self._shared.identity
        if identity != self._identity:
            self._identity = identity
            self._position = self._local.position_in(identity)
            self._jobs.clear()
            self._shared.mark_applied(self._position)

    async def _catch_up(self) -> None:
        self._find_position()
        replay = self._shared.replay(self._position)
        purges = replay.purges
        if not replay.is_complete:
            # Some are forgotten that this node has missed: they may have named anything.
            _log.warning("cluster purges missed, entire cache purged")
            last = max(self._shared.last_sequence, self._position)
            everything = Purge(last, 0, False, "missed purges", (Selector(Kind.ALL, b""),))
            purges = (*purges[:-1], everything) if purges else (everything,)
        if not purges:
            return
        identity = self._identity
        jobs = [self._purger.enter(purge, (identity, purge.sequence)) for purge in purges]
        for purge, job in zip(purges, jobs, strict=True):
            self._jobs[purge.sequence] = job
        await asyncio.gather(*(asyncio.shield(job.in_force) for job in jobs))
        async with self._moved:
            self._failure = None
            self._position = purges[-1].sequence
            self._shared.mark_applied(self._position)
            self._moved.notify_all()
        while len(self._jobs) > JOBS_KEPT:
            del self._jobs[next(iter(self._jobs))]
