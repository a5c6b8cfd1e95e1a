"""Uploads after the log was restored or wiped, and after their holders have left."""

from __future__ import annotations

import asyncio
from itertools import permutations

import pytest

from neuro.abi.records import Handling
from neuro.cluster.metadata import limits
from neuro.cluster.metadata.object_table import (
    ObjectRecord,
    Preconditions,
    pack_leaving,
    pack_write,
)
from neuro.features.objects.object_repair import DOWN_S_MIN, POLL_S
from tests.features.objects.memory_nodes import KEY, MOMENT_S, MemoryCluster

pytestmark = pytest.mark.virtual_time

REPAIRED_S = 4 * POLL_S
LOST_S = DOWN_S_MIN + REPAIRED_S
ADDED_PATH = b"/cache/added"
DELETED_PATH = b"/cache/deleted"


async def read_everywhere(cluster: MemoryCluster, path: bytes = b"/cache/key") -> set[bytes | int]:
    """Return the bodies with which the running nodes respond, or the statuses of their errors."""
    responses = [await node.get(path=path) for node in cluster.nodes.values()]
    return {each.body if each.status == 200 else each.status for each in responses}


def list_alerting(cluster: MemoryCluster) -> list[int]:
    return [node for node, each in cluster.nodes.items() if each.log.rewind_alert.list_lost()]


async def stop_all(cluster: MemoryCluster) -> None:
    for node in list(cluster.nodes):
        await cluster.stop(node)


async def leave(cluster: MemoryCluster, *nodes: int) -> None:
    for node in nodes:
        await cluster.stop(node)
        cluster.log.members.remove(node)
        cluster.log.left.add(node)


async def test_running_nodes_write_back_what_a_restored_log_has_lost(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"old")
    await cluster[1].upload(b"deleted", path=DELETED_PATH)
    backup = len(cluster.log.commands)
    await cluster[3].upload(b"new")
    await cluster[1].upload(b"added", path=ADDED_PATH)
    await cluster[1].delete(path=DELETED_PATH)
    assert list_alerting(cluster) == []
    cluster.log.rewind(backup)
    await asyncio.sleep(REPAIRED_S)
    assert await read_everywhere(cluster) == {b"new"}
    assert await read_everywhere(cluster, ADDED_PATH) == {b"added"}
    assert await read_everywhere(cluster, DELETED_PATH) == {404}
    assert (len(cluster.log.table), sorted(cluster.get_record().holders)) == (2, [1, 3])
    assert list_alerting(cluster) == [1, 2, 3]


@pytest.mark.parametrize("is_wiped", [False, True])
@pytest.mark.parametrize("order", list(permutations((1, 2, 3))))
async def test_newest_version_wins_in_any_order_of_starts(
    cluster: MemoryCluster, order: tuple[int, ...], is_wiped: bool
) -> None:
    await cluster[1].upload(b"old")
    backup = 0 if is_wiped else len(cluster.log.commands)
    await cluster.stop(2)
    await cluster[1].upload(b"new")
    await stop_all(cluster)
    cluster.log.rewind(backup)
    for node in order:
        await cluster.start(node)
        await asyncio.sleep(REPAIRED_S)
    assert await read_everywhere(cluster) == {b"new"}
    assert b"old" not in cluster[2].list_bodies()


@pytest.mark.parametrize("is_wiped", [False, True])
async def test_writes_after_the_loss_outlast_the_return_of_a_node(
    cluster: MemoryCluster, is_wiped: bool
) -> None:
    backup = 0 if is_wiped else len(cluster.log.commands)
    await cluster[1].upload(b"lost")
    await cluster[1].upload(b"lost", path=DELETED_PATH)
    await cluster.stop(1)
    await cluster.stop(2)
    cluster.log.rewind(backup)
    await cluster.start(4)
    await cluster[3].upload(b"later")
    await cluster[3].delete(path=DELETED_PATH)
    assert (await cluster.start(1)).list_bodies() == []
    assert await read_everywhere(cluster) == {b"later"}
    assert await read_everywhere(cluster, DELETED_PATH) == {404}


async def test_copy_of_the_restored_version_does_not_replace_a_newer_one(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"old")
    backup = len(cluster.log.commands)
    await cluster.stop(2)
    await cluster[1].upload(b"new")
    await stop_all(cluster)
    cluster.log.rewind(backup)
    await cluster.start(2)
    cluster.stores[3].is_scanning = True
    node = await cluster.start(3)
    node.peers.handling = Handling.COPY
    await node.get()
    await asyncio.sleep(MOMENT_S)
    node.store.is_scanning = False
    await asyncio.sleep(REPAIRED_S)
    assert await read_everywhere(cluster) == {b"new"}


async def test_deleted_upload_does_not_return_after_its_tombstone_is_forgotten(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "TOMBSTONE_COUNT_MAX", 0)
    await cluster[1].upload(b"deleted")
    await cluster.stop(2)
    await cluster[1].delete()
    assert (await cluster.start(2)).list_bodies() == []
    assert (await read_everywhere(cluster), list_alerting(cluster)) == ({404}, [])


async def test_write_is_newer_than_one_from_a_node_whose_clock_is_ahead(
    cluster: MemoryCluster,
) -> None:
    version = b"e" * 24
    record = ObjectRecord(version, b'"etag"', 1, 2**31, 1, (3,))
    cluster.log.commit(pack_write(KEY, version, record, Preconditions(), 0))
    backup = len(cluster.log.commands)
    await cluster[1].upload(b"new")
    cluster.log.rewind(backup)
    await asyncio.sleep(MOMENT_S)
    assert await read_everywhere(cluster) == {b"new"}


async def test_running_node_removes_a_mark_that_a_restore_has_brought_back(
    cluster: MemoryCluster,
) -> None:
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    backup = len(cluster.log.commands)
    await cluster.restart(2)
    await asyncio.sleep(REPAIRED_S)
    cluster.log.rewind(backup)
    await asyncio.sleep(REPAIRED_S)
    assert cluster.log.table.leaving == set()


# ----------------------------------------------------------------- nodes that have left


async def test_nodes_that_have_left_stay_holders_until_they_return(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    await leave(cluster, 1, 2)
    await asyncio.sleep(LOST_S)
    assert await read_everywhere(cluster) == {503}
    assert cluster[3].read_metrics()["underreplicated"] == 1
    await cluster.start(2)
    assert (await read_everywhere(cluster), list_alerting(cluster)) == ({b"body"}, [])


async def test_node_that_has_left_is_dropped_once_its_copy_is_replaced(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"body")
    await leave(cluster, 2)
    await asyncio.sleep(LOST_S)
    assert cluster.get_record().holders == (1, 3)


async def test_upload_of_forgotten_nodes_is_gone_unless_one_returns(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"body")
    await leave(cluster, 1, 2)
    await asyncio.sleep(LOST_S)
    cluster.log.left.clear()
    await asyncio.sleep(REPAIRED_S)
    assert await read_everywhere(cluster) == {404}
    assert cluster[3].read_metrics()["underreplicated"] == 0
    await cluster.start(2)
    assert await read_everywhere(cluster) == {b"body"}
