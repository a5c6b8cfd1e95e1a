"""The control plane on a log in memory: directory, membership, member records and patterns."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from neuro.cluster.backends.replicated_log import LeaseLost, LogUnavailable
from neuro.cluster.coordination.control_plane import ClusterControlPlane, ClusterPatterns
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.metadata import Op, commands, state_machine
from neuro.cluster.metadata.access_patterns import BATCH_BYTES_MAX
from neuro.cluster.metadata.control_plane_interfaces import CacheEntry, NodeInfo
from neuro.cluster.metadata.member_reports import MemberRecord, MemberReport
from neuro.cluster.metadata.node_registry import SLOT_COUNT
from tests.cluster.backends.cluster_fixtures import KEY, OTHER_KEY, holding, purge_of, session
from tests.cluster.replica_group import ReplicaGroup, now_s, run_ready_tasks

pytestmark = pytest.mark.virtual_time

SETTINGS = ControlPlaneSettings()
SPREAD_S = 0.5
"""Enough for announcements and reports, but not for a lease renewal."""


class PlaneGroup(ReplicaGroup):
    def __init__(self) -> None:
        super().__init__()
        self.stack = contextlib.AsyncExitStack()

    def make_plane(self, node: int) -> ClusterControlPlane:
        return ClusterControlPlane(self.add_log(node), self.add_transport(node), f"content:{node}")

    async def start(self, node: int) -> ClusterControlPlane:
        plane = await self.stack.enter_async_context(self.make_plane(node))
        await run_ready_tasks()
        return plane


@pytest.fixture
async def group() -> AsyncIterator[PlaneGroup]:
    made = PlaneGroup()
    async with made.stack:
        yield made


# -- The object directory.


async def test_announcements_withdrawals_and_counts_reach_other_nodes(group: PlaneGroup) -> None:
    first, second = await group.start(1), await group.start(2)
    announced = holding()
    for plane in (first, second):
        plane.announce(announced)
        plane.count_access(KEY, 3)
    first.announce(holding(OTHER_KEY))
    await asyncio.sleep(SETTINGS.counts_s)
    expected = CacheEntry(
        KEY, announced.content_hash, announced.size_bytes, (1, 2), announced.expires_at, 6
    )
    assert (second.find(KEY), second.entry_count) == (expected, 2)
    first.withdraw(OTHER_KEY)
    await asyncio.sleep(SPREAD_S)
    assert (second.find(KEY), second.find(OTHER_KEY)) == (expected, None)


async def test_each_key_of_a_batch_is_either_announced_or_withdrawn(group: PlaneGroup) -> None:
    plane = await group.start(1)
    record = commands.DIRECTORY_ENTRY.pack(KEY, bytes(32), 1, 2)
    await plane.send_changes(plane.member.epoch, {KEY: record, OTHER_KEY: None})
    assert commands.split_changes(group.logs[1].proposals[-1].body) == (record, OTHER_KEY)


async def test_node_without_a_slot_writes_no_announcements(group: PlaneGroup) -> None:
    for node in range(2, SLOT_COUNT + 2):
        group.join(node)
    plane = await group.start(1)
    plane.announce(holding())
    plane.withdraw(OTHER_KEY)
    await asyncio.sleep(SPREAD_S)
    assert [proposal.op for proposal in group.logs[1].proposals] == [Op.JOIN]
    assert plane.member.changes_rejected == 1


async def test_full_directory_reports_the_rejected_announcements(
    group: PlaneGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "neuro.cluster.metadata.combined_state_machine.MetadataStateMachine",
        lambda: state_machine.MetadataStateMachine(entry_count_max=1),
    )
    plane = await group.start(1)
    plane.announce(holding())
    plane.announce(holding(OTHER_KEY))
    await asyncio.sleep(SPREAD_S)
    assert (plane.entry_count, plane.member.changes_rejected) == (1, 1)


# -- Membership.


async def test_node_is_listed_from_its_start_to_its_stop(group: PlaneGroup) -> None:
    first = await group.start(1)
    own = NodeInfo(1, "content:1", 1)
    assert (first.own, first.nodes()) == (own, (own,))
    async with group.make_plane(2) as second:
        assert second.own is None
        await run_ready_tasks()
        assert first.nodes() == (own, NodeInfo(2, "content:2", 2))
        assert first.nodes() is first.nodes()
        assert first.list_leases()[2].cluster_address == "cluster:2"
        assert second.oldest_node == 1
    assert first.nodes() == (own,)


async def test_node_that_cannot_register_still_follows_the_others(group: PlaneGroup) -> None:
    plane = group.make_plane(1)
    group.logs[1].error = LogUnavailable()
    await group.stack.enter_async_context(plane)
    sizes: list[int] = []
    plane.watch_nodes(lambda: sizes.append(len(plane.nodes())))
    group.join(2)
    assert (sizes, plane.own) == ([1], None)


async def test_node_counts_as_the_oldest_while_there_is_no_lease(group: PlaneGroup) -> None:
    assert group.make_plane(7).oldest_node == 7


@pytest.mark.parametrize("cause", ["expiry", "request"])
async def test_new_lease_begins_at_once_and_without_objects(group: PlaneGroup, cause: str) -> None:
    plane = group.make_plane(1)
    epochs: list[int] = []
    plane.watch_epoch(epochs.append)
    await group.stack.enter_async_context(plane)
    plane.announce(holding())
    await asyncio.sleep(SPREAD_S)
    later_epochs: list[int] = []
    plane.watch_epoch(later_epochs.append)
    assert plane.find(KEY)
    if cause == "expiry":
        group.expire(1)
    else:
        plane.register_again()
    await run_ready_tasks()
    assert epochs == later_epochs == [1, len(group.commands)]
    assert plane.find(KEY) is None


async def test_requests_under_an_ended_lease_fail_except_for_leaving(group: PlaneGroup) -> None:
    plane = group.make_plane(1)
    epoch = await plane.join()
    await plane.renew(epoch)
    group.logs[1].is_paused = True
    group.commit(Op.LEAVE, 1, epoch)
    with pytest.raises(LeaseLost):
        await plane.renew(epoch)
    with pytest.raises(LeaseLost):
        await plane.send_changes(epoch, {KEY: None})
    await plane.leave(epoch)


async def test_node_listeners_are_called_for_members_but_not_for_objects(group: PlaneGroup) -> None:
    plane = await group.start(1)
    sizes: list[int] = []
    unsubscribe = plane.watch_nodes(lambda: sizes.append(len(plane.nodes())))
    plane.announce(holding())
    await asyncio.sleep(SPREAD_S)
    group.join(2)
    group.expire(2)
    unsubscribe()
    group.join(3)
    assert sizes == [2, 1]


async def test_purge_stops_waiting_for_a_node_whose_lease_ends(group: PlaneGroup) -> None:
    plane = await group.start(1)
    group.join(2)
    purged: list[int] = []
    plane.purges.watch_purges(lambda: purged.append(plane.purges.last_sequence))
    plane.purges.mark_applied(await plane.purges.append(purge_of(b"a")))
    assert purged == [1]
    started_s = now_s()
    asyncio.get_running_loop().call_later(1, group.expire, 2)
    progress = await plane.purges.wait_applied(1, 10)
    assert (progress.applied, progress.down) == ((1,), (2,))
    assert now_s() - started_s == pytest.approx(1)


# -- Reports and records of members.


async def test_current_report_takes_precedence_over_the_record(group: PlaneGroup) -> None:
    first, second = await group.start(1), await group.start(2)
    assert first.read_reports() == {}
    await second.write_record(2, MemberRecord("1.0", "east"))
    from_record = {2: MemberReport(version="1.0", region="east")}
    assert first.read_reports() == from_record
    assert first.read_reports() is first.read_reports()
    second.health.publish(MemberReport(version="1.1"), second.member.epoch)
    await asyncio.sleep(SPREAD_S)
    assert first.read_reports() == {2: MemberReport(second.member.epoch, "1.1")}
    group.expire(2)
    assert first.read_reports() == from_record


@pytest.mark.parametrize(
    ("record", "expected"),
    [
        (MemberRecord("1.0"), MemberRecord("1.0", down_since_s=9)),
        (MemberRecord(down_since_s=5), MemberRecord(down_since_s=5)),
        (MemberRecord(is_forgotten=True), MemberRecord(is_forgotten=True)),
        (None, None),
    ],
)
async def test_down_time_is_recorded_once_for_a_known_member(
    group: PlaneGroup, record: MemberRecord | None, expected: MemberRecord | None
) -> None:
    plane = await group.start(1)
    if record is not None:
        await plane.write_record(2, record)
    await plane.record_down(2, 9)
    assert plane.read_records().get(2) == expected


async def test_down_time_does_not_overwrite_a_concurrent_record(group: PlaneGroup) -> None:
    first, second = await group.start(1), await group.start(2)
    await second.write_record(2, MemberRecord("old"))
    group.logs[1].is_paused = True
    await second.write_record(2, MemberRecord("new"))
    await first.record_down(2, 9)
    assert first.read_records() == {2: MemberRecord("new")}


async def test_node_is_forgotten_only_until_it_registers_again(group: PlaneGroup) -> None:
    plane = await group.start(1)
    await plane.write_record(2, MemberRecord(is_forgotten=True))
    await plane.write_record(3, MemberRecord())
    assert plane.list_forgotten() == {2}
    group.join(2)
    assert plane.list_forgotten() == set()


# -- Access patterns.


@pytest.fixture
async def patterns(group: PlaneGroup) -> ClusterPatterns:
    made = ClusterPatterns(group.add_log(1), propose_ms=SETTINGS.propose_ms)
    return await group.stack.enter_async_context(made)


async def test_patterns_are_dropped_while_a_batch_is_in_flight(patterns: ClusterPatterns) -> None:
    patterns.share([session(1), session(2)])
    patterns.share([session(3)])
    await run_ready_tasks()
    patterns.share([])
    patterns.share([session(4)])
    await run_ready_tasks()
    assert list(patterns.recent()) == [(session(1), session(2)), (session(4),)]
    assert list(patterns.recent(after=1)) == [(session(4),)]
    assert (patterns.lost, patterns.last_sequence, patterns.batch_count) == (1, 2, 2)


async def test_patterns_that_do_not_fit_in_a_batch_are_dropped(
    group: PlaneGroup, patterns: ClusterPatterns
) -> None:
    large = session(9, url_bytes=BATCH_BYTES_MAX)
    patterns.share([large])
    patterns.share([session(2), session(1), large])
    await run_ready_tasks()
    assert (list(patterns.recent()), patterns.lost) == ([(session(2), session(1))], 2)
    [proposal] = group.logs[1].proposals
    assert commands.STARTED.unpack_from(proposal.body) == (session(2).started_s,)


async def test_failed_batch_is_counted_and_not_retried(
    group: PlaneGroup, patterns: ClusterPatterns
) -> None:
    group.logs[1].errors.append(LogUnavailable())
    patterns.share([session(1), session(2)])
    await asyncio.sleep(60)
    assert (patterns.batch_count, patterns.lost) == (0, 2)


async def test_unreadable_batch_is_skipped(group: PlaneGroup, patterns: ClusterPatterns) -> None:
    group.commit(Op.PATTERNS, 2, 0, commands.STARTED.pack(session(1).started_s) + b"unreadable")
    patterns.share([session(1)])
    await run_ready_tasks()
    assert (list(patterns.recent()), patterns.batch_count) == ([(session(1),)], 2)
