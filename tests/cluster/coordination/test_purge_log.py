"""The cluster's purge log: commits, replay, positions, and logs that were replaced or rewound."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from neuro.cluster.backends.replicated_log import CommandRejected, LogUnavailable
from neuro.cluster.coordination.purge_log import BATCH_INTERVAL_S, REPLAY_MAX
from neuro.cluster.metadata.control_plane_interfaces import PurgeRejected, PurgeUncertain, Replay
from neuro.engine.cache.purge_rule import PurgeInvalid
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from tests.cluster.coordination.purge_cluster import (
    IDENTITY,
    OTHER_IDENTITY,
    SETTINGS,
    Member,
    PurgeCluster,
    make_purge,
    now_s,
    run_purge_cluster,
    settle,
)

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def cluster() -> AsyncIterator[PurgeCluster]:
    async with run_purge_cluster() as cluster:
        yield cluster


def watch_last_sequence(member: Member) -> list[int]:
    """Return a list that receives the last sequence number at each notification."""
    seen: list[int] = []
    member.purges.watch_purges(lambda: seen.append(member.purges.last_sequence))
    return seen


def install_snapshot(member: Member, names: str) -> None:
    """Replace the member's purges by one for each letter."""
    table = type(member.machine.purges)()
    for name in names:
        table.append(make_purge(name).to_bytes())
    member.machine.purges = table
    member.purges.on_applied()


# -- Commits.


async def test_purges_in_one_log_entry_get_their_own_numbers(cluster: PurgeCluster) -> None:
    first, second = await cluster.start(2)
    purges = [make_purge(name) for name in "abc"]
    assert await asyncio.gather(*map(first.purges.append, purges)) == [1, 2, 3]
    assert len(cluster.commit_times_s) == 1
    numbered = tuple(replace(purge, sequence=number) for number, purge in enumerate(purges, 1))
    assert second.purges.replay(0) == Replay(numbered, is_complete=True)
    assert second.purges.replay(2) == Replay(numbered[2:], is_complete=True)


@pytest.mark.parametrize(
    ("cause", "reported"),
    [
        (CommandRejected("too large"), PurgeInvalid),
        (OutcomeUnknown("timeout"), PurgeUncertain),
        (LogUnavailable("no quorum"), PurgeRejected),
    ],
)
async def test_failed_commit_reports_whether_the_purge_may_take_effect(
    cluster: PurgeCluster, cause: Exception, reported: type[Exception]
) -> None:
    (only,) = await cluster.start(1)
    only.propose_error = cause
    with pytest.raises(reported):
        await only.purges.append(make_purge("a"))


async def test_batched_purges_of_all_nodes_share_one_entry_per_interval(
    cluster: PurgeCluster,
) -> None:
    members = await cluster.start(3)
    started_s = now_s()

    async def append_after(member: Member, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        await member.purges.append_batched(make_purge(str(member.node)))

    await members[1].purges.append_batched(make_purge("first"))
    for _ in range(2):
        await asyncio.gather(*(append_after(m, m.node * BATCH_INTERVAL_S / 5) for m in members))
    delays_s = [at_s - started_s for at_s in cluster.commit_times_s]
    assert delays_s == pytest.approx([0, BATCH_INTERVAL_S, 2 * BATCH_INTERVAL_S], abs=1e-6)
    assert len(cluster.messages) == 7
    assert not members[0].sent_calls


async def test_canceled_batched_purge_does_not_cancel_its_batch(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    await only.purges.append_batched(make_purge("a"))
    canceled, kept = (asyncio.create_task(only.purges.append_batched(make_purge(n))) for n in "bc")
    await settle()
    canceled.cancel()
    await kept
    assert cluster.messages == [make_purge(name).to_bytes() for name in "ac"]


@pytest.mark.parametrize("is_reachable", [False, True], ids=["refuses", "hangs"])
async def test_batched_purge_is_committed_directly_if_the_oldest_node_fails(
    cluster: PurgeCluster, is_reachable: bool
) -> None:
    async def hang(node: int, request: object) -> None:
        await asyncio.Event().wait()

    oldest, second = await cluster.start(2)
    oldest.is_reachable = is_reachable
    oldest.call_handler = hang
    started_s = now_s()
    await second.purges.append_batched(make_purge("a"))
    assert cluster.messages == [make_purge("a").to_bytes()]
    attempt_s = SETTINGS.purge_attempt_ms / 1_000
    assert now_s() - started_s == pytest.approx(attempt_s if is_reachable else 0)


async def test_batched_purge_can_name_only_urls(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    selectors = make_purge("a").selectors + make_purge("b", "prefix").selectors
    with pytest.raises(PurgeInvalid):
        await only.purges.append_batched(replace(make_purge("a"), selectors=selectors))
    assert not cluster.messages


# -- Replay.


async def test_replay_returns_a_limited_number_of_purges(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    cluster.commit(*[make_purge("a")] * (REPLAY_MAX + 1))
    assert only.purges.replay(0).purges[-1].sequence == REPLAY_MAX


async def test_replay_is_incomplete_if_a_purge_is_unreadable(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    cluster.messages.append(b"\x90")
    cluster.commit(make_purge("a"))
    assert not only.purges.replay(0).is_complete
    assert only.purges.replay(1).is_complete


async def test_replay_is_incomplete_if_a_purge_was_evicted(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    only.machine.purges = only.machine.purges.from_fields([3, [make_purge("c").to_bytes()]])
    assert not only.purges.replay(1).is_complete
    assert only.purges.replay(2).is_complete


# -- Positions and notifications.


async def test_position_only_advances(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    seen: list[int] = []
    only.purges.watch_position(lambda: seen.append(only.purges.position))
    for sequence in (2, 2, 1, 3):
        only.purges.mark_applied(sequence)
    assert seen == [2, 3]


async def test_listeners_are_notified_only_of_new_purges(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    seen = watch_last_sequence(only)
    for name in "ab":
        cluster.commit(make_purge(name))
        only.purges.on_applied()
    assert seen == [1, 2]


async def test_another_log_resets_the_position(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    cluster.commit(make_purge("a"))
    only.purges.mark_applied(1)
    seen = watch_last_sequence(only)
    cluster.identity = OTHER_IDENTITY
    cluster.replicate()
    assert (only.purges.identity, only.purges.position, seen) == (OTHER_IDENTITY, 0, [1])


@pytest.mark.parametrize("names", ["ab", "abc"])
async def test_snapshot_that_continues_the_log_keeps_the_position(
    cluster: PurgeCluster, names: str
) -> None:
    (only,) = await cluster.start(1)
    cluster.commit(*map(make_purge, "ab"))
    only.purges.mark_applied(2)
    install_snapshot(only, names)
    assert (only.purges.identity, only.purges.position) == (IDENTITY, 2)


@pytest.mark.parametrize("names", ["a", "ax", "axy"])
async def test_snapshot_that_lacks_a_purge_has_lost_its_position(
    cluster: PurgeCluster, names: str
) -> None:
    (only,) = await cluster.start(1)
    cluster.commit(*map(make_purge, "ab"))
    only.purges.mark_applied(2)
    kept, lost = map(only.purges.locate, (1, 2))
    seen = watch_last_sequence(only)
    install_snapshot(only, names)
    assert (only.purges.position, seen) == (0, [len(names)])
    assert (only.purges.has_lost(kept), only.purges.has_lost(lost)) == (False, True)


# -- Start and removal.


@pytest.mark.parametrize("last", ["replica", "lease"])
async def test_node_with_peers_is_current_only_with_a_current_replica_and_a_lease(
    cluster: PurgeCluster, last: str
) -> None:
    await cluster.start(1)
    starting = cluster.add(2)
    events = [starting.has_caught_up, starting.has_lease]
    if last == "replica":
        events.reverse()
    seen: list[bool] = []
    starting.purges.watch_purges(lambda: seen.append(starting.purges.is_current))
    async with starting.purges:
        starting.identity = IDENTITY
        for event in events:
            await settle()
            assert not starting.purges.is_current
            event.set()
        await settle()
    assert seen[-1]
    assert starting.purges.identity == IDENTITY


async def test_node_without_peers_is_current_without_a_lease(cluster: PurgeCluster) -> None:
    only = cluster.add(1)
    async with only.purges:
        only.has_caught_up.set()
        await settle()
        assert only.purges.is_current


@pytest.mark.parametrize(("names", "is_lost"), [("", True), ("a", False)])
async def test_replica_that_ends_before_a_position_has_lost_it_only_once_it_is_current(
    cluster: PurgeCluster, names: str, is_lost: bool
) -> None:
    (earlier,) = await cluster.start(1)
    cluster.commit(make_purge("a"))
    position = earlier.purges.locate(1)
    cluster.messages.clear()
    only = cluster.add(1)
    async with only.purges:
        only.receive()
        only.purges.mark_applied(1)
        assert not only.purges.has_lost(position)
        cluster.commit(*map(make_purge, names))
        only.connect()
        await settle()
    assert (only.purges.has_lost(position), only.purges.position) == (is_lost, len(names))


async def test_listeners_are_notified_of_the_removal(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    seen: list[bool] = []
    only.purges.watch_purges(lambda: seen.append(only.purges.has_left))
    assert not only.purges.has_left
    only.is_removed.set()
    await settle()
    assert seen == [True]


async def test_sync_time_is_that_of_the_last_lease_renewal(cluster: PurgeCluster) -> None:
    (only,) = await cluster.start(1)
    only.disconnect()
    renewed_at_s = now_s()
    await asyncio.sleep(1)
    assert only.purges.synced_at_s == renewed_at_s
