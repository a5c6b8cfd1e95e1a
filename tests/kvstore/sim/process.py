"""Life cycle of one simulated member: starts, crashes, pauses, timers and client calls.

`shell` performs the effects of each Ready.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any, Final

from neuro.kvstore.log.filesystem_interface import DiskFull
from neuro.kvstore.log.snapshot_format import SnapshotCorrupt
from neuro.kvstore.replica.system_state import encode_alarm
from neuro.kvstore.state_machine import Ticker
from neuro.raft import LogStore, Message, Node, RaftError
from neuro.raft.messages import InstallSnapshot
from neuro.util.invariants import check
from tests.kvstore.sim.client_frontend import ClientFrontend, Reply
from tests.kvstore.sim.clock import Clock
from tests.kvstore.sim.disk import Batch, Image, SnapshotFile
from tests.kvstore.sim.global_state import require
from tests.kvstore.sim.machine import Command, Machine
from tests.kvstore.sim.shell import FULL_RETRY_MS, Shell
from tests.kvstore.sim.simulated_storage import DAMAGE, Files, SnapshotFileData

HOUSE_MS: Final = 200


class Process(Shell):
    """A member's process; `node` is None while it is down."""

    # -- life

    def start(self) -> None:
        """Boots from the disk."""
        if self.node is not None or self.is_wiped:
            return
        self.epoch += 1
        self.is_paused = False
        if self.simulation.swarm.is_pre_vote_mixed:
            pre_vote = bool(self.random.randrange(2))
            self.options = replace(self.options, pre_vote=pre_vote)
        rate = self.clock.rate or 1_000
        self.clock = Clock(self.world.now, self.random.randrange(1 << 20), rate)
        try:
            opened = self.disk.boot()
            self.machine = Machine()
            self.disk.sim_storage.load_into(self.machine)
        except DAMAGE as error:
            self._refuse_to_start(error)
            return
        except DiskFull:
            self.world.counters["disk_full_start"] += 1
            self.disk.sim_storage.close()
            self.world.after(FULL_RETRY_MS, self.start)
            return
        self.is_damaged = False
        latest = self.disk.sim_storage.latest
        self.node = Node(
            self.id,
            opened.base,
            Random(self.random.getrandbits(64)),
            self.local_now,
            options=self.options,
            store=LogStore(opened.entries, opened.base.index, opened.base.term),
            hard_state=opened.hard_state,
            snapshot=latest,
        )
        self.gate = self.disk.sim_storage.make_gate()
        self.node.block_campaigns(is_blocked=self.gate.is_joining)
        self.world.counters["restart"] += self.epoch > 1
        self.world.note(f"{self.id} starts, term {self.node.term}")
        self.simulation.monitor.on_start(self)
        self._is_short = False
        self._ticker = Ticker()
        self.world.after(self.random.randrange(HOUSE_MS), self._keep_house, self.epoch)
        self._pump()

    def _refuse_to_start(self, error: Exception) -> None:
        """A damaged disk is refused whole; the member is lost, like one whose disk is gone."""
        require(self.is_damaged, "recovery_refused", f"{self.id} can not start: {error}")
        self.world.counters["damage_refused"] += 1
        self.world.note(f"{self.id} refuses its disk")
        self.disk.sim_storage.close()
        self.is_wiped = True

    def crash(self, *, is_power_lost: bool | None = None) -> None:
        """Loses everything that is not durable, or only what is not written yet.

        Without power the kernel's cache goes too; a kill leaves it.
        """
        if self.node is None:
            return
        if is_power_lost is None:
            is_power_lost = self.random.randrange(3) > 0
        if is_power_lost:
            lost = self.disk.lose_power(self.random)
            self.world.counters["disk_lost_write"] += lost["lost"]
            self.world.counters["disk_torn_write"] += lost["torn"]
            self.world.note(f"{self.id} loses power: {lost['lost']} lost, {lost['torn']} torn")
        else:
            self.disk.stop(self.random)
            self.world.counters["kill"] += 1
            self.world.note(f"{self.id} is killed")
        self.epoch += 1
        self.node = None
        self._timer_at = None
        for holder in (self._inbox, self._queue, self._writing):
            holder.clear()
        self._incoming, self._unsynced_since = {}, {}
        self.frontend = ClientFrontend(self, self.simulation.monitor)
        self.simulation.monitor.on_stop(self)

    def wipe(self) -> None:
        """The disk is gone, and the identity with it."""
        self.crash()
        self.is_wiped = True

    def restore_disk(self, files: Files, image: Image) -> None:
        """Stop, and replace the disk with an older copy."""
        self.lost_entry = self.disk.image.last_entry
        self.crash()
        self.disk.sim_storage.files, self.disk.image, self.disk.batch = files, image, Batch()
        self.disk.sim_storage.remember()
        self.simulation.monitor.on_older_disk(self)

    def pause(self) -> None:
        """Stops running, keeps everything (SIGSTOP)."""
        self.is_paused = True

    def resume(self) -> None:
        """Runs on; what arrived meanwhile is handled first."""
        if not self.is_paused:
            return
        self.is_paused = False
        inbox, self._inbox = self._inbox, []
        for action, args in inbox:
            self.run(action, *args)
        self.run(self._tick)

    # -- events

    def run(self, action: Callable[..., None], *args: Any) -> None:
        """Handles an event now, after a pause, or never."""
        if self.hold_back(action, *args):
            return
        action(*args)
        if self.is_running:
            self._pump()

    def hold_back(self, action: Callable[..., None], *args: Any) -> bool:
        """Keeps an event for the end of a pause; True when it is not to be handled now."""
        if self.is_paused and self.node is not None:
            self._inbox.append((action, args))
        return self.is_paused or self.node is None

    def receive(self, message: Message, parcel: SnapshotFileData | None) -> None:
        """Handle a network message. This is an inlined `run` for the most frequent event."""
        if self.is_paused or self.node is None:
            self.hold_back(self._receive, message, parcel)
            return
        self._receive(message, parcel)
        if self.is_running:
            self._pump()

    def _receive(self, message: Message, parcel: SnapshotFileData | None) -> None:
        assert self.node is not None
        kind = type(message).__name__
        self.world.note_message(message.sender, message.to, kind, message.term)
        if not isinstance(message, InstallSnapshot) and not self._pass_gate(message):
            return
        if isinstance(message, InstallSnapshot) and not self._store_incoming(message, parcel):
            return
        self.simulation.monitor.on_receive(self, message)
        self.handled = message
        violation = self.node.step(message, self.local_now)
        check(not violation, f"a correct member's {kind} was rejected: {violation}")
        if isinstance(message, InstallSnapshot) and not self.node.is_installing:
            self._incoming.clear()
            self.disk.sim_storage.discard_verified()

    def _pass_gate(self, message: Message) -> bool:
        """Whether the vote gate admits a message, as in `MessageRouter.receive`."""
        node = self.node
        assert node is not None
        if self.gate.detect_loss(message, node):
            require(self.lost_entry, "loss_is_real", "{} lacks the entry of {}", self.id, message)
            self.world.counters["older_disk_detected"] += 1
            if not self._save_gate():
                return False
        if self.gate.admits(message, node):
            return True
        for reply in self.gate.respond(message, node, self.local_now):
            self.simulation.network.send(reply, None)
        return False

    def _save_gate(self) -> bool:
        try:
            self.disk.sim_storage.save_gate(self.gate)
        except OSError as error:
            self._end_by_disk(error)
        return self.is_running

    def _finish_recovery(self, node: Node, lost_entry: tuple[int, int]) -> None:
        has_recovered = self.disk.image.holds(*lost_entry)
        if self.gate.is_voteless and self.gate.is_decided and self._save_gate():
            require(has_recovered, "recovered_before_vote", "{} lacks {}", self.id, lost_entry)
            self.gate.open()
            node.block_campaigns(is_blocked=False)
        if has_recovered and not self.gate.is_voteless:
            self.lost_entry = None

    def _store_incoming(self, message: InstallSnapshot, parcel: SnapshotFileData | None) -> bool:
        """The bytes come first; False when they are no use, and then nor is the message."""
        assert parcel is not None and self.node is not None
        try:
            offer = self.disk.sim_storage.receive(message, parcel)
        except SnapshotCorrupt:
            self.world.counters["snapshot_damaged"] += 1
        except DiskFull:
            self.world.counters["snapshot_no_space"] += 1
        except OSError:
            self.world.counters["disk_eio_snapshot"] += 1
            self.crash()
        else:
            if self.node.is_installing and message.snapshot.index >= self.node.first_index:
                self.world.counters["snapshot_second_offer"] += 1
            self._incoming[message.snapshot] = (SnapshotFile(message.snapshot, b""), offer)
            self.simulation.report_snapshot(message, is_delivered=True)
            return True
        self.simulation.report_snapshot(message, is_delivered=False)
        return False

    def retime(self) -> None:
        """Reschedule the next tick after the clock changed."""
        self._timer_at = None
        self._plan_timer()

    def _plan_timer(self) -> None:
        if self.node is None or self.is_paused:
            return
        deadline_ms = self.node.next_deadline_ms()
        if self._timer_at is not None and deadline_ms >= self._timer_deadline_ms:
            # The timer wakes too early, and looks again.
            return
        due = self.clock.true_time_of(deadline_ms, self.world.now)
        if due is None:
            return
        if self._timer_at is None or due < self._timer_at:
            self._timer_at, self._timer_deadline_ms = due, deadline_ms
            self.world.at(due, self._on_timer, self.epoch, due)

    def _on_timer(self, epoch: int, planned: int) -> None:
        if self.node is None or epoch != self.epoch or planned != self._timer_at:
            return
        self._timer_at = None
        if self.node.next_deadline_ms() <= self.local_now:
            # At the end of a pause it comes last, as an event loop handles sockets before timers.
            if not self.is_paused:
                self._tick()
        else:
            self._plan_timer()

    def _tick(self) -> None:
        if self.node is not None:
            self.node.tick(self.local_now)
            self._pump()
            self.simulation.monitor.on_tick(self)

    # -- housekeeping

    def _keep_house(self, epoch: int) -> None:
        """Do the periodic work of `neuro.kvstore.driver.raft_driver`: lease ticks and alarms."""
        if epoch != self.epoch or self.node is None:
            return
        self.world.after(HOUSE_MS, self._keep_house, epoch)
        self.run(self._look_around)

    def _look_around(self) -> None:
        if self.node is not None and self.lost_entry:
            self._finish_recovery(self.node, self.lost_entry)
        if self.node is None:
            return
        alarms = self.machine.applier.control.alarms
        self.node.report_members(self.simulation.regions, (alarm.node for alarm in alarms))
        keys = self.machine.keys
        if self.is_leader:
            payload = self._ticker.poll(
                keys.time_ms, keys.lease_count, keys.session_count, self.local_now
            )
            if payload is not None:
                self._propose_own(payload)
        has_alarm = self._alarm in self.machine.applier.control.alarms
        if self.id in self.node.configuration.members() and has_alarm != self.lacks_space:
            self.world.counters["alarm"] += 1
            self._propose_own(encode_alarm(self._alarm, is_on=self.lacks_space))

    def _propose_own(self, payload: bytes) -> None:
        assert self.node is not None
        with suppress(RaftError):
            self.frontend.expect_nothing(self.node.propose((payload,), self.local_now))

    # -- clients

    def query(self, action: Callable[..., None], *args: Any) -> None:
        """Run a client's read-only query against the local state."""
        if not self.is_paused and self.node is not None:
            action(*args)

    def write(self, command: Command, reply: Reply) -> None:
        """A client's command."""
        self.run(self._write_command, command, reply)

    def _write_command(self, command: Command, reply: Reply) -> None:
        if self.node is not None:
            self.frontend.write(self.node, command, reply)

    def read(self, key: str, reply: Reply) -> None:
        """A client's linearizable read."""
        self.run(self._read_key, key, reply)

    def _read_key(self, key: str, reply: Reply) -> None:
        if self.node is not None:
            self.frontend.read(self.node, key, reply)
