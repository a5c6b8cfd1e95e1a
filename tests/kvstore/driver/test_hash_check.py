"""Tests of the state hash check: which member is marked corrupt, and the consequences."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from neuro.errors import NeuroCacheError
from neuro.kvstore.driver.settings import DriverSettings
from neuro.kvstore.replica.interfaces import CONTROL_MARK, Alarm, AlarmKind, StateCorrupt
from neuro.kvstore.replica.system_state import HashCheck, SystemState, encode_alarm, encode_hash
from neuro.raft import Change, ChangeKind, Configuration, InvalidTransfer, NodeId
from tests.kvstore.log.fault_disk import FaultDisk
from tests.support.in_memory_cluster import FAST, InMemoryCluster, Member
from tests.support.waiting import wait_for

SETTINGS = DriverSettings(space_reserve_bytes=0, housekeeping_ms=20, compare_ms=300)
FULL = Alarm(4, AlarmKind.NO_SPACE)


class Case:
    """A cluster whose disks survive member restarts."""

    def __init__(self, count: int) -> None:
        self.disks: dict[NodeId, FaultDisk] = {}
        self.group = InMemoryCluster(
            count,
            lambda node: self.disks.setdefault(node, FaultDisk()),
            settings=SETTINGS,
            options=FAST,
        )

    async def start(self) -> Member:
        """Start the cluster, write two entries and return the leader."""
        await self.group.start_all()
        leader = await self.group.leader()
        for item in (b"one", b"two"):
            await leader.propose(item)
        await wait_for(lambda: all(len(self.group.items(n)) == 2 for n in self.group.members))
        return leader

    def corrupt_state(self, node: NodeId) -> None:
        """Damages a member's state in memory."""
        machine = self.group.members[node].applier.machine
        machine.corrupt_state()  # type: ignore[attr-defined]
        self.group.items(node)[0] = b"WRONG"

    def corrupt(self) -> list[set[NodeId]]:
        """Return the set of corrupt members as each member sees it."""
        return [
            {alarm.node for alarm in member.alarms() if alarm.kind is AlarmKind.CORRUPT}
            for member in self.group.members.values()
        ]

    async def wait_for_corrupt(self, *nodes: NodeId) -> None:
        """Wait until every member considers exactly these members corrupt."""

        def is_agreed() -> bool:
            for member in self.group.members.values():  # An idle cluster compares no hashes.
                if member.node.leader == member.node.id:
                    member.propose_control(encode_alarm(FULL, is_on=False))
            return all(found == set(nodes) for found in self.corrupt())

        await wait_for(is_agreed)

    async def read(self, node: NodeId) -> list[bytes]:
        """Return what a client reads from this member."""
        while True:
            try:
                await self.group.members[node].read_barrier()
            except StateCorrupt:
                raise
            except NeuroCacheError:
                await asyncio.sleep(0.01)
            else:
                return self.group.items(node)


@pytest.fixture
async def three() -> AsyncIterator[Case]:
    case = Case(3)
    yield case
    await case.group.close()


@pytest.fixture
async def two() -> AsyncIterator[Case]:
    case = Case(2)
    yield case
    await case.group.close()


async def test_a_leader_whose_state_is_wrong_is_found_out_and_replaced(three: Case) -> None:
    bad = (await three.start()).node.id
    three.corrupt_state(bad)
    await three.wait_for_corrupt(bad)
    await wait_for(lambda: three.group.members[bad].node.leader not in (0, bad))
    for node in {1, 2, 3} - {bad}:
        assert (await three.read(node))[0] == b"one"
    with pytest.raises(StateCorrupt):
        await three.read(bad)


async def test_a_corrupt_follower_is_not_made_leader(three: Case) -> None:
    leader = await three.start()
    bad = next(node for node in (1, 2, 3) if node != leader.node.id)
    three.corrupt_state(bad)
    await three.wait_for_corrupt(bad)
    with pytest.raises(InvalidTransfer, match="corrupt"):
        await leader.transfer_leadership(bad)


async def test_a_corrupt_member_that_wins_an_election_hands_over(three: Case) -> None:
    leader = await three.start()
    bad = next(node for node in (1, 2, 3) if node != leader.node.id)
    three.corrupt_state(bad)
    await three.wait_for_corrupt(bad)
    leader.node.transfer_leadership(bad, leader.now_ms)
    leader.wake()
    term = leader.node.term
    await wait_for(lambda: leader.node.term > term and leader.node.leader not in (0, bad))
    await asyncio.sleep(2 * SETTINGS.compare_ms / 1_000)
    await three.wait_for_corrupt(bad)


async def test_a_corrupt_member_stores_nothing_and_a_restart_heals_it(three: Case) -> None:
    """Replaying the log from the last good snapshot rebuilds the state; a hash check confirms it."""
    leader = await three.start()
    bad = next(node for node in (1, 2, 3) if node != leader.node.id)
    three.corrupt_state(bad)
    await three.wait_for_corrupt(bad)
    with pytest.raises(StateCorrupt):
        await three.group.members[bad].take_snapshot()
    await three.group.stop(bad)
    await three.group.start(bad)
    await three.wait_for_corrupt()
    assert (await three.read(bad))[0] == b"one"


async def test_a_corrupt_snapshot_keeps_its_member_out_over_restarts(three: Case) -> None:
    leader = await three.start()
    bad = next(node for node in (1, 2, 3) if node != leader.node.id)
    three.corrupt_state(bad)
    await three.group.members[bad].take_snapshot()
    await three.wait_for_corrupt(bad)
    for _ in range(2):
        await three.group.stop(bad)
        await three.group.start(bad)
        with pytest.raises(StateCorrupt):
            while True:
                assert (await three.read(bad))[0] == b"one"
    await three.group.stop(bad)
    del three.disks[bad]
    await three.group.start(bad)
    await three.wait_for_corrupt()
    assert (await three.read(bad))[0] == b"one"


@pytest.mark.slow
async def test_two_diverged_members_stop_serving_until_one_is_rebuilt(two: Case) -> None:
    leader = await two.start()
    two.corrupt_state(leader.node.id)
    await two.wait_for_corrupt(1, 2)
    for node in (1, 2):
        with pytest.raises(StateCorrupt):
            await two.read(node)
    await two.group.stop(leader.node.id)
    await two.group.start(leader.node.id)
    await two.wait_for_corrupt()
    assert (await two.read(leader.node.id))[0] == b"one"


async def test_a_third_voter_decides_when_it_comes_back(three: Case) -> None:
    leader = await three.start()
    bad, away = (node for node in (1, 2, 3) if node != leader.node.id)
    await three.group.stop(away)
    three.corrupt_state(bad)
    await three.wait_for_corrupt(leader.node.id, bad)
    await three.group.start(away)
    await three.wait_for_corrupt(bad)


async def test_pending_request_is_not_served_from_a_corrupt_state(three: Case) -> None:
    leader = await three.start()
    bad = next(node for node in (1, 2, 3) if node != leader.node.id)
    reader = asyncio.get_running_loop().create_future()
    three.group.members[bad].waiters.add_read(1, [reader])
    three.corrupt_state(bad)
    await three.wait_for_corrupt(bad)
    with pytest.raises(StateCorrupt):
        await reader


async def test_a_learner_is_compared_and_does_not_count(two: Case) -> None:
    leader = await two.start()
    await two.group.start(4, joins=True)
    await leader.change_members([Change(ChangeKind.ADD_LEARNER, 4, address="node-4")])
    await wait_for(lambda: len(two.group.items(4)) == 2)
    two.corrupt_state(4)
    await two.wait_for_corrupt(4)


# -- the entries themselves


def make_control(*voters: NodeId) -> SystemState:
    control = SystemState()
    control.update_members(Configuration(voters=voters))
    return control


def say(control: SystemState, index: int, **states: str) -> set[NodeId]:
    """Apply hash reports of members a, b, c, ..., and return the corrupt members."""
    for name, state in states.items():
        control.apply(encode_hash(HashCheck(index, state), ord(name) - ord("a") + 1))
    return {alarm.node for alarm in control.alarms}


def test_no_member_reports_while_hashes_match() -> None:
    control = make_control(1, 2, 3)
    control.record_hash(8, b"\1")
    say(control, 8, a="01")
    assert control.find_hash_to_report(2) is None
    say(control, 8, c="02")
    assert control.find_hash_to_report(2) == HashCheck(8, "01")
    say(control, 8, b="01")
    assert control.find_hash_to_report(2) is None


def test_report_for_an_older_check_is_ignored() -> None:
    control = make_control(1, 2, 3)
    assert say(control, 8, a="01", b="01", c="02") == {3}
    assert say(control, 16, a="03", b="03", c="03") == set()
    assert say(control, 8, a="01", b="01", c="02") == set()


def test_report_of_a_removed_member_is_ignored() -> None:
    control = make_control(1, 2, 3)
    say(control, 8, a="01", c="02")
    control.update_members(Configuration(voters=(1, 2), removed=(3,)))
    assert say(control, 16, a="03") == set()


def test_a_comparison_goes_on_after_a_snapshot() -> None:
    control, restored = make_control(1, 2, 3), make_control(1, 2, 3)
    say(control, 8, a="01", c="02")
    restored.restore(control.to_fields())
    assert restored.to_fields() == control.to_fields()
    for each in (control, restored):
        assert say(each, 8, b="02") == {1}


def test_entries_of_other_builds_change_nothing() -> None:
    control = make_control(1, 2, 3)
    control.record_hash(8, b"\1")
    control.apply(b'\xc1{"hash":"02","index":8}')
    control.apply(b'\xc1{"something":"new"}')
    assert control.alarms == set()
    assert Alarm(1, AlarmKind.CORRUPT) not in control.alarms


# -- Alarms in the log, and which members they may refer to.


def test_removal_takes_a_members_alarm_along() -> None:
    control = SystemState()
    control.apply(encode_alarm(FULL, is_on=True))
    assert control.alarms == {FULL}
    control.update_members(Configuration(voters=(1, 2, 3), removed=(4,)))
    assert control.alarms == set()


def test_alarm_for_a_removed_member_is_ignored() -> None:
    control = SystemState()
    control.update_members(Configuration(voters=(1, 2, 3), removed=(4,)))
    restored = SystemState()
    restored.restore(control.to_fields())
    for each in (control, restored):
        each.apply(encode_alarm(FULL, is_on=True))
        assert each.alarms == set()


@pytest.mark.parametrize("text", [b"", b"{", b"[]", b"7", b'{"alarm":"x","node":1,"on":true}'])
def test_malformed_entry_is_ignored(text: bytes) -> None:
    """Raising here would crash every member, again on each restart."""
    control = SystemState()
    assert not control.apply(bytes([CONTROL_MARK]) + text)
    assert control.to_fields() == SystemState().to_fields()
