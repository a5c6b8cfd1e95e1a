"""Reads of an object at a node that has no copy."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from neuro.abi.records import Handling
from neuro.edge.peers.node_requests import DOWNLOAD_PATH, PEER_HEADER
from neuro.features.objects import object_api, object_cluster
from neuro.features.objects.object_replica import WAIT_S
from tests.features.objects.memory_nodes import (
    KEY,
    MOMENT_S,
    PATH,
    MemoryCluster,
    StartCluster,
    cut_body,
    make_unreachable,
)
from tests.support.revalidation import begin_round

pytestmark = pytest.mark.virtual_time


async def test_node_without_a_copy_relays_the_response_of_the_first_holder(
    cluster: MemoryCluster,
) -> None:
    body = b"0123456789" * 1_000
    etag = (await cluster[1].upload(body)).headers.get_all(b"etag")[0]
    cluster.requests.clear()
    response = await cluster[3].get()
    assert (response.status, response.body, response.is_complete) == (200, body, True)
    assert response.headers.get(b"cache-status") == b"NeuroCache; fwd=uri-miss; detail=peer-1"
    assert PEER_HEADER not in response.headers
    part = await cluster[3].get(b"Range: bytes=1-2")
    assert (part.status, part.body, part.is_complete) == (206, b"12", True)
    head = await cluster[3].request(b"HEAD")
    assert (head.status, head.content_length, head.body) == (200, len(body), b"")
    assert (await cluster[3].get(b"If-None-Match: " + etag)).status == 304
    assert (await cluster[3].get(b'If-Match: "other"')).status == 412
    assert set(cluster.requests) == {(3, 1, PATH)}
    assert cluster[3].list_bodies() == []


async def test_holder_and_missing_object_need_no_peer(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    cluster.requests.clear()
    assert (await cluster[2].get()).body == b"body"
    assert (await cluster[2].get(path=b"/cache/other")).status == 404
    assert cluster.requests == []


@pytest.mark.parametrize(
    "fault", ["stopped", "blocked", "starting", "evicted", "corrupt", "failing"]
)
async def test_read_falls_back_to_the_next_holder(cluster: MemoryCluster, fault: str) -> None:
    await cluster[1].upload(b"body")
    match fault:
        case "stopped":
            await cluster.stop(1)
        case "blocked":
            cluster[1].is_blocked = True
        case "starting":
            await cluster.restart(1, is_connected=False)
        case "evicted":
            cluster[1].store.evict(KEY)
        case "corrupt":
            cluster[1].store.transfers.is_corrupt = True
        case "failing":
            cluster[1].fail_reads()
    response = await cluster[3].get()
    assert (response.status, response.body) == (200, b"body")


async def test_unreachable_holder_is_tried_last(cluster: MemoryCluster) -> None:
    cluster[2].peers.other_groups = {1}
    await cluster[2].upload(b"body")
    await make_unreachable(cluster, 2)
    async with asyncio.timeout(MOMENT_S):
        assert (await cluster[1].get()).body == b"body"


@pytest.mark.parametrize(
    ("fault", "status"), [("stopped", 503), ("starting", 503), ("scanning", 503), ("evicted", 404)]
)
async def test_object_is_reported_as_missing_only_if_all_holders_lack_it(
    cluster: MemoryCluster, fault: str, status: int
) -> None:
    await cluster[1].upload(b"body")
    cluster[1].store.evict(KEY)
    cluster[2].store.evict(KEY)
    match fault:
        case "stopped":
            await cluster.stop(1)
        case "starting":
            await cluster.restart(1, is_connected=False)
        case "scanning":
            cluster[1].store.is_scanning = True
            await cluster.restart(1)
    response = await cluster[3].get()
    assert response.status == status
    assert (b"retry-after" in response.headers) == (status == 503)


@pytest.mark.parametrize(
    ("reader", "is_scanning", "status"), [(1, True, 503), (1, False, 404), (3, True, 404)]
)
async def test_holder_that_is_still_scanning_its_disk_does_not_report_its_copy_as_missing(
    cluster: MemoryCluster, reader: int, is_scanning: bool, status: int
) -> None:
    await cluster[1].upload(b"body")
    cluster[reader].store.is_scanning = is_scanning
    await cluster.restart(reader)
    cluster[1].store.evict(KEY)
    cluster[2].store.evict(KEY)
    assert (await cluster[reader].get()).status == status


async def test_scanning_node_reports_a_key_without_a_record_as_missing_to_its_peer(
    cluster: MemoryCluster,
) -> None:
    cluster[1].store.is_scanning = True
    await cluster.restart(1)
    response = await cluster[2].peers.request(1, "object", PATH)
    assert response is not None
    with response:
        assert response.status == 404


async def test_reads_of_clients_and_peers_count_for_the_eviction_policy(
    cluster: MemoryCluster,
) -> None:
    def count_accesses() -> int:
        (count,) = (stored.pinned.usage()["access_count"] for stored in cluster[1].store.scan())
        return count

    await cluster[1].upload(b"body")
    initial_count = count_accesses()
    await cluster[1].get()
    await cluster[3].get()
    assert count_accesses() == initial_count + 2


async def test_node_that_has_lost_contact_serves_its_copies_but_no_404(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"body")
    begin_round(cluster[1].store.slab)
    assert (await cluster[1].get()).body == b"body"
    assert (await cluster[1].get(path=b"/cache/other")).status == 503


async def test_expired_object_is_missing_on_all_nodes(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body", b"Cache-Control: max-age=60")
    cluster.clock.advance_ms(59_000)
    assert (await cluster[3].get()).status == 200
    cluster.clock.advance_ms(1_000)
    cluster.requests.clear()
    assert [(await node.get()).status for node in cluster.nodes.values()] == [404, 404, 404]
    assert cluster.requests == []


async def test_holder_that_lags_behind_the_reader_does_not_send_its_old_version(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"old")
    cluster[1].log.is_lagging = True
    await cluster[2].upload(b"new")
    assert cluster[1].read_hit() == b"old"
    assert (await cluster[3].get()).body == b"new"


@pytest.mark.parametrize("is_scanning", [False, True])
async def test_lagging_reader_catches_up_with_a_holder_that_has_deleted_the_object(
    cluster: MemoryCluster, is_scanning: bool
) -> None:
    await cluster[1].upload(b"old")
    cluster[3].log.is_lagging = True
    await cluster[1].delete()
    await cluster.stop(2)
    cluster[1].store.is_scanning = is_scanning
    await cluster.restart(1)
    asyncio.get_running_loop().call_later(WAIT_S / 2, cluster[3].log.reconnect)
    assert (await cluster[3].get()).status == 404


async def test_overwrite_that_moves_the_object_shows_no_404(start_cluster: StartCluster) -> None:
    cluster = await start_cluster(3, copies=1)
    await cluster[1].upload(b"old")
    cluster[3].log.is_lagging = True
    await cluster[2].upload(b"new")
    assert (await cluster[3].get()).status == 503
    asyncio.get_running_loop().call_later(WAIT_S / 2, cluster[3].log.reconnect)
    assert (await cluster[3].get()).body == b"new"


async def test_read_of_an_object_that_keeps_moving_ends_with_503(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_api, "READ_ATTEMPTS_MAX", 1)
    cluster = await start_cluster(3, copies=1)
    await cluster[1].upload(b"old")
    cluster[1].before_request[PATH] = partial(cluster[2].upload, b"new")
    assert (await cluster[3].get()).status == 503


@pytest.mark.parametrize("fault", ["altered", "cut"])
async def test_damaged_body_of_a_peer_never_reaches_the_client_completely(
    cluster: MemoryCluster, fault: str
) -> None:
    body = b"body" * 3_000
    await cluster[1].upload(body)
    cluster[1].alter_body = bytes.upper if fault == "altered" else cut_body
    response = await cluster[3].get()
    assert not response.is_complete
    assert len(response.body) < len(body)


@pytest.mark.parametrize(
    ("target", "location"),
    [
        (PATH, b"http://node-1/cache/key?neurocache-redirected"),
        (PATH + b"?a=b", b"http://node-1/cache/key?a=b&neurocache-redirected"),
    ],
)
async def test_get_is_redirected_to_the_holder_if_the_rules_choose_that(
    cluster: MemoryCluster, target: bytes, location: bytes
) -> None:
    await cluster[1].upload(b"body")
    cluster[3].peers.handling = Handling.REDIRECT
    response = await cluster[3].get(path=target)
    assert (response.status, response.headers.get(b"location")) == (307, location)
    assert response.headers.get(b"cache-control") == b"no-store"
    assert (await cluster[3].request(b"HEAD")).status == 200


# ----------------------------------------------------------------- copies of popular objects


@pytest.mark.parametrize(("bytes_max", "holders"), [(4, (1, 2, 3)), (3, (1, 2))])
async def test_popular_object_is_copied_if_it_fits(
    cluster: MemoryCluster, bytes_max: int, holders: tuple[int, ...]
) -> None:
    await cluster[1].upload(b"body")
    reader = await cluster.restart(3, object_bytes_max=bytes_max)
    reader.peers.handling = Handling.COPY
    assert (await reader.get()).body == b"body"
    await asyncio.sleep(MOMENT_S)
    assert cluster.list_hits() == dict.fromkeys(holders, b"body")
    assert cluster.get_record().holders == holders


async def test_object_is_copied_only_if_the_rules_choose_that(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    await cluster[3].get()
    await asyncio.sleep(MOMENT_S)
    assert cluster[3].list_bodies() == []


async def test_copy_comes_from_the_next_holder_if_the_first_has_none(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"body")
    cluster[1].store.evict(KEY)
    cluster[3].peers.handling = Handling.COPY
    await cluster[3].get()
    await asyncio.sleep(MOMENT_S)
    assert cluster[3].read_hit() == b"body"


async def test_copies_in_progress_are_bounded_and_not_repeated(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_cluster, "BACKGROUND_MAX", 2)
    paths = [b"/cache/a", b"/cache/b", b"/cache/c"]
    for path in paths:
        await cluster[1].upload(path, path=path)
    cluster.requests.clear()
    cluster[3].peers.handling = Handling.COPY
    cluster[3].store.transfers.write_s = MOMENT_S
    for path in paths[0], *paths:
        await cluster[3].get(path=path)
    await asyncio.sleep(2 * MOMENT_S)
    assert cluster[3].list_bodies() == paths[:2]
    assert cluster.list_receivers(DOWNLOAD_PATH) == [1, 1]
    await cluster[3].get(path=paths[2])
    await asyncio.sleep(2 * MOMENT_S)
    assert cluster[3].list_bodies() == paths


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
async def test_copy_that_is_outdated_when_it_arrives_is_not_stored(
    cluster: MemoryCluster, method: bytes
) -> None:
    await cluster[1].upload(b"old")
    cluster[3].peers.handling = Handling.COPY
    cluster[3].store.transfers.write_s = MOMENT_S
    await cluster[3].get()
    await asyncio.sleep(MOMENT_S / 2)
    assert (await cluster[1].request(method, body=b"new")).status == 204
    await asyncio.sleep(MOMENT_S)
    assert cluster[3].list_bodies() == []


async def test_holder_that_copies_its_object_again_commits_nothing(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    command_count = len(cluster.log.commands)
    cluster[2].store.evict(KEY)
    cluster[2].peers.handling = Handling.COPY
    await cluster[2].get()
    await asyncio.sleep(MOMENT_S)
    assert cluster[2].read_hit() == b"body"
    assert len(cluster.log.commands) == command_count


async def test_stop_ends_the_copies_in_progress(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    cluster[3].peers.handling = Handling.COPY
    cluster[3].store.transfers.write_s = 2 * MOMENT_S
    await cluster[3].get()
    await asyncio.sleep(MOMENT_S)
    await cluster.stop(3)
    assert cluster.stores[3].stats()["objects_filling"] == 0


async def test_node_that_writes_do_not_wait_for_serves_nothing_until_it_has_registered(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"old")
    new = await cluster.start(4, is_connected=False)
    cluster.log.members.remove(4)
    del cluster.log.live[4]
    new.log.reconnect()
    assert (await cluster[1].upload(b"new")).pending == []
    assert (await new.get()).status == 503
    assert (await new.put(b"single copy")).status == 503

    cluster.log.members.add(4)
    cluster.log.live[4] = new.log
    new.log.apply_commands()
    assert (await new.get()).body == b"new"
