"""Registration of this node in the cluster: its lease and its object announcements.

Background tasks renew the lease and send pending announcements in batches through a `Channel`. For
each key, the latest announcement wins.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import logging
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING, Final, Protocol

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.replicated_log import LeaseLost
from neuro.cluster.metadata.commands import COUNTED, DIRECTORY_ENTRY
from neuro.errors import NeuroCacheError
from neuro.util.backoff import Backoff
from neuro.util.bounded_table import BoundedTable
from neuro.util.clock import read_boot_time_s
from neuro.util.deadlines import scale_deadline
from neuro.util.service import Service, run_tasks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Coroutine, Iterable

    from neuro.cluster.metadata.control_plane_interfaces import Announcement

_log = logging.getLogger("neuro.cluster")

_LEAVE_TIMEOUT_S = scale_deadline(0.5)
PENDING_MAX: Final = 131_072
"""Maximum queued announcements: about 20 MB, or 1 to 2 minutes of fills without a quorum."""
COUNTED_KEYS_MAX: Final = 8_192
ACCESS_COUNT_MAX: Final = 2**32 - 1


class Channel(Protocol):
    """Interface for sending a node's updates to the cluster. Calls may raise `NeuroCacheError`."""

    async def join(self) -> int:
        """Register the node with a new lease, and return the lease's ID (its epoch).

        The node starts with no objects in the cluster's object directory.
        """
        ...

    async def renew(self, epoch: int) -> None:
        """Extend the node's lease, and wait for all commands committed so far.

        Raises:
            LeaseLost: The lease has expired.
        """
        ...

    async def leave(self, epoch: int) -> None:
        """End the node's lease, which withdraws all its announcements."""
        ...

    async def send_changes(self, epoch: int, changes: dict[bytes, bytes | None]) -> int:
        """Send announcements, and return how many were rejected because the directory is full.

        Args:
            changes: Packed record for each key hash, or None to withdraw the key.

        Raises:
            LeaseLost: The lease has expired.
        """
        ...

    async def send_counts(self, epoch: int, counts: bytes) -> None:
        """Send the node's per-object request counts, encoded by `pack_counts`.

        They are not resent after a failure.
        """
        ...


class NodeRegistration(Service):
    """Keeps one node's lease alive and sends its object announcements to the cluster."""

    def __init__(
        self,
        channel: Channel,
        settings: ControlPlaneSettings,
        wait_for_peers: Callable[[], Coroutine[None, None, None]],
    ) -> None:
        """The node registers only after `wait_for_peers` has returned."""
        self._wait_for_peers = wait_for_peers
        self._channel = channel
        self._settings = settings
        self.pending = PendingChanges()
        self.counts = AccessCounts()
        self.epoch = 0
        """Epoch of the current lease, or 0 if there is none."""
        self.renewed_at_s = 0.0
        """Event loop time at which the last successful lease request was sent."""
        self.renewed_at_boot_s = 0.0
        """`renewed_at_s` by `read_boot_time_s`, which also counts a suspend of the host."""
        self.batches_sent = 0
        self.changes_sent = 0
        self.changes_rejected = 0
        self.on_epoch: Signal[[int]] = Signal()
        self._has_pending = asyncio.Event()
        self._has_lease = asyncio.Event()
        self._is_due = asyncio.Event()

    async def _lifespan(self) -> AsyncIterator[None]:
        """On exit, try to end the lease, so that peers stop using this node."""
        async with run_tasks(self._run):
            yield
        epoch = self.epoch
        self.epoch = 0
        if epoch:
            with contextlib.suppress(NeuroCacheError, TimeoutError):
                async with asyncio.timeout(_LEAVE_TIMEOUT_S):
                    await self._channel.leave(epoch)

    async def _run(self) -> None:
        await self._wait_for_peers()
        async with run_tasks(self._renew_lease, self._send_changes, self._send_counts):
            await asyncio.Event().wait()

    def announce(self, holding: Announcement) -> None:
        """Queue an announcement that this node has cached an object."""
        self.pending.announce(holding)
        self._has_pending.set()

    def withdraw(self, key_hash: bytes) -> None:
        """Queue an announcement that this node no longer has an object."""
        self.pending.withdraw(key_hash)
        self._has_pending.set()

    def lose_lease(self, epoch: int) -> None:
        """Treat the lease of `epoch` as expired and register again immediately."""
        if epoch and epoch == self.epoch:
            self.epoch = 0
            self._has_lease.clear()
            self._is_due.set()

    async def wait_for_lease(self) -> bool:
        """Register without further delay, and return whether one attempt has been enough."""
        self._is_due.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._settings.propose_ms / 1_000):
                await self._has_lease.wait()
        return self._has_lease.is_set()

    # ------------------------------------------------------------- tasks

    async def _renew_lease(self) -> None:
        backoff = self._settings.make_backoff()
        while True:
            self._is_due.clear()
            epoch = self.epoch
            sent_s = asyncio.get_running_loop().time()
            sent_boot_s = read_boot_time_s()
            try:
                if epoch:
                    await self._channel.renew(epoch)
                else:
                    self.epoch = await self._channel.join()
                    self._has_lease.set()
                    self.on_epoch(self.epoch)
                self.renewed_at_s = sent_s
                self.renewed_at_boot_s = sent_boot_s
                backoff.reset()
                # The lease counts from the request, however long the response took.
                pause_s = sent_s + self._settings.renew_s - asyncio.get_running_loop().time()
            except LeaseLost:
                self.lose_lease(epoch)
                continue
            except NeuroCacheError as error:
                _log.debug("lease renewal failed", extra={"reason": error.message})
                pause_s = backoff.record_failure()
            if self.epoch and self.pending.pop_overflow():
                # The queue overflowed. A new lease makes the cache announce everything again.
                self.lose_lease(self.epoch)
                continue
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._is_due.wait()

    async def _send_changes(self) -> None:
        settings = self._settings
        backoff = settings.make_backoff()
        while True:
            await self._has_pending.wait()
            await self._has_lease.wait()
            if len(self.pending) < settings.changes_max:
                await asyncio.sleep(settings.gather_s)
            epoch = self.epoch
            if not epoch:
                continue
            changes = self.pending.pop(settings.changes_max)
            if not len(self.pending):
                self._has_pending.clear()
            try:
                self.changes_rejected += await self._channel.send_changes(epoch, changes)
            except NeuroCacheError as error:
                self.pending.requeue(changes)
                self._has_pending.set()
                if isinstance(error, LeaseLost):
                    self.lose_lease(epoch)
                else:
                    _log.debug("object announcements deferred", extra={"reason": error.message})
                    await backoff.wait()
                continue
            backoff.reset()
            self.batches_sent += 1
            self.changes_sent += len(changes)

    async def _send_counts(self) -> None:
        while True:
            await asyncio.sleep(self._settings.counts_s)
            counts = pack_counts(self.counts.pop_top(self._settings.counts_max))
            if counts and self.epoch:
                with contextlib.suppress(NeuroCacheError):
                    await self._channel.send_counts(self.epoch, counts)


# -- Bounded queues of unsent announcements and access counts. After dropping announcements, the
# node announces everything again when it can.


class PendingChanges:
    """Bounded queue of unsent updates to the cluster's object directory, one per cache key.

    An update announces that this node has cached an object, or withdraws such an announcement.
    """

    def __init__(self, *, count_max: int = PENDING_MAX) -> None:
        self._records: BoundedTable[bytes, bytes | None] = BoundedTable(count_max)
        self.dropped = 0
        self.lost_some = False
        """Whether changes were dropped since the last `pop_overflow`."""

    def __len__(self) -> int:
        return len(self._records)

    def announce(self, holding: Announcement) -> None:
        """Queue an announcement of a cached object, replacing any change for its key."""
        record = DIRECTORY_ENTRY.pack(
            holding.key_hash,
            holding.content_hash,
            holding.size_bytes,
            min(max(holding.expires_at, 0), ACCESS_COUNT_MAX),
        )
        self._put(holding.key_hash, record)

    def withdraw(self, key_hash: bytes) -> None:
        """Queue a withdrawal of a key, replacing any change for it."""
        self._put(key_hash, None)

    def pop(self, count_max: int) -> dict[bytes, bytes | None]:
        """Remove and return up to `count_max` of the oldest changes; None marks a withdrawal."""
        if len(self._records) <= count_max:
            taken = dict(self._records)
            self._records.clear()
            return taken
        keys = list(islice(self._records, count_max))
        return {key: self._records.pop(key) for key in keys}

    def requeue(self, taken: dict[bytes, bytes | None]) -> None:
        """Requeue changes that could not be sent. Newer changes for the same keys win."""
        newer = self.pop(len(self))
        for key, record in (taken | newer).items():
            self._put(key, record)

    def pop_overflow(self) -> bool:
        """Return whether changes were dropped since the last call, and reset the flag."""
        lost_some = self.lost_some
        self.lost_some = False
        return lost_some

    def _put(self, key: bytes, record: bytes | None) -> None:
        if self._records.put(key, record) is not None:
            self.dropped += 1
            self.lost_some = True


class AccessCounts:
    """Per-key access counters for one reporting interval, with a bounded number of keys."""

    def __init__(self, *, count_max: int = COUNTED_KEYS_MAX) -> None:
        self._count_max = count_max
        self._counts: dict[bytes, int] = {}

    def add(self, key_hash: bytes, count: int) -> None:
        """Add to a key's counter. New keys are ignored while the table is full."""
        known = self._counts.get(key_hash)
        if known is not None:
            self._counts[key_hash] = known + count
        elif len(self._counts) < self._count_max:
            self._counts[key_hash] = count

    def pop_top(self, count_max: int) -> list[tuple[bytes, int]]:
        """Return the `count_max` most accessed keys with their counts, and reset all counters."""
        counts = self._counts
        self._counts = {}
        return heapq.nlargest(count_max, counts.items(), key=lambda item: item[1])


def pack_counts(counts: Iterable[tuple[bytes, int]]) -> bytes:
    """Encode (key hash, access count) pairs for the log."""
    return b"".join(COUNTED.pack(key, min(count, ACCESS_COUNT_MAX)) for key, count in counts)


# -- Intervals, batch sizes and timeouts.


@dataclass(frozen=True, slots=True)
class ControlPlaneSettings:
    """Intervals, batch sizes and timeouts of a node's control plane."""

    lease_ttl_ms: int = scale_deadline(10_000)
    """How long peers keep requesting objects from a dead node, at the cost of one peer timeout
    each.
    """
    gather_s: float = 0.05
    """Batching delay for announcements. Peers learn of an object after about twice this time."""
    changes_max: int = 4_096
    """Announcements per proposal: 256 KiB, applied in about 1 ms."""
    counts_s: float = 10.0
    counts_max: int = 1_024
    """Access counts per report: 20 KB per node every 10 s, since popularity changes slowly."""
    retry_s: float = 0.25
    """Longest pause after a first failure."""
    propose_ms: int = scale_deadline(3_000)
    purge_attempt_ms: int = scale_deadline(1_000)
    purge_timeout_s: float = scale_deadline(4.0)
    """Retry period of a purge or an object write: twice the longest election timeout."""
    purge_lag_max_ms: int = 0
    """`cluster.purge_lag_max`. Lease renewals measure the lag, so a short limit needs more."""

    @property
    def renew_s(self) -> float:
        """Lease renewal interval, which allows three attempts before the lease expires."""
        limit_ms = self.lease_ttl_ms
        if self.purge_lag_max_ms:
            limit_ms = min(limit_ms, self.purge_lag_max_ms)
        return limit_ms / 3_000

    def make_backoff(self) -> Backoff:
        """Return a backoff that grows until a failing node sends about as much as an idle one."""
        return Backoff(self.retry_s, self.renew_s)
