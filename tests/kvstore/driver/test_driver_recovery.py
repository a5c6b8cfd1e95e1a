"""Tests of members that restart with less data than their current leader has recorded."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable, Iterator
from copy import deepcopy
from dataclasses import replace
from random import Random
from typing import ClassVar

import pytest

from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.log.filesystem_interface import SYNC_CHUNK_BYTES
from neuro.kvstore.log.offline_recovery import force_new
from neuro.kvstore.replica.interfaces import Alarm, AlarmKind, NoSpace, StateCorrupt
from neuro.kvstore.replica.transport_interfaces import SnapshotOffer
from neuro.raft import Change, ChangeKind, LogIndex, Message, NodeId, SnapshotMeta, Term
from neuro.raft.messages import AppendReply, Heartbeat, InstallSnapshot, PreVote, RequestVote
from tests.kvstore.log.fault_disk import FaultDisk
from tests.support.in_memory_cluster import DEADLINE_S, FAST, InMemoryCluster, ListMachine
from tests.support.waiting import wait_for

SETTINGS = DriverSettings(
    snapshot_entry_count=20,
    snapshot_log_bytes=400,
    entry_count_kept=5,
    space_reserve_bytes=0,
    housekeeping_ms=50,
)


class Case:
    """Three members, of which one follower lags behind a snapshot."""

    def __init__(self) -> None:
        self.disks: dict[NodeId, FaultDisk] = {node: FaultDisk() for node in (1, 2, 3)}
        self.group = InMemoryCluster(
            3, self.disks.__getitem__, settings=SETTINGS, segment_bytes=4096
        )
        self.victim: NodeId = 0

    async def start(self) -> None:
        await self.group.start_all()
        leader = await self.group.settled_leader()
        self.victim = next(node for node in (1, 2, 3) if node != leader.node.id)

    async def write(self, count: int, word: bytes = b"x") -> None:
        leader = await self.group.leader()
        for number in range(count):
            await leader.propose(b"%s %d" % (word, number))

    async def fall_behind(self) -> None:
        """Stop the lagging follower until the leader has compacted its log past it."""
        await self.group.stop(self.victim)
        last = self.disks[self.victim]
        assert last is not None
        await self.write(60)
        leader = await self.group.leader()
        await wait_for(lambda: leader.node.first_index > 30)

    async def wait_until_caught_up(self) -> None:
        leader = await self.group.leader()
        expected = self.group.items(leader.node.id)
        await wait_for(lambda: self.group.items(self.victim) == expected)


async def test_a_wiped_member_catches_up_although_its_leader_stays_in_office() -> None:
    """Both when nothing is written meanwhile and when its log is far from the snapshot."""
    case = Case()
    await case.start()
    await case.write(10)
    await case.wait_until_caught_up()
    term = (await case.group.leader()).node.term
    await case.group.stop(case.victim)
    case.disks[case.victim] = FaultDisk()
    member = await case.group.start(case.victim)
    assert member.status().is_voteless
    await case.wait_until_caught_up()
    await wait_for(lambda: not member.status().is_voteless)
    leader = await case.group.leader()
    assert leader.node.id != case.victim
    assert leader.node.term > term, "the leader must be reelected without the wiped member"
    await case.write(50, b"y")
    await case.wait_until_caught_up()
    await case.group.close()


async def restore_older_disk(
    group: InMemoryCluster, disks: dict[NodeId, FaultDisk], victim: NodeId
) -> None:
    """Commit an entry, and restart `victim` without it. It then gets its leader's heartbeat."""
    await group.stop(victim)
    older = deepcopy(disks[victim])
    await group.start(victim)
    leader = await group.leader()
    await leader.propose(b"acknowledged")
    node = leader.node
    sender = next(each for each in group.members if each != victim)
    heartbeat = Heartbeat(sender, victim, node.term, node.commit_index, 0)
    await group.stop(victim)
    disks[victim] = older
    member = await group.start(victim)
    member.router.receive([heartbeat])
    assert member.status().is_voteless


@pytest.mark.slow
async def test_member_with_an_older_disk_elects_no_leader_that_lacks_a_commit() -> None:
    case = Case()
    group = case.group
    await case.start()
    await wait_for(lambda: not any(each.status().is_voteless for each in group.members.values()))
    await group.stop(3)
    await restore_older_disk(group, case.disks, 2)
    await group.stop(1)
    await wait_for(lambda: group.members[2].storage.identity.is_voteless)
    await group.stop(2)
    sent: list[Message] = []

    def record(message: Message) -> bool:
        sent.append(message)
        return False

    group.network.loses = record
    member = await group.start(2)
    await group.start(3)
    await wait_for(lambda: sum(isinstance(m, PreVote) and m.sender == 3 for m in sent) > 4)
    assert not any(isinstance(message, RequestVote) for message in sent)
    await group.start(1)
    await wait_for(lambda: not member.status().is_voteless)
    assert group.items(2) == [b"acknowledged"]
    await group.close()


async def test_one_of_two_voters_recovers_from_an_older_disk() -> None:
    disks = {node: FaultDisk() for node in (1, 2)}
    group = InMemoryCluster(2, disks.__getitem__, settings=SETTINGS, segment_bytes=4096)
    await group.start_all()
    await group.settled_leader()
    await restore_older_disk(group, disks, 2)
    await wait_for(lambda: not group.members[2].status().is_voteless)
    assert group.items(2) == [b"acknowledged"]
    await group.close()


async def test_member_that_gains_its_vote_keeps_its_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """A campaign would fail the writes that the member has forwarded."""
    case = Case()
    await case.start()
    await case.write(1)
    await wait_for(lambda: all(case.group.items(node) for node in (2, 3)))
    await case.group.stop(1)
    case.disks[1] = FaultDisk()
    member = await case.group.start(1)
    abandoned_leaders: list[NodeId] = []
    monkeypatch.setattr(
        type(member.node), "campaign", lambda node, _now: abandoned_leaders.append(node.leader)
    )
    await wait_for(lambda: not member.status().is_voteless)
    await case.group.close()
    assert not any(abandoned_leaders)


async def test_wiped_member_catches_up_if_only_the_leader_has_data() -> None:
    """Only the leader has data, so it gets itself reelected without the wiped member."""
    disks = {node: FaultDisk() for node in (1, 2)}
    group = InMemoryCluster(1, disks.__getitem__, settings=SETTINGS)
    await group.start_all()
    leader = await group.leader()
    await leader.propose(b"before")
    await group.start(2, joins=True)
    await leader.change_members([Change(ChangeKind.ADD_LEARNER, 2, address="node-2")])
    await wait_for(lambda: not group.members[2].status().is_voteless)
    await wait_for(lambda: group.items(2) == [b"before"])
    await group.stop(2)
    disks[2] = FaultDisk()
    member = await group.start(2, joins=True)
    await wait_for(lambda: group.items(2) == [b"before"])
    await wait_for(lambda: not member.status().is_voteless)
    assert (await group.leader()).node.id == leader.node.id
    await group.close()


@pytest.mark.slow
async def test_a_wiped_member_confirms_no_read_and_commits_nothing() -> None:
    """The wiped member may have voted for a later leader, so it cannot complete a quorum."""
    case = Case()
    await case.start()
    await case.write(10)
    await case.wait_until_caught_up()
    leader = await case.group.leader()
    third = next(n for n in (1, 2, 3) if n not in (leader.node.id, case.victim))
    await case.group.stop(third)
    await case.group.stop(case.victim)
    case.disks[case.victim] = FaultDisk()
    member = await case.group.start(case.victim)
    committed = leader.node.commit_index
    await wait_for(lambda: leader.node.leader == 0 or leader.node.role != 3)
    assert leader.node.commit_index == committed
    assert member.status().is_voteless
    await case.group.start(third)
    await case.wait_until_caught_up()
    await case.group.close()


async def test_lost_snapshot_acknowledgment_is_requested_again() -> None:
    case = Case()
    await case.start()
    await case.fall_behind()
    restored = False

    def loses(message: Message) -> bool:
        """Every acknowledgement until the state is there, and the first one after it."""
        nonlocal restored
        is_ack = isinstance(message, AppendReply) and message.sender == case.victim
        if not is_ack or restored:
            return False
        restored = len(case.group.items(case.victim)) > 0
        return True

    case.group.network.loses = loses
    await case.group.start(case.victim)
    await case.wait_until_caught_up()
    assert restored
    await case.group.close()


class SlowMachine(ListMachine):
    """A state machine that restores slowly, as a large state does."""

    may_end = threading.Event()
    threads: ClassVar[set[int]] = set()

    def restore(self, chunks: Iterable[bytes]) -> None:
        SlowMachine.threads.add(threading.get_ident())
        if self.items:
            assert SlowMachine.may_end.wait(DEADLINE_S)
        super().restore(chunks)


@pytest.mark.slow
async def test_long_snapshot_transfer_completes_without_restarting() -> None:
    """Meanwhile the leader writes, takes snapshots and compacts its log."""
    disks = {node: FaultDisk() for node in (1, 2, 3)}
    settings = replace(SETTINGS, snapshot_log_bytes=1 << 20)
    options = replace(FAST, snapshot_timeout_ms=100)
    group = InMemoryCluster(3, disks.__getitem__, settings=settings, options=options)
    await group.start_all()
    leader = await group.leader()
    victim = next(node for node in (1, 2, 3) if node != leader.node.id)
    await group.stop(victim)
    random = Random(1)
    for _ in range(60):
        await leader.propose(random.randbytes(10_000))
    await wait_for(lambda: leader.node.first_index > 30)
    group.network.snapshot_part_s = 0.1
    group.network.holds_snapshots = True
    await group.start(victim)
    await wait_for(lambda: group.network.offsets_requested)
    first_index = leader.node.first_index
    for _ in range(SETTINGS.snapshot_entry_count + 1):
        await leader.propose(b"meanwhile")
    group.network.holds_snapshots = False
    while not group.items(victim):
        await leader.propose(b"meanwhile")
        await asyncio.sleep(0.005)
    await wait_for(lambda: group.items(victim) == group.items(leader.node.id))
    assert group.network.offsets_requested == [0]
    assert len(group.items(victim)) > 60 + SETTINGS.snapshot_entry_count
    for _ in range(SETTINGS.snapshot_entry_count):  # the next snapshot shortens the log again
        await leader.propose(b"later")
    await wait_for(lambda: leader.node.first_index > first_index)
    await group.close()


async def test_a_state_is_restored_beside_the_event_loop() -> None:
    """The member responds to heartbeats during the restore and applies nothing."""
    case = Case()
    case.group.make_machine = SlowMachine
    await case.start()
    await case.write(5)
    await case.wait_until_caught_up()
    case.group.network.isolate(case.victim)
    await case.write(60)
    leader = await case.group.leader()
    await wait_for(lambda: leader.node.first_index > 30)
    SlowMachine.may_end.clear()
    SlowMachine.threads.clear()
    case.group.network.heal()
    await wait_for(lambda: SlowMachine.threads)
    assert SlowMachine.threads != {threading.get_ident()}
    term = leader.node.term
    await case.write(10, b"meanwhile")
    assert len(case.group.items(case.victim)) == 5
    assert leader.node.term == term
    SlowMachine.may_end.set()
    await case.wait_until_caught_up()
    await case.group.close()


@pytest.mark.slow
async def test_a_cluster_that_writes_little_compares_its_states_too() -> None:
    # If the third member has not reported by the next check, the leader counts as corrupt too.
    settings = DriverSettings(space_reserve_bytes=0, housekeeping_ms=20, compare_ms=2_000)
    group = InMemoryCluster(3, lambda _: FaultDisk(), settings=settings)
    await group.start_all()
    leader = await group.leader()
    await leader.propose(b"one")
    wrong = next(member for member in group.members.values() if member is not leader)
    await wait_for(lambda: group.items(wrong.node.id) == [b"one"])
    machine = wrong.applier.machine
    assert isinstance(machine, ListMachine)
    machine.corrupt_state()
    await leader.propose(b"two")
    alarm = Alarm(wrong.node.id, AlarmKind.CORRUPT)
    await wait_for(lambda: all(alarm in m.alarms() for m in group.members.values()))
    with pytest.raises(StateCorrupt):
        await wrong.read_barrier()
    await leader.propose(b"three")
    await group.close()


class Register(ListMachine):
    """Keeps the last command only: its log is all that fills the disk."""

    def apply(self, index: LogIndex, term: Term, payload: bytes) -> tuple[bytes, int]:
        self.items.clear()
        return super().apply(index, term, payload)


async def test_a_disk_that_its_own_log_has_filled_is_cleared_without_help() -> None:
    settings = DriverSettings(space_reserve_bytes=300_000, housekeeping_ms=20)
    disk = FaultDisk(capacity_bytes=1 << 20)
    group = InMemoryCluster(1, lambda _: disk, settings=settings)
    group.make_machine = Register
    member = await group.start(1)
    await group.leader()
    with pytest.raises(NoSpace):
        while True:
            await member.propose(bytes(10_000))
    await wait_for(lambda: member.alarms() == ())
    await member.propose(b"more")
    assert member.status().disk.segment_count <= 2
    await group.stop(1)
    again = await group.start(1)
    await wait_for(lambda: again.node.leader == 1)
    await again.read_barrier()
    assert group.items(1) == [b"more"]
    await group.close()


class Counting(ListMachine):
    """Counts how often its state was frozen."""

    freezes = 0

    def snapshot(self) -> Iterator[bytes]:
        self.freezes += 1
        return super().snapshot()


async def test_snapshot_is_not_retried_immediately_on_a_full_disk() -> None:
    disk = FaultDisk()
    settings = replace(SETTINGS, snapshot_log_bytes=1 << 20)
    group = InMemoryCluster(1, lambda _: disk, settings=settings)
    group.make_machine = Counting
    member = await group.start(1)
    await group.leader()
    await member.propose(Random(1).randbytes(30_000))
    await wait_for(lambda: not member.writer.is_low_on_space and member.writer.is_idle)
    disk.capacity_bytes -= disk.free_bytes() - 10_000
    machine = member.applier.machine
    assert isinstance(machine, Counting)
    machine.freezes = 0
    for _ in range(200):
        await member.propose(b"x", frees_space=True)
    # One scheduled snapshot, and one to free space.
    assert 1 <= machine.freezes <= 2
    await group.close()


async def test_an_arriving_snapshot_is_synced_in_pieces() -> None:
    """A WAL sync waits for all earlier writes to the same disk."""
    disks = {node: FaultDisk() for node in (1, 2, 3)}
    group = InMemoryCluster(3, disks.__getitem__)
    for node in disks:
        await group.start(node)
    leader = (await group.leader()).node
    to = next(node for node in disks if node != leader.id)
    member, disk = group.members[to], disks[to]
    snapshot = SnapshotMeta(1_000, leader.term, leader.configuration)
    message = InstallSnapshot(leader.id, to, leader.term, snapshot, 1)
    offer = SnapshotOffer(message, 9 * SYNC_CHUNK_BYTES, b"digest")
    assert member.router.begin_snapshot(offer) == 0
    for count in range(1, 9):
        member.router.write_snapshot(offer, (count - 1) * SYNC_CHUNK_BYTES, bytes(SYNC_CHUNK_BYTES))
        await wait_for(lambda: disk.unsynced_bytes("incoming-") == 0)
    await group.close()


async def test_two_of_three_initial_members_wait_and_name_the_third(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """After one disk is lost, two empty members could outvote a third that has data."""
    case = Case()
    await case.group.start(1)
    await case.group.start(2)
    await wait_for(lambda: any(vars(record).get("missing") == [3] for record in caplog.records))
    assert all(member.status().is_voteless for member in case.group.members.values())
    await case.group.start(3)
    await case.write(1)
    await case.group.close()


@pytest.mark.slow
async def test_new_cluster_elects_a_leader_without_waiting_for_a_timeout() -> None:
    hour_ms = 3_600_000
    options = replace(FAST, election_timeout_ms_min=hour_ms, election_timeout_ms_max=2 * hour_ms)
    group = InMemoryCluster(3, lambda _: FaultDisk(), options=options)
    members = [await group.start(node) for node in (1, 2, 3)]
    await wait_for(lambda: all(member.node.leader == 1 for member in members))
    for node in (1, 2, 3):
        await group.stop(node)


async def test_wiped_and_absent_members_do_not_bootstrap_again() -> None:
    """Bootstrapping by quorum would lose data: 1 and 3 are empty, 2 holds committed entries.

    Node 3 restarts empty, and looks like an initial member that never started.
    """
    case = Case()
    await case.start()
    await case.write(10)
    await wait_for(lambda: len(case.group.items(2)) == 10)
    promised = case.group.members[2].node.last_index
    for node in (1, 2, 3):
        await case.group.stop(node)
    case.disks[1], case.disks[3] = FaultDisk(), FaultDisk()
    empty = [await case.group.start(node) for node in (1, 3)]
    heard = [member.vote_gate for member in empty]
    await wait_for(lambda: [ballot.unheard for ballot in heard] == [(2,), (2,)])
    # The leader may have sent an entry of its own before it was stopped.
    kept = (await case.group.start(2)).node.last_index
    assert kept >= promised
    # Neither side has a quorum, and wiped members do not vote, so an operator must decide.
    await wait_for(lambda: case.group.members[2].node.role == 1)
    assert all(member.status().is_voteless for member in empty)
    assert case.group.members[2].node.last_index == kept
    await case.group.close()


async def test_corrupt_snapshot_is_recreated_for_a_lagging_member() -> None:
    """This also holds without new writes, when the new snapshot has the old one's index."""
    case = Case()
    await case.start()
    await case.fall_behind()
    leader = await case.group.leader()
    await leader.take_snapshot()
    latest = leader.storage.snapshots.latest
    assert latest is not None
    case.disks[leader.node.id].content(latest.name)[latest.size_bytes // 2] ^= 0x40
    await case.group.start(case.victim)
    await case.wait_until_caught_up()
    assert leader.storage.snapshots.verify(leader.storage.snapshots.latest)  # type: ignore[arg-type]
    await case.group.close()


async def test_member_joining_a_recovered_cluster_gets_no_old_snapshot() -> None:
    """The new member would take the old cluster ID from the snapshot, and its leader would reject
    it.
    """
    disks = {node: FaultDisk() for node in (1, 2)}
    group = InMemoryCluster(1, disks.__getitem__, settings=SETTINGS)
    member = await group.start(1)
    await group.leader()
    await member.propose(b"x")
    await group.stop(1)
    force_new(disks[1], "rescued")
    group.cluster_id = "rescued"
    leader = await group.start(1)
    await group.leader()
    joining = await group.start(2, joins=True)
    await leader.change_members([Change(ChangeKind.ADD_LEARNER, 2, address="node-2")])
    await wait_for(lambda: group.items(2) == [b"x"])
    first = joining.storage.snapshots.latest
    assert first is not None
    assert first.meta.configuration.bootstrap_id == leader.node.configuration.bootstrap_id
    await group.close()
