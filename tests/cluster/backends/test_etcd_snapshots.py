"""Snapshots of the cluster state in etcd, and the maintenance that bounds etcd's size."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from hashlib import blake2b
from types import SimpleNamespace

import pytest

from neuro.cluster.backends.etcd import snapshots
from neuro.cluster.backends.etcd.key_layout import EtcdStateWrong
from neuro.cluster.backends.etcd.replicated_log import EtcdLog
from neuro.cluster.backends.etcd.snapshots import ROUND_S, EtcdMaintenance, load_state, store_state
from neuro.cluster.metadata import Op, commands
from neuro.cluster.metadata.object_table import pack_cancel
from tests.cluster.backends.etcd_fixtures import (
    LAYOUT,
    TIMEOUT_MS,
    EtcdGroup,
    list_purges,
    purge,
    run_etcd_group,
)
from tests.cluster.backends.memory_network import Request
from tests.cluster.replica_group import now_s, run_ready_tasks

pytestmark = pytest.mark.virtual_time

KEY = b"k" * commands.KEY_BYTES


@pytest.fixture
async def group(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[EtcdGroup]:
    monkeypatch.setattr(snapshots, "time", SimpleNamespace(monotonic=now_s))
    async with run_etcd_group() as made:
        yield made


async def maintain(
    group: EtcdGroup, log: EtcdLog, *, history_s: float = 0, log_bytes_min: int = 1 << 30
) -> EtcdMaintenance:
    made = EtcdMaintenance(group.connect(), log, history_s=history_s, log_bytes_min=log_bytes_min)
    await group.stack.enter_async_context(made)
    await run_ready_tasks()
    return made


async def test_starting_node_gets_all_tables_and_each_later_command_once(
    group: EtcdGroup, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshots, "CHUNK_BYTES", 1_500)
    log = await group.start_member(1)
    record = commands.DIRECTORY_ENTRY.pack(KEY, bytes(32), 1, 2)
    bodies = {
        Op.CHANGES: commands.pack_changes([record], []),
        Op.PATTERNS: commands.STARTED.pack(0) + b"patterns",
        Op.SYSTEM: commands.pack_system_value("a", bytes(2_000), 0),
        Op.OBJECTS: pack_cancel(b"1"),
        Op.PURGE: b"before",
    }
    for op, body in bodies.items():
        await log.propose(op, log.machine.registry.leases[1].epoch, body, timeout_ms=TIMEOUT_MS)
    assert await group.store_snapshot(log)
    await purge(log, b"after")
    late = await group.start(2)
    assert list_purges(late) == [b"before", b"after"]
    assert late.machine.find(KEY) == log.machine.find(KEY) is not None
    assert late.machine.patterns.after(0) == [b"patterns"]
    assert late.machine.system.items("") == log.machine.system.items("")
    assert late.machine.objects.find_decision(b"1") is not None
    assert (late.machine.chain, late.log_bytes) == (log.machine.chain, log.log_bytes)


async def test_command_during_a_snapshot_is_kept_and_older_generations_are_deleted(
    group: EtcdGroup,
) -> None:
    log = await group.start(1)
    await purge(log, b"a")
    await group.store_snapshot(log)
    await run_ready_tasks()

    async def purge_during_upload(request: Request) -> None:
        if request.path == "/v3/kv/put":
            group.etcd.intercept = None
            await purge(log, b"b")

    group.etcd.intercept = purge_during_upload
    assert await group.store_snapshot(log)
    assert group.list_keys(LAYOUT.states) == group.list_keys(LAYOUT.state_of(2))
    assert group.list_keys(LAYOUT.log) == group.list_keys(LAYOUT.log_of(1))
    assert list_purges(log) == list_purges(await group.start(2)) == [b"a", b"b"]


async def test_writer_with_an_outdated_head_changes_nothing(group: EtcdGroup) -> None:
    log = await group.start(1)
    await purge(log, b"a")
    group.etcd.stall_watches()
    assert await group.store_snapshot(log)
    revision = group.etcd.revision
    assert not await group.store_snapshot(log)
    assert group.etcd.revision == revision


async def test_one_of_two_concurrent_writers_wins(group: EtcdGroup) -> None:
    first = await group.start(1)
    await purge(first, b"a")
    group.etcd.stall_watches()  # The two snapshots then differ.
    second = await group.start(2)
    await purge(second, b"b")
    outcomes = await asyncio.gather(group.store_snapshot(first), group.store_snapshot(second))
    assert sorted(outcomes) == [False, True]
    assert list_purges(await group.start(3)) == [b"a", b"b"]


async def test_slow_writer_does_not_overwrite_the_chunks_of_the_winner(group: EtcdGroup) -> None:
    slow = await group.start(1)
    await purge(slow, b"a")
    winner = await group.start(2)

    async def overtake(request: Request) -> None:
        if request.path == "/v3/kv/put":
            group.etcd.intercept = None
            await purge(winner, b"b")
            await group.store_snapshot(winner)

    group.etcd.intercept = overtake
    assert not await group.store_snapshot(slow)
    assert list_purges(await group.start(3)) == [b"a", b"b"]


async def test_attempt_whose_chunks_were_replaced_fails_and_deletes_nothing(
    group: EtcdGroup,
) -> None:
    log = await group.start(1)
    await purge(log, b"a")
    await group.store_snapshot(log)
    await run_ready_tasks()
    first_chunk = snapshots.chunk_key(LAYOUT.state_of(2, 1), 0)

    async def replace_first_chunk(_request: Request) -> None:
        if first_chunk in group.etcd.keys:
            group.etcd.write(first_chunk, b"of another attempt")

    group.etcd.intercept = replace_first_chunk
    assert not await group.store_snapshot(log)
    assert list_purges(await group.start(2)) == [b"a"]


@pytest.mark.parametrize("damage", ["changed", "missing", "no shards"])
async def test_damaged_snapshot_is_rejected(group: EtcdGroup, damage: str) -> None:
    log = await group.start(1)
    await purge(log, b"purge")
    assert log.head is not None
    await store_state(group.connect(), LAYOUT, log.head, (log.machine, log.revision), 1)
    await run_ready_tasks()
    head, _ = log.head
    key, *_ = group.list_keys(LAYOUT.states)
    chunk = group.etcd.keys[key].value
    if damage == "changed":
        group.etcd.write(key, chunk.replace(b"purge", b"merge"))
    elif damage == "missing":
        group.etcd.write(key, None)
    else:
        head = replace(head, piece_count=1, digest=blake2b(chunk, digest_size=16).hexdigest())
    with pytest.raises(EtcdStateWrong):
        await load_state(group.connect(), LAYOUT, head, group.etcd.revision)


async def test_only_the_oldest_node_stores_a_snapshot_once_the_log_is_large(
    group: EtcdGroup,
) -> None:
    first, second = await group.start_member(1), await group.start_member(2)
    too_early = await maintain(group, first, log_bytes_min=first.log_bytes + 1)
    younger = await maintain(group, second, log_bytes_min=1)
    await asyncio.sleep(ROUND_S)
    due = await maintain(group, first, log_bytes_min=first.log_bytes)
    await asyncio.sleep(3 * ROUND_S)
    assert [each.stored_count for each in (too_early, younger, due)] == [0, 0, 1]
    assert group.etcd.compacted_revision == 0


async def test_large_state_is_stored_again_only_after_as_much_log(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    maintenance = await maintain(group, log, log_bytes_min=1)
    body = commands.pack_system_value("a", bytes(5_000), 0)
    await log.propose(Op.SYSTEM, 0, body, timeout_ms=TIMEOUT_MS)
    for size_bytes, stored_count in ((1, 1), (2_500, 1), (2_500, 2)):
        await purge(log, b"x" * size_bytes)
        await asyncio.sleep(ROUND_S)
        assert maintenance.stored_count == stored_count


async def test_snapshot_that_fails_or_loses_is_not_counted(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    group.etcd.stall_watches()
    group.etcd.is_full = True
    maintenance = await maintain(group, log, log_bytes_min=1)
    await asyncio.sleep(ROUND_S)
    assert maintenance.stored_count == 0
    group.etcd.is_full = False
    await asyncio.sleep(3 * ROUND_S)
    assert maintenance.stored_count == 1


async def test_history_is_compacted_only_after_its_retention_time(group: EtcdGroup) -> None:
    log = await group.start_member(1)
    await maintain(group, log, history_s=3 * ROUND_S)
    old_revision = group.etcd.revision
    await asyncio.sleep(3 * ROUND_S)
    await purge(log, b"a")
    await asyncio.sleep(2 * ROUND_S)
    assert "/v3/kv/compaction" not in [request.path for request in group.network.requests]
    await asyncio.sleep(ROUND_S)
    assert group.etcd.compacted_revision == old_revision
