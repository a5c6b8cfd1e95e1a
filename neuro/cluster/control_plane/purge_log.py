"""The purges of a group: in its log, so ordered and durable, and replayed from the replica.

Owns this node's position, and the questions who else has applied what. Never strikes an object:
whoever listens does, and says so with `mark_applied`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from dataclasses import replace
from hashlib import blake2b
from typing import TYPE_CHECKING

from neuro.cache.purge_rule import Purge, PurgeInvalid
from neuro.cluster.control_plane.listeners import Signal
from neuro.cluster.control_plane.replicated_log import CommandRefused, LogUnavailable
from neuro.cluster.metadata import Op, commands
from neuro.cluster.metadata.directory_api import PurgeProgress, PurgeRefused, PurgeUncertain, Replay
from neuro.cluster.replica import OutcomeUnknown
from neuro.errors import NeuroCacheError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable

    from neuro.cluster.control_plane.node_registration import GroupMember, PlaneSettings
    from neuro.cluster.control_plane.replicated_log import GroupLog
    from neuro.cluster.metadata.node_registry import Registry

_log = logging.getLogger("neuro.cluster")


class GroupPurgeLog:
    """See `neuro.cluster.metadata.directory_api.SharedPurgeLog`."""

    def __init__(self, log: GroupLog, member: GroupMember, settings: PlaneSettings) -> None:
        self._log = log
        self._member = member
        self._settings = settings
        self.position = 0
        self.is_current = False
        self.has_left = False
        self._log_identity = self._identity = log.identity
        self._seen_sequence = 0
        self._seen: tuple[Registry, int] | None = None
        self._on_purges: Signal[[]] = Signal()
        self._has_news = asyncio.Event()
        self._waiters: list[asyncio.Event] = []
        self._leave: Callable[[], None] = lambda: None
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Finds out what was purged before."""
        self._leave = self._member.on_epoch.watch(lambda _: self._has_news.set())
        self._tasks = [
            keep_running(self._become_current, "purge catch-up"),
            keep_running(self._tell_position, "report purge position"),
            keep_running(self._notice_removal, "detect member removal"),
        ]

    async def stop(self) -> None:
        """Ends the tasks."""
        self._leave()
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    @property
    def identity(self) -> bytes:
        """See `SharedPurgeLog`."""
        return self._identity

    @property
    def last_sequence(self) -> int:
        """See `SharedPurgeLog`."""
        return self._log.machine.purges.last_sequence

    async def append(self, purge: Purge) -> int:
        """See `SharedPurgeLog`."""
        message = purge.to_bytes()
        try:
            return await self._append(message)
        except CommandRefused as error:
            raise PurgeInvalid(f"the cluster rejected the purge: {error.message}") from error
        except OutcomeUnknown as error:
            raise PurgeUncertain(
                f"the purge may or may not have been committed ({error.message}): send it again"
            ) from error
        except NeuroCacheError as error:
            raise PurgeRefused(f"nothing was purged: {error.message}") from error

    async def _append(self, message: bytes) -> int:
        """Waits out a change of leaders. To purge twice is harmless, so doubt is answered so."""
        settings, loop = self._settings, asyncio.get_running_loop()
        deadline = loop.time() + settings.refuse_after_s
        is_doubtful = False
        while True:
            try:
                facts = await self._log.say(
                    Op.PURGE, 0, message, timeout_ms=settings.purge_attempt_ms
                )
            except (LogUnavailable, OutcomeUnknown) as error:
                is_doubtful = is_doubtful or isinstance(error, OutcomeUnknown)
                if loop.time() >= deadline:
                    if is_doubtful:
                        raise OutcomeUnknown(error.message) from error
                    raise
                await asyncio.sleep(settings.retry_s / 5)
                continue
            return int(facts["sequence"])

    def replay(self, after: int) -> Replay:
        """See `SharedPurgeLog`."""
        messages, is_complete = self._log.machine.purges.after(after)
        found = []
        for sequence, message in messages:
            try:
                found.append(replace(Purge.from_bytes(message), sequence=sequence))
            except PurgeInvalid as error:
                # What cannot be read may have named anything.
                _log.error(
                    "unreadable purge log entry",
                    extra={"sequence": sequence, "reason": error.message},
                )
                is_complete = False
        return Replay(tuple(found), is_complete)

    def mark_applied(self, sequence: int) -> None:
        """See `SharedPurgeLog`."""
        if sequence > self.position:
            self.position = sequence
            self._has_news.set()

    async def wait_applied(self, sequence: int, timeout_s: float) -> PurgeProgress:
        """See `SharedPurgeLog`."""
        news = asyncio.Event()
        self._waiters.append(news)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    while self._find_progress(sequence).pending:
                        news.clear()
                        await news.wait()
        finally:
            self._waiters.remove(news)
        return self._find_progress(sequence)

    def watch_purges(self, listener: Callable[[], None]) -> Callable[[], None]:
        """See `SharedPurgeLog`."""
        return self._on_purges.watch(listener)

    def note_applied(self) -> None:
        """The replica has applied something."""
        machine = self._log.machine
        seen = machine.registry, machine.registry.version
        if self._seen != seen:
            self._seen = seen
            for waiter in self._waiters:
                waiter.set()
        last = machine.purges.last_sequence
        is_other = self._log.identity != self._log_identity
        if is_other:
            self._take_identity(self._log.identity)
        elif last < self._seen_sequence:
            self._distrust_positions()
        if is_other or last != self._seen_sequence:
            self._seen_sequence = last
            self._on_purges()

    # ------------------------------------------------------------- helpers

    def _take_identity(self, identity: bytes) -> None:
        """Positions in another log mean nothing; whoever listens finds its own."""
        self._log_identity = self._identity = identity
        self.position = 0

    def _distrust_positions(self) -> None:
        """The log has lost purges, as after a restore from a backup: their numbers are given out
        again, and are not those that were carried out. Under another name all are replayed."""
        _log.warning("purge log rewound, replaying all purges")
        self._identity = blake2b(self._identity, digest_size=len(self._identity)).digest()
        self.position = 0

    def _find_progress(self, sequence: int) -> PurgeProgress:
        applied: list[int] = []
        pending: list[int] = []
        down: list[int] = []
        nodes, own = self._log.machine.registry.nodes, self._log.node
        removed = self._log.removed
        for record in nodes.values():
            if record.node in removed:
                continue  # it hears of no purge any more, and knows that (`has_left`)
            position = self.position if record.node == own else record.position
            if not record.is_alive and record.node != own:
                down.append(record.node)
            else:
                (applied if position >= sequence else pending).append(record.node)
        if own not in nodes:
            (applied if self.position >= sequence else pending).append(own)
        return PurgeProgress(*(tuple(sorted(ids)) for ids in (applied, pending, down)))

    async def _become_current(self) -> None:
        await self._log.wait_current()
        if self.position > self.last_sequence:
            self._distrust_positions()
        self.is_current = True
        self._on_purges()

    async def _notice_removal(self) -> None:
        await self._log.wait_removal()
        self.has_left = True
        self._on_purges()

    async def _tell_position(self) -> None:
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            epoch, told = self._member.epoch, self.position
            if not epoch:
                continue  # it goes along when the node joins
            try:
                await self._log.say(
                    Op.APPLIED,
                    epoch,
                    commands.POSITION.pack(told),
                    timeout_ms=self._settings.propose_ms,
                )
            except NeuroCacheError as error:
                _log.debug("reporting purge position failed", extra={"reason": error.message})
                await asyncio.sleep(self._settings.retry_s)
                self._has_news.set()
