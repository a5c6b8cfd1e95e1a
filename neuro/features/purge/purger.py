"""Applies purges to a node's cache, in order and durably, before acknowledging them.

In a cluster, purges arrive from the replicated log (`cluster_purge`) and take the same path. Each
purge goes through these steps:

1. Fetches in progress are prevented from storing matching objects.
2. The purge is bounded by the generation of the newest fill. Some purges also advance the cutoffs
   of sites (`lost_invalidations`).
3. It is written durably to the local log.
4. A purge of URLs removes their objects through the index, and is acknowledged.
5. For any other purge, a rule in the slab stops matching objects from being served. The purge is
   acknowledged, a sweep of the whole cache removes the objects, and the rule is dropped.

Concurrent purges share one write and one sweep.

A purge stays in the log until a checkpoint has synced the cache file, and every start applies the
whole log again. Even without a reboot, a volume can lose the writes that removed the objects.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Final

from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain
from neuro.engine.cache.purge_rule import (
    INVALIDATION_ACTOR,
    SELECTORS_MAX,
    PackedRules,
    Purge,
    PurgeInvalid,
    Selector,
    SelectorKind,
    pack_rules,
)
from neuro.features.purge.cluster_purge import ClusterPurges
from neuro.features.purge.log import GENERATION_ANY, LoggedPurge, PurgeJob
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import finish_in_thread

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

    from neuro.cluster.coordination.rewind_alert import RewindAlert
    from neuro.cluster.metadata.control_plane_interfaces import PurgeProgress, SharedPurgeLog
    from neuro.engine.cache.purge_rule import PurgePosition
    from neuro.engine.storage import ObjectStore
    from neuro.features.purge.history import PurgeHistory
    from neuro.features.purge.log import LocalPurgeLog
    from neuro.features.purge.status import PurgeReport as PurgeReportDocument
    from neuro.util.clock import Clock

_log = logging.getLogger("neuro.edge")
_audit = logging.getLogger("neuro.audit")

IN_PROGRESS_MAX: Final = 1_024
"""Purges that this node handles at once. Further requests wait for up to `QUEUE_WAIT_S`."""
QUEUE_WAIT_S: Final = 30.0
SWEEP_PAUSE_FACTOR: Final = 9
SWEEP_PAUSE_S_MAX: Final = 5.0
"""A sweep is followed by a pause, so that a stream of purges sweeps for about 10% of the time."""
SWEEP_WAIT_S: Final = scale_deadline(0.1)
"""How long a purge response waits for the sweep in order to report the number of objects."""
CHECKPOINT_INTERVAL_S: Final = 60.0
"""The least time from a purge to its periodic checkpoint. By then, the kernel has written most
pages. A longer time would make a start repeat more soft purges, which costs revalidations.
"""
ATTACH_POLL_S: Final = 0.05
DISK_RETRY_S: Final = 2.0
SAMPLE_COUNT: Final = 10
_NO_RULES: Final = PackedRules(b"", b"", (0, 0, 0), 0)

Swept = tuple[int, int, list[bytes]]
"""The number of purged objects, their body bytes, and a sample of their keys."""


class PurgeBusy(PurgeInvalid):
    """Error raised when the purge queue is full. Nothing was purged."""

    code = "purge_busy"


@dataclass(frozen=True, slots=True)
class PurgeReport:
    """Result of a purge or dry run.

    `objects` is None if the sweep is still running; the purge is in effect regardless. Purges that
    were swept together report their combined counts.
    """

    sequence: int
    is_soft: bool
    is_dry_run: bool
    objects: int | None
    body_bytes: int | None
    sample: tuple[bytes, ...]
    progress: PurgeProgress | None = None
    """Cluster nodes that have applied the purge. The object counts are for this node only."""

    def to_document(self) -> PurgeReportDocument:
        """Return the purge result as JSON data for the API."""
        nodes = self.progress
        return {
            "sequence": self.sequence or None,
            "nodes": None
            if nodes is None
            else {
                "applied": list(nodes.applied),
                "pending": list(nodes.pending),
                "down": list(nodes.down),
            },
            "soft": self.is_soft,
            "dry_run": self.is_dry_run,
            "objects": self.objects,
            "bytes": self.body_bytes,
            "sample": [key.decode("latin-1") for key in self.sample],
        }


class Purger(Service):
    """Service that logs a node's purges, enforces them in the slab and sweeps purged objects."""

    def __init__(
        self,
        store: ObjectStore,
        log: LocalPurgeLog,
        history: PurgeHistory,
        clock: Clock,
        normalize: Callable[[Selector], Selector],
        advance_cutoffs: Callable[[Sequence[Purge]], Awaitable[None]],
    ) -> None:
        self._normalize = normalize
        self._advance_cutoffs = advance_cutoffs
        self._store = store
        self._log = log
        self._history = history
        self._clock = clock
        self._queue: list[PurgeJob] = []
        self._unswept: list[LoggedPurge] = []  # In effect, but not yet swept.
        self._waiting: list[PurgeJob] = []
        self._in_effect_sequence = 0
        self._slots = asyncio.Semaphore(IN_PROGRESS_MAX)
        self._hidden: list[LoggedPurge] = []
        self._hidden_matching: list[LoggedPurge] = []
        self._shared: ClusterPurges | None = None
        self._log_lock = asyncio.Lock()
        self._wakes_logger = asyncio.Event()
        self._wakes_sweeper = asyncio.Event()
        self._is_running = False
        self.is_disk_failing = False
        """Whether purge log writes are failing. They are retried until they succeed."""

    async def _lifespan(self) -> AsyncIterator[None]:
        """Reapply purges left unfinished by the previous process, and start the workers."""
        self._unswept = self._find_unfinished()
        if self._unswept:
            self._in_effect_sequence = self._unswept[-1].purge.sequence
            self._enforce()
            self._wakes_sweeper.set()
            _log.info("unfinished purges resumed", extra={"count": len(self._unswept)})
        async with run_tasks(self._run_logger, self._run_sweeper, self._run_checkpoints):
            self._is_running = True
            async with self._shared or contextlib.nullcontext():
                yield
            self._is_running = False
        for job in (*self._queue, *self._waiting):
            for future in (job.in_effect, job.swept):
                future.cancel()
        self._queue.clear()
        self._waiting.clear()

    def use_cluster_log(
        self,
        log: SharedPurgeLog,
        has_had_peers: Callable[[], bool],
        alert: RewindAlert,
        *,
        node: int,
        may_have_missed: bool,
    ) -> ClusterPurges:
        """Route purges through the cluster's replicated log. Call this before entering.

        With `may_have_missed`, cached objects are hidden until purge catch-up has finished.
        """
        self._shared = ClusterPurges(
            self, self._log, log, has_had_peers, alert, node=node, may_have_missed=may_have_missed
        )
        return self._shared

    async def purge(
        self, selectors: Sequence[Selector], *, is_soft: bool, actor: str
    ) -> PurgeReport:
        """Purge the matching objects, and return once they cannot be served, even after a crash.

        Raises:
            PurgeInvalid: There are no selectors, or too many.
            PurgeBusy: The purge queue is full.
            PurgeRejected, PurgeUncertain: The cluster has no quorum.
            OSError: The disk write failed, and the purge must be repeated.
        """
        purge = self._make_purge(selectors, is_soft=is_soft, actor=actor)
        purge.to_bytes()
        try:
            async with asyncio.timeout(QUEUE_WAIT_S if self._slots.locked() else None):
                await self._slots.acquire()
        except TimeoutError:
            raise PurgeBusy("too many purges are in progress; try again later") from None
        try:
            if not self._is_running:
                raise PurgeBusy("the node is starting or stopping; try again later")
            return await self._execute(purge)
        finally:
            self._slots.release()

    async def purge_eventually(self, selectors: Sequence[Selector], *, actor: str) -> None:
        """Commit a purge to the cluster without waiting for its effect. Raises as `purge` does."""
        assert self._shared is not None
        await self._shared.submit_batched(self._make_purge(selectors, is_soft=False, actor=actor))

    async def commit(self, selectors: Sequence[Selector], *, is_soft: bool, actor: str) -> None:
        """Like `purge_eventually`, but do not wait for a batch with the purges of other nodes."""
        assert self._shared is not None
        await self._shared.submit_now(self._make_purge(selectors, is_soft=is_soft, actor=actor))

    def _make_purge(self, selectors: Sequence[Selector], *, is_soft: bool, actor: str) -> Purge:
        self._check(selectors)
        unique = tuple(dict.fromkeys(map(self._normalize, selectors)))
        return Purge(0, self._clock.wall_s(), is_soft, actor, unique)

    async def _execute(self, purge: Purge) -> PurgeReport:
        sequence, job, progress = await self._apply_everywhere(purge)
        count, size, sample = None, None, list[bytes]()
        if job is not None:
            if not job.swept.done():
                await asyncio.wait({job.swept}, timeout=SWEEP_WAIT_S)
            if job.swept.done():
                count, size, sample = job.swept.result()
        return PurgeReport(sequence, purge.is_soft, False, count, size, tuple(sample), progress)

    async def _apply_everywhere(
        self, purge: Purge
    ) -> tuple[int, PurgeJob | None, PurgeProgress | None]:
        if (shared := self._shared) is None:
            return *await self._apply_locally(purge), None
        if shared.has_had_peers():
            sequence, job = await shared.submit(purge)
            return sequence, job, await shared.wait_applied(sequence)
        await shared.submit_placeholder()
        sequence, job = await self._apply_locally(purge)
        if not shared.has_had_peers():
            return sequence, job, await shared.wait_applied(shared.position)
        # A node has joined meanwhile, and may have copied the objects. `job` has the counts.
        try:
            sequence, _ = await shared.submit(purge)
        except PurgeRejected as error:
            raise PurgeUncertain(
                "the purge is in effect on this node, but may not have reached the node that has "
                "just joined: send it again"
            ) from error
        return sequence, job, await shared.wait_applied(sequence)

    async def _apply_locally(self, purge: Purge) -> tuple[int, PurgeJob]:
        if not self._is_running:
            raise PurgeBusy("the node is stopping; try again later")
        job = self.enqueue(purge)
        return (await asyncio.shield(job.in_effect)).purge.sequence, job

    def enqueue(self, purge: Purge, shared: PurgePosition | None = None) -> PurgeJob:
        """Queue a purge on this node, and return the job that tracks it.

        `shared` is the position of a replicated purge in the cluster's log.
        """
        # A soft purge expires objects at its timestamp, which clock skew may put in the future.
        purge = replace(purge, at_s=min(purge.at_s, self._clock.wall_s()))
        # From here, earlier requests cannot store anything, and old bodies cannot be restored.
        self._history.begin(purge)
        entry = LoggedPurge(purge, self._get_generation())
        job = PurgeJob(entry, asyncio.get_running_loop().create_future(), shared)
        self._queue.append(job)
        self._wakes_logger.set()
        return job

    async def record_position(self, shared: PurgePosition) -> None:
        """Durably record a position in the cluster's log, without a purge.

        Raises:
            OSError: The disk write failed.
        """
        async with self._log_lock:
            await finish_in_thread(partial(self._log.append, (), shared))

    async def wait_for_recovery_scan(self) -> None:
        """Wait until all objects from before the start are in the index."""
        while self._store.restore_status().is_scanning:
            await asyncio.sleep(ATTACH_POLL_S)

    def hide(self) -> None:
        """Stop serving all objects stored so far, including restored ones, until `show`."""
        everything = Purge(0, 0, False, "", (Selector(SelectorKind.ALL, b""),))
        self._hidden = [LoggedPurge(everything, self._get_generation())]
        self._enforce()

    def show(self) -> None:
        """Serve the objects hidden by `hide` again, except those purged in the meantime."""
        self._hidden = []
        self._enforce()

    def hide_matching(self, selectors: Sequence[Selector]) -> None:
        """Temporarily stop serving the currently cached objects that match, without removing them.

        Each call replaces the selectors of the previous one, and an empty list ends the hiding.
        """
        purge = Purge(0, 0, False, "", tuple(selectors))
        self._hidden_matching = [LoggedPurge(purge, self._get_generation())] if selectors else []
        self._enforce()

    async def purge_locally(self, selectors: Sequence[Selector], *, actor: str) -> None:
        """Purge matching objects on this node only, without needing a quorum.

        Raises:
            OSError: The disk write failed.
        """
        normalized = tuple(map(self._normalize, selectors))
        job = self.enqueue(Purge(0, self._clock.wall_s(), False, actor, normalized))
        await asyncio.shield(job.in_effect)

    def block_rules(self, digest: bytes) -> None:
        """Prevent requests that still run under a rolled-back configuration from storing responses.

        `digest` is the hash of that configuration's rules (`neuro.edge.sites.cache_rules_hash`).
        """
        self._history.block_rules(digest)

    async def dry_run(self, selectors: Sequence[Selector], *, is_soft: bool) -> PurgeReport:
        """Report which objects a purge would match, without changing or logging anything.

        Raises:
            PurgeInvalid: There are no selectors, or too many.
        """
        self._check(selectors)
        purge = Purge(0, self._clock.wall_s(), is_soft, "", tuple(map(self._normalize, selectors)))
        rules = pack_rules([(purge, self._get_generation())])
        sweep = partial(self._sweep, rules, is_dry_run=True, is_by_key=_names_only_urls(purge))
        count, size, sample = await finish_in_thread(sweep)
        return PurgeReport(0, is_soft, True, count, size, tuple(sample))

    def _get_generation(self) -> int:
        """Return the generation of the newest fill, but never `GENERATION_ANY`."""
        return self._store.slab.generation() or 1

    @staticmethod
    def _check(selectors: Sequence[Selector]) -> None:
        if not selectors:
            raise PurgeInvalid("empty purge request: specify at least one URL, prefix, host or tag")
        if len(selectors) > SELECTORS_MAX:
            raise PurgeInvalid(
                f"too many purge selectors: got {len(selectors)}, the limit is {SELECTORS_MAX}"
            )

    # ------------------------------------------------------------- workers

    async def _run_logger(self) -> None:
        while True:
            await self._wait_for_purges()
            jobs, self._queue = self._queue, []
            if not jobs:
                continue
            try:
                entries = [job.entry for job in jobs]
                await self._advance_cutoffs([entry.purge for entry in entries])
                shared = max((job.shared for job in jobs if job.shared), default=None)
                async with self._log_lock:
                    logged, found = await finish_in_thread(partial(self._commit, entries, shared))
            except Exception as error:
                self._history.end(len(jobs))
                for job in jobs:
                    job.in_effect.set_exception(error)
                if not isinstance(error, OSError):
                    raise
                self._record_disk_error(error)
                continue
            self.is_disk_failing = False
            self._acknowledge(jobs, logged, found)

    def _commit(
        self, entries: Sequence[LoggedPurge], shared: PurgePosition | None
    ) -> tuple[list[LoggedPurge], Swept | None]:
        """Log purges, and apply those of URLs. Blocks.

        Returns:
            The numbered purges, and what those of URLs have removed. That is None if they too need
            a sweep, because the recovery scan may still add their objects.
        """
        logged = self._log.append(entries, shared)
        by_key = [entry for entry in logged if _names_only_urls(entry.purge)]
        if not by_key or self._store.restore_status().is_scanning:
            return logged, None
        found = self._sweep(_pack(by_key), is_dry_run=False, is_by_key=True)
        # Only the caller adds to `_unswept`, so an empty list stays empty until this returns.
        if len(by_key) == len(logged) and not self._unswept:
            self._log.mark_applied(logged[-1].purge.sequence)
        return logged, found

    def _acknowledge(
        self, jobs: Sequence[PurgeJob], logged: Sequence[LoggedPurge], found: Swept | None
    ) -> None:
        unswept_count = len(self._unswept)
        for job, entry in zip(jobs, logged, strict=True):
            if found is not None and _names_only_urls(entry.purge):
                job.swept.set_result(found)
            else:
                self._unswept.append(entry)
                self._waiting.append(job)
        if len(self._unswept) > unswept_count:
            self._enforce()
        self._history.end(len(jobs))
        for job, entry in zip(jobs, logged, strict=True):
            job.in_effect.set_result(entry)
            _write_audit_log(entry.purge, job.shared)
        self._in_effect_sequence = logged[-1].purge.sequence
        if self._log.applied_sequence < self._in_effect_sequence or self._log.needs_compaction:
            self._wakes_sweeper.set()

    async def _wait_for_purges(self) -> None:
        """Wait for queued purges, retrying a failed disk so that the node becomes ready again."""
        while self.is_disk_failing:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(DISK_RETRY_S):
                    await self._wakes_logger.wait()
                    break
            try:
                async with self._log_lock:
                    await finish_in_thread(self._repair_log)
            except OSError:
                continue
            self.is_disk_failing = False
        await self._wakes_logger.wait()
        self._wakes_logger.clear()

    def _record_disk_error(self, error: OSError) -> None:
        if not self.is_disk_failing:
            _log.error("cannot write purges to disk", extra={"reason": str(error)})
        self.is_disk_failing = True

    async def _run_sweeper(self) -> None:
        while True:
            await self._wakes_sweeper.wait()
            await self.wait_for_recovery_scan()
            # The event is cleared only at the end, so that a failure from here on is retried.
            sequence = self._in_effect_sequence
            sweep_s = await self._sweep_unswept() if self._unswept else 0.0
            try:
                async with self._log_lock:
                    await finish_in_thread(partial(self._finish, sequence))
            except OSError as error:
                self._record_disk_error(error)
                self._wakes_logger.set()
            if sequence == self._in_effect_sequence:
                self._wakes_sweeper.clear()
            await asyncio.sleep(min(SWEEP_PAUSE_FACTOR * sweep_s, SWEEP_PAUSE_S_MAX))

    async def _run_checkpoints(self) -> None:
        """Drop applied purges from the log, beginning with those of the previous process."""
        sequence = self._log.last_sequence
        while self._log.has_purges(up_to=sequence) and self._log.applied_sequence < sequence:
            await asyncio.sleep(ATTACH_POLL_S)
        while True:
            if self._log.has_purges(up_to=sequence):
                with contextlib.suppress(OSError):  # The purges stay until the next attempt.
                    await finish_in_thread(self._store.slab.sync)
                    async with self._log_lock:
                        await finish_in_thread(partial(self._log.forget, sequence))
            sequence = self._log.applied_sequence
            await asyncio.sleep(CHECKPOINT_INTERVAL_S)

    async def _sweep_unswept(self) -> float:
        """Sweep the cache for the purges that are in effect, and return the CPU seconds it took."""
        swept = list(self._unswept)
        count = len(self._waiting)

        def sweep() -> tuple[Swept, float]:
            started_s = time.thread_time()
            return self._sweep(_pack(swept), is_dry_run=False), time.thread_time() - started_s

        found, sweep_s = await finish_in_thread(sweep)
        jobs, self._waiting = self._waiting[:count], self._waiting[count:]
        # Keep the purges that took effect during the sweep.
        self._unswept = self._unswept[len(swept) :]
        self._enforce()
        for job in jobs:
            job.swept.set_result(found)
        return sweep_s

    def _enforce(self) -> None:
        from neuro.native import purge_enforce  # noqa: PLC0415

        entries = [*self._unswept, *self._hidden, *self._hidden_matching]
        rules = _pack(entries) if entries else _NO_RULES
        purge_enforce(self._store.slab, rules.text, rules.rules, rules.counts, rules.wall_s)

    def _sweep(self, rules: PackedRules, *, is_dry_run: bool, is_by_key: bool = False) -> Swept:
        from neuro.native import purge_sweep  # noqa: PLC0415

        objects, size, _, sample = purge_sweep(
            self._store.slab,
            rules.text,
            rules.rules,
            rules.counts,
            rules.wall_s,
            is_dry_run,
            SAMPLE_COUNT,
            is_by_key=is_by_key,
        )
        return objects, size, sample

    def _finish(self, sequence: int) -> None:
        self._log.mark_applied(sequence)
        if self._log.needs_compaction:
            self._store.slab.sync()
            self._log.forget(sequence)

    def _repair_log(self) -> None:
        self._log.repair()
        if self._log.needs_compaction and not self._unswept:
            self._store.slab.sync()
            self._log.forget(self._log.last_sequence)

    def _find_unfinished(self) -> list[LoggedPurge]:
        """Return the purges that the cache file may not reflect."""
        if self._store.restore_status().previous not in ("clean", "killed", "crashed"):
            if self._log.last_sequence:  # The file is empty, and its generations start again.
                self._log.forget(self._log.last_sequence)
            return []
        now = self._get_generation()
        return [
            replace(entry, generation=now) if entry.generation == GENERATION_ANY else entry
            for entry in self._log.replay(0)
        ]


def _names_only_urls(purge: Purge) -> bool:
    return all(selector.kind is SelectorKind.URL for selector in purge.selectors)


def _write_audit_log(purge: Purge, shared: PurgePosition | None) -> None:
    if purge.actor == INVALIDATION_ACTOR:
        return  # The access log has the request.
    first = purge.selectors[0]
    _audit.info(
        "purge",
        extra={
            "sequence": shared.sequence if shared is not None else purge.sequence,
            "by": purge.actor,
            "soft": purge.is_soft,
            "count": len(purge.selectors),
            "first": f"{first.kind.value} {first.text.decode('ascii')[:200]}",
        },
    )


def _pack(entries: Sequence[LoggedPurge]) -> PackedRules:
    return pack_rules((entry.purge, entry.generation) for entry in entries)
