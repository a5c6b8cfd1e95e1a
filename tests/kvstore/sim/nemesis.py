"""Fault injector: applies and counts the scheduled faults of a run.

It never destroys a quorum's disks, which no protocol survives.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import deepcopy
from typing import TYPE_CHECKING, Final

from neuro.raft import Change, ChangeKind
from tests.kvstore.sim.fault_schedule import ScheduledFault
from tests.kvstore.sim.network import Conditions
from tests.kvstore.sim.operators import PROCESS_COUNT_MAX, Operators

if TYPE_CHECKING:
    from neuro.raft import Configuration
    from tests.kvstore.sim.disk import Image
    from tests.kvstore.sim.process import Process
    from tests.kvstore.sim.simulated_storage import Files
    from tests.kvstore.sim.simulation import Simulation


LOSSES = ("wipe", "disk_flip", "disk_stale", "disk_older")
LOSS_TRY_COUNT: Final = 12
"""Attempts to wipe a disk, which is allowed only while the other members hold everything."""


class Nemesis(Operators):
    """The faults of one run."""

    def __init__(self, simulation: Simulation, strikes: Sequence[ScheduledFault]) -> None:
        super().__init__(simulation)
        self._strikes = strikes
        self._faults: dict[str, Callable[[], bool]] = {
            strike.fault: getattr(self, f"_do_{strike.fault}") for strike in strikes
        }

    def start(self) -> None:
        """Schedule every fault."""
        for strike in self._strikes:
            self.world.at(strike.at_ms, self._strike, strike)

    def heal(self) -> None:
        """Ends every fault; wiped and removed members stay away."""
        self.is_on = False
        self._draw_for("healing")
        simulation = self.simulation
        simulation.network.heal()
        for process in simulation.processes.values():
            process.heal_disk()
            process.clock.set_rate(1_000, self.world.now)
            process.retime()
            process.resume()
            if process.is_damaged:
                process.crash()
            process.start()
        self._clean_up()

    def _strike(self, strike: ScheduledFault) -> None:
        self._draw_for(f"strike {strike.number}")
        self._try_fault(strike.fault, LOSS_TRY_COUNT if strike.fault in LOSSES else 1)

    def _try_fault(self, name: str, tries_left: int) -> None:
        """Inject the fault now, or retry later when the other members can tolerate it."""
        if not self.is_on:
            return
        if self._faults[name]():
            self.world.counters[name] += 1
            self.world.note(f"fault {name}")
        elif tries_left > 1:
            self._later(60, self._try_fault, name, tries_left - 1)

    # -- processes

    def _do_crash(self) -> bool:
        victim = self._victim()
        if victim is None:
            return False
        if self.random.randrange(2):
            # In the middle of its next write, where it hurts.
            victim.crashes_at_write = True
            return True
        victim.crash()
        self._later(self._duration(), self._restart_and_cut_power, victim)
        return True

    def on_write(self, member: int) -> None:
        """A write begins on a member that is to crash within it."""
        process = self.simulation.processes[member]
        process.crashes_at_write = False
        if self.is_on:
            self._draw_for(f"write {self.world.now}")
            self._later(0, self._crash_writing, process, process.epoch)

    def _crash_writing(self, process: Process, epoch: int) -> None:
        if process.epoch == epoch and process.node is not None:
            self.world.counters["crash_writing"] += 1
            process.crash()
            self._later(self._duration(), self._restart_and_cut_power, process)

    def on_install(self, member: int, epoch: int) -> None:
        """Cut the power or offer another snapshot while a snapshot is being installed."""
        if not self.is_on:
            return
        self._draw_for(f"install {self.world.now}")
        process = self.simulation.processes[member]
        if "crash" in self._faults and self.random.randrange(4) == 0:
            self._later(0, self._crash_installing, process, epoch)
        elif "snapshot" in self._faults and self.random.randrange(3) == 0:
            self._offer_another(process)

    def _offer_another(self, process: Process) -> None:
        """The disk takes its time, the leader hears of a failure, and offers what is newer."""
        leader = self._leader()
        if leader is None or leader is process or leader.is_busy_with_snapshot():
            return
        process.disk.hung_until = self.world.now + 250 + self.random.randrange(250)
        leader.run(leader.take_snapshot)
        self._later(20, leader.run, leader.report_snapshot_failed, process.id)

    def _crash_installing(self, process: Process, epoch: int) -> None:
        if process.epoch == epoch and process.node is not None:
            self.world.counters["crash_installing"] += 1
            process.crash()
            self._later(self._duration(), self._restart, process)

    def _do_crash_all(self) -> bool:
        """The power goes: everything that is not durable is lost, everywhere at once."""
        if self.random.randrange(3):
            return False
        back = self._duration()
        for process in self._running():
            process.crash()
            self._later(back + self.random.randrange(300), self._restart, process)
        return True

    def _do_voter_down(self) -> bool:
        """Stop a voter for long enough that a learner can replace it."""
        victim = self._victim()
        if victim is None or not (victim.node and victim.node.configuration.is_voter(victim.id)):
            return False
        victim.crash()
        self._later(victim.options.voter_silent_ms_max + self._duration(), self._restart, victim)
        return True

    def _do_pause(self) -> bool:
        victim = self._victim()
        if victim is None or victim.is_paused:
            return False
        victim.pause()
        self._later(self._duration(), victim.resume)
        return True

    def _do_wipe(self) -> bool:
        """A disk is exchanged; only while the others hold all, and one at a time."""
        victim = self._victim()
        simulation = self.simulation
        if victim is None or simulation.wiped_members():
            return False
        if not simulation.may_lose(victim.id):
            return False
        victim.wipe()
        self._later(200, self._replace_wiped, victim.id)
        return True

    def _replace_wiped(self, lost: int) -> None:
        if not self.is_on:
            return
        leader = self._leader()
        if leader is not None and leader.node is not None:
            configuration = leader.node.configuration
            if lost in configuration.members():
                changes = [Change(ChangeKind.REMOVE, lost)]
                if len(self.simulation.processes) < PROCESS_COUNT_MAX:
                    new = self._new_process()
                    changes.append(Change(ChangeKind.ADD_LEARNER, new, promote=True))
                self._propose(leader, changes)
        if lost in self.simulation.wiped_members():
            self._later(400, self._replace_wiped, lost)

    # -- network

    def _do_partition(self) -> bool:
        ids = self._ids()
        self.random.shuffle(ids)
        size = self.random.randrange(len(ids) + 1)
        self._cut_for(ids[:size], ids[size:])
        return True

    def _do_isolate_leader(self) -> bool:
        leader = self._leader()
        if leader is None:
            return False
        self._cut_for([leader.id], [i for i in self._ids() if i != leader.id])
        return True

    def _do_one_way(self) -> bool:
        victim = self._victim()
        if victim is None:
            return False
        others = [i for i in self._ids() if i != victim.id]
        outward = self.random.randrange(2)
        links = [(victim.id, o) if outward else (o, victim.id) for o in others]
        self._cut_links_for(links)
        return True

    def _do_bridge(self) -> bool:
        """Two halves that only meet in one node."""
        ids = self._ids()
        if len(ids) < 3:
            return False
        self.random.shuffle(ids)
        half = len(ids) // 2
        self._cut_for(ids[1 : half + 1], ids[half + 1 :])
        return True

    def _cut_for(self, left: Sequence[int], right: Sequence[int]) -> None:
        self._cut_links_for([link for a in left for b in right for link in ((a, b), (b, a))])

    def _cut_links_for(self, links: list[tuple[int, int]]) -> None:
        network = self.simulation.network
        network.cut.update(links)
        self._later(self._duration(), network.cut.difference_update, links)

    def _do_clog(self) -> bool:
        ids = self._ids()
        if len(ids) < 2:
            return False
        link = tuple(self.random.source.sample(ids, 2))
        until = self.world.now + self._duration()
        self.simulation.network.clogged[link[0], link[1]] = until
        return True

    def _do_weather(self) -> bool:
        draw = self.random.randrange
        self.simulation.network.weather = Conditions(
            drop=draw(25) * draw(2),
            duplicate=draw(25) * draw(2),
            delay=draw(25) * draw(2),
            corrupt=draw(5) * draw(2),
            delay_ms_max=self.random.choice((50, 400, 1_500)),
            latency_ms_max=self.random.choice((1, 4, 30)),
        )
        self._later(2 * self._duration(), self._clear_weather)
        return True

    def _clear_weather(self) -> None:
        self.simulation.network.weather = Conditions()

    def _do_unreachable(self) -> bool:
        leader = self._leader()
        if leader is None or leader.node is None:
            return False
        peer = self.random.choice(self._ids())
        leader.run(leader.node.report_unreachable, peer, leader.local_now)
        return True

    # -- disks and clocks

    def _do_disk_slow(self) -> bool:
        victim = self._victim()
        if victim is not None:
            victim.disk.slow_until = self.world.now + self._duration()
        return victim is not None

    def _do_disk_hang(self) -> bool:
        victim = self._victim()
        if victim is not None:
            victim.disk.hung_until = self.world.now + self._duration()
        return victim is not None

    def _do_disk_eio(self) -> bool:
        victim = self._victim()
        if victim is None:
            return False
        return self._fail_next(victim, "sync")

    def _do_disk_eio_write(self) -> bool:
        victim = self._victim()
        return victim is not None and self._fail_next(victim, "write")

    def _fail_next(self, victim: Process, operation: str) -> bool:
        """The next operation of that name fails, once; the process has to end."""
        victim.disk.sim_storage.files.fails_next = operation
        self._later(self._duration() + 500, self._restart_and_cut_power, victim)
        return True

    def _restart_and_cut_power(self, victim: Process) -> None:
        """What a start reads from the kernel's cache, and then relies on, may not be durable."""
        is_down = victim.node is None
        self._restart(victim)
        if self.is_on and is_down and self.random.randrange(2):
            self._later(5 + self.random.randrange(120), self._cut_power, victim, victim.epoch)

    def _cut_power(self, victim: Process, epoch: int) -> None:
        if victim.epoch == epoch and victim.node is not None:
            self.world.counters["crash_after_start"] += 1
            victim.crash(is_power_lost=True)
            self._later(self._duration(), self._restart, victim)

    def _do_disk_full(self) -> bool:
        """Fill the disk with unrelated data, and free it later."""
        victim = self._victim()
        if victim is None or not victim.disk.sim_storage.has_space:
            return False
        victim.disk.sim_storage.fill_up(self.random.choice((0, 100, 2_000)))
        self._later(self._duration(), victim.disk.sim_storage.clear_up)
        if self.random.randrange(4) == 0:
            victim.crash()
            self._later(20, self._restart, victim)
        return True

    def _do_disk_flip(self) -> bool:
        """Flip a bit on the disk. It is detected at the next start at the latest."""
        victim = self._damageable()
        if victim is None:
            return False
        victim.disk.sim_storage.flip_bit(self.random)
        self._expose_damage(victim, self._duration())
        return True

    def _do_disk_stale(self) -> bool:
        """A part of the log goes back to what it held before."""
        victim = self._damageable()
        if victim is None:
            return False
        victim.disk.sim_storage.remember()
        self._later(self._duration(), self._turn_back, victim)
        return True

    def _turn_back(self, victim: Process) -> None:
        self._try_turn_back(victim, LOSS_TRY_COUNT)

    def _try_turn_back(self, victim: Process, tries_left: int) -> None:
        if not self.is_on or victim.node is None or tries_left == 0:
            return
        returned = (
            victim.disk.sim_storage.turn_back(self.random) if self._may_damage(victim) else ""
        )
        if returned:
            self.world.counters[f"disk_stale_{returned}"] += 1
            self._expose_damage(victim, self._duration())
        else:
            self._later(60, self._try_turn_back, victim, tries_left - 1)

    def _do_disk_older(self) -> bool:
        """Take a snapshot of a running member's disk, and restore it later."""
        victim = self._victim()
        if victim is None or victim.node is None or victim.is_damaged or victim.lost_entry:
            return False
        disk = victim.disk
        if not disk.batch.is_empty or not disk.sim_storage.has_space:
            return False
        copy = deepcopy(disk.sim_storage.files), disk.image.copy()
        self._later(self._duration(), self._restore_disk, victim, victim.node.configuration, copy)
        return True

    def _restore_disk(
        self, victim: Process, configuration: Configuration, copy: tuple[Files, Image]
    ) -> None:
        if not self.is_on:
            return
        if victim.node is None or not self.simulation.may_restore(victim, configuration):
            self._later(60, self._restore_disk, victim, configuration, copy)
            return
        self.world.counters["older_disk_restored"] += 1
        self.world.note(f"{victim.id} gets an older disk")
        victim.restore_disk(*copy)
        self._later(self.random.choice((5, 100, 900)), self._restart, victim)

    def _damageable(self) -> Process | None:
        victim = self._victim()
        return victim if victim is not None and self._may_damage(victim) else None

    def _may_damage(self, victim: Process) -> bool:
        simulation = self.simulation
        return not simulation.wiped_members() and simulation.may_lose(victim.id)

    def _expose_damage(self, victim: Process, delay_ms: int) -> None:
        """From now on this disk is not counted on; soon its member has to read it."""
        victim.is_damaged = True
        self.world.note(f"{victim.id} has a damaged disk")
        self._later(delay_ms, self._restart_damaged, victim)

    def _restart_damaged(self, victim: Process) -> None:
        if victim.is_damaged and not victim.is_wiped:
            victim.crash()
            self._restart(victim)

    def _do_clock_jump(self) -> bool:
        victim = self._victim()
        if victim is None:
            return False
        victim.clock.jump(self.random.choice((50, 400, 2_000, 60_000)), self.world.now)
        victim.retime()
        return True

    def _do_clock_freeze(self) -> bool:
        victim = self._victim()
        if victim is None:
            return False
        victim.clock.set_rate(0, self.world.now)
        self._later(self._duration(), self._set_rate, victim, 1_000)
        return True

    def _do_clock_drift(self) -> bool:
        victim = self._victim()
        if victim is None or victim.clock.rate == 0:
            return False
        self._set_rate(victim, 950 + self.random.randrange(101))
        return True

    def _set_rate(self, process: Process, rate: int) -> None:
        process.clock.set_rate(rate, self.world.now)
        process.retime()

    def _clean_up(self) -> None:
        """After healing, the operator removes members that are gone for good."""
        simulation = self.simulation
        leader = self._leader()
        if leader is not None and leader.node is not None:
            for lost in simulation.wiped_members():
                if lost in leader.node.configuration.members():
                    self._propose(leader, [Change(ChangeKind.REMOVE, lost)])
        if not simulation.is_done:
            self._later(200, self._clean_up)
