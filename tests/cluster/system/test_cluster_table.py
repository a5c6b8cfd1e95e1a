"""The system table in the replicated log: conditional writes, the lock and notifications."""

from __future__ import annotations

import pytest

from neuro.cluster.backends.replicated_log import CommandRejected, LogUnavailable
from neuro.cluster.metadata import owners
from tests.cluster.system.table_fixtures import NOW_S, TableGroup, fill_quota, record_changes

LOCK = owners.ACME_LOCK.prefix


@pytest.fixture
def group() -> TableGroup:
    return TableGroup()


async def test_write_and_deletion_reach_other_nodes(group: TableGroup) -> None:
    first, second = group.add_table(1), group.add_table(2)
    await first.put("dns/a", b"1")
    await first.put("dns/b", b"2")
    assert second.items("dns/a") == {"dns/a": b"1"}
    await first.put("dns/a", None)
    assert second.find_all("") == {"dns/b": (2, b"2")}


async def test_swap_succeeds_only_at_the_current_revision(group: TableGroup) -> None:
    table = group.add_table(1)
    assert await table.swap("dns/a", b"1", 0)
    revision, _ = table.find("dns/a")
    assert not await table.swap("dns/a", b"2", 0)
    assert await table.swap("dns/a", b"3", revision)
    await table.create("dns/a", b"4")
    assert table.get("dns/a") == b"3"


async def test_swap_above_the_quota_raises_instead_of_reporting_a_conflict(
    group: TableGroup,
) -> None:
    table = group.add_table(1)
    fill_quota(group, owners.JOIN)
    assert not table.fits("join/new", b"1")
    with pytest.raises(CommandRejected, match="quota of `join/`"):
        await table.swap("join/new", b"1", 0)


async def test_discard_deletes_only_the_given_value(group: TableGroup) -> None:
    table = group.add_table(1)
    group.put("dns/a", b"old")
    await table.discard("dns/a", b"other")
    assert table.get("dns/a") == b"old"
    group.logs[1].is_paused = True
    group.put("dns/a", b"new")
    await table.discard("dns/a", b"old")
    assert table.get("dns/a") == b"new"
    await table.discard("dns/a", b"new")
    assert table.items("") == {}


async def test_forget_compacts_the_log_after_the_last_deletion(group: TableGroup) -> None:
    table = group.add_table(1)
    for name in ("dns/a", "dns/b", "dns/c"):
        group.put(name, b"1")
    await table.forget(["dns/a", "dns/b"])
    assert list(table.items("")) == ["dns/c"]
    assert group.logs[1].compaction_indexes == [len(group.commands)]


# -- The lock.


async def test_only_the_holder_can_extend_or_release_the_lock(group: TableGroup) -> None:
    first, second = group.add_table(1), group.add_table(2)
    group.join(1)
    assert await first.try_lock(60)
    await second.unlock()
    assert not await second.try_lock(60)
    assert await first.try_lock(60)
    await first.unlock()
    assert await second.try_lock(60)


@pytest.mark.parametrize(
    ("left_s", "is_free"),
    [(0, True), (1, False), (60, False), pytest.param(61, True, id="holder's clock is ahead")],
)
async def test_lock_ends_by_wall_clock(group: TableGroup, left_s: int, is_free: bool) -> None:
    group.put(LOCK, b"2 %d" % (NOW_S + left_s))
    assert await group.add_table(1).try_lock(60) is is_free


async def test_lock_ends_with_the_lease_of_its_holder(group: TableGroup) -> None:
    first, second = group.add_table(1), group.add_table(2)
    group.join(1)
    assert await first.try_lock(60)
    group.expire(1)
    assert await second.try_lock(60)


async def test_outdated_replica_neither_takes_nor_releases_the_lock(group: TableGroup) -> None:
    table = group.add_table(1)
    group.logs[1].is_paused = True
    theirs = b"2 %d" % (NOW_S + 60)
    group.put(LOCK, theirs)
    assert not await table.try_lock(60)
    group.put(LOCK, b"1 %d" % NOW_S)
    group.logs[1].catch_up()
    group.put(LOCK, theirs)
    await table.unlock()
    assert table.get(LOCK) == theirs


async def test_lock_without_a_quorum_raises(group: TableGroup) -> None:
    table = group.add_table(1)
    group.logs[1].error = LogUnavailable()
    with pytest.raises(LogUnavailable):
        await table.try_lock(60)


# -- Notifications.


async def test_listener_receives_each_change_of_its_owner_once(group: TableGroup) -> None:
    changes = record_changes(group.add_table(1), owners.DNS)
    for name, value in (("dns/a", b"1"), ("join/a", b"1"), ("dns/b", b"1"), ("dns/a", b"")):
        group.put(name, value)
    group.join(2)
    assert changes == [["dns/a"], ["dns/b"], ["dns/a"]]


async def test_snapshot_reports_new_changed_and_deleted_entries(group: TableGroup) -> None:
    table = group.add_table(1)
    for name in ("dns/same", "dns/changed", "dns/deleted"):
        group.put(name, b"1")
    changes = record_changes(table, owners.DNS)
    group.logs[1].is_paused = True
    for name, value in (("dns/changed", b"2"), ("dns/deleted", b""), ("dns/new", b"1")):
        group.put(name, value)
    group.logs[1].restore_from(group.add_log(2))
    assert changes == [["dns/changed", "dns/deleted", "dns/new"]]


async def test_full_quota_is_logged_each_time_it_is_reached(
    group: TableGroup, caplog: pytest.LogCaptureFixture
) -> None:
    table = group.add_table(1)
    first, *_ = fill_quota(group, owners.JOIN)
    value = table.get(first)
    group.put("dns/a", b"1")
    assert caplog.messages == ["system table quota reached"]
    group.put(first, b"")
    assert table.list_full() == []
    group.put(first, value)
    assert caplog.messages == ["system table quota reached"] * 2
