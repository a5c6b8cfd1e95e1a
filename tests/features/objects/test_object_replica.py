"""How a node's copies follow the object table: after a start, after a gap, and at its first peer."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from neuro.cluster.metadata import limits
from neuro.cluster.metadata.object_table import (
    Preconditions,
    pack_cancel,
    pack_write,
)
from neuro.engine.http.headers import Headers
from neuro.errors import ObjectCorrupt
from neuro.features.objects import object_replica
from neuro.features.objects.object_replica import CANCEL_POLL_S, RETRY_S, STAGED_S_MAX, WAIT_S
from neuro.features.objects.stored_objects import VERSION_HEADER, make_head
from tests.features.objects.memory_nodes import KEY, MOMENT_S, MemoryCluster, StartCluster

pytestmark = pytest.mark.virtual_time

RETRIED_S = RETRY_S + MOMENT_S
OTHER_PATH = b"/cache/other"
OTHER_KEY = b"cache:" + OTHER_PATH


async def miss_an_overwrite(cluster: MemoryCluster) -> None:
    """Stop node 2 with two copies, and replace the one of `KEY`."""
    await cluster[1].upload(b"old")
    await cluster[1].upload(b"unchanged", path=OTHER_PATH)
    await cluster.stop(2)
    await cluster[1].upload(b"new")


# ----------------------------------------------------------------- restarts


async def test_restarted_node_serves_nothing_until_it_has_reached_the_cluster(
    cluster: MemoryCluster,
) -> None:
    await miss_an_overwrite(cluster)
    node = await cluster.start(2, is_connected=False)
    node.log.apply_commands()  # As from its own disk.
    assert (await node.get()).status == 503
    refused = await node.put(b"body")
    assert (refused.status, refused.has_requested_body) == (503, False)
    assert (node.read_hit(), node.engine.is_standalone) == (None, 0)
    asyncio.get_running_loop().call_later(WAIT_S / 2, node.log.reconnect)
    async with asyncio.timeout(WAIT_S / 2 + MOMENT_S):
        assert (await node.get()).body == b"new"
    await asyncio.sleep(MOMENT_S)
    assert node.list_bodies() == [b"unchanged"]
    assert node.read_hit(OTHER_KEY) == b"unchanged"


async def test_node_that_is_scanning_its_disk_compares_each_copy_that_it_serves(
    cluster: MemoryCluster,
) -> None:
    await miss_an_overwrite(cluster)
    cluster.stores[2].is_scanning = True
    node = await cluster.start(2)
    await asyncio.sleep(RETRIED_S)
    assert node.read_hit() is None
    assert (await node.get()).body == b"new"
    cluster.requests.clear()
    assert (await node.get(path=OTHER_PATH)).body == b"unchanged"
    assert cluster.requests == []
    node.store.is_scanning = False
    await asyncio.sleep(RETRIED_S)
    assert (node.read_hit(), node.read_hit(OTHER_KEY)) == (None, b"unchanged")


async def test_copy_that_was_deleted_during_a_downtime_does_not_return(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"old")
    await cluster.stop(2)
    await cluster[1].delete()
    cluster.stores[2].is_scanning = True
    node = await cluster.start(2, is_connected=False)
    asyncio.get_running_loop().call_later(MOMENT_S, node.log.reconnect)
    async with asyncio.timeout(2 * MOMENT_S):
        assert (await node.get()).status == 404
    node.store.is_scanning = False
    await asyncio.sleep(RETRIED_S)
    assert node.list_bodies() == []
    assert cluster.log.table.get(KEY) is None


async def test_all_copies_are_compared_however_many_there_are(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_replica, "_KEY_LIST_BYTES_MIN", 16)
    monkeypatch.setattr(object_replica, "KEYS_PER_STEP", 2)
    paths = [b"/cache/%d" % number for number in range(3)]
    for path in paths:
        await cluster[1].upload(b"body", path=path)
    await cluster.stop(2)
    for path in paths:
        await cluster[1].delete(path=path)
    assert (await cluster.start(2)).list_bodies() == []


async def test_engine_serves_peers_only_up_to_the_applied_position(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    cluster[2].log.is_lagging = True
    await cluster[1].delete()
    ends = [node.engine.objects_end for node in cluster.nodes.values()]
    assert ends == [3, 2, 3]


# ----------------------------------------------------------------- gaps


async def test_node_that_has_missed_forgotten_writes_compares_all_copies(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "DECISION_COUNT_MAX", 1)
    await cluster[1].upload(b"old")
    await cluster[1].upload(b"unchanged", path=OTHER_PATH)
    cluster[2].log.disconnect()
    await cluster[1].delete()
    await cluster[1].delete(path=b"/cache/missing")
    cluster[2].log.reconnect()
    assert cluster[2].read_hit() is None
    await asyncio.sleep(MOMENT_S)
    assert cluster[2].list_bodies() == [b"unchanged"]
    assert cluster[2].read_hit(OTHER_KEY) == b"unchanged"


async def test_hits_stay_disabled_if_another_gap_occurs_during_the_comparison(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster[1].upload(b"first")
    await cluster[1].upload(b"second", path=OTHER_PATH)
    node = cluster[2]
    node.store.has_deleted.clear()
    monkeypatch.setattr(limits, "DECISION_COUNT_MAX", 0)
    cluster.log.commit(pack_write(KEY, b"1", None, Preconditions(), 0))
    async with asyncio.timeout(MOMENT_S):
        await node.store.has_deleted.wait()
    cluster.log.commit(pack_write(OTHER_KEY, b"2", None, Preconditions(), 0))
    for _ in range(5):
        await asyncio.sleep(0)
        assert node.read_hit(OTHER_KEY) is None
    await asyncio.sleep(MOMENT_S)
    assert node.list_bodies() == []


async def test_reloaded_table_at_the_same_position_is_not_mistaken_for_the_old_one(
    cluster: MemoryCluster,
) -> None:
    backup = len(cluster.log.commands)
    await cluster[1].upload(b"old")
    cluster[2].log.disconnect()
    await cluster.stop(1)
    cluster.log.rewind(backup)
    await cluster[3].delete()
    cluster[2].log.reconnect()
    assert cluster.list_hits() == {}
    await asyncio.sleep(MOMENT_S)
    assert cluster.list_bodies() == {}


# ----------------------------------------------------------------- staged versions


@pytest.mark.parametrize("has_gap", [False, True])
async def test_staged_version_is_served_until_there_is_space_to_move_it(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch, has_gap: bool
) -> None:
    async def fill_cache() -> None:
        cluster[2].store.is_full = True

    cluster[1].log.before_commit = fill_cache
    await cluster[1].upload(b"body")
    await cluster.stop(1)
    if has_gap:
        monkeypatch.setattr(limits, "DECISION_COUNT_MAX", 0)
        cluster.log.commit(pack_cancel(b"version"))
        await asyncio.sleep(MOMENT_S)
    assert cluster[2].read_hit() is None
    assert (await cluster[2].get()).body == (await cluster[3].get()).body == b"body"
    cluster[2].store.is_full = False
    await asyncio.sleep(RETRIED_S)
    assert cluster[2].store.list_keys() == [KEY]


async def test_version_that_waits_for_space_is_freed_when_it_is_deleted(
    cluster: MemoryCluster,
) -> None:
    async def fill_cache() -> None:
        cluster[2].store.is_full = True

    cluster[1].log.before_commit = fill_cache
    await cluster[1].upload(b"body")
    await cluster[1].delete()
    await asyncio.sleep(RETRIED_S)
    assert cluster.list_bodies() == {}


async def test_version_that_is_deleted_while_it_is_moved_does_not_appear(
    cluster: MemoryCluster,
) -> None:
    cluster[2].store.transfers.before_copy = partial(asyncio.sleep, 2 * MOMENT_S)
    await cluster[1].upload(b"body")
    assert (await cluster[1].delete()).pending == []
    await asyncio.sleep(2 * MOMENT_S)
    assert cluster.list_bodies() == {}


async def test_corrupt_staged_version_is_dropped(cluster: MemoryCluster) -> None:
    async def fail() -> None:
        await asyncio.sleep(MOMENT_S / 2)
        raise ObjectCorrupt

    cluster[2].store.transfers.before_copy = fail
    await cluster[1].upload(b"body")
    assert cluster.list_bodies() == {1: [b"body"]}
    assert cluster[2].store.stats()["objects_filling"] == 0


async def test_version_that_was_committed_during_a_downtime_is_moved_at_the_start(
    cluster: MemoryCluster,
) -> None:
    cluster[1].log.before_commit = partial(cluster.stop, 2)
    await cluster[1].upload(b"body")
    node = await cluster.start(2)
    assert (node.read_hit(), node.store.list_keys()) == (b"body", [KEY])


async def test_abandoned_writes_beyond_the_limit_are_canceled_by_their_holders(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_replica, "ABANDONED_MAX", 0)
    cluster = await start_cluster(3, copies=3)
    await cluster.stop(3)
    assert (await cluster[1].put(b"body")).status == 503
    await asyncio.sleep(STAGED_S_MAX - 1)
    assert cluster.list_bodies() == {2: [b"body"]}
    await asyncio.sleep(1 + 2 * CANCEL_POLL_S)
    assert cluster.list_bodies() == {}


# ----------------------------------------------------------------- the first peer


async def test_node_without_peers_does_not_use_the_log(start_cluster: StartCluster) -> None:
    cluster = await start_cluster(1)
    node = cluster[1]
    assert (await node.put(b"body")).status == 201
    assert node.read_hit() == (await node.get()).body == b"body"
    node = await cluster.restart(1, is_connected=False)
    node.log.apply_commands()
    assert (node.read_hit(), (await node.get()).body) == (b"body", b"body")
    assert (await node.delete()).status == 503
    asyncio.get_running_loop().call_later(WAIT_S / 2, node.log.reconnect)
    assert (await node.delete()).status == 204
    assert (await node.get()).status == 404
    assert cluster.log.commands == []


async def test_engine_reports_missing_objects_only_while_no_peer_can_have_them(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(1)
    first = cluster[1]
    assert first.engine.is_standalone == 1
    second = await cluster.restart(1, is_connected=False)
    second.log.apply_commands()
    assert first.engine.is_standalone == second.engine.is_standalone == 0
    second.log.reconnect()
    await asyncio.sleep(MOMENT_S)
    assert second.engine.is_standalone == 1
    cluster.log.members.add(2)
    cluster.log.commit()
    assert second.engine.is_standalone == 0


async def test_node_adds_its_objects_to_the_table_when_it_gets_a_peer(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(1)
    headers = (await cluster[1].put(b"body", b"Cache-Control: max-age=60")).headers
    await asyncio.sleep(2 * RETRIED_S)
    await cluster.start(2)
    await asyncio.sleep(RETRIED_S)
    version, etag = headers.get(VERSION_HEADER), headers.get(b"etag")
    assert cluster.get_record()[:5] == (version, etag, 4, cluster.clock.wall_s() + 60, 2)
    assert cluster.get_record().holders[0] == 1
    assert (await cluster[2].get()).body == b"body"


async def test_node_keeps_and_serves_its_objects_until_their_import_succeeds(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(1)
    await cluster[1].put(b"body")
    cluster[1].log.has_quorum = False
    await cluster.start(2)
    assert (await cluster[1].get()).body == b"body"
    refused = await cluster[1].put(b"new")
    assert (refused.status, refused.has_requested_body) == (503, False)
    await asyncio.sleep(3)
    cluster[1].log.has_quorum = True
    await asyncio.sleep(2)
    assert (await cluster[2].get()).body == b"body"


@pytest.mark.parametrize("accepted_count", [0, 1])
async def test_import_is_repeated_if_one_of_its_commands_is_rejected(
    start_cluster: StartCluster, accepted_count: int
) -> None:
    cluster = await start_cluster(1)
    await cluster[1].put(b"body")

    cluster[1].log.reject_proposal(after=accepted_count)
    await cluster.start(2)
    await asyncio.sleep(2 * RETRIED_S)
    assert cluster.log.table.imported == {1, 2}
    assert (await cluster[2].get()).body == b"body"


async def test_import_does_not_replace_an_object_of_the_cluster(
    start_cluster: StartCluster,
) -> None:
    single = await start_cluster(1)
    await single[1].put(b"single")
    await single.stop(1)
    cluster = await start_cluster(2)
    await cluster[1].upload(b"cluster")
    cluster.stores[3] = single.stores[1]
    node = await cluster.start(3)
    assert (await node.get()).body == b"cluster"
    assert node.list_bodies() == []


async def test_import_skips_objects_without_a_version_and_those_evicted_meanwhile(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_replica, "KEYS_PER_STEP", 1)
    cluster = await start_cluster(1)
    store = cluster[1].store
    await cluster[1].put(b"body")
    await cluster[1].put(b"body", path=OTHER_PATH)
    store.begin(b"cache:/cache/old", make_head(Headers(), 0, 2**31), 0).publish().release()

    async def evict() -> None:
        store.evict(KEY)
        store.evict(OTHER_KEY)

    cluster[1].log.before_commit = evict
    await cluster.start(2)
    await asyncio.sleep(RETRIED_S)
    assert cluster.log.table.imported == {1, 2}
    assert cluster.log.table.last_sequence == 1
    assert store.list_keys() == []


async def test_put_that_began_before_the_first_peer_is_not_stored_locally(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(1)
    cluster[1].store.transfers.write_s = 2 * RETRIED_S
    put = asyncio.create_task(cluster[1].put(b"body"))
    await asyncio.sleep(MOMENT_S)
    await cluster.start(2)
    assert (await put).status == 503
    assert cluster.list_bodies() == {}


async def test_last_member_of_a_cluster_keeps_using_the_table(cluster: MemoryCluster) -> None:
    for node in 2, 3:
        await cluster.stop(node)
        cluster.log.members.remove(node)
    await cluster[1].upload(b"body")
    assert cluster.get_record().holders == (1,)
