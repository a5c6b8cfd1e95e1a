"""This node as a member of the sharing group: the words it has for the others, on their way.

Owns the tasks that send what is pending and renew the lease, and their pace, for any control plane:
how a word gets to the group is `Channel`'s business. Never decides what is true; the later word on
a key wins.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.control_plane.listeners import Signal
from neuro.cluster.control_plane.replicated_log import LeaseLost
from neuro.cluster.metadata.commands import COUNTED, HOLDING
from neuro.cluster.metadata.directory_api import LOAD_MAX
from neuro.errors import NeuroCacheError
from neuro.tasks import keep_running

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

    from neuro.cluster.metadata.directory_api import Holding

_log = logging.getLogger("neuro.cluster")
PENDING_MAX: Final = 131_072
"""About 20 MB: what a node stores in a minute or two without a quorum."""
COUNTED_KEYS_MAX: Final = 8_192
ACCESS_COUNT_MAX: Final = 2**32 - 1


class Channel(Protocol):
    """The way to the group. Each call may fail with a NeuroCacheError and is then repeated."""

    async def join(self, load: int) -> int:
        """Begins with nothing announced; the epoch."""
        ...

    async def renew(self, epoch: int, load: int) -> None:
        """The lease runs on.

        Raises:
            LeaseLost: it has ended.
        """
        ...

    async def leave(self, epoch: int) -> None:
        """Ends the lease, and all that was announced with it."""
        ...

    async def send_changes(self, epoch: int, changes: dict[bytes, bytes | None]) -> int:
        """Records, or None for a withdrawal, by key; how many found no room.

        Raises:
            LeaseLost: the lease has ended.
        """
        ...

    async def send_counts(self, epoch: int, counts: bytes) -> None:
        """Accesses; lost ones are not repeated."""
        ...


class GroupMember:
    """One node's lease and its words; see `neuro.cluster.metadata.directory_api` for the promises."""

    def __init__(self, channel: Channel, settings: PlaneSettings) -> None:
        self._channel = channel
        self._settings = settings
        self.pending = PendingChanges()
        self.counts = AccessCounts()
        self.epoch = 0
        """0: no lease."""
        self.load = 0
        self.batches_sent = 0
        self.changes_sent = 0
        self.changes_refused = 0
        self.on_epoch: Signal[[int]] = Signal()
        self._has_pending = asyncio.Event()
        self._has_lease = asyncio.Event()
        self._is_due = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Begins to speak."""
        work: tuple[Callable[[], Coroutine[None, None, None]], ...]
        work = (self._keep_lease, self._send_changes, self._send_counts)
        self._tasks = [keep_running(run, f"member {run.__name__}") for run in work]

    async def stop(self, *, leave_s: float = 0.5) -> None:
        """Ends; tells the group if it listens, so that nobody asks this node any more."""
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        epoch, self.epoch = self.epoch, 0
        if epoch:
            with contextlib.suppress(NeuroCacheError, TimeoutError):
                async with asyncio.timeout(leave_s):
                    await self._channel.leave(epoch)

    def announce(self, holding: Holding) -> None:
        """See `Metadata.announce`."""
        self.pending.announce(holding)
        self._has_pending.set()

    def withdraw(self, key_hash: bytes) -> None:
        """See `Metadata.withdraw`."""
        self.pending.withdraw(key_hash)
        self._has_pending.set()

    def report_load(self, load: int) -> None:
        """See `Metadata.report_load`."""
        self.load = min(max(load, 0), LOAD_MAX)

    def lose_lease(self, epoch: int) -> None:
        """The group has forgotten that epoch: begins anew at once."""
        if epoch and epoch == self.epoch:
            self.epoch = 0
            self._has_lease.clear()
            self._is_due.set()

    # ------------------------------------------------------------- tasks

    async def _keep_lease(self) -> None:
        while True:
            pause_s = self._settings.retry_s
            self._is_due.clear()
            epoch = self.epoch
            try:
                if epoch:
                    await self._channel.renew(epoch, self.load)
                else:
                    self.epoch = await self._channel.join(self.load)
                    self._has_lease.set()
                    self.on_epoch(self.epoch)
                pause_s = self._settings.renew_s
            except LeaseLost:
                self.lose_lease(epoch)
                continue
            except NeuroCacheError as error:
                _log.debug("lease renewal failed", extra={"reason": error.message})
            if self.epoch and self.pending.take_loss():
                # Words were lost while nobody listened: everything is said once more.
                self.lose_lease(self.epoch)
                continue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._is_due.wait()

    async def _send_changes(self) -> None:
        settings = self._settings
        while True:
            await self._has_pending.wait()
            await self._has_lease.wait()
            if len(self.pending) < settings.changes_max:
                await asyncio.sleep(settings.gather_s)
            epoch = self.epoch
            if not epoch:
                continue
            changes = self.pending.take(settings.changes_max)
            if not len(self.pending):
                self._has_pending.clear()
            try:
                self.changes_refused += await self._channel.send_changes(epoch, changes)
            except NeuroCacheError as error:
                self.pending.put_back(changes)
                self._has_pending.set()
                if isinstance(error, LeaseLost):
                    self.lose_lease(epoch)
                else:
                    _log.debug("object announcements deferred", extra={"reason": error.message})
                    await asyncio.sleep(settings.retry_s)
                continue
            self.batches_sent += 1
            self.changes_sent += len(changes)

    async def _send_counts(self) -> None:
        while True:
            await asyncio.sleep(self._settings.counts_s)
            counts = pack_counts(self.counts.take(self._settings.counts_max))
            if counts and self.epoch:
                with contextlib.suppress(NeuroCacheError):
                    await self._channel.send_counts(self.epoch, counts)


# -- What this node has yet to tell the others of what it holds. Both are bounded: what falls out is
# counted, and the node announces everything anew when it can.


class PendingChanges:
    """Announcements and withdrawals to be sent."""

    def __init__(self, *, count_max: int = PENDING_MAX) -> None:
        self._count_max = count_max
        self._records: dict[bytes, bytes | None] = {}
        self.dropped = 0
        self.lost_some = False
        """Some were dropped since `take_loss` was last asked."""

    def __len__(self) -> int:
        return len(self._records)

    def announce(self, holding: Holding) -> None:
        """The key is held."""
        record = HOLDING.pack(
            holding.key_hash,
            holding.content_hash,
            holding.size_bytes,
            min(max(holding.expires_at, 0), ACCESS_COUNT_MAX),
        )
        self._put(holding.key_hash, record)

    def withdraw(self, key_hash: bytes) -> None:
        """The key is not held any more."""
        self._put(key_hash, None)

    def take(self, count_max: int) -> dict[bytes, bytes | None]:
        """The oldest ones, by key: a record, or None for a withdrawal."""
        if len(self._records) <= count_max:
            taken, self._records = self._records, {}
            return taken
        keys = [key for key, _ in zip(self._records, range(count_max), strict=False)]
        return {key: self._records.pop(key) for key in keys}

    def put_back(self, taken: dict[bytes, bytes | None]) -> None:
        """Could not be sent. What was said of a key meanwhile is newer."""
        self._records = {**taken, **self._records}
        self._trim()

    def take_loss(self) -> bool:
        """Whether some were dropped since the last call."""
        lost, self.lost_some = self.lost_some, False
        return lost

    def _put(self, key: bytes, record: bytes | None) -> None:
        self._records.pop(key, None)
        self._records[key] = record
        self._trim()

    def _trim(self) -> None:
        while len(self._records) > self._count_max:
            del self._records[next(iter(self._records))]
            self.dropped += 1
            self.lost_some = True


class AccessCounts:
    """Accesses since they were last taken, of as many keys as fit."""

    def __init__(self, *, count_max: int = COUNTED_KEYS_MAX) -> None:
        self._count_max = count_max
        self._counts: dict[bytes, int] = {}

    def add(self, key_hash: bytes, count: int) -> None:
        """Counts; keys beyond the bound are left out until the next `take`."""
        known = self._counts.get(key_hash)
        if known is not None:
            self._counts[key_hash] = known + count
        elif len(self._counts) < self._count_max:
            self._counts[key_hash] = count

    def take(self, count_max: int) -> list[tuple[bytes, int]]:
        """The keys with the most accesses; all are forgotten."""
        counts, self._counts = self._counts, {}
        return heapq.nlargest(count_max, counts.items(), key=lambda item: item[1])


def pack_counts(counts: Iterable[tuple[bytes, int]]) -> bytes:
    """Records of key and count."""
    return b"".join(COUNTED.pack(key, min(count, ACCESS_COUNT_MAX)) for key, count in counts)


# -- How often a node speaks to the group, and how long it waits.


@dataclass(frozen=True, slots=True)
class PlaneSettings:
    """Times in seconds, counts a message."""

    lease_ttl_ms: int = 10_000
    """How long a node that is gone is still asked for objects: each such question costs a peer
    timeout. Shorter leases cost more entries in the log while nothing happens."""
    gather_s: float = 0.05
    """What comes in this time goes out as one proposal; objects are known elsewhere after about
    twice of it."""
    changes_max: int = 4_096
    """A quarter of a megabyte, applied in about a millisecond."""
    counts_s: float = 10.0
    counts_max: int = 1_024
    """20 KB for each node every ten seconds: who is popular changes slowly."""
    retry_s: float = 0.25
    propose_ms: int = 3_000
    purge_attempt_ms: int = 1_000
    refuse_after_s: float = 4.0
    """Twice the longest election timeout: a purge survives one change of leaders."""

    @property
    def renew_s(self) -> float:
        """Three attempts before a lease runs out."""
        return self.lease_ttl_ms / 3_000
