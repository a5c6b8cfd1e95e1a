"""One simulated run: a fault phase under client load, then healing, then the final checks."""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from traceback import format_exception
from typing import Final

from neuro.raft import Configuration, Role, SnapshotMeta, bootstrap_snapshot
from neuro.raft.messages import InstallSnapshot, Message
from neuro.util.invariants import InvariantError
from tests.kvstore.sim.clients import Client, Holder, Watcher
from tests.kvstore.sim.fault_schedule import ScheduledFault, draw_faults
from tests.kvstore.sim.global_state import Violation, has_quorum, require
from tests.kvstore.sim.monitor import Monitor
from tests.kvstore.sim.nemesis import Nemesis
from tests.kvstore.sim.network import Network
from tests.kvstore.sim.oracle import describe_rows
from tests.kvstore.sim.process import Process
from tests.kvstore.sim.simulated_storage import SnapshotFileData, known_secrets
from tests.kvstore.sim.swarm import Swarm, draw_swarm
from tests.kvstore.sim.world import World
from tests.support.linearizability import Operation, find_violation

FAULT_MS: Final = 15_000
LOAD_AFTER_HEAL_MS: Final = 3_000
HEAL_MS_MAX: Final = 20_000
"""Twenty of the longest election timeouts. A healed cluster that needs more is stuck."""
STEP_COUNT_MAX: Final = 400_000
LOST_MS: Final = 90
"""Until the commit of the lost entry was told, `commit_delay_ms` included; shorter than a beat."""


@dataclass
class Report:
    """How a run ended."""

    seed: int
    violation: str = ""
    detail: str = ""
    digest: int = 0
    simulated_ms: int = 0
    heal_ms: int = 0
    step_count: int = 0
    check_count: int = 0
    operation_count: int = 0
    counters: Counter[str] = field(default_factory=Counter)
    trace: list[str] = field(default_factory=list)


@contextmanager
def _no_collections() -> Iterator[None]:
    """Leaves cycles alone meanwhile: a run keeps nearly all it makes, and ends soon."""
    gc.collect()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


class Simulation:
    """One seed's run."""

    def __init__(
        self,
        seed: int,
        *,
        keep_trace: bool = False,
        swarm: Swarm | None = None,
        may_repair: bool = True,
        fault_ms: int = FAULT_MS,
        strikes: tuple[ScheduledFault, ...] | None = None,
    ) -> None:
        self.world = World(seed, keep_trace)
        self.swarm = swarm or draw_swarm(self.world.random("swarm"), may_repair=may_repair)
        self.fault_ms = fault_ms
        voters = tuple(range(1, self.swarm.voter_count + 1))
        learners = tuple(len(voters) + 1 + n for n in range(self.swarm.learner_count))
        members = Configuration(voters=voters, learners=learners, promotable=learners)
        bootstrap = bootstrap_snapshot(members)
        chance, count = self.world.random("regions"), self.swarm.region_count
        self.regions = {n: f"region-{chance.randrange(count)}" for n in members.members() if count}
        has_jumps = "clock_jump" in self.swarm.faults
        self.monitor = Monitor(self.world, bootstrap, has_jumps=has_jumps)
        self.network = Network(self.world, self._deliver, self._report_unreachable)
        self.processes: dict[int, Process] = {}
        self.history: list[Operation] = []
        self.is_load_on = True
        self.is_healed = False
        self.is_exercising = False
        self.has_lost_append = False
        self.is_done = False
        self.healed_at = 0
        self._history_tick = 0
        self._next_id = 0
        self._secrets = self.world.random("secrets")
        with known_secrets(self._secrets):
            for _ in members.members():
                self.add_process(bootstrap)
        self.clients = [Client(self, n + 1) for n in range(self.swarm.client_count)]
        self.watchers = [Watcher(self, n + 1) for n in range(self.swarm.watcher_count)]
        self.holders = [Holder(self, n + 1) for n in range(self.swarm.holder_count)]
        if strikes is None:
            strikes = draw_faults(self.world.random("strikes"), self.swarm, fault_ms)
        self.nemesis = Nemesis(self, strikes)

    def run(self) -> Report:
        """Run all phases and return the report."""
        report = Report(self.world.seed)
        try:
            with known_secrets(self._secrets), _no_collections():
                self._run_phases()
            self._check_final_state()
        except Violation as error:
            report.violation, report.detail = error.name, str(error)
        except InvariantError as failure:
            report.violation, report.detail = "internal_check", str(failure)
        except Exception as crash:  # An exception in the Raft core is a failure like any other.
            report.violation, report.detail = "crash", "".join(format_exception(crash))
        world = self.world
        report.digest = world.digest
        report.simulated_ms = world.now
        report.heal_ms = max(0, world.now - self.healed_at) if self.is_healed else 0
        report.step_count = world.step_count
        report.check_count = self.monitor.ledger.check_count
        report.operation_count = len(self.history)
        for process in self.processes.values():
            for name in ("write", "sync"):
                failed = process.disk.sim_storage.files.counts[f"failed {name}"]
                world.counters[f"disk_failed_{name}"] += failed
        report.counters = world.counters
        report.trace = world.trace or []
        return report

    def _run_phases(self) -> None:
        world = self.world
        for client in self.clients:
            client.start()
        for watcher in self.watchers:
            watcher.start()
        for holder in self.holders:
            holder.start()
        self.nemesis.start()
        while world.next_time < self.fault_ms and world.run_one():
            if world.step_count >= STEP_COUNT_MAX:
                raise Violation("bounded_work", "too many events")
        world.now = max(world.now, self.fault_ms)
        self.is_healed = True
        self.healed_at = world.now
        world.note("heal")
        self.nemesis.heal()
        self.network.drop_next_snapshot()
        world.after(LOAD_AFTER_HEAL_MS, self._stop_load)
        world.after(LOAD_AFTER_HEAL_MS + 100, self._look_for_end)
        while not self.is_done and world.run_one():
            if world.step_count >= STEP_COUNT_MAX:
                raise Violation("bounded_work", "too many events")

    def _stop_load(self) -> None:
        self.is_load_on = False

    def _look_for_end(self) -> None:
        missing = self._what_is_missing()
        if not missing and self.is_exercising:
            self.is_done = True
            return
        if not missing and not self.has_lost_append:
            self._lose_an_append()
            return
        if not missing:
            self._exercise_transfer()
            return
        waited = self.world.now - self.healed_at
        require(waited < HEAL_MS_MAX, "liveness", f"{waited} ms after healing: {missing}")
        self.world.after(100, self._look_for_end)

    def _lose_an_append(self) -> None:
        """Drop one last append to a member of the idle cluster.

        The loss is not reported and no later append reveals the gap, so a heartbeat has to.
        """
        self.has_lost_append = True
        self.world.after(LOST_MS + 100, self._look_for_end)
        leader = next(p for p in self.processes.values() if p.is_leader)
        assert leader.node is not None
        peers = [node for node in leader.node.configuration.members() if node != leader.id]
        if peers:
            link = (leader.id, self.world.random("lost append").choice(peers))
            self.network.cut.add(link)
            self.world.after(LOST_MS, self.network.cut.discard, link)
        self.nemesis.propose_burst(leader, 1)

    def _exercise_transfer(self) -> None:
        """Check that a leadership transfer succeeds in the idle cluster."""
        self.is_exercising = True
        leader = next(p for p in self.processes.values() if p.is_leader)
        assert leader.node is not None
        configuration = leader.node.configuration
        targets = [node for node in configuration.voters if node != leader.id]
        if not targets:
            self.is_done = True
            return
        target = self.world.random("exercise").choice(targets)
        leader.node.transfer_leadership(target, leader.local_now)
        leader.run(lambda: None)
        self.world.after(self.swarm.options.election_timeout_ms_min, self._check_transfer, target)

    def _check_transfer(self, target: int) -> None:
        require(
            self.processes[target].is_leader,
            "transfer_completes",
            f"{target} was offered leadership and does not lead",
        )
        self._look_for_end()

    def _what_is_missing(self) -> str:
        """Return why the healed cluster is not idle yet, or an empty string if it is."""
        leaders = [p for p in self.processes.values() if p.is_leader]
        if not leaders:
            return "no leader"
        leader = max(leaders, key=lambda p: p.node.term if p.node else 0)
        assert leader.node is not None
        configuration = leader.node.configuration
        if configuration.is_joint:
            return "joint configuration"
        has_space = len(configuration.voters) < self.swarm.options.voter_count_max
        waiting = [n for n in configuration.promotable if self.processes[n].node is not None]
        if has_space and waiting:
            return f"learners {configuration.promotable} are not promoted"
        if leader.machine.keys.lease_count:
            return f"leases {leader.machine.keys.lease_ids()} are left"
        if leader.machine.applier.control.alarms:
            return f"alarms are left: {leader.machine.applier.control.alarms}"
        revision = leader.machine.keys.revision
        late = [watcher.number for watcher in self.watchers if watcher.next_revision <= revision]
        if late:
            return f"watchers {late} are behind revision {revision}"
        busy = [client.number for client in self.clients if not client.is_idle]
        if busy:
            return f"clients {busy} wait"
        for node_id in configuration.members():
            process = self.processes[node_id]
            if process.node is None:
                return f"member {node_id} is down"
            if process.machine.applied_index != leader.node.last_index:
                return f"member {node_id} applied {process.machine.applied_index}"
            if process.gate.is_voteless:
                return f"member {node_id} does not vote"
            if process.frontend.has_pending_calls:
                return f"member {node_id} has pending calls"
        return ""

    def _check_final_state(self) -> None:
        """Run the checks that need the complete history."""
        machines = [
            self.processes[node].machine
            for process in self.processes.values()
            if process.is_leader and process.node is not None
            for node in process.node.configuration.members()
        ]
        states = {machine.to_bytes() for machine in machines}
        require(len(states) == 1, "state_equality", "members differ at rest")
        keys = machines[0].keys
        page = keys.scan("")
        assert page is not None
        self.monitor.oracle.check_state(
            describe_rows(page.items), keys.lease_ids(), "durable_writes"
        )
        for key in sorted({operation.key for operation in self.history}):
            at = self.tick_history()
            found = machines[0].read(key)
            self.history.append(Operation(key, "read", at, self.tick_history(), result=found))
        broken = find_violation(self.history)
        require(broken is None, "linearizability", f"no order explains what happened to {broken}")

    # -- services for the parts

    def add_process(self, base: SnapshotMeta) -> int:
        """A new member's process, started; returns its id."""
        self._next_id += 1
        process = Process(self, self._next_id, base)
        self.processes[self._next_id] = process
        process.start()
        return self._next_id

    def on_new_leader(self, leader: int) -> None:
        """Send writes to the new leader, and reads also to members that missed its election."""
        if self.is_healed:
            return
        self.world.after(1, self.nemesis.propose_burst, self.processes[leader], 1)
        for delay_ms in (1, 6, 12, 20, 35, 60, 250, 800):
            self.world.after(delay_ms, self._probe_leaders)

    def _probe_leaders(self) -> None:
        for process in list(self.processes.values()):
            if process.is_leader:
                process.read("probe", lambda word, value: None)

    def tick_history(self) -> int:
        """A point in the clients' history; every one is different."""
        self._history_tick += 1
        return self._history_tick

    def forget(self, operation: Operation) -> None:
        """A call never happened; it is among the last."""
        history = self.history
        del history[next(i for i in reversed(range(len(history))) if history[i] is operation)]

    def running_ids(self) -> list[int]:
        """Return the members that a client may contact."""
        return [p.id for p in self.processes.values() if p.node is not None]

    def wiped_members(self) -> list[int]:
        """Wiped ids that some running member still counts as a member."""
        return [
            lost.id
            for lost in self.processes.values()
            if lost.is_wiped
            and any(
                lost.id in p.node.configuration.members()
                for p in self.processes.values()
                if p.node is not None
            )
        ]

    def may_lose(self, victim: int) -> bool:
        """True when the others' disks keep a quorum of everything committed."""
        gone = self.monitor.ledger.removed
        alive = [p for p in self.processes.values() if not p.is_wiped and p.id not in gone]
        if any(p.is_damaged or p.lost_entry for p in alive):
            return False
        configurations = {
            p.node.configuration for p in alive if p.node is not None and p.node.last_index
        }
        if len(configurations) != 1 or any(
            p.node is None or p.node._core.log.configuration_index > p.node.commit_index
            for p in alive
        ):
            return False
        configuration = configurations.pop()
        if configuration.is_joint or not self.monitor.ledger.committed:
            return False
        last = max(self.monitor.ledger.committed)
        term, _ = self.monitor.ledger.committed[last]
        holders = [
            node
            for node in configuration.voters
            if node != victim and self.processes[node].disk.image.holds(last, term)
        ]
        return len(holders) > len(configuration.voters) // 2

    def may_restore(self, victim: Process, configuration: Configuration) -> bool:
        """Whether the documented conditions hold for restoring a copy with this configuration."""
        image, alive = victim.disk.image, [p for p in self.processes.values() if not p.is_wiped]
        nodes = [p.node for p in alive if p.node is not None]
        if any(p.is_damaged or p.lost_entry for p in alive) or self.wiped_members():
            return False
        if any(node.role is Role.CANDIDATE for node in nodes):
            return False
        others = [p for p in alive if p is not victim]
        holders = {p.id for p in others if p.disk.image.holds(*image.last_entry)}
        return (
            image.last_entry[1] == image.hard_state.term
            and next(reversed(self.monitor.ledger.configurations.values())) == configuration
            and not configuration.is_joint
            and has_quorum(configuration, holders)
        )

    def _report_unreachable(self, sender: int, peer: int) -> None:
        process = self.processes[sender]
        if process.node is not None:
            process.run(process.node.report_unreachable, peer, process.local_now)

    def report_snapshot(self, message: InstallSnapshot, *, is_delivered: bool) -> None:
        """The end of a transfer, as the sender hears of it, unless the way back is cut."""
        if (message.to, message.sender) in self.network.cut:
            return
        sender = self.processes[message.sender]
        how = sender.report_snapshot_delivered if is_delivered else sender.report_snapshot_failed
        self.world.after(2, sender.run, how, message.to)

    def _deliver(self, message: Message, parcel: SnapshotFileData | None) -> None:
        process = self.processes.get(message.to)
        if process is not None:
            process.receive(message, parcel)
