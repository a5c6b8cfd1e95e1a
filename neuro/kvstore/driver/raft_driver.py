"""The Raft driver: implements `Replica` and performs the core's effects.

Its "pump" processes each Ready in the order documented in `neuro.raft`. Everything runs on one
event loop and never waits for the disk.

A failure that leaves the disk or the state uncertain stops the member until the process restarts.
All pending requests then fail, and `ended` resolves with the reason.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from neuro.errors import NeuroCacheError
from neuro.kvstore.driver.applier import Applier
from neuro.kvstore.driver.apply_waiters import Conditions, Waiters
from neuro.kvstore.driver.cluster_version import ClusterVersion
from neuro.kvstore.driver.deadline_timer import DeadlineTimer
from neuro.kvstore.driver.disk_loss_guard import VoteGate
from neuro.kvstore.driver.membership_changes import change_members, transfer_leadership
from neuro.kvstore.driver.message_router import MessageRouter
from neuro.kvstore.driver.pending_requests import Intake, PendingRequests
from neuro.kvstore.driver.periodic_health_checks import Housekeeper
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.driver.snapshotter import Snapshotter
from neuro.kvstore.driver.status_reporter import (
    describe_member,
    describe_snapshot,
    log_outdated_directory,
)
from neuro.kvstore.log.filesystem_interface import Disk
from neuro.kvstore.log.snapshots import StoredSnapshot
from neuro.kvstore.log.storage import BootstrapOptions, InitialState, Storage
from neuro.kvstore.log.wal import SEGMENT_BYTES
from neuro.kvstore.log.wal_writer import WalWriter
from neuro.kvstore.replica.interfaces import (
    REPLICA_TIMEOUT_MS,
    Alarm,
    AlarmKind,
    Applied,
    LeaderHint,
    NoSpace,
    OutcomeUnknown,
    ReplicaError,
    ReplicaListener,
    ReplicaStatus,
    ReplicaStopped,
    SnapshotInfo,
    StateCorrupt,
    StateMachine,
    Waiter,
)
from neuro.kvstore.replica.system_state import must_reject_writes
from neuro.kvstore.replica.transport_interfaces import MemberTransport, SnapshotOffer, list_peers
from neuro.raft import (
    NO_NODE,
    Change,
    Configuration,
    Leadership,
    LogIndex,
    LogStore,
    Node,
    NodeId,
    Options,
    PayloadTooLarge,
    RaftError,
    Ready,
    Role,
    SnapshotMeta,
    Term,
)
from neuro.util.clock import Clock, SystemClock
from neuro.util.deadlines import get_deadline_scale
from neuro.util.service import Service
from neuro.util.tasks import Changes

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

COMMIT_DELAY_MS = 10
"""Delay before a leader sends a commit index on its own. Longer than a write, so that under load
appends carry it, but too short to be noticed by a watch on a follower.
"""
HEARTBEAT_MS = 250
"""Heartbeats are most of the cost of an idle cluster. The transports retransmit lost messages, and
the election timeout alone determines how soon a failure is detected.
"""
OPTIONS = Options(heartbeat_ms=HEARTBEAT_MS, commit_delay_ms=COMMIT_DELAY_MS).scale_timeouts(
    get_deadline_scale()
)
"""The Raft options of a node."""
FIRST_ELECTION_RETRY_MS_MAX = 100
"""Keeps a long election timeout from delaying the start of a new cluster."""
SOLE_MEMBER_TICK_MS = 1_000
"""A leader without peers sends no heartbeats, so its timer shares the wake-ups of other tasks."""


class Driver[ResultT](Service):
    """A Raft member, created by `open`. `Replica` documents the client methods."""

    def __init__(
        self,
        storage: Storage,
        opened: InitialState,
        bootstrap: BootstrapOptions,
        machine: StateMachine[ResultT],
        transport: MemberTransport,
        *,
        options: Options,
        settings: DriverSettings,
        seeds: Mapping[NodeId, str],
        clock: Clock,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.storage = storage
        self.transport = transport
        self.options = options
        self.settings = settings
        self.clock = clock
        self.applier = Applier(machine, settings.version)
        self.version = ClusterVersion(self)
        self.waiters: Waiters[ResultT] = Waiters()
        self.vote_gate = VoteGate(storage.identity, bootstrap.initial_members)
        self.listeners: tuple[ReplicaListener, ...] = ()
        self.member_changes = Changes()  # The configuration, the leader or the members' keys.
        self.leader_change_count = self.restore_count = 0
        self.client_port = 0  # 0 until the client API is listening.
        self.read_regions: Callable[[], Mapping[NodeId, str]] = dict  # For choosing voters.
        self.ended: asyncio.Future[str] = self.loop.create_future()
        self.is_over = False
        """Whether the member has stopped."""
        self.failure: BaseException | None = None
        """The error that ended the member."""
        self.incoming: dict[SnapshotMeta, SnapshotOffer] = {}
        self.seeds = dict(seeds)
        self._restore_latest()
        latest = storage.snapshots.latest
        self.node = Node(
            storage.identity.node,
            opened.base,
            random.Random(secrets.randbits(128)),
            self.now_ms,
            options=self.options,
            store=LogStore(opened.entries, opened.base.index, opened.base.term),
            hard_state=opened.hard_state,
            snapshot=latest.meta if latest else None,
        )
        self.node.block_campaigns(is_blocked=self.vote_gate.is_joining)
        self.writer = WalWriter(
            storage,
            self.on_durable,
            self.fail,
            self.incoming.pop,
            self.settings.space_reserve_bytes,
        )
        self.pending = PendingRequests(
            self.settings.proposals_pending_max, self.settings.proposals_pending_bytes_max
        )
        self.intake: Intake[ResultT] = Intake(self.node, self.waiters)
        self._pump_handle: asyncio.Handle | None = None
        self._timer = DeadlineTimer(self._find_deadline_ms, lambda: self.now_ms, self._on_due)
        self._configuration: Configuration | None = None
        self._is_voting_soon = False
        self.conditions = Conditions()
        self.held: list[Ready] | None = None
        """Durable Readies deferred during a snapshot restore, or None if none is running."""
        self._introduce_peers()
        self._snapshotter = Snapshotter(self)
        self.router = MessageRouter(self, self._snapshotter)
        self._housekeeper = Housekeeper(self, self._snapshotter.reclaim, self._snapshotter.repair)

    @classmethod
    async def open(
        cls,
        disk: Disk,
        bootstrap: BootstrapOptions,
        machine: StateMachine[ResultT],
        transport: MemberTransport,
        *,
        options: Options | None = None,
        settings: DriverSettings | None = None,
        seeds: Mapping[NodeId, str] | None = None,
        clock: Clock | None = None,
        segment_bytes: int = SEGMENT_BYTES,
    ) -> Driver[ResultT]:
        """Open the data directory and return its member, which the caller must then enter.

        Args:
            machine: An empty state machine, into which the state is restored.
            seeds: Addresses of peers that are not in the log yet.

        Raises:
            IdentityError, WalCorrupt, SnapshotCorrupt: The directory is unusable.
            OSError, DiskFull: The disk failed.
        """
        storage, opened = await asyncio.to_thread(Storage.open, disk, bootstrap, segment_bytes)
        try:
            return cls(
                storage,
                opened,
                bootstrap,
                machine,
                transport,
                options=options or OPTIONS,
                settings=settings or DriverSettings(),
                seeds=seeds or {},
                clock=clock or SystemClock(),
            )
        except BaseException:
            storage.close()
            raise

    async def _lifespan(self) -> AsyncIterator[None]:
        """Run the member. On exit, pending commands fail with `OutcomeUnknown`.

        Raises:
            OSError: The Raft address cannot be bound.
        """
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self.storage.close)
            await stack.enter_async_context(self._snapshotter)
            stack.push_async_callback(self.writer.close)
            await stack.enter_async_context(self.transport.serve(self.router))
            await stack.enter_async_context(self._housekeeper)
            self._begin()
            yield
            self.fail(ReplicaStopped("closed"))

    @property
    def now_ms(self) -> int:
        """Current monotonic time in milliseconds."""
        return self.clock.monotonic_ms()

    @property
    def is_corrupt(self) -> bool:
        """Whether comparing state hashes with the other members marked this one as corrupt."""
        return self.applier.control.is_corrupt(self.node.id)

    def _begin(self) -> None:
        """Start the pump. A sole voter or a bootstrapping member campaigns immediately."""
        configuration = self.node.configuration
        is_sole_voter = configuration.voters == (self.node.id,) and not configuration.is_joint
        if is_sole_voter or (self.vote_gate.is_voteless and configuration.is_voter(self.node.id)):
            self.node.campaign(self.now_ms)
        self.wake()

    def wake(self) -> None:
        """Schedule processing of the Raft core's pending work on the event loop."""
        if self._pump_handle is None and not self.is_over:
            self._pump_handle = self.loop.call_soon(self._run_pump)

    def run_now(self) -> None:
        """Process the Raft core's pending work now, unless that is already scheduled."""
        if self._pump_handle is None:
            self._run_pump()

    def address_of(self, node: NodeId) -> str:
        """Return a node's address from the configuration or the seeds, or "" if unknown."""
        known = dict(self.node.configuration.addresses).get(node) or self.seeds.get(node, "")
        return self.applier.control.resolve_address(node, known)

    def fail(self, error: BaseException) -> None:
        """Stop the member because of `error`, and fail all pending requests."""
        if self.is_over:
            return
        self.is_over, self.failure = True, error
        reason = f"{type(error).__name__}: {error}"
        self.ended.set_result(reason)
        stopped = ReplicaStopped(f"the Raft member has stopped ({reason})", reason=reason)
        unknown = OutcomeUnknown(f"the Raft member has stopped ({reason})")
        self.waiters.fail_all(unknown, stopped)
        self.intake.fail(stopped)
        self.pending.close()
        self.conditions.fail_all(unknown)
        self._timer.cancel()

    # -- clients

    def submit(
        self,
        payload: bytes,
        waiter: Waiter[Applied[ResultT]],
        *,
        frees_space: bool = False,
        timeout_ms: int = REPLICA_TIMEOUT_MS,
    ) -> None:
        """Queue a command for proposal; `waiter` receives its result or error."""
        self._check_serves()
        limit = self.options.entry_bytes_max
        if len(payload) > limit:
            text = f"write too large: {len(payload)} bytes, the limit is {limit}"
            raise PayloadTooLarge(text, size_bytes=len(payload), bytes_max=limit)
        self.version.admit(payload)
        if not frees_space:
            self._check_space()
        self.intake.commands.append(self.pending.enter_command(waiter, payload, timeout_ms))
        self.wake()

    async def propose(
        self, payload: bytes, *, frees_space: bool = False, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> Applied[ResultT]:
        """Commit a command and return its result once this member has applied it."""
        future: asyncio.Future[Applied[ResultT]] = self.loop.create_future()
        self.submit(payload, future, frees_space=frees_space, timeout_ms=timeout_ms)
        return await future

    def submit_read(
        self, waiter: Waiter[LogIndex], *, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> None:
        """Notify `waiter` once a read of the local state is linearizable."""
        self._check_serves()
        self.intake.readers.append(self.pending.enter_read(waiter, timeout_ms))
        self.wake()

    async def read_barrier(self, *, timeout_ms: int = REPLICA_TIMEOUT_MS) -> LogIndex:
        """Wait until a local read is linearizable, and return the applied index."""
        future: asyncio.Future[LogIndex] = self.loop.create_future()
        self.submit_read(future, timeout_ms=timeout_ms)
        return await future

    async def change_members(
        self, changes: Sequence[Change], *, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> Configuration:
        """Commit a membership change and return the resulting configuration."""
        return await change_members(self, changes, timeout_ms)

    async def transfer_leadership(
        self, target: NodeId, *, timeout_ms: int = REPLICA_TIMEOUT_MS
    ) -> None:
        """Transfer leadership to `target` and wait until it leads."""
        self.check_running()
        self._housekeeper.check_transfer_target(target)
        await transfer_leadership(self, target, timeout_ms)

    async def take_snapshot(self, *, keeps_tail: bool = True) -> SnapshotInfo:
        """Snapshot the current state and compact the log."""
        self.check_running()
        return describe_snapshot(await self._snapshotter.take_snapshot(keeps_tail=keeps_tail))

    def open_snapshot(self) -> Iterator[bytes]:
        """Return the bytes of the latest snapshot file, for a backup."""
        self._check_serves()
        latest = self.storage.snapshots.latest
        if latest is None:
            raise ReplicaError("there is no snapshot yet")
        return self.storage.snapshots.read_file(latest)

    def subscribe(self, listener: ReplicaListener) -> Callable[[], None]:
        """Register a listener for applied entries and leader changes; return an unsubscriber."""
        self.listeners = (*self.listeners, listener)

        def unsubscribe() -> None:
            self.listeners = tuple([known for known in self.listeners if known is not listener])

        return unsubscribe

    def leader_hint(self) -> LeaderHint:
        """Return the ID and address of the current leader, as far as known."""
        leader = NO_NODE if self.is_over else self.node.leader
        return LeaderHint(leader, self.address_of(leader) if leader else "")

    def alarms(self) -> tuple[Alarm, ...]:
        """Return the active alarms of all members, sorted."""
        alarms = set(self.applier.control.alarms)
        if self.lacks_space:
            alarms.add(Alarm(self.node.id, AlarmKind.NO_SPACE))
        return tuple(sorted(alarms))

    def configuration(self) -> Configuration:
        """Return the members as the log lists them."""
        return self.node.configuration

    def status(self) -> ReplicaStatus:
        """Return this member's Raft, storage and membership status."""
        return describe_member(self, self._housekeeper.free_bytes)

    @property
    def lacks_space(self) -> bool:
        """Whether this member is low on disk space."""
        return self._housekeeper.lacks_space

    def check_running(self) -> None:
        """Raise `ReplicaStopped` if the member has stopped."""
        if self.is_over:
            raise ReplicaStopped(f"the Raft member has stopped ({self.ended.result()})")

    def _check_serves(self) -> None:
        self.check_running()
        if self.is_corrupt:
            raise StateCorrupt(nodes=(self.node.id,))

    def _check_space(self) -> None:
        """Raise `NoSpace` if this member, the leader or too many voters are out of space."""
        if not self.applier.control.alarms and not self.lacks_space:
            return
        full = set(self.applier.control.nodes_without_space())
        if self.lacks_space:
            full.add(self.node.id)
        node = self.node
        if must_reject_writes(full, node.id, node.leader, node.configuration.voters):
            raise NoSpace("too few members have free disk space", nodes=tuple(sorted(full)))

    # -- the pump

    def _run_pump(self, *, is_due: bool = False) -> None:
        self._pump_handle = None
        if self.is_over:
            return
        try:
            if is_due:
                self.node.report_snapshots_sending(self.router.sending, self.now_ms)
                self.node.tick(self.now_ms)
            if not self.intake.is_empty:
                self.intake.flush(self.now_ms, is_disk_busy=self.writer.is_writing)
            while (ready := self.node.ready()) is not None:
                self._perform(ready)
            self._after_pump()
        except Exception as error:  # noqa: BLE001  (a broken invariant ends the member, loudly)
            self.fail(error)

    def _perform(self, ready: Ready) -> None:
        self.router.send(ready.messages)
        if ready.must_sync:
            # Overlap the write with the work below. The entries applied now are already durable.
            self.writer.add(ready)
        if ready.leadership is not None:
            self._on_leadership(ready.leadership)
        for proposal in ready.proposals:
            self.waiters.record_appended(proposal, self.applier.applied_index)
        if ready.committed:
            self._apply(ready)
        for read in ready.reads:
            self.waiters.record_read(read, self.node.leader)
        if ready.committed or ready.reads:
            self.waiters.serve_reads(self.applier.applied_index)
        if ready.must_sync:
            return
        if self.held is None and self.writer.try_skip_write(ready):
            # Nothing must be written before sending its messages and advancing the core.
            self.router.send(ready.messages_after_persist)
            self.node.advance(ready.number, self.now_ms)
        else:
            self.writer.add(ready)

    def _apply(self, ready: Ready) -> None:
        due = self.applier.apply_all(ready.committed, self.waiters.record_applied)
        if self.vote_gate.is_voteless:
            for entry in ready.committed:
                self.vote_gate.record_applied(entry.term, self.node.term)
        for listener in self.listeners:
            listener.on_applied(self.applier.applied_index)
        self._housekeeper.report_state_hash(due)
        if self._snapshotter.is_due():
            self._snapshotter.begin()

    def propose_control(self, payload: bytes) -> None:
        """Propose an internal log entry, such as an alarm or a state hash, for `SystemState`.

        This is best effort: callers repeat the proposal while it is still needed.
        """
        try:
            self.node.propose([payload], self.now_ms)
        except RaftError:
            return
        self.wake()

    def _on_leadership(self, leadership: Leadership) -> None:
        self.leader_change_count += bool(leadership.leader)
        self.member_changes.notify()
        if not leadership.is_leader:
            self.conditions.check()
            self.waiters.lose_leadership()
            self.conditions.lose_leadership(
                OutcomeUnknown("leadership was lost during the membership change")
            )
        for listener in self.listeners:
            listener.on_leadership(leadership.term, leadership.leader, leadership.is_leader)

    def on_durable(self, readies: list[Ready]) -> None:
        """Send the messages of Readies that are now durable, and advance the Raft core."""
        if self.is_over:
            return
        if self.held is not None:
            self.held += readies
            return
        if any(ready.snapshot is not None for ready in readies):
            # The core releases no entries after the snapshot until it is advanced.
            self.held = list(readies)
            self._snapshotter.restore(self._end_restore)
            return
        try:
            for ready in readies:
                self.router.send(ready.messages_after_persist)
            self.node.advance(readies[-1].number, self.now_ms)
        except Exception as error:  # noqa: BLE001  (see _run_pump)
            self.fail(error)
            return
        self._run_pump()

    def _end_restore(self, latest: StoredSnapshot) -> None:
        """Process the Readies that were deferred while the snapshot was restored."""
        held, self.held = self.held or [], None
        if self.is_over:
            return
        self.applier.record_restored(latest.meta.index, latest.head.control)
        self._after_restore(latest)
        self.restore_count += 1
        for listener in self.listeners:
            listener.on_restored(latest.meta.index)
        if any(r.snapshot is not None and r.snapshot.index > latest.meta.index for r in held):
            self.held = held
            self._snapshotter.restore(self._end_restore)
            return
        self.on_durable([replace(ready, snapshot=None) for ready in held])

    def _introduce_peers(self) -> None:
        configuration = self.node.configuration
        if configuration is not self._configuration:
            self._configuration = configuration
            self.member_changes.notify()
            peers = list_peers(configuration, self.seeds, self.node.id)
            self.transport.set_peers(peers, configuration.bootstrap_id)

    def _after_pump(self) -> None:
        self.conditions.check()
        self._introduce_peers()
        if self.vote_gate.is_voteless and self.vote_gate.is_decided and not self._is_voting_soon:
            self._is_voting_soon = True
            task = self.loop.create_task(self._enable_voting())
            task.add_done_callback(lambda done: done.cancelled() or done.exception())
        self._timer.reschedule()

    def suspend_voting(self) -> None:
        """Persist that the vote gate has detected an older data directory."""
        log_outdated_directory(self.node.id)
        task = self.loop.create_task(self._save_vote_floor(self.storage.suspend_votes))
        task.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def _save_vote_floor(self, save: Callable[[Term], None]) -> bool:
        floor = self.vote_gate.vote_floor
        try:
            await self.writer.run(lambda: save(floor))
        except (OSError, NeuroCacheError) as error:
            self.fail(error)
            return False
        return True

    async def _enable_voting(self) -> None:
        if not await self._save_vote_floor(self.storage.allow_votes):
            return
        self._is_voting_soon = False
        self.vote_gate.open()
        self.node.block_campaigns(is_blocked=False)
        if not self.vote_gate.vote_floor:  # The cluster is new.
            self.node.allow_first_election()
        if self.node.id == min(self.node.configuration.voters, default=0):
            self._start_first_election(self.node.term, self.options.election_timeout_ms_min)
        self.wake()

    def _start_first_election(self, term: Term, left_ms: int) -> None:
        """Campaign at once, and repeat the pre-vote, which others drop until they may vote.

        A member that already has a leader must not campaign, because that fails the writes that it
        has forwarded.
        """
        if (
            left_ms > 0
            and not self.is_over
            and (self.node.term, self.node.leader) == (term, NO_NODE)
        ):
            self.node.campaign(self.now_ms)
            self.wake()
            pause_ms = min(
                self.options.heartbeat_ms,
                self.options.election_timeout_ms_min // 10,
                FIRST_ELECTION_RETRY_MS_MAX,
            )
            self.loop.call_later(
                pause_ms / 1_000, self._start_first_election, term, left_ms - pause_ms
            )

    def _find_deadline_ms(self) -> int:
        due_ms = self.node.next_deadline_ms()
        if self.node.role is Role.LEADER and len(self.node.configuration.members()) == 1:
            return due_ms + -due_ms % SOLE_MEMBER_TICK_MS
        return due_ms

    def _on_due(self) -> None:
        self._run_pump(is_due=True)

    # -- state

    def _restore_latest(self) -> None:
        snapshots = self.storage.snapshots
        if (latest := snapshots.latest) is None:
            return
        self.applier.restore(latest.meta.index, latest.head.control, snapshots.read(latest))
        self._after_restore(latest)

    def _after_restore(self, latest: StoredSnapshot) -> None:
        """Complete the pending commands and reads that the snapshot covers."""
        self.applier.control.update_members(latest.meta.configuration)
        self.waiters.record_restored(latest.meta.index)
        self.waiters.serve_reads(latest.meta.index)
