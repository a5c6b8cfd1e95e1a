"""The replicated log on etcd: order, leases, and recovery from broken watches and restores."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from neuro.cluster.backends.etcd.client import DENIED, EtcdRejected
from neuro.cluster.backends.etcd.key_layout import Head
from neuro.cluster.backends.etcd.replicated_log import (
    ALARM_INTERVAL_S,
    RETRY_S,
    RETRY_S_MAX,
    EtcdLog,
)
from neuro.cluster.backends.replicated_log import NO_IDENTITY, LeaseLost, LogUnavailable
from neuro.cluster.metadata import Op, commands, make_command
from neuro.cluster.metadata.member_reports import MemberRecord
from neuro.kvstore.replica.feature_versions import (
    FIRST_VERSION,
    FIRST_VERSIONS,
    HEAD_BYTES,
    MembersTooOld,
)
from neuro.kvstore.replica.interfaces import OutcomeUnknown
from tests.cluster.backends.etcd_fixtures import (
    LAYOUT,
    TIMEOUT_MS,
    TTL_S,
    EtcdGroup,
    join,
    list_purges,
    purge,
    run_etcd_group,
)
from tests.cluster.backends.memory_etcd import EXHAUSTED, GatewayError
from tests.cluster.backends.memory_network import Request
from tests.cluster.replica_group import now_s, run_ready_tasks

pytestmark = pytest.mark.virtual_time

RECOVERY_S = 3.5 * RETRY_S
"""Longer than the pauses after two failures."""


@pytest.fixture
async def group(caplog: pytest.LogCaptureFixture) -> AsyncIterator[EtcdGroup]:
    async with run_etcd_group() as made:
        yield made
    assert not [record for record in caplog.get_records("call") if record.exc_info]


async def renew(log: EtcdLog) -> None:
    await log.renew(timeout_ms=TIMEOUT_MS)


async def hang(_request: Request) -> None:
    await asyncio.Event().wait()


def list_methods(group: EtcdGroup) -> list[str]:
    """Return the last part of the path of each request since the previous call."""
    methods = [request.path.rpartition("/")[2] for request in group.network.requests]
    group.network.requests.clear()
    return methods


# -- Commands.


async def test_all_nodes_apply_the_commands_in_the_order_of_their_revisions(
    group: EtcdGroup,
) -> None:
    first, second = await asyncio.gather(group.start(1), group.start(2))
    seen: list[int] = []
    first.watch(lambda: seen.append(first.machine.purges.last_sequence))
    assert [await purge(second, b"a"), await purge(first, b"b")] == [1, 2]
    late = await group.start(3)
    for log in (first, second, late):
        assert list_purges(log) == [b"a", b"b"]
        assert (log.machine.chain, log.identity) == (first.machine.chain, first.identity)
        assert log.log_bytes == first.log_bytes
    assert first.identity != NO_IDENTITY
    assert seen == [1, 2]


async def test_node_starts_in_an_existing_cluster_without_a_write(group: EtcdGroup) -> None:
    await purge(await group.start(1), b"a")
    list_methods(group)
    assert list_purges(await group.start(2)) == [b"a"]
    assert set(list_methods(group)) == {"version", "range", "watch"}


async def test_command_of_a_newer_cluster_version_is_not_written(
    group: EtcdGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    head = make_command(Op.PURGE, 1, 0)[:HEAD_BYTES]
    monkeypatch.setitem(FIRST_VERSIONS, head, FIRST_VERSION + 1)
    with pytest.raises(MembersTooOld):
        await purge(await group.start(1), b"a")
    assert not group.list_keys(LAYOUT.log)


async def test_after_a_write_in_doubt_the_next_begins_only_if_a_read_succeeds(
    group: EtcdGroup,
) -> None:
    log = await group.start(1)
    list_methods(group)
    group.etcd.intercept = hang
    with pytest.raises(OutcomeUnknown):
        await purge(log, b"a")
    with pytest.raises(LogUnavailable):
        await purge(log, b"b")
    assert list_methods(group) == ["txn", "range"]
    await asyncio.sleep(RECOVERY_S)
    assert not log.last_error


async def test_write_that_the_watch_does_not_deliver_restarts_the_watch(group: EtcdGroup) -> None:
    log = await group.start(1)
    group.etcd.stall_watches()
    with pytest.raises(OutcomeUnknown):
        await purge(log, b"a")
    await asyncio.sleep(RECOVERY_S)
    assert list_purges(log) == [b"a"]


async def test_command_behind_a_new_snapshot_is_written_once_in_its_generation(
    group: EtcdGroup,
) -> None:
    log = await group.start_member(1)
    group.etcd.watch_delay_s = 0.1
    await group.store_snapshot(log)
    assert await purge(log, b"a") == 1
    assert len(group.list_keys(LAYOUT.log_of(1))) == 1
    assert (log.restore_count, log.last_error) == (1, "")


# -- Leases.


@pytest.mark.parametrize("cause", ["leave", "expiry"])
async def test_end_of_a_lease_reaches_running_and_starting_nodes(
    group: EtcdGroup, cause: str
) -> None:
    first, second = await group.start_member(1), await group.start_member(2)
    assert list(group.etcd.leases.values()) == [TTL_S, TTL_S]
    assert (first.is_maintainer, second.is_maintainer, second.is_member(1)) == (True, False, True)
    epoch = first.machine.registry.leases[1].epoch
    if cause == "leave":
        await first.propose(Op.LEAVE, epoch, timeout_ms=TIMEOUT_MS)
    else:
        group.expire(1)
    late = await group.start(3)
    assert (second.is_maintainer, second.is_member(1), late.is_member(1)) == (True, False, False)
    await renew(second)
    with pytest.raises(LeaseLost, match="expired"):
        await renew(first)
    revision = group.etcd.revision
    with pytest.raises(LeaseLost):
        await first.propose(Op.COUNTS, epoch, timeout_ms=TIMEOUT_MS)
    assert group.etcd.revision == revision
    assert await purge(first, b"needs no lease") == 1
    assert await join(first) > epoch


async def test_new_lease_revokes_the_previous_one(group: EtcdGroup) -> None:
    log = await group.start(1)
    await join(log)
    assert "revoke" not in list_methods(group)
    epoch = await join(log)
    assert len(group.etcd.leases) == 1
    assert await log.propose(Op.COUNTS, epoch, timeout_ms=TIMEOUT_MS) == {}


async def test_end_of_a_lease_without_a_registration_is_ignored(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    for value in (b"", None):
        group.etcd.write(LAYOUT.node(2), value)
    await renew(log)
    assert (list(log.machine.registry.leases), log.revision) == ([1], group.etcd.revision)


async def test_second_node_with_the_same_id_takes_the_lease(group: EtcdGroup) -> None:
    first = await group.start_member(1)
    await group.start_member(1)
    with pytest.raises(LeaseLost, match="same node ID"):
        await renew(first)


async def test_join_that_outlasts_the_key_of_its_node_is_not_a_lease(group: EtcdGroup) -> None:
    await group.start_member(1)
    await group.start_member(1)
    group.expire(1)
    assert not (await group.start(2)).is_member(1)


async def test_starting_node_frees_the_slots_of_expired_leases_before_later_joins(
    group: EtcdGroup,
) -> None:
    first = await group.start_member(1)
    await group.start_member(2)
    await group.store_snapshot(first)
    group.expire(1)
    await group.start_member(3)
    late = await group.start(4)
    assert late.machine.registry.leases == first.machine.registry.leases
    assert list(late.machine.registry.leases) == [2, 3]


async def test_cache_nodes_include_stopped_ones_unless_they_are_forgotten(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    left = MemberRecord(is_forgotten=True, may_return=True)
    for node, record in ((2, MemberRecord()), (3, MemberRecord(is_forgotten=True)), (4, left)):
        body = commands.pack_system_value(f"member/{node}", record.to_bytes(), 0)
        await log.propose(Op.SYSTEM, 0, body, timeout_ms=TIMEOUT_MS)
    assert (log.cache_nodes, log.left_nodes) == ({1, 2}, {4})


# -- Renewals.


async def test_idle_node_writes_nothing_and_keeps_its_watch(group: EtcdGroup) -> None:
    await purge(await group.start_member(2), b"a")
    log = await group.start_member(1)
    revision = group.etcd.revision
    for _ in range(4):
        await asyncio.sleep(TTL_S / 2)
        await renew(log)
        assert not log.last_error
    assert group.etcd.revision == log.server_revision == revision


@pytest.mark.parametrize("change", ["purge", "expiry"])
async def test_renewal_waits_for_the_changes_before_it(group: EtcdGroup, change: str) -> None:
    log = await group.start_member(1)
    other = await group.start_member(2)
    group.etcd.watch_delay_s = 0.5
    if change == "purge":
        with pytest.raises(OutcomeUnknown):  # It is committed, but not delivered yet.
            await other.propose(Op.PURGE, 0, b"a", timeout_ms=10)
    else:
        group.expire(2)
    await renew(log)
    assert log.revision == group.etcd.revision


async def test_renewal_waits_for_the_rest_of_a_revision(group: EtcdGroup) -> None:
    await group.start_member(2)
    group.etcd.stall_watches()
    log = await group.start_member(1)
    group.etcd.breaks_next_revision = True
    group.expire(2)
    await run_ready_tasks()
    group.etcd.watch_delay_s = 0.5
    await renew(log)
    assert not log.is_member(2)


async def test_renewal_ends_although_the_watch_has_passed_its_revision(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    group.etcd.break_watches()
    await run_ready_tasks()
    renewal = asyncio.create_task(renew(log))
    await run_ready_tasks()
    assert not renewal.done()
    assert not log.is_maintainer
    await purge(await group.start(2), b"a")
    group.etcd.compacted_revision = group.etcd.revision
    await renewal
    assert list_purges(log) == [b"a"]


async def test_renewal_with_a_stalled_watch_fails_and_restarts_it(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    group.etcd.stall_watches()
    await purge(await group.start(2), b"a")
    with pytest.raises(LogUnavailable):
        await renew(log)
    started_s = now_s()
    await renew(log)
    assert list_purges(log) == [b"a"]
    assert now_s() - started_s < RECOVERY_S


async def test_slow_watch_is_not_restarted(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    group.etcd.watch_delay_s = 0.75 * TIMEOUT_MS / 1_000
    for node in (2, 3, 4):
        group.etcd.write(LAYOUT.node(node), b"")
    list_methods(group)
    with pytest.raises(LogUnavailable):
        await renew(log)
    await asyncio.sleep(RECOVERY_S)
    assert "watch" not in list_methods(group)


async def test_full_etcd_is_noticed_by_its_alarm_and_logged_once(
    group: EtcdGroup, caplog: pytest.LogCaptureFixture
) -> None:
    log = await group.start_member(1)
    await renew(log)
    group.etcd.is_full = True
    await renew(log)
    await asyncio.sleep(ALARM_INTERVAL_S)
    for _ in range(2):
        with pytest.raises(EtcdRejected):
            await renew(log)
    assert "database space exceeded" in log.write_error
    assert caplog.messages.count("etcd rejects writes") == 1
    group.etcd.is_full = False
    await renew(log)
    assert not log.write_error


async def test_rejected_command_makes_one_renewal_try_a_write(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    group.etcd.is_full = True
    with pytest.raises(EtcdRejected):
        await purge(log, b"a")
    group.etcd.is_full = False
    revision = group.etcd.revision
    await renew(log)
    assert group.etcd.revision == revision + 1
    await renew(log)
    assert group.etcd.revision == revision + 1


# -- Broken watches, and other data in etcd.


async def test_watch_resumes_without_reloading_or_repeating(
    group: EtcdGroup, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "neuro.cluster")
    log = await group.start(1)
    await purge(log, b"a")
    group.etcd.compacted_revision = group.etcd.revision
    group.etcd.break_watches()
    assert await purge(log, b"b") == 2
    assert (list_purges(log), log.restore_count) == ([b"a", b"b"], 1)
    established = "etcd watch established"
    assert caplog.messages == [established, "etcd watch failed", established]


async def test_revision_that_was_delivered_in_part_is_completed(group: EtcdGroup) -> None:
    log = await group.start(1)
    group.etcd.breaks_next_revision = True
    await join(log)
    await renew(log)
    assert log.machine.chain == (await group.start(2)).machine.chain


async def test_after_a_wipe_a_node_stops_maintenance_and_writes_to_the_new_log(
    group: EtcdGroup,
) -> None:
    log = await group.start_member(1)
    for key in list(group.etcd.keys):
        group.etcd.write(key, None)
    await run_ready_tasks()
    assert not log.is_maintainer
    assert await purge(log, b"a") == 1
    assert list_purges(await group.start(2)) == [b"a"]


async def test_silent_watch_is_replaced_after_the_ttl(group: EtcdGroup) -> None:
    log = await group.start(1)
    group.etcd.stall_watches()
    await purge(await group.start(2), b"a")
    await asyncio.sleep(TTL_S + RECOVERY_S)
    assert list_purges(log) == [b"a"]


@pytest.mark.parametrize("later", [[], [b"c", b"d"]], ids=["lower revision", "reused revision"])
async def test_restored_backup_replaces_the_replica(group: EtcdGroup, later: list[bytes]) -> None:
    log = await group.start(1)
    await purge(log, b"a")
    backup = group.etcd.revision
    await purge(log, b"b")
    group.etcd.restore(backup)
    other = await group.start(2)
    for message in later:
        await purge(other, message)
    seen: list[list[bytes]] = []
    log.watch(lambda: seen.append(list_purges(log)))
    await asyncio.sleep(RECOVERY_S)
    assert seen == [[b"a", *later]]


@pytest.mark.parametrize("head", [None, Head("ab" * 16).to_bytes()], ids=["deleted", "replaced"])
async def test_other_head_starts_a_new_log(group: EtcdGroup, head: bytes | None) -> None:
    log = await group.start(1)
    identity = log.identity
    group.etcd.write(LAYOUT.head, head)
    await asyncio.sleep(RECOVERY_S)
    assert log.identity != identity
    assert not log.last_error


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        (LAYOUT.head, b"{", "cannot parse the cluster's head record"),
        (LAYOUT.head, b'{"version":99,"new":1}', "has format 99"),
        (LAYOUT.nodes + b"name", b"", "not in NeuroCache's format"),
    ],
)
async def test_foreign_data_is_reported_until_it_is_deleted(
    group: EtcdGroup, key: bytes, value: bytes, reason: str
) -> None:
    group.etcd.write(key, value)
    log = await group.start(1)
    with pytest.raises(LogUnavailable, match=reason):
        await purge(log, b"a")
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(log.wait_current(), RECOVERY_S)
    group.etcd.write(key, None)
    await asyncio.wait_for(log.wait_current(), RETRY_S_MAX)


@pytest.mark.parametrize("status", [DENIED, EXHAUSTED])
async def test_rejection_is_logged_once_and_a_missing_permission_is_named(
    group: EtcdGroup, caplog: pytest.LogCaptureFixture, status: int
) -> None:
    async def reject(request: Request) -> None:
        if request.path != "/version":
            raise GatewayError(status, "rejected")

    group.etcd.intercept = reject
    log = await group.start(1)
    await asyncio.sleep(RECOVERY_S)
    assert ("`readwrite` on the prefix `/neurocache/test/`" in log.last_error) is (status == DENIED)
    assert caplog.messages == ["etcd watch failed"]
    with pytest.raises(EtcdRejected):
        await join(log)
    assert log.write_error


async def test_renewal_before_the_first_watch_times_out(group: EtcdGroup) -> None:
    group.etcd.intercept = hang
    with pytest.raises(LogUnavailable):
        await renew(await group.start(1))
