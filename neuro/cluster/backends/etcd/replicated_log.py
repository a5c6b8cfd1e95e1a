"""`ReplicatedLog` backend on etcd: each command is a key, ordered by its etcd revision.

Each node watches the keys and applies them to its own state machine; etcd does not interpret them.
When a lease expires its key is deleted, which all nodes see at the same point in the order.

A command's result is known when the watch delivers it. If neither it nor another change arrives in
time, the watch is restarted. An idle node writes nothing: it extends its etcd lease,
and reads the `tail` key to verify that its watch has missed no command.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import secrets
from contextlib import aclosing
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from neuro.cluster.backends.callback_list import Signal
from neuro.cluster.backends.etcd.client import DENIED, EtcdCompacted, EtcdRejected, Item
from neuro.cluster.backends.etcd.key_layout import Head, KeyLayout, end_of
from neuro.cluster.backends.etcd.snapshots import has_lease, is_unchanged, load_state, put
from neuro.cluster.backends.replicated_log import (
    NO_IDENTITY,
    LeaseLost,
    LogUnavailable,
    unwrap_result,
)
from neuro.cluster.metadata import MetadataStateMachine, Op, make_command
from neuro.cluster.metadata.member_reports import MemberRecords
from neuro.errors import NeuroCacheError
from neuro.kvstore.replica.feature_versions import (
    FIRST_VERSION,
    MembersTooOld,
    get_required_version,
)
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from neuro.util.backoff import Backoff
from neuro.util.service import Service, run_tasks
from neuro.util.tasks import run_in_slices

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence

    from neuro.cluster.backends.etcd.client import EtcdClient, Page
    from neuro.kvstore.state_machine import CommandResult

_log = logging.getLogger("neuro.cluster")

RETRY_S: Final = 0.25
RETRY_S_MAX: Final = 4.0
TIMEOUT_FACTOR_MAX: Final = 8
"""Limit for the growth of the timeout of registrations and announcements."""
ALARM_INTERVAL_S: Final = 9.0
"""Interval at which a node checks whether etcd would accept a write."""
KEY_COST_BYTES: Final = 256
"""Approximate storage overhead of one key in etcd, excluding its value."""
_MS_PER_S: Final = 1_000


class EtcdLog(Service):
    """One node's replica of the command log stored in etcd; implements `ReplicatedLog`."""

    def __init__(self, client: EtcdClient, cluster: str, node: int, *, lease_ttl_ms: int) -> None:
        """Create the log without connecting."""
        self._client = client
        self._lease_ttl_s = math.ceil(lease_ttl_ms / _MS_PER_S)
        self.layout = KeyLayout(cluster)
        self.node = node
        self.machine = MetadataStateMachine()
        self.identity = NO_IDENTITY
        self.head: tuple[Head, int] | None = None
        """The last seen head record and its revision, or None before the first load."""
        self.revision = 0
        """The etcd revision up to which all changes have been applied."""
        self.server_revision = 0
        """The newest known revision of etcd, which includes keys that are not watched."""
        self.log_bytes = 0
        """Approximate size in etcd of the commands since the last snapshot."""
        self.restore_count = 0
        self.last_error = "not connected to etcd yet"
        """Why the watch is not working, or empty while it is."""
        self.write_error = ""
        """Why etcd rejected the last lease request, for example over its quota; else empty."""
        self._records = MemberRecords()
        self._is_loaded = False  # Also False while the state must be reloaded.
        self._lease = 0
        self._leased_keys: set[bytes] = set()
        self._tail = b""  # The key of the last applied command.
        self._alarm_due_s = 0.0
        self._has_rejected_write = False
        self._has_events = asyncio.Event()
        self._is_complete = True
        self._done: set[bytes] = set()  # Keys applied at the newest revision.
        self._command_count = 0
        self._timeout_factor = 1
        self._writer = b"%d-%s" % (node, secrets.token_hex(4).encode())
        self._waiting: dict[bytes, asyncio.Future[CommandResult]] = {}
        self._on_applied: Signal[[]] = Signal()
        self._is_current = asyncio.Event()
        self._head_moved = asyncio.Event()
        self._watch_backoff = Backoff(RETRY_S, RETRY_S_MAX)
        self._watch_timeout: asyncio.Timeout | None = None

    async def _lifespan(self) -> AsyncIterator[None]:
        """Watch etcd, retrying until it is reachable. A lease without a LEAVE is left to expire."""
        async with run_tasks(self._follow):
            yield
        self._client.close()

    @property
    def is_maintainer(self) -> bool:
        """Whether this node runs snapshots and compaction, as the one with the oldest lease."""
        return self._is_following and self.machine.registry.oldest == self.node

    @property
    def _is_following(self) -> bool:
        return self._is_loaded and not self.last_error

    # ------------------------------------------------------------- ReplicatedLog

    @property
    def cache_nodes(self) -> Collection[int]:
        """IDs of the nodes that have ever registered, except those that have left."""
        known = {*self.machine.registry.nodes, *self._records.read(self.machine.system)}
        return known - self._records.list_forgotten(self.machine)

    @property
    def left_nodes(self) -> Collection[int]:
        """IDs of the nodes that have left at their shutdown."""
        return self._records.list_left(self.machine)

    @property
    def has_peers(self) -> bool:
        """Always True, because other nodes can join through etcd at any time."""
        return True

    async def wait_removal(self) -> None:
        """Wait forever, because the etcd backend does not record removals."""
        await asyncio.Event().wait()

    async def wait_for_peers(self) -> None:
        """Return immediately; see `has_peers`."""

    async def wait_current(self) -> None:
        """Wait until the cluster state has been loaded from etcd once."""
        await self._is_current.wait()

    async def compact_history(self) -> None:
        """Do nothing: the history is in etcd, where `EtcdMaintenance` compacts it."""

    def watch(self, listener: Callable[[], None]) -> Callable[[], None]:
        """Call `listener` after commands are applied or restored; return an unsubscriber."""
        return self._on_applied.watch(listener)

    async def propose(
        self, op: Op, epoch: int, body: bytes = b"", *, timeout_ms: int
    ) -> dict[str, Any]:
        """Commit a command and return its result. Lease commands map to etcd leases."""
        timeout_s = timeout_ms / _MS_PER_S
        if op not in (Op.JOIN, Op.CHANGES):
            return await self._propose(op, epoch, body, timeout_s)
        # These are repeated until they succeed, and no client waits for them. With a fixed timeout,
        # a slow etcd would commit every attempt, and none would be confirmed.
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        try:
            result = await self._propose(op, epoch, body, timeout_s * self._timeout_factor)
        except OutcomeUnknown:
            self._timeout_factor = min(2 * self._timeout_factor, TIMEOUT_FACTOR_MAX)
            raise
        if loop.time() - began_s < timeout_s:
            self._timeout_factor = 1
        return result

    async def _propose(self, op: Op, epoch: int, body: bytes, timeout_s: float) -> dict[str, Any]:
        is_begun = False
        try:
            async with asyncio.timeout(timeout_s):
                if not self._client.is_healthy:
                    # Probe with a read first, to avoid a write with an unknown outcome.
                    await self._client.read(self.layout.head)
                is_begun = True
                if op is Op.LEAVE:
                    await self._client.revoke_lease(self._lease)
                    return {}
                if op is Op.JOIN:
                    with self._record_write_error():
                        return await self._join(body, timeout_s)
                return await self._append(op, epoch, body, timeout_s)
        except EtcdRejected:
            self._has_rejected_write = True
            raise
        except TimeoutError as error:
            self._client.is_healthy = False
            kind = OutcomeUnknown if is_begun else LogUnavailable
            raise kind("the request to etcd timed out") from error

    async def renew(self, *, timeout_ms: int) -> None:
        """Extend this node's etcd lease, and wait until the watch has delivered every change."""
        revision = self.revision
        try:
            async with asyncio.timeout(timeout_ms / _MS_PER_S):
                with self._record_write_error():
                    if not await self._client.renew_lease(self._lease):
                        raise LeaseLost("this node's lease has expired")
                    await self._wait_for_tail()
                    await self._check_writable()
        except TimeoutError as error:
            self._client.is_healthy = False
            self._restart_silent_watch(revision)
            raise LogUnavailable("the request to etcd timed out") from error

    def is_member(self, node: int) -> bool:
        """Whether a node holds a lease, which proves that it has access to etcd."""
        return node in self.machine.registry.leases

    @contextlib.contextmanager
    def _record_write_error(self) -> Iterator[None]:
        try:
            yield
        except EtcdRejected as error:
            if error.message != self.write_error:
                _log.warning("etcd rejects writes", extra={"reason": error.message})
            self.write_error = error.message
            raise
        self.write_error = ""

    async def _join(self, body: bytes, timeout_s: float) -> dict[str, Any]:
        if self._lease:
            with contextlib.suppress(EtcdRejected):  # The lease has already expired.
                await self._client.revoke_lease(self._lease)
        self._lease = await self._client.grant_lease(self._lease_ttl_s)
        own = put(self.layout.node(self.node), b"", self._lease)
        # Attach the command to the lease, so that a later replay finds only live nodes.
        return await self._append(Op.JOIN, 0, body, timeout_s, lease=self._lease, others=[own])

    async def _wait_for_tail(self) -> None:
        """Wait until the newest command and all ends of leases have been applied."""
        layout = self.layout
        is_own = has_lease(layout.node(self.node), self._lease)
        nodes = layout.nodes, end_of(layout.nodes)
        found = await self._client.read_and_count([is_own], layout.tail, nodes)
        if found is None:
            _log.warning(
                "duplicate node id",
                extra={"member": self.node, "fix": "give each node its own `--id`"},
            )
            raise LeaseLost(f"another node uses the same node ID ({self.node})")
        page, lease_count = found
        self.server_revision = page.revision
        while not self._has_caught_up(page, lease_count):
            self._has_events.clear()
            await self._has_events.wait()
        self._watch_backoff.reset()
        self._restart_watch_in(self._lease_ttl_s)

    def _has_caught_up(self, tail: Page, lease_count: int) -> bool:
        """Whether the replica has reached a read of the `tail` key and of the number of leases."""
        if not self._is_following:
            return False
        if self.revision > tail.revision:
            return True
        return self._tail == _get_value(tail) and len(self._leased_keys) == lease_count

    async def _check_writable(self) -> None:
        """Try a write if there is a sign that etcd would reject it."""
        is_suspect = self._has_rejected_write or bool(self.write_error)
        now_s = asyncio.get_running_loop().time()
        if not is_suspect and now_s >= self._alarm_due_s:
            self._alarm_due_s = now_s + ALARM_INTERVAL_S
            is_suspect = await self._client.has_alarm()
        if is_suspect:
            self._has_rejected_write = False
            key = self.layout.node(self.node)
            await self._client.txn([has_lease(key, self._lease)], [put(key, b"", self._lease)])

    def _restart_silent_watch(self, revision: int) -> None:
        """Move the watch to another member, unless it has delivered a change after `revision`.

        Restarting a watch that is only slow would add to the load of etcd.
        """
        if self.revision == revision:
            self._restart_watch_in(0)

    def _restart_watch_in(self, delay_s: float) -> None:
        if self._watch_timeout is not None:
            with contextlib.suppress(RuntimeError):  # The timeout has already ended.
                self._watch_timeout.reschedule(asyncio.get_running_loop().time() + delay_s)

    async def _append(
        self,
        op: Op,
        epoch: int,
        body: bytes,
        timeout_s: float,
        *,
        lease: int = 0,
        others: Sequence[Any] = (),
    ) -> dict[str, Any]:
        command = make_command(op, self.node, epoch, body)
        if get_required_version(command) > FIRST_VERSION:
            raise MembersTooOld(
                "this command requires a newer cluster version, and clusters on etcd do not "
                "negotiate versions"
            )
        while self.head is not None:
            head, revision = self.head
            moved = self._head_moved
            self._command_count += 1
            start = self.layout.log_of(head.generation)
            key = b"%b%b/%d" % (start, self._writer, self._command_count)
            compare = [is_unchanged(self.layout.head, revision)]
            if epoch:
                compare.append(has_lease(self.layout.node(self.node), self._lease))
            writes = put(key, command, lease), put(self.layout.tail, key), *others
            outcome = await self._write(key, compare, writes, timeout_s)
            if outcome is not None:
                return unwrap_result(op, outcome)
            page = await self._client.read(self.layout.head)
            if page.items and page.items[0].mod_revision == revision:
                raise LeaseLost("this node's lease has expired")
            await moved.wait()  # A new snapshot moved the head; wait for the watch to report it.
        raise LogUnavailable(
            f"the cluster state has not been loaded from etcd yet: {self.last_error}"
        )

    async def _write(
        self, key: bytes, compare: Sequence[Any], writes: Sequence[Any], timeout_s: float
    ) -> CommandResult | None:
        """Write, and wait until the watch delivers `key`. Return None if a comparison failed."""
        result: asyncio.Future[CommandResult] = asyncio.get_running_loop().create_future()
        self._waiting[key] = result
        revision = self.revision
        try:
            is_written, _ = await self._client.txn(compare, writes, timeout_s=timeout_s)
            if not is_written:
                return None
            return await result
        finally:
            del self._waiting[key]
            if result.cancelled():
                # The write was committed but not delivered.
                self._restart_silent_watch(revision)

    # ------------------------------------------------------------- replica

    async def _follow(self) -> None:
        while True:
            try:
                if not self._is_loaded:
                    await self._load()
                await self._listen()
            except EtcdCompacted as error:
                _log.info("reloading cluster state from etcd", extra={"reason": error.message})
                self._is_loaded = False
            except TimeoutError:
                self._record_error("the etcd watch timed out")
            except LogUnavailable as error:
                self._record_error(error.message)
                await self._client.discard_blocked_token()
            except NeuroCacheError as error:
                reason = error.message
                if isinstance(error, EtcdRejected) and error.status == DENIED:
                    prefix = self.layout.prefix.decode()
                    reason += f"; the user needs `readwrite` on the prefix `{prefix}`"
                self._record_error(reason)
            except (KeyError, ValueError, TypeError) as error:
                self._record_error(f"the data in etcd is not in NeuroCache's format: {error!r}")
                self._is_loaded = False
            await self._watch_backoff.wait()

    def _record_error(self, last_error: str) -> None:
        if last_error != self.last_error:
            _log.warning("etcd watch failed", extra={"reason": last_error})
        self.last_error = last_error

    async def _listen(self) -> None:
        """Apply watch events until the watch ends."""
        layout = self.layout
        # A restored etcd reuses its revisions for other commands.
        tail = await self._client.read(layout.tail, revision=self.revision)
        if _get_value(tail) != self._tail:
            raise EtcdCompacted("etcd has another history: it was restored from a backup")
        # A watch that broke in the middle of a revision must repeat that revision.
        start = self.revision + 1 if self._is_complete else self.revision
        watch = self._client.watch(layout.head, layout.watched_end, start)
        async with asyncio.timeout(self._lease_ttl_s) as self._watch_timeout, aclosing(watch):
            async for events in watch:
                self._restart_watch_in(self._lease_ttl_s)
                if self.last_error:
                    _log.info("etcd watch established", extra={"revision": start})
                    self.last_error = ""
                for item in events.items:
                    self._apply_event(item)
                self._is_complete = events.is_complete
                self._has_events.set()
                if events.items:
                    self._on_applied()

    def _apply_event(self, item: Item) -> None:
        if item.mod_revision != self.revision:
            self.revision = item.mod_revision
            self._done.clear()
        elif item.key in self._done:
            return  # The watch repeats a revision that it had delivered in part.
        self._done.add(item.key)
        if item.key == self.layout.head:
            head = Head.from_bytes(item.value) if not item.is_deleted else None
            if head is None or self.head is None or head.identity != self.head[0].identity:
                raise EtcdCompacted("the cluster was bootstrapped again")
            self._set_head(head, item.mod_revision)
        elif item.key.startswith(self.layout.nodes):
            if item.is_deleted:
                self._leased_keys.discard(item.key)
                _end_lease(self.machine, self.layout.node_of(item.key), item.mod_revision)
            else:
                self._leased_keys.add(item.key)
        elif not item.is_deleted:
            self._tail = item.key
            self._apply_command(self.machine, item)

    def _set_head(self, head: Head, revision: int, log_bytes: int = 0) -> None:
        self.head = head, revision
        self.log_bytes = log_bytes
        self._head_moved.set()
        self._head_moved = asyncio.Event()

    def _apply_command(self, machine: MetadataStateMachine, item: Item) -> None:
        self.log_bytes += len(item.value) + KEY_COST_BYTES
        self._settle(item.key, machine.apply(item.mod_revision, 0, item.value))

    def _settle(self, key: bytes, outcome: CommandResult) -> None:
        waiting = self._waiting.get(key)
        if waiting is not None and not waiting.done():
            waiting.set_result(outcome)

    async def _load(self) -> None:
        """Load the snapshot and the commands after it, all read at one revision."""
        client = self._client
        layout = self.layout
        await client.check_version()
        page = await self._read_or_create_head()
        revision = page.revision
        head = Head.from_bytes(page.items[0].value)
        machine = await load_state(client, layout, head, revision)
        nodes = await client.read(layout.nodes, end_of(layout.nodes), revision=revision)
        log = await client.read(layout.log, end_of(layout.log), revision=revision)
        live = {layout.node_of(item.key) for item in nodes.items}
        await self._replay(machine, head, log, live, revision)
        self._tail = _get_value(await client.read(layout.tail, revision=revision))
        self._leased_keys = {item.key for item in nodes.items}
        # Update together, because a snapshot needs a consistent head, state and revision.
        self.machine = machine
        self.revision = revision
        self._is_complete = True
        self._set_head(head, page.items[0].mod_revision, self.log_bytes)
        self._is_loaded = True
        self.server_revision = revision
        self.identity = bytes.fromhex(head.identity)
        self.restore_count += 1
        self._is_current.set()
        self._on_applied()

    async def _read_or_create_head(self) -> Page:
        """Read the head record. Of the nodes that find none, the first to write one wins."""
        key = self.layout.head
        page = await self._client.read(key)
        if page.items:
            return page
        first = Head(secrets.token_hex(len(NO_IDENTITY)))
        await self._client.txn([is_unchanged(key, 0)], [put(key, first.to_bytes())])
        return await self._client.read(key)

    async def _replay(
        self, machine: MetadataStateMachine, head: Head, log: Page, live: set[int], revision: int
    ) -> None:
        """Apply the commands after a snapshot, and end the leases of all nodes except `live`."""
        # Apply lease expiries first. They are not logged, and later nodes need their slots.
        for record in machine.registry.live():
            if record.node not in live:
                _end_lease(machine, record.node, revision)
        self.log_bytes = 0
        items = sorted(log.items, key=lambda item: item.mod_revision)
        newer = (item for item in items if item.mod_revision > head.revision)
        await run_in_slices(map(partial(self._apply_command, machine), newer))
        # A node that crashed, returned and left has a JOIN under a lease that has not expired yet.
        for node in machine.registry.leases.keys() - live:
            _end_lease(machine, node, revision)


def _get_value(page: Page) -> bytes:
    return page.items[0].value if page.items else b""


def _end_lease(machine: MetadataStateMachine, node: int, revision: int) -> None:
    record = machine.registry.leases.get(node)
    if record is not None:
        machine.apply(revision, 0, make_command(Op.LEAVE, node, record.epoch))
