"""A node's lease, and its queues of announcements and access counts."""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import AsyncIterator
from dataclasses import replace

import pytest

from neuro.cluster.backends.replicated_log import LeaseLost, LogUnavailable
from neuro.cluster.coordination.node_registration import (
    ACCESS_COUNT_MAX,
    AccessCounts,
    ControlPlaneSettings,
    NodeRegistration,
    PendingChanges,
    pack_counts,
)
from neuro.cluster.metadata.commands import COUNTED, DIRECTORY_ENTRY
from neuro.cluster.metadata.control_plane_interfaces import Announcement
from neuro.errors import NeuroCacheError
from tests.cluster.replica_group import INSTANT_S, now_s, run_ready_tasks

pytestmark = pytest.mark.virtual_time

SETTINGS = ControlPlaneSettings(changes_max=3, counts_max=2)
A, B, C, D = (bytes([letter]) * 16 for letter in b"abcd")
CONTENT = b"c" * 32
Changes = dict[bytes, bytes | None]


class RecordingChannel:
    """A `Channel` that records the successful requests. Epochs count from 1."""

    def __init__(self) -> None:
        self.latency_s = 0.0
        self.errors: defaultdict[str, deque[NeuroCacheError]] = defaultdict(deque)
        """The outcomes of the next requests, by method."""
        self.rejected_count = 0
        self.epoch = 0
        self.renewed: list[int] = []
        self.left: list[int] = []
        self.changes: list[tuple[int, Changes]] = []
        self.counts: list[tuple[int, bytes]] = []

    async def join(self) -> int:
        await self._transmit("join")
        self.epoch += 1
        return self.epoch

    async def renew(self, epoch: int) -> None:
        await self._transmit("renew")
        self.renewed.append(epoch)

    async def leave(self, epoch: int) -> None:
        await self._transmit("leave")
        self.left.append(epoch)

    async def send_changes(self, epoch: int, changes: Changes) -> int:
        await self._transmit("send_changes")
        self.changes.append((epoch, changes))
        return self.rejected_count

    async def send_counts(self, epoch: int, counts: bytes) -> None:
        await self._transmit("send_counts")
        self.counts.append((epoch, counts))

    async def _transmit(self, method: str) -> None:
        await asyncio.sleep(self.latency_s)
        if self.errors[method]:
            raise self.errors[method].popleft()


def make_member(channel: RecordingChannel) -> NodeRegistration:
    return NodeRegistration(channel, SETTINGS, lambda: asyncio.sleep(0))


@pytest.fixture
def channel() -> RecordingChannel:
    return RecordingChannel()


@pytest.fixture
async def member(channel: RecordingChannel) -> AsyncIterator[NodeRegistration]:
    async with make_member(channel) as made:
        await run_ready_tasks()
        yield made


# -- The lease.


async def test_node_registers_only_once_it_has_peers(channel: RecordingChannel) -> None:
    has_peers = asyncio.Event()

    async def wait_for_peers() -> None:
        await has_peers.wait()

    epochs: list[int] = []
    async with NodeRegistration(channel, SETTINGS, wait_for_peers) as member:
        member.on_epoch.watch(epochs.append)
        await asyncio.sleep(SETTINGS.renew_s)
        assert not epochs
        has_peers.set()
        await run_ready_tasks()
        assert epochs == [1]


async def test_lease_is_renewed_three_times_per_ttl(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    await asyncio.sleep(SETTINGS.lease_ttl_ms / 1_000)
    assert channel.renewed == [1, 1, 1]
    assert member.epoch == 1


@pytest.mark.parametrize(("lag_max_ms", "renew_s"), [(0, 3), (3_000, 1), (30_000, 3)])
async def test_short_purge_lag_limit_shortens_the_renewal_interval(
    lag_max_ms: int, renew_s: int
) -> None:
    assert replace(SETTINGS, lease_ttl_ms=9_000, purge_lag_max_ms=lag_max_ms).renew_s == renew_s


async def test_renewal_counts_from_when_it_was_sent(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    joined_s = member.renewed_at_s
    channel.latency_s = 1
    await asyncio.sleep(SETTINGS.renew_s)
    assert member.renewed_at_s == joined_s
    await asyncio.sleep(1)
    assert member.renewed_at_s - joined_s == pytest.approx(SETTINGS.renew_s)


async def test_failed_renewal_does_not_count_and_is_retried_soon(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    joined_s = member.renewed_at_s
    channel.errors["renew"].append(LogUnavailable())
    await asyncio.sleep(SETTINGS.renew_s)
    assert member.renewed_at_s == joined_s
    await asyncio.sleep(SETTINGS.retry_s)
    assert channel.renewed == [1]


async def test_expired_lease_is_replaced_at_once(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    channel.errors["renew"].append(LeaseLost())
    await asyncio.sleep(SETTINGS.renew_s)
    assert member.epoch == 2


@pytest.mark.parametrize(("lost", "expected"), [(1, 2), (0, 1), (7, 1)])
async def test_only_the_loss_of_the_current_lease_causes_a_registration(
    member: NodeRegistration, lost: int, expected: int
) -> None:
    member.lose_lease(lost)
    await run_ready_tasks()
    assert member.epoch == expected


async def test_waiting_for_the_lease_skips_the_retry_delay(channel: RecordingChannel) -> None:
    channel.errors["join"].append(LogUnavailable())
    async with make_member(channel) as member:
        await run_ready_tasks()
        member.lose_lease(0)
        await run_ready_tasks()
        assert not channel.epoch
        started_s = now_s()
        assert await member.wait_for_lease()
        assert (member.epoch, now_s()) == (1, started_s)


async def test_waiting_for_a_new_lease_ends_after_one_attempt(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    channel.latency_s = 1_000
    member.lose_lease(1)
    started_s = now_s()
    assert not await member.wait_for_lease()
    assert now_s() - started_s == pytest.approx(SETTINGS.propose_ms / 1_000)


async def test_stop_ends_the_lease(channel: RecordingChannel) -> None:
    async with make_member(channel) as member:
        await run_ready_tasks()
    assert (channel.left, member.epoch) == ([1], 0)


async def test_stop_without_a_lease_sends_nothing(channel: RecordingChannel) -> None:
    async with make_member(channel):
        pass
    assert not channel.left


@pytest.mark.parametrize("latency_s", [0, 1_000])
async def test_stop_does_not_need_the_cluster(channel: RecordingChannel, latency_s: int) -> None:
    async with asyncio.timeout(100), make_member(channel):
        await run_ready_tasks()
        channel.errors["leave"].append(LogUnavailable())
        channel.latency_s = latency_s


# -- Announcements.


async def test_changes_are_gathered_and_the_last_one_for_a_key_wins(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    channel.rejected_count = 1
    member.announce(Announcement(A, CONTENT, 5, 9))
    await asyncio.sleep(SETTINGS.gather_s / 2)
    member.announce(Announcement(B, CONTENT, 5, 9))
    member.withdraw(A)
    await asyncio.sleep(4 * SETTINGS.gather_s)
    assert channel.changes == [(1, {A: None, B: DIRECTORY_ENTRY.pack(B, CONTENT, 5, 9)})]
    assert (member.batches_sent, member.changes_sent, member.changes_rejected) == (1, 2, 1)


@pytest.mark.parametrize("rest", [(), (D,)])
async def test_full_batch_is_sent_at_once_and_the_rest_follows(
    channel: RecordingChannel, member: NodeRegistration, rest: tuple[bytes, ...]
) -> None:
    for key in (A, B, C, *rest):
        member.withdraw(key)
    await run_ready_tasks()
    assert channel.changes == [(1, dict.fromkeys([A, B, C]))]
    await asyncio.sleep(SETTINGS.gather_s)
    assert [tuple(changes) for _, changes in channel.changes[1:]] == ([rest] if rest else [])


async def test_failed_batch_is_retried_later_under_the_same_lease(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    channel.errors["send_changes"].append(LogUnavailable())
    member.withdraw(A)
    await asyncio.sleep(SETTINGS.gather_s + SETTINGS.retry_s / 2)
    assert not channel.changes
    await asyncio.sleep(SETTINGS.gather_s + SETTINGS.retry_s / 2 + INSTANT_S)
    assert channel.changes == [(1, {A: None})]
    assert member.batches_sent == 1


@pytest.mark.parametrize("method", ["renew", "send_changes"])
async def test_retries_slow_down_while_the_control_plane_fails(
    channel: RecordingChannel, member: NodeRegistration, method: str
) -> None:
    channel.errors[method].extend([LogUnavailable()] * 100)
    member.withdraw(A)
    await asyncio.sleep(10 * SETTINGS.renew_s)
    assert 10 < 100 - len(channel.errors[method]) <= 25


async def test_batch_of_an_expired_lease_is_sent_under_the_next_one(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    channel.errors["send_changes"].append(LeaseLost())
    member.withdraw(A)
    await asyncio.sleep(3 * SETTINGS.gather_s)
    assert channel.changes == [(2, {A: None})]


async def test_nothing_is_sent_without_a_lease(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    member.withdraw(A)
    member.counts.add(A, 1)
    await run_ready_tasks()
    channel.errors["join"].extend([LogUnavailable()] * 100)
    member.lose_lease(1)
    await asyncio.sleep(SETTINGS.counts_s + 1)
    assert not channel.changes
    channel.errors.clear()
    await asyncio.sleep(SETTINGS.renew_s + SETTINGS.gather_s)
    assert channel.changes == [(2, {A: None})]
    assert not channel.counts


@pytest.mark.parametrize("has_lease", [True, False])
async def test_overflow_of_the_queue_causes_one_more_registration(
    channel: RecordingChannel, member: NodeRegistration, has_lease: bool
) -> None:
    if not has_lease:
        channel.errors["join"].append(LogUnavailable())
        member.lose_lease(1)
    member.pending = PendingChanges(count_max=1)
    member.withdraw(A)
    member.withdraw(B)
    await asyncio.sleep(3 * SETTINGS.renew_s)
    assert member.epoch == (2 if has_lease else 3)


async def test_full_queue_drops_the_change_that_was_updated_longest_ago() -> None:
    pending = PendingChanges(count_max=2)
    for key in (A, B, A):
        pending.withdraw(key)
    assert not pending.pop_overflow()
    pending.withdraw(C)
    assert (pending.pop_overflow(), pending.pop_overflow(), pending.dropped) == (True, False, 1)
    assert list(pending.pop(9)) == [A, C]


async def test_requeued_changes_come_first_and_yield_to_newer_ones() -> None:
    pending = PendingChanges(count_max=3)
    pending.withdraw(D)
    pending.withdraw(C)
    pending.requeue({A: b"old", B: b"old", C: b"old"})
    assert list(pending.pop(9).items()) == [(B, b"old"), (C, None), (D, None)]
    assert pending.pop_overflow()


@pytest.mark.parametrize(("expires_at", "stored"), [(-1, 0), (2**40, 2**32 - 1)])
async def test_expiry_time_is_clamped_to_its_field(expires_at: int, stored: int) -> None:
    pending = PendingChanges()
    pending.announce(Announcement(A, CONTENT, 5, expires_at))
    assert pending.pop(1) == {A: DIRECTORY_ENTRY.pack(A, CONTENT, 5, stored)}


# -- Access counts.


async def test_highest_counts_are_sent_once(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    for key, count in ((A, 2), (B, 3), (C, 4), (A, 3)):
        member.counts.add(key, count)
    await asyncio.sleep(3 * SETTINGS.counts_s)
    assert channel.counts == [(1, COUNTED.pack(A, 5) + COUNTED.pack(C, 4))]


async def test_counts_are_not_sent_again_after_a_failure(
    channel: RecordingChannel, member: NodeRegistration
) -> None:
    channel.errors["send_counts"].append(LogUnavailable())
    for key in (A, B):
        member.counts.add(key, 1)
        await asyncio.sleep(SETTINGS.counts_s)
    assert channel.counts == [(1, COUNTED.pack(B, 1))]


async def test_full_table_counts_only_known_keys() -> None:
    counts = AccessCounts(count_max=2)
    for key in (A, B, C, C, C, A):
        counts.add(key, 1)
    assert counts.pop_top(9) == [(A, 2), (B, 1)]


async def test_count_saturates() -> None:
    assert pack_counts([(A, 2**40)]) == COUNTED.pack(A, ACCESS_COUNT_MAX)
