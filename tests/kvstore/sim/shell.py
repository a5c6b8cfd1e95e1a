"""Performs the effects of one simulated member in the order that `neuro.raft` prescribes.

Handles messages, the disk queue, the state machine and snapshots. The member's life cycle is in
`process`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from neuro.kvstore.driver.disk_loss_guard import VoteGate, clear_heartbeat_round
from neuro.kvstore.log.filesystem_interface import DiskFull
from neuro.kvstore.replica.interfaces import Alarm, AlarmKind
from neuro.kvstore.replica.system_state import must_reject_writes
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.kvstore.state_machine import Ticker
from neuro.raft import (
    EMPTY_BASE,
    Entry,
    Message,
    Node,
    Options,
    Ready,
    Role,
    SnapshotMeta,
)
from neuro.raft.messages import InstallSnapshot
from tests.kvstore.sim.client_frontend import ClientFrontend
from tests.kvstore.sim.clock import Clock
from tests.kvstore.sim.disk import Batch, CompactLog, Disk, Image, SnapshotFile, TakeSnapshot
from tests.kvstore.sim.global_state import Violation
from tests.kvstore.sim.machine import Machine
from tests.kvstore.sim.rng import Rng
from tests.kvstore.sim.simulated_storage import SimulatedStorage

if TYPE_CHECKING:
    from tests.kvstore.sim.simulation import Simulation

FULL_RETRY_MS: Final = 250
"""As `neuro.kvstore.log.wal_writer` does."""
READY_COUNT_MAX: Final = 2_000
"""More Readies than this after one event indicate a livelock."""


class Shell:
    """A member without its life cycle and event handling. `node` is None while it is down."""

    def __init__(self, simulation: Simulation, node_id: int, base: SnapshotMeta) -> None:
        self.simulation = simulation
        self.world = simulation.world
        self.id = node_id
        self.options: Options = simulation.swarm.options
        self.random: Rng = self.world.random(f"process {node_id}")
        self.disk = self._make_disk(base)
        self.clock = Clock(0, 0)
        self.node: Node | None = None
        self.machine = Machine()
        self.epoch = 0
        self._alarm = Alarm(node_id, AlarmKind.NO_SPACE)
        self.is_paused = False
        self.is_wiped = False
        self.is_damaged = False
        self.gate: VoteGate
        self.lost_entry: tuple[int, int] | None = None
        """The end of the log before an older disk was restored, until the member has recovered."""
        self.crashes_at_write = False
        self._is_short = False
        self._ticker = Ticker()
        self._inbox: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        self._queue: list[Ready | TakeSnapshot | CompactLog] = []
        self._writing: list[Ready | TakeSnapshot | CompactLog] = []
        self._timer_at: int | None = None
        self._timer_deadline_ms = 0
        self._incoming: dict[SnapshotMeta, tuple[SnapshotFile, SnapshotOffer]] = {}
        self._unsynced_since: dict[int, int] = {}
        self._write_id = 0
        self.handled: Message | None = None
        self.frontend = ClientFrontend(self, simulation.monitor)

    def _make_disk(self, base: SnapshotMeta = EMPTY_BASE) -> Disk:
        """Create an empty disk, or that of an initial member."""
        bootstrap: SnapshotFile | None = None
        if base is not EMPTY_BASE:
            bootstrap = SnapshotFile(base, Machine().to_bytes())
        sim_storage = SimulatedStorage(
            self.id, base, bootstrap.data if bootstrap else b"", self.simulation.swarm.segment_bytes
        )
        return Disk(Image(base, snapshot=bootstrap), sim_storage)

    # -- for the process

    def run(self, action: Callable[..., None], *args: Any) -> None:
        """Handles an event now, after a pause, or never."""
        raise NotImplementedError

    def hold_back(self, action: Callable[..., None], *args: Any) -> bool:
        """Keeps an event for the end of a pause; True when it is not to be handled now."""
        raise NotImplementedError

    def crash(self, *, is_power_lost: bool | None = None) -> None:
        """Loses everything that is not durable, or only what is not written yet."""
        raise NotImplementedError

    def _plan_timer(self) -> None:
        """The core's next deadline may have moved."""
        raise NotImplementedError

    @property
    def local_now(self) -> int:
        """What this process's clock shows."""
        return self.clock.read(self.world.now)

    @property
    def is_running(self) -> bool:
        """Whether the member still runs. Check again after a call that may have stopped it."""
        return self.node is not None

    @property
    def is_leader(self) -> bool:
        """Whether the member runs and considers itself leader."""
        return self.node is not None and self.node.role is Role.LEADER

    def stalled_ms(self) -> int:
        """For how long the oldest Ready that must be durable has waited."""
        return self.local_now - next(iter(self._unsynced_since.values()), self.local_now)

    # -- effects

    def _pump(self) -> None:
        node = self.node
        for _ in range(READY_COUNT_MAX):
            ready = node.ready() if node is not None and node is self.node else None
            if ready is None:
                break
            self._perform(ready)
        else:
            raise Violation("bounded_work", f"{self.id} is never done")
        if self.node is not None:
            self.simulation.monitor.after_event(self)
            self.handled = None
            self._plan_timer()

    def _perform(self, ready: Ready) -> None:
        self.simulation.monitor.on_ready(self, ready)
        for message in ready.messages:
            self._send(message)
        if ready.leadership is not None:
            self._ticker.stop()
        if ready.leadership is not None and not ready.leadership.is_leader:
            self.frontend.on_leadership_lost()
        elif ready.leadership is not None:
            self.simulation.on_new_leader(self.id)
        for proposal in ready.proposals:
            self.frontend.on_proposal(proposal, self.machine)
        for entry in ready.committed:
            self._apply(entry)
        if ready.committed and self.is_leader:
            self._ticker.observe(self.machine.keys.time_ms, self.local_now)
        for read in ready.reads:
            self.frontend.on_read(read)
        self.frontend.serve_reads(self.machine)
        if ready.must_sync:
            self._unsynced_since[ready.number] = self.local_now
        elif not self._writing and not self._queue and self.node is not None:
            # Nothing of it has to be written: as `Writer.try_skip_write` does.
            self.disk.keep_hint(ready)
            for message in ready.messages_after_persist:
                self._send(message)
            self.node.advance(ready.number, self.local_now)
            return
        self._queue.append(ready)
        self._write()

    def _send(self, message: Message) -> None:
        if self.gate.is_voteless:
            message = clear_heartbeat_round(message)
        self.simulation.monitor.on_send(self, message)
        parcel = None
        if isinstance(message, InstallSnapshot):
            parcel = self.disk.sim_storage.pack(message)
            if parcel is None:
                self.world.counters["snapshot_unreadable"] += 1
                self.run(self.report_snapshot_failed, message.to)
                return
            self.world.counters["snapshot_sent"] += 1
        self.simulation.network.send(message, parcel)

    def report_snapshot_delivered(self, peer: int) -> None:
        """The transport is told that all parts arrived."""
        if self.node is not None:
            self.node.report_snapshot_delivered(peer, self.local_now)

    def report_snapshot_failed(self, peer: int) -> None:
        """The transport could not deliver it."""
        if self.node is not None:
            self.node.report_snapshot_failed(peer, self.local_now)

    def _write(self) -> None:
        """Starts the next group commit when the disk is idle: one sync for the whole queue."""
        while self._queue and not self._writing and self.node is not None:
            self._writing, self._queue = self._queue, []
            batch = self.disk.collect(self._writing, self._incoming.pop)
            if batch is None:
                self._finish_writes(())
            else:
                self.disk.batch = batch
                self._start_sync(batch)

    def _start_sync(self, batch: Batch) -> None:
        self._write_id += 1
        if self.crashes_at_write:
            self.simulation.nemesis.on_write(self.id)
        if batch.installs:
            self.simulation.nemesis.on_install(self.id, self.epoch)
        self.world.after(self._latency_ms(), self._end_sync, self.epoch, self._write_id)

    def _latency_ms(self) -> int:
        latency = 1 + self.random.randrange(3)
        if self.disk.slow_until > self.world.now:
            latency += self.random.randrange(150)
        if self.disk.hung_until > self.world.now:
            latency += self.disk.hung_until - self.world.now
        return latency

    def heal_disk(self) -> None:
        """The disk is fast and whole again; what it was busy with ends now."""
        self.disk.hung_until = self.disk.slow_until = 0
        self.disk.sim_storage.files.fails_next = ""
        self.disk.sim_storage.clear_up()
        if self._writing:
            self.world.after(1, self._end_sync, self.epoch, self._write_id)

    def _end_sync(self, epoch: int, write_id: int) -> None:
        if epoch != self.epoch or write_id != self._write_id or not self._writing:
            return
        if not self.hold_back(self._sync, epoch, write_id):
            self._sync(epoch, write_id)

    def _sync(self, epoch: int, write_id: int) -> None:
        if epoch != self.epoch or write_id != self._write_id or not self._writing:
            return
        try:
            stored = self.disk.sync()
        except DiskFull:
            self.world.counters["disk_full_write"] += 1
            self.disk.is_full = True
            self.world.after(FULL_RETRY_MS, self._end_sync, epoch, write_id)
            return
        except OSError as error:
            self._end_by_disk(error)
            return
        self.disk.is_full = False
        self._finish_writes(stored)
        self._write()
        self._pump()
        self._prepare_spare()

    def _prepare_spare(self) -> None:
        if self.node is None:
            return
        was_short = self._is_short
        try:
            self._is_short = not self.disk.sim_storage.prepare_spare()
        except OSError as error:
            self._end_by_disk(error)
        if self._is_short and not was_short:
            self.world.after(FULL_RETRY_MS, self._retry_spare, self.epoch)

    def _retry_spare(self, epoch: int) -> None:
        """Retry the spare segment: space may be free now, and no write would notice while puts are
        rejected.
        """
        if epoch == self.epoch and self._is_short:
            self._is_short = False
            self._prepare_spare()

    def _end_by_disk(self, error: OSError) -> None:
        """What the disk holds is not known: the process ends, and does not try again."""
        self.world.counters["disk_failed_member"] += 1
        self.world.note(f"{self.id}: {error}")
        self.crash()

    def _finish_writes(self, stored: Sequence[SnapshotMeta]) -> None:
        """Everything that was being written is durable: say so, in order."""
        assert self.node is not None
        items, self._writing = self._writing, []
        number = 0
        for item in items:
            if isinstance(item, Ready):
                number = item.number
                self._unsynced_since.pop(number, None)
                if item.snapshot is not None and item.snapshot == self.disk.sim_storage.latest:
                    # Of several installed with one sync, the last takes the others' place.
                    self._restore(item.snapshot)
                for message in item.messages_after_persist:
                    self._send(message)
            elif isinstance(item, TakeSnapshot) and item.file.meta in stored:
                self._compact(item.file)
        if number:
            self.node.advance(number, self.local_now)

    # -- state machine

    def _restore(self, meta: SnapshotMeta) -> None:
        self.disk.sim_storage.load_into(self.machine)
        self.world.counters["snapshot_installed"] += 1
        self.world.note(f"{self.id} restores snapshot {meta.index}")
        self.simulation.monitor.on_restore(self, meta)
        self.frontend.on_restored(meta.index)
        self.frontend.serve_reads(self.machine)

    def _apply(self, entry: Entry) -> None:
        result = self.machine.apply(entry)
        self.simulation.monitor.on_apply(self, entry, result)
        self.frontend.on_applied(entry, result)
        if self.gate.is_voteless and self.node is not None:
            self.gate.record_applied(entry.term, self.node.term)
        every = self.simulation.swarm.snapshot_every
        snapshot = self.disk.image.snapshot
        since = entry.index - (snapshot.meta.index if snapshot else 0)
        if since >= every and not self.is_busy_with_snapshot():
            self.take_snapshot()

    def is_busy_with_snapshot(self) -> bool:
        """True while a snapshot is on its way to the disk."""
        return any(isinstance(item, TakeSnapshot) for item in (*self._writing, *self._queue))

    def take_snapshot(self) -> None:
        """Begins to store the state machine as it is now."""
        assert self.node is not None
        if self.machine.applied_index == 0 or self.node.is_installing:
            return
        meta = self.node.make_snapshot_meta(self.machine.applied_index)
        self.world.counters["snapshot_taken"] += 1
        control, data = self.machine.freeze()
        self._queue.append(TakeSnapshot(SnapshotFile(meta, data, control)))
        self._write()

    def _compact(self, file: SnapshotFile) -> None:
        assert self.node is not None
        self.node.set_snapshot(file.meta)
        entry_count_kept = self.simulation.swarm.entry_count_kept
        index = self.node.suggest_compaction(entry_count_kept, len(file.data))
        base = self.node.compact(index)
        self.world.counters["log_compacted"] += 1
        self._queue.append(CompactLog(base))

    @property
    def lacks_space(self) -> bool:
        """Whether this member's disk is low on space."""
        return self.disk.is_full or self._is_short

    @property
    def refuses_growth(self) -> bool:
        """True while only commands that free space are taken."""
        assert self.node is not None
        full = set(self.machine.applier.control.nodes_without_space())
        if self.lacks_space:
            full.add(self.id)
        return must_reject_writes(full, self.id, self.node.leader, self.node.configuration.voters)
