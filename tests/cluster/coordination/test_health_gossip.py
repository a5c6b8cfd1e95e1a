"""The spread of health reports between members."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import pytest

from neuro.cluster.coordination import health_gossip
from neuro.cluster.coordination.call_codec import decode
from neuro.cluster.coordination.health_gossip import (
    POLL_HEALTH,
    POLL_S,
    RETRY_S,
    SOURCE_COUNT,
    HealthGossip,
    Page,
    Row,
    choose_sources,
)
from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from neuro.cluster.coordination.responsiveness import Link
from neuro.cluster.metadata.member_reports import MemberReport
from neuro.util.service import run_tasks
from tests.cluster.replica_group import ReplicaGroup, now_s

pytestmark = pytest.mark.virtual_time

SETTINGS = ControlPlaneSettings()
TTL_S = SETTINGS.lease_ttl_ms / 1_000
SPREAD_S = RETRY_S / 4
"""Enough for the pauses of a small cluster, but not for a retry."""


class GossipGroup(ReplicaGroup):
    def __init__(self) -> None:
        super().__init__()
        self.stack = contextlib.AsyncExitStack()
        self.notified: list[int] = []
        """The node of each `on_change`."""

    async def start(self, node: int) -> HealthGossip:
        calls = self.add_calls(node)
        log, responsiveness = self.logs[node], self.responsiveness[node]
        probes = partial(responsiveness.probe_suspects, Link.CLUSTER_PORT, calls.probe)
        await self.stack.enter_async_context(run_tasks(probes))
        notify = partial(self.notified.append, node)
        gossip = HealthGossip(log, calls, responsiveness, SETTINGS, notify)
        log.watch(gossip.on_members_changed)
        return await self.stack.enter_async_context(gossip)

    def script_source(self, node: int) -> asyncio.Queue[object]:
        """Make a node reply to each poll with the next item of the returned queue."""
        replies: asyncio.Queue[Any] = asyncio.Queue()
        calls = self.add_calls(node)
        self.stack.enter_context(calls.offer(POLL_HEALTH, lambda _after: replies.get()))
        return replies

    def list_positions(self, sender: int, receiver: int) -> list[int]:
        """Return the position in each poll."""
        sent = [call.request for call in self.calls if call[:2] == (sender, receiver)]
        return [decode(int, data) for name, data in sent if name == POLL_HEALTH.name]


@pytest.fixture
async def group() -> AsyncIterator[GossipGroup]:
    """A group in which nodes 1 to 3 have a lease whose epoch equals their ID."""
    made = GossipGroup()
    for node in (1, 2, 3):
        made.join(node)
    async with made.stack:
        yield made


def make_row(node: int, epoch: int, version: int, region: str) -> Row:
    return Row(node, version, MemberReport(epoch, region=region))


def read_regions(gossip: HealthGossip) -> dict[int, str]:
    return {node: report.region for node, report in gossip.read().items()}


async def deliver(replies: asyncio.Queue[object], position: int, *rows: Row) -> None:
    replies.put_nowait([position, rows])
    await asyncio.sleep(SPREAD_S)


@pytest.mark.parametrize("size", range(1, SOURCE_COUNT + 2))
async def test_node_of_a_small_cluster_follows_all_others(size: int) -> None:
    nodes = set(range(1, size + 1))
    for node in nodes:
        assert choose_sources(node, nodes) == nodes - {node}


async def test_sources_in_a_large_cluster_are_at_geometric_distances() -> None:
    assert choose_sources(250, range(256)) == {251, 254, 10, 58}


async def test_report_reaches_the_nodes_that_do_not_follow_its_author(group: GossipGroup) -> None:
    for node in range(4, 8):
        group.join(node)
    members = [await group.start(node) for node in range(1, 8)]
    for region in ("east", "west"):
        members[0].publish(MemberReport(region=region), 1)
        await asyncio.sleep(SPREAD_S)
        assert all(member.read() == {1: MemberReport(1, region=region)} for member in members)
    assert sorted(group.notified) == sorted([*range(1, 8)] * 2)


async def test_unchanged_report_causes_no_call_and_no_notification(group: GossipGroup) -> None:
    author = await group.start(1)
    await group.start(2)
    for _ in range(3):
        author.publish(MemberReport(region="east"), 1)
        await asyncio.sleep(SPREAD_S)
    assert group.list_positions(2, 1) == [0, 1]
    await asyncio.sleep(POLL_S)
    assert group.list_positions(2, 1) == [0, 1, 1]
    assert group.notified == [1, 2]


async def test_report_ends_with_its_lease(group: GossipGroup) -> None:
    gossip = await group.start(1)
    await deliver(group.script_source(2), 2, make_row(2, 2, 1, "east"), make_row(3, 3, 1, "west"))
    assert read_regions(gossip) == {2: "east", 3: "west"}
    group.expire(2)
    group.join(3)
    assert gossip.read() == {}


async def test_only_a_newer_version_replaces_a_report(group: GossipGroup) -> None:
    gossip = await group.start(1)
    replies = group.script_source(2)
    for version, region, expected in ((5, "a", "a"), (4, "b", "a"), (5, "c", "a"), (6, "d", "d")):
        await deliver(replies, 1, make_row(3, 3, version, region))
        assert read_regions(gossip) == {3: expected}


async def test_versions_begin_again_under_a_new_lease(group: GossipGroup) -> None:
    gossip = await group.start(1)
    replies = group.script_source(2)
    await deliver(replies, 1, make_row(3, 3, 5, "old"))
    group.join(4)  # The node then pauses before it removes outdated reports.
    await asyncio.sleep(health_gossip.CHOICE_S_PER_NODE)
    epoch = group.join(3)
    await deliver(replies, 2, make_row(3, epoch, 1, "new"))
    await deliver(replies, 3, make_row(3, 3, 6, "old"))
    assert read_regions(gossip) == {3: "new"}
    assert group.list_positions(1, 2) == [0, 1, 2, 3]


@pytest.mark.parametrize(
    "row",
    [
        pytest.param(make_row(1, 1, 9, "forged"), id="own report"),
        pytest.param(make_row(3, 2, 9, "old"), id="other epoch"),
    ],
)
async def test_invalid_report_is_skipped(group: GossipGroup, row: Row) -> None:
    gossip = await group.start(1)
    replies = group.script_source(2)
    await deliver(replies, 1, make_row(3, 3, 1, "west"))
    await deliver(replies, 3, row, make_row(2, 2, 1, "east"))
    assert read_regions(gossip) == {2: "east", 3: "west"}
    assert group.list_positions(1, 2) == [0, 1, 3]


@pytest.mark.parametrize("node", [3, 4], ids=["known node", "new node"])
async def test_report_that_precedes_its_lease_is_requested_again(
    group: GossipGroup, node: int
) -> None:
    gossip = await group.start(1)
    replies = group.script_source(2)
    await deliver(replies, 7)
    await deliver(replies, 8, make_row(node, 4, 1, "early"))
    assert group.list_positions(1, 2) == [0, 7]
    assert group.join(node) == 4
    await deliver(replies, 8, make_row(node, 4, 1, "early"))
    assert group.list_positions(1, 2) == [0, 7, 7, 8]
    assert read_regions(gossip) == {node: "early"}


@pytest.mark.parametrize("reply", [None, [1], [1, [[3]]], [1, [[3, 9, b"{"]]]])
async def test_all_reports_are_requested_after_a_failed_poll(
    group: GossipGroup, reply: object
) -> None:
    await group.start(1)
    replies = group.script_source(2)
    await deliver(replies, 7)
    replies.put_nowait(reply)
    await asyncio.sleep(RETRY_S + SPREAD_S)
    assert group.list_positions(1, 2) == [0, 7, 0]


@pytest.mark.parametrize("cause", ["new lease", "snapshot"])
async def test_all_reports_are_requested_after_a_restart_or_a_snapshot(
    group: GossipGroup, cause: str
) -> None:
    await group.start(1)
    await deliver(group.script_source(2), 7)
    if cause == "new lease":
        group.join(2)
    else:
        group.logs[1].restore_from(group.logs[2])
    await asyncio.sleep(SPREAD_S)
    assert group.list_positions(1, 2) == [0, 7, 0]


async def test_polls_return_the_reports_in_pages_without_gaps(
    group: GossipGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(health_gossip, "REPLY_COUNT_MAX", 2)
    gossip = await group.start(1)
    gossip.publish(MemberReport(region="a"), 1)
    await deliver(group.script_source(2), 2, make_row(2, 2, 8, "b"), make_row(3, 3, 9, "c"))
    gossip.publish(MemberReport(region="d"), 1)
    calls = group.add_calls(3)

    async def poll(after: int) -> Any:
        return await calls.call(1, POLL_HEALTH, after)

    assert await poll(0) == Page(3, [make_row(3, 3, 9, "c"), make_row(2, 2, 8, "b")])
    assert await poll(3) == Page(4, [make_row(1, 1, 4, "d")])
    started_s = now_s()
    assert await poll(4) == Page(4, [])
    assert now_s() - started_s == pytest.approx(POLL_S)


async def test_source_is_unresponsive_only_if_it_keeps_its_lease(group: GossipGroup) -> None:
    group.unreachable.add(2)
    gossip, source, _ = [await group.start(node) for node in (1, 2, 3)]
    await asyncio.sleep(TTL_S + SPREAD_S)
    assert gossip.list_unresponsive() == ()
    await asyncio.sleep(TTL_S)
    assert gossip.list_unresponsive() == (2,)
    source.publish(MemberReport(), 2)
    group.unreachable.clear()
    await asyncio.sleep(RETRY_S)
    assert gossip.list_unresponsive() == ()

    group.unreachable.add(2)
    source.publish(MemberReport(region="east"), 2)  # Ends the open poll.
    await asyncio.sleep(TTL_S)
    assert gossip.list_unresponsive() == ()
    await asyncio.sleep(TTL_S)
    assert gossip.list_unresponsive() == (2,)
    group.expire(2)
    await asyncio.sleep(SPREAD_S)
    assert gossip.list_unresponsive() == ()


async def test_node_that_reaches_none_of_several_sources_reports_itself(group: GossipGroup) -> None:
    gossip = await group.start(1)
    await asyncio.sleep(2 * TTL_S)
    assert gossip.list_unresponsive() == (1,)
    group.expire(3)
    await asyncio.sleep(SPREAD_S)
    assert gossip.list_unresponsive() == (2,)


async def test_stopped_node_makes_no_calls(group: GossipGroup) -> None:
    await group.start(1)
    await asyncio.sleep(SPREAD_S)
    await group.stack.aclose()
    group.calls.clear()
    await asyncio.sleep(2 * RETRY_S)
    assert not group.calls
