"""Simulated operator and client actions at the worst possible times.

Covers leadership transfers, membership changes, snapshots and write bursts. Host faults are in
`nemesis`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from neuro.raft import EMPTY_BASE, Change, ChangeKind, RaftError
from tests.kvstore.sim.machine import put
from tests.kvstore.sim.rng import Rng

if TYPE_CHECKING:
    from tests.kvstore.sim.process import Process
    from tests.kvstore.sim.simulation import Simulation

PROCESS_COUNT_MAX: Final = 12

TRANSFER_AGAIN_COUNT: Final = 8
TRANSFER_AGAIN_MS: Final = 150
"""Much less than the election timeout within which a transfer ends."""
BIG_VALUE_BYTES: Final = 3_000
"""Six sectors of the log, and within `entry_bytes_max`."""
BIG_WRITE_CUT_COUNT: Final = 3


class Operators:
    """Random commands to members. Base class of the nemesis."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.world = simulation.world
        self.random = self.world.random("nemesis")
        self.is_on = True
        self._burst_sequence = 0

    def _draw_for(self, occasion: str) -> None:
        """Switch to this event's own random stream, so that other events do not shift it."""
        self.random = self.world.random(f"nemesis {occasion}")

    def _later(self, delay_ms: int, action: Callable[..., Any], *args: Any) -> None:
        """Run the action after a delay, with the current random stream."""
        self.world.after(delay_ms, self._go_on, self.random, action, args)

    def _go_on(self, chance: Rng, action: Callable[..., Any], args: tuple[Any, ...]) -> None:
        self.random = chance
        action(*args)

    def _restart(self, process: Process) -> None:
        was_lost = process.is_wiped
        process.start()
        if process.is_wiped and not was_lost:
            self._later(200, self._replace_wiped, process.id)

    def _replace_wiped(self, lost: int) -> None:
        """The operator puts a new member in the place of one that is lost."""
        raise NotImplementedError

    # -- whom

    def _running(self) -> list[Process]:
        return [p for p in self.simulation.processes.values() if p.node is not None]

    def _victim(self) -> Process | None:
        running = self._running()
        leaders = [p for p in running if p.is_leader]
        if leaders and self.random.randrange(2):
            return self.random.choice(leaders)
        return self._draw_from(running) if running else None

    def _draw_from(self, processes: list[Process]) -> Process:
        """Pick a process in a way that does not depend on which others are in the list."""
        by_id = {process.id: process for process in processes}
        while True:
            drawn = by_id.get(1 + self.random.randrange(PROCESS_COUNT_MAX))
            if drawn is not None:
                return drawn

    def _leader(self) -> Process | None:
        leaders = [p for p in self._running() if p.is_leader and not p.is_paused]
        if not leaders:
            return None
        if self.random.randrange(5) == 0:
            return self.random.choice(leaders)
        return max(leaders, key=lambda p: p.node.term if p.node else 0)

    def _duration(self) -> int:
        return self.random.choice((100, 400, 900, 1_800, 3_500)) + self.random.randrange(200)

    def _ids(self) -> list[int]:
        return list(self.simulation.processes)

    # -- operators

    def _do_transfer(self) -> bool:
        leader = self._leader()
        if leader is None or leader.node is None:
            return False
        target = self.random.choice(leader.node.configuration.members() or (0,))
        if self.random.randrange(2):
            # The target never receives the transfer, and the operator keeps retrying.
            links = [(leader.id, target)]
            self.simulation.network.cut.update(links)
            self._later(TRANSFER_AGAIN_COUNT * TRANSFER_AGAIN_MS, self._uncut, links)
            for number in range(1, TRANSFER_AGAIN_COUNT):
                self._later(number * TRANSFER_AGAIN_MS, self._transfer_again, leader, target)
        return self._transfer(leader, target)

    def _transfer_again(self, leader: Process, target: int) -> None:
        if self.is_on and leader.is_leader and not leader.is_paused:
            self._transfer(leader, target)

    def _transfer(self, leader: Process, target: int) -> bool:
        assert leader.node is not None
        try:
            leader.node.transfer_leadership(target, leader.local_now)
        except RaftError:
            return False
        leader.run(lambda: None)
        return True

    def _do_snapshot(self) -> bool:
        victim = self._victim()
        if victim is None or victim.is_paused or victim.is_busy_with_snapshot():
            return False
        victim.run(victim.take_snapshot)
        return True

    def _do_campaign(self) -> bool:
        victim = self._victim()
        if victim is None or victim.node is None or self.random.randrange(3):
            return False
        victim.run(victim.node.campaign, victim.local_now)
        return True

    def _do_burst(self) -> bool:
        """Send many commands to every member that considers itself leader, so that logs diverge."""
        leaders = [p for p in self._running() if p.is_leader and not p.is_paused]
        if not leaders:
            return False
        self.propose_burst(self.random.choice(leaders), 2 + self.random.randrange(20))
        return True

    def _do_crash_big_write(self) -> bool:
        """The power goes within a write of several sectors, which may reach the disk in any order.

        Writes of clients fit in one or two: no sector lies between the first and the last. Half of
        the time it goes on all members. It comes back, and goes again.
        """
        for number in range(BIG_WRITE_CUT_COUNT):
            delay_ms = 1_500 * number + self.random.randrange(1_000)
            self._later(delay_ms, self._cut_power_in_big_write)
        return True

    def _cut_power_in_big_write(self) -> None:
        leader = self._leader()
        if not self.is_on or leader is None or leader.is_paused:
            return
        running = self._running()
        for victim in running if self.random.randrange(2) else [self.random.choice(running)]:
            victim.crashes_at_write = True
        text = str(self._burst_sequence) * BIG_VALUE_BYTES
        leader.write(put("burst", text[:BIG_VALUE_BYTES]), lambda word, outcome: None)

    def propose_burst(self, leader: Process, count: int) -> None:
        """Propose commands without waiting for their results."""
        for _ in range(count):
            self._burst_sequence += 1
            leader.write(put("burst", str(self._burst_sequence)), lambda word, outcome: None)

    def _do_usurp(self) -> bool:
        """Reconnect a partitioned leader with a long uncommitted tail just as its successor dies."""
        leader = self._leader()
        if leader is None or leader.is_paused:
            return False
        links = self._links_of(leader)
        self.simulation.network.cut.update(links)
        self.propose_burst(leader, 2 + self.random.randrange(20))
        self._later(1_200 + self.random.randrange(1_500), self._end_usurp, leader.id, links)
        return True

    def _do_usurp_members(self) -> bool:
        """Let a partitioned leader change the membership, which its successor's log then
        overwrites.
        """
        leader = self._leader()
        if leader is None or leader.is_paused or not self._may_change():
            return False
        links = self._links_of(leader)
        self.simulation.network.cut.update(links)
        change = Change(ChangeKind.DEMOTE, self._some_member(), promote=True)
        is_changed = self._propose(leader, [change])
        self._later(1_200 + self.random.randrange(1_500), self._uncut, links)
        return is_changed

    def _links_of(self, process: Process) -> list[tuple[int, int]]:
        others = [node for node in self._ids() if node != process.id]
        return [link for node in others for link in ((process.id, node), (node, process.id))]

    def _do_stall_leader(self) -> bool:
        """A leader is cut off and stopped; when it runs on, only clients are in its inbox."""
        leader = self._leader()
        if leader is None or leader.is_paused:
            return False
        links = self._links_of(leader)
        self.simulation.network.cut.update(links)
        leader.pause()
        stall_ms = 700 + self.random.randrange(1_200)
        self._later(stall_ms, leader.resume)
        self._later(stall_ms + 200, self._uncut, links)
        return True

    def _do_transfer_cut(self) -> bool:
        """A leader hands over, and is cut off before it sees its successor campaign."""
        leader = self._leader()
        if leader is None or leader.is_paused or not self._do_transfer():
            return False
        links = self._links_of(leader)
        delay_ms = 1 + self.random.randrange(8)
        self._later(delay_ms, self.simulation.network.cut.update, links)
        self._later(delay_ms + 400, self._uncut, links)
        return True

    def _uncut(self, links: list[tuple[int, int]]) -> None:
        self.simulation.network.cut.difference_update(links)

    def _end_usurp(self, usurper: int, links: list[tuple[int, int]]) -> None:
        if not self.is_on:
            return
        self.simulation.network.cut.difference_update(links)
        successor = self._leader()
        if successor is not None and successor.id != usurper:
            successor.crash()
            self._later(self._duration() + 1_000, self._restart, successor)

    def _do_member_add(self) -> bool:
        """Sometimes under an id that was removed, which must be refused."""
        removed = sorted(self.simulation.monitor.ledger.removed)
        if removed and self.random.randrange(3) == 0:
            node = self.random.choice(removed)
            return self._change(lambda: [Change(ChangeKind.ADD_VOTER, node)])
        return self._change(lambda: [Change(ChangeKind.ADD_VOTER, self._new_process())])

    def _do_member_learner(self) -> bool:
        promote = bool(self.random.randrange(3))
        self._later(50 + self.random.randrange(500), self._transfer_to_learners)
        return self._change(
            lambda: [Change(ChangeKind.ADD_LEARNER, self._new_process(), promote=promote)]
        )

    def _transfer_to_learners(self) -> None:
        """Request transfers to learners, which must be rejected because they cannot win a vote."""
        leader = self._leader() if self.is_on else None
        if leader is not None and leader.node is not None:
            for node in leader.node.configuration.learners:
                self._transfer(leader, node)

    def _do_member_rejoin(self) -> bool:
        """Add a learner under an ID that was removed, which must be rejected, or remove one."""
        if not (removed := self.simulation.monitor.ledger.removed):
            return self._do_member_remove()
        return self._change(lambda: [Change(ChangeKind.ADD_LEARNER, min(removed))])

    def _do_member_remove(self) -> bool:
        return self._change(lambda: [Change(ChangeKind.REMOVE, self._some_member())])

    def _do_member_demote(self) -> bool:
        return self._change(
            lambda: [
                Change(
                    ChangeKind.DEMOTE, self._some_member(), promote=bool(self.random.randrange(2))
                )
            ]
        )

    def _do_member_replace(self) -> bool:
        return self._change(
            lambda: [
                Change(ChangeKind.REMOVE, self._some_member()),
                Change(ChangeKind.ADD_VOTER, self._new_process()),
            ]
        )

    def _do_joint_cut(self) -> bool:
        """Two halves of a joint configuration, of which the leader reaches only the new one.

        Cut first: what the proposal sends must not slip through to the old half.
        """
        leader = self._leader()
        if leader is None or leader.node is None or not self._may_change():
            return False
        voters = leader.node.configuration.voters
        others = [node for node in voters if node != leader.id]
        if not others or leader.id not in voters or leader.node.configuration.is_joint:
            return False
        self.random.shuffle(others)
        lost, new = others[0], self._new_process()
        # With the new one a majority of the new half, and one short of one in the old half.
        side = (leader.id, new, *others[1 : len(voters) // 2])
        outside = [node for node in self._ids() if node not in side]
        links = [link for a in side for b in outside for link in ((a, b), (b, a))]
        self.simulation.network.cut.update(links)
        self._later(300 + self.random.randrange(900), self._uncut, links)
        changes = [Change(ChangeKind.REMOVE, lost), Change(ChangeKind.ADD_VOTER, new)]
        return self._propose(leader, changes)

    def _some_member(self) -> int:
        leader = self._leader()
        members = leader.node.configuration.members() if leader and leader.node else ()
        return self.random.choice(members or (1,))

    def _new_process(self) -> int:
        return self.simulation.add_process(EMPTY_BASE)

    def _change(self, changes: Callable[[], list[Change]]) -> bool:
        leader = self._leader()
        if leader is None or leader.node is None or not self._may_change():
            return False
        return self._propose(leader, changes())

    def _may_change(self) -> bool:
        """False while a lost disk has to be replaced first, or there are enough processes."""
        simulation = self.simulation
        if simulation.wiped_members() or len(simulation.processes) >= PROCESS_COUNT_MAX:
            return False
        if any(p.lost_entry for p in simulation.processes.values()):
            return False
        return not any(p.is_damaged and not p.is_wiped for p in simulation.processes.values())

    def _propose(self, leader: Process, changes: list[Change]) -> bool:
        assert leader.node is not None
        try:
            leader.node.propose_change(changes, leader.local_now)
        except RaftError:
            return False
        leader.run(lambda: None)
        return True
