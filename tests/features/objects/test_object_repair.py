"""The restoration of lost copies, and the holders in the object table."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from neuro.abi.records import Handling
from neuro.cluster.metadata.object_table import pack_drop_holder, pack_leaving
from neuro.edge.peers.node_requests import DOWNLOAD_PATH
from neuro.engine.cache.rendezvous_hash import rank_nodes
from neuro.features.objects import object_repair
from neuro.features.objects.object_repair import (
    DOWN_S_MIN,
    PAUSE_FACTOR,
    POLL_S,
    UNSETTLED_PAUSE_FACTOR,
)
from tests.features.objects.memory_nodes import (
    COMPARISON_S,
    KEY,
    MOMENT_S,
    MemoryCluster,
    StartCluster,
)

pytestmark = pytest.mark.virtual_time

TICK_S = POLL_S + MOMENT_S
"""Each node has looked for changes once after this time."""
LOST_S = DOWN_S_MIN + 2 * TICK_S
PAUSE_S = COMPARISON_S * PAUSE_FACTOR + TICK_S
UNSETTLED_PAUSE_S = COMPARISON_S * UNSETTLED_PAUSE_FACTOR + TICK_S


async def upload_and_compare(cluster: MemoryCluster, *lines: bytes) -> None:
    """Store an object on nodes 1 and 2, and wait until all nodes have begun their pause."""
    await cluster[1].upload(b"body", *lines)
    await asyncio.sleep(TICK_S)
    cluster.requests.clear()


def count_underreplicated(cluster: MemoryCluster) -> list[int]:
    return [node.read_metrics()["underreplicated"] for node in cluster.nodes.values()]


async def test_copies_of_a_node_are_restored_only_after_a_long_downtime(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await asyncio.sleep(DOWN_S_MIN)
    await upload_and_compare(cluster)
    assert count_underreplicated(cluster) == [0, 0, 0]
    await cluster.stop(2)
    await asyncio.sleep(DOWN_S_MIN - TICK_S)
    assert (cluster.list_hits(), count_underreplicated(cluster)) == ({1: b"body"}, [1, 1])
    await asyncio.sleep(3 * TICK_S + UNSETTLED_PAUSE_S)
    assert cluster.list_hits() == {1: b"body", 3: b"body"}
    assert cluster.get_record().holders == (1, 2, 3)
    assert count_underreplicated(cluster) == [0, 0]
    logged = [vars(record) for record in caplog.records]
    assert [(each["restored"], each["failed"]) for each in logged] == [(1, 0)]


async def test_only_the_node_that_hashing_chooses_restores_a_copy(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(5)
    await upload_and_compare(cluster)
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    await asyncio.sleep(TICK_S + UNSETTLED_PAUSE_S)
    assert cluster.get_record().holders == (1, 2, rank_nodes(KEY, [3, 4, 5])[0])
    assert cluster.list_receivers(DOWNLOAD_PATH) == [1]


async def test_only_copy_is_taken_from_a_leaving_node_by_one_that_stays(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(3, copies=1)
    await upload_and_compare(cluster)
    first, second = rank_nodes(KEY, [2, 3])
    cluster.log.commit(pack_leaving(1, is_leaving=True), pack_leaving(first, is_leaving=True))
    await asyncio.sleep(TICK_S)
    assert cluster.list_hits() == {1: b"body", second: b"body"}
    assert cluster.log.table.leaving == {1, first}
    assert count_underreplicated(cluster) == [0, 0, 0]


async def test_copy_on_a_lost_disk_is_restored(start_cluster: StartCluster) -> None:
    cluster = await start_cluster(2)
    await upload_and_compare(cluster)
    await cluster.stop(2)
    cluster.stores[2].evict(KEY)  # No eviction before the first comparison explains a loss.
    await cluster.start(2)
    await asyncio.sleep(2 * TICK_S)
    assert cluster.list_hits() == {1: b"body", 2: b"body"}
    assert cluster.get_record()[-2:] == (2, (1, 2))


@pytest.mark.parametrize(("is_evicted", "copies"), [(True, 1), (False, 2)])
async def test_missing_copy_is_restored_unless_it_was_evicted(
    start_cluster: StartCluster, is_evicted: bool, copies: int
) -> None:
    cluster = await start_cluster(2)
    await upload_and_compare(cluster)
    store = cluster[2].store
    (store.evict if is_evicted else store.delete)(KEY)
    await asyncio.sleep(PAUSE_S / 2)
    assert cluster.get_record().holders == (1, 2)  # A settled table is compared rarely.
    await asyncio.sleep(PAUSE_S / 2 + TICK_S)
    assert cluster.get_record().copies == len(cluster.get_record().holders) == copies
    assert len(cluster.list_hits()) == copies


async def test_expired_object_leaves_the_table_and_is_not_restored(cluster: MemoryCluster) -> None:
    await upload_and_compare(cluster, b"Cache-Control: max-age=60")
    cluster.clock.advance_ms(60_000)
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    await asyncio.sleep(TICK_S)
    assert cluster.log.table.get(KEY) is None
    assert (cluster.requests, cluster.log.table.loss_count) == ([], 0)


async def test_removed_node_is_dropped_from_the_holders(cluster: MemoryCluster) -> None:
    await upload_and_compare(cluster)
    await cluster.stop(2)
    cluster.log.members.remove(2)
    await asyncio.sleep(PAUSE_S + TICK_S)
    assert cluster.get_record()[-2:] == (2, (1, 3))


async def test_node_with_an_unlisted_copy_becomes_a_holder_without_a_download(
    cluster: MemoryCluster,
) -> None:
    await upload_and_compare(cluster)
    version = cluster.get_record().version
    await cluster.stop(3)
    cluster.log.commit(pack_drop_holder(KEY, version, 2, is_evicted=True))
    await asyncio.sleep(TICK_S)
    assert (cluster.get_record().holders, cluster.requests) == ((1, 2), [])


async def test_correct_table_causes_no_commands_or_requests(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    command_count = len(cluster.log.commands)
    cluster.requests.clear()
    await asyncio.sleep(2 * TICK_S)
    assert (len(cluster.log.commands), cluster.requests) == (command_count, [])


async def test_object_with_spare_copies_gets_no_further_one(start_cluster: StartCluster) -> None:
    cluster = await start_cluster(4, copies=1)
    await cluster[1].upload(b"body")
    cluster[2].peers.handling = Handling.COPY
    await cluster[2].get()
    await asyncio.sleep(TICK_S)
    assert cluster.get_record().holders == (1, 2)


@pytest.mark.parametrize("reason", ["too few members", "holder is down"])
async def test_shortage_that_no_node_can_repair_does_not_shorten_the_pause(
    start_cluster: StartCluster, reason: str
) -> None:
    cluster = await start_cluster(2, copies=3)
    await cluster[1].upload(b"body")
    if reason == "holder is down":
        await cluster.stop(2)
    await asyncio.sleep(TICK_S)
    cluster[1].store.evict(KEY)
    await asyncio.sleep(UNSETTLED_PAUSE_S)
    assert cluster.get_record().holders == (1, 2)


async def test_running_holders_do_not_count_as_lost_during_a_long_comparison(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_repair, "KEYS_PER_STEP", 1)
    await cluster.start(4)
    await cluster[4].upload(b"moved")
    chosen = cluster[rank_nodes(KEY, [2, 3])[0]]
    cluster[1].peers.other_groups = {chosen.log.node}
    await cluster[1].upload(b"complete", path=b"/cache/other")
    cluster.log.commit(pack_leaving(4, is_leaving=True))
    cluster.requests.clear()
    chosen.store.transfers.write_s = DOWN_S_MIN + MOMENT_S
    await asyncio.sleep(LOST_S)
    assert chosen.read_hit() == b"moved"
    assert cluster.list_receivers(DOWNLOAD_PATH) == [1]


async def test_failed_copy_is_soon_tried_again(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await upload_and_compare(cluster)
    cluster[3].store.is_full = True
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    await asyncio.sleep(TICK_S)
    assert (vars(caplog.records[0])["restored"], vars(caplog.records[0])["failed"]) == (0, 1)
    cluster[3].store.is_full = False
    await asyncio.sleep(UNSETTLED_PAUSE_S)
    assert cluster[3].read_hit() == b"body"


async def test_failed_correction_is_soon_tried_again(cluster: MemoryCluster) -> None:
    await upload_and_compare(cluster)
    cluster[2].store.delete(KEY)
    cluster[2].log.reject_proposal()
    await cluster.stop(3)
    await asyncio.sleep(TICK_S + UNSETTLED_PAUSE_S)
    assert cluster.log.table.loss_count == 1


async def test_object_without_a_running_holder_is_reported_but_not_requested(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await upload_and_compare(cluster)
    await cluster.stop(1)
    await cluster.stop(2)
    await asyncio.sleep(LOST_S)
    assert count_underreplicated(cluster) == [1]
    assert (cluster.get_record().holders, caplog.records) == ((1, 2), [])


async def test_object_on_every_node_of_a_small_cluster_is_not_underreplicated(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(2, copies=3)
    await upload_and_compare(cluster)
    assert count_underreplicated(cluster) == [0, 0]
    await cluster.start(3)
    await asyncio.sleep(TICK_S)
    assert cluster.get_record().holders == (1, 2, 3)


async def test_node_that_is_scanning_its_disk_keeps_its_entries(cluster: MemoryCluster) -> None:
    await upload_and_compare(cluster)
    cluster[2].store.delete(KEY)
    cluster[2].store.is_scanning = True
    await cluster.restart(2)
    await asyncio.sleep(2 * TICK_S)
    assert (cluster.get_record().holders, cluster.log.table.loss_count) == ((1, 2), 0)


async def test_object_that_is_deleted_during_a_comparison_is_skipped(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_repair, "KEYS_PER_STEP", 1)
    paths = [b"/cache/a", b"/cache/b", b"/cache/c"]
    for path in paths:
        await cluster[1].upload(path, path=path)
    cluster[1].before_request[DOWNLOAD_PATH] = partial(cluster[1].delete, path=paths[1])
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    await asyncio.sleep(TICK_S)
    assert cluster[3].list_bodies() == [paths[0], paths[2]]


@pytest.mark.parametrize("accepted_count", [0, 1])
async def test_rebuilt_node_removes_its_mark_only_after_it_has_corrected_its_entries(
    start_cluster: StartCluster, accepted_count: int
) -> None:
    cluster = await start_cluster(2)
    await upload_and_compare(cluster)
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    cluster[2].store.delete(KEY)
    node = await cluster.restart(2, is_connected=False)
    node.log.reconnect()
    node.log.reject_proposal(after=accepted_count)
    await asyncio.sleep(POLL_S)
    assert cluster.log.table.leaving == {2}
    await asyncio.sleep(UNSETTLED_PAUSE_S + TICK_S)
    assert cluster.log.table.leaving == set()
    assert node.read_hit() == b"body"
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    await asyncio.sleep(TICK_S)
    assert cluster.log.table.leaving == {2}
