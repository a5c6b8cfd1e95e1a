"""When a PUT or DELETE is acknowledged in a cluster, and what a failed one leaves behind."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from neuro.cluster.coordination.member_calls import PROBE
from neuro.cluster.metadata import limits
from neuro.cluster.metadata.object_table import pack_cancel, pack_leaving
from neuro.edge.peers.node_requests import DOWNLOAD_PATH
from neuro.features.objects import object_cluster, object_replica
from neuro.features.objects.object_cluster import CONFIRM_UPLOAD, HAS_COPY, STORE_COPY
from neuro.features.objects.object_replica import CANCEL_POLL_S, STAGED_S_MAX, WAIT_S
from neuro.features.objects.stored_objects import VERSION_HEADER
from tests.features.objects.memory_nodes import (
    KEY,
    MOMENT_S,
    PATH,
    PROBE_PATH,
    PROBE_S,
    SILENT_S,
    MemoryCluster,
    Node,
    Response,
    StartCluster,
    cut_body,
    make_unreachable,
)

pytestmark = pytest.mark.virtual_time

CANCELLATION_S = 2 * CANCEL_POLL_S + MOMENT_S


def assert_nothing_changed(response: Response) -> None:
    assert response.status == 503
    assert response.body.startswith(b"Nothing was changed")


def mark_leaving(cluster: MemoryCluster, *nodes: int) -> None:
    cluster.log.commit(*(pack_leaving(node, is_leaving=True) for node in nodes))


# ----------------------------------------------------------------- copies


@pytest.mark.parametrize("body", [b"", b"body" * 3_000], ids=["empty", "several pieces"])
async def test_acknowledged_put_has_two_copies_and_one_version(
    cluster: MemoryCluster, body: bytes
) -> None:
    response = await cluster[1].put(body, b"Cache-Control: max-age=60")
    assert (response.status, response.pending) == (201, [])
    assert cluster.list_bodies() == {1: [body], 2: [body]}
    version, etag = response.headers.get(VERSION_HEADER), response.headers.get(b"etag")
    expires_at = cluster.clock.wall_s() + 60
    assert cluster.get_record() == (version, etag, len(body), expires_at, 2, (1, 2))
    for node in cluster.nodes.values():
        read = await node.get()
        assert (read.status, read.body, read.headers.get(VERSION_HEADER)) == (200, body, version)


async def test_copy_has_the_headers_and_times_of_the_original(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body", b"Cache-Control: max-age=60", b"Content-Language: de")
    heads = [stored.head for node in (1, 2) for stored in cluster[node].store.scan()]
    assert heads == [heads[0], heads[0]]
    assert cluster[1].store.list_keys() == cluster[2].store.list_keys() == [KEY]


@pytest.mark.parametrize(
    ("node_count", "copies", "holders"), [(3, 1, [1]), (4, 3, [1, 2, 3]), (2, 3, [1, 2])]
)
async def test_put_stores_the_configured_copies_or_one_on_each_node(
    start_cluster: StartCluster, node_count: int, copies: int, holders: list[int]
) -> None:
    cluster = await start_cluster(node_count, copies)
    await cluster[1].upload(b"body")
    assert cluster.list_hits() == dict.fromkeys(holders, b"body")
    assert sorted(cluster.get_record().holders) == holders
    assert cluster.get_record().copies == copies
    assert cluster.list_receivers(STORE_COPY.name) == holders[1:]


async def test_new_version_is_staged_on_all_holders_before_its_commit(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"old")
    seen = []

    async def observe() -> None:
        seen.append((cluster.list_bodies(), cluster.list_hits(), (await cluster[3].get()).body))

    cluster[3].log.before_commit = observe
    assert (await cluster[3].upload(b"new")).status == 204
    assert seen == [
        ({1: [b"new", b"old"], 2: [b"old"], 3: [b"new"]}, {1: b"old", 2: b"old"}, b"old")
    ]
    assert cluster.list_bodies() == {1: [b"new"], 3: [b"new"]}


@pytest.mark.parametrize("fault", ["blocked", "full", "disconnected", "cut"])
async def test_peer_that_cannot_store_a_copy_is_replaced(
    cluster: MemoryCluster, fault: str
) -> None:
    async def close_port() -> None:
        cluster[2].peers.port.is_closed = True

    match fault:
        case "blocked":
            cluster[2].is_blocked = True
        case "full":
            cluster[2].store.is_full = True
        case "disconnected":
            await cluster.restart(2, is_connected=False)
        case "cut":
            cluster[2].before_request[STORE_COPY.name] = close_port
    assert (await cluster[1].put(b"body")).status == 201
    assert cluster.get_record().holders == (1, 3)
    assert cluster[3].list_bodies() == [b"body"]


@pytest.mark.parametrize("fault", ["altered", "cut", "corrupt", "blocked"])
async def test_put_fails_if_no_peer_receives_an_intact_copy(
    cluster: MemoryCluster, fault: str
) -> None:
    match fault:
        case "altered":
            cluster[1].alter_body = bytes.upper
        case "cut":
            cluster[1].alter_body = cut_body
        case "corrupt":
            cluster[1].store.transfers.is_corrupt = True
        case "blocked":
            cluster[1].is_blocked = True
    assert_nothing_changed(await cluster[1].put(b"body"))
    assert cluster.list_bodies() == {}
    assert cluster.log.table.get(KEY) is None


async def test_put_with_too_few_nodes_keeps_the_old_version_and_frees_its_copies(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(3, copies=3)
    await cluster[1].upload(b"old")
    await cluster.stop(3)
    response = await cluster[1].put(b"new")
    assert_nothing_changed(response)
    assert b"only 2 of 3 copies" in response.body
    await asyncio.sleep(CANCELLATION_S)
    assert cluster.list_bodies() == {1: [b"old"], 2: [b"old"]}
    command_count = len(cluster.log.commands)
    await asyncio.sleep(CANCELLATION_S)
    assert len(cluster.log.commands) == command_count


async def test_client_that_leaves_during_the_staging_leaves_no_copy(cluster: MemoryCluster) -> None:
    cluster[2].store.transfers.write_s = 1
    response = cluster[1].begin(cluster[1].handle, b"PUT", PATH, [], b"body")
    await asyncio.sleep(MOMENT_S)
    response.close()
    await asyncio.sleep(MOMENT_S)
    assert cluster[2].store.stats()["objects_filling"] == 0
    assert cluster.list_bodies() == {}


async def test_put_waits_for_a_peer_that_is_about_to_catch_up(start_cluster: StartCluster) -> None:
    cluster = await start_cluster(2)
    peer = await cluster.restart(2, is_connected=False)
    asyncio.get_running_loop().call_later(WAIT_S / 2, peer.log.reconnect)
    assert (await cluster[1].put(b"body")).status == 201


async def test_slow_copy_neither_times_out_nor_is_canceled(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_replica, "STAGED_S_MAX", SILENT_S)
    cluster = await start_cluster(2)
    cluster[2].store.transfers.write_s = SILENT_S + CANCELLATION_S
    assert (await cluster[1].put(b"body")).status == 201


async def test_peer_that_stops_during_its_download_does_not_become_a_holder(
    cluster: MemoryCluster,
) -> None:
    """At a restart, the feature exits while requests are still in flight."""
    cluster[1].before_request[DOWNLOAD_PATH] = cluster[2].services.aclose
    assert (await cluster[1].put(b"body")).status == 201
    assert cluster.get_record().holders == (1, 3)
    assert cluster[2].list_bodies() == []


async def test_copy_that_arrives_after_its_cancellation_does_not_count(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(2)
    cluster[2].store.transfers.write_s = 2 * MOMENT_S
    put = asyncio.create_task(cluster[1].put(b"body"))
    await asyncio.sleep(MOMENT_S)
    (version,) = (stored.headers.get_all(VERSION_HEADER)[0] for stored in cluster[1].store.scan())
    cluster.log.commit(pack_cancel(version))
    assert b"only 1 of 2 copies" in (await put).body
    assert cluster.list_bodies() == {}


async def test_overwrite_needs_one_command_and_no_sync(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(3)
    await cluster[1].put(b"old")
    command_count = len(cluster.log.commands)
    cluster[1].peers.other_groups = {2}
    cluster[1].store.sync_error = OSError("disk failure")
    assert (await cluster[1].put(b"new")).status == 204
    assert len(cluster.log.commands) == command_count + 1


async def test_put_tries_a_bounded_number_of_peers(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_cluster, "SPARE_CANDIDATES", 0)
    cluster = await start_cluster(4)
    for node in 2, 3, 4:
        cluster[node].store.is_full = True
    assert_nothing_changed(await cluster[1].put(b"body"))
    assert cluster.list_receivers(STORE_COPY.name) == [2, 3]


async def test_other_sharing_groups_get_a_copy_only_if_the_own_cannot(
    cluster: MemoryCluster,
) -> None:
    cluster[1].peers.other_groups = {2}
    await cluster[1].upload(b"near")
    assert cluster.get_record().holders == (1, 3)
    cluster[3].store.is_full = True
    await cluster[1].upload(b"far")
    assert cluster.get_record().holders == (1, 2)


async def test_node_with_too_many_staged_bytes_accepts_no_further_version(
    start_cluster: StartCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_replica, "STAGED_SHARE_DIVISOR", 4 << 20)  # Allows 4 bytes.
    cluster = await start_cluster()
    cluster[1].log.delayed = []
    for body in b"1234", b"5":
        assert b"may or may not" in (await cluster[1].put(body)).body
    response = await cluster[1].put(b"6")
    assert_nothing_changed(response)
    assert not response.has_requested_body
    assert_nothing_changed(await cluster[3].put(b"7"))
    assert cluster.list_bodies() == {1: [b"1234", b"5"], 2: [b"1234", b"5"]}


# ----------------------------------------------------------------- lost holders


@pytest.mark.parametrize("fault", ["stopped", "lost its copy", "leaving", "lagging", "failing"])
async def test_holder_that_fails_before_the_commit_is_replaced_before_the_response(
    cluster: MemoryCluster, fault: str
) -> None:
    async def fail() -> None:
        match fault:
            case "stopped":
                await cluster.stop(2)
            case "lost its copy":
                cluster[2].store.is_full = True
                cluster[2].store.delete(*cluster[2].store.list_keys())
            case "leaving":
                mark_leaving(cluster, 2)
            case "lagging":
                cluster[2].log.is_lagging = True
                cluster[1].peers.other_groups = {2}
            case "failing":
                cluster[2].is_blocked = True
                cluster[1].peers.other_groups = {2}

    cluster[1].log.before_commit = fail
    response = await cluster[1].put(b"body")
    assert response.status == 201
    assert response.pending == ([2] if fault in ("stopped", "lagging", "failing") else [])
    assert cluster[3].list_bodies() == [b"body"]
    assert cluster.get_record().holders == (1, 2, 3)


async def test_put_is_not_acknowledged_if_a_lost_holder_cannot_be_replaced(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(2)
    cluster[1].log.before_commit = partial(cluster.stop, 2)
    response = await cluster[1].put(b"body")
    assert response.status == 503
    assert response.body.startswith(b"The write has taken effect")
    assert (await cluster[1].get()).body == b"body"


async def test_put_is_not_acknowledged_if_the_writer_has_lost_its_copy(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(2)

    async def lose_copy() -> None:
        await asyncio.sleep(MOMENT_S)
        cluster[1].store.delete(KEY)

    cluster[2].before_request[HAS_COPY.name] = lose_copy
    assert (await cluster[1].put(b"body")).body.startswith(b"The write has taken effect")


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
async def test_version_that_is_already_replaced_needs_no_further_copies(
    cluster: MemoryCluster, method: bytes
) -> None:
    cluster[2].before_request[HAS_COPY.name] = partial(cluster[2].request, method, body=b"second")
    assert (await cluster[1].put(b"first")).status == 201
    assert [each.receiver for each in cluster.requests if each[::2] == (1, STORE_COPY.name)] == [2]


async def test_put_succeeds_if_it_is_deleted_while_a_holder_is_being_replaced(
    cluster: MemoryCluster,
) -> None:
    cluster[1].log.before_commit = partial(cluster.stop, 2)
    cluster[3].before_request[STORE_COPY.name] = cluster[3].delete
    assert (await cluster[1].put(b"body")).status == 201
    assert cluster.list_bodies() == {}


async def test_replacement_counts_only_once_it_is_recorded_as_a_holder(
    cluster: MemoryCluster,
) -> None:
    cluster[1].log.before_commit = partial(cluster.stop, 2)
    cluster[3].log.has_quorum = False
    assert (await cluster[1].put(b"body")).body.startswith(b"The write has taken effect")


# ----------------------------------------------------------------- leaving and unreachable nodes


@pytest.mark.parametrize(
    ("leaving", "holders"), [([2], [1, 3]), ([1], [1, 2, 3]), ([2, 3], [1, 2]), ([1, 2], [1, 3])]
)
async def test_leaving_nodes_count_as_holders_only_if_the_others_are_too_few(
    cluster: MemoryCluster, leaving: list[int], holders: list[int]
) -> None:
    mark_leaving(cluster, *leaving)
    assert (await cluster[1].put(b"body")).status == 201
    assert sorted(cluster.get_record().holders) == holders


async def test_put_fails_if_all_copies_would_be_on_leaving_nodes(cluster: MemoryCluster) -> None:
    mark_leaving(cluster, 1, 2, 3)
    assert_nothing_changed(await cluster[1].put(b"body"))


async def test_peer_that_responds_is_not_probed(start_cluster: StartCluster) -> None:
    cluster = await start_cluster(2)
    await cluster[1].delete()
    await asyncio.sleep(PROBE_S)
    assert cluster.list_receivers(PROBE_PATH) + cluster.list_receivers(PROBE.name) == []


async def test_write_does_not_wait_for_an_unreachable_node(cluster: MemoryCluster) -> None:
    await make_unreachable(cluster, 2)
    async with asyncio.timeout(MOMENT_S):
        assert (await cluster[1].put(b"body")).pending == [2]
        assert cluster.get_record().holders == (1, 3)
        assert (await cluster[1].delete()).pending == [2]


async def test_unreachable_node_is_tried_if_no_other_can_store_a_copy(
    cluster: MemoryCluster,
) -> None:
    await make_unreachable(cluster, 2)
    cluster[2].is_blocked = False
    cluster[3].store.is_full = True
    assert (await cluster[1].put(b"body")).status == 201
    assert cluster.get_record().holders == (1, 2)
    await asyncio.sleep(PROBE_S)
    assert cluster[1].read_metrics()["unreachable"] == 0


# ----------------------------------------------------------------- confirmations


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
@pytest.mark.parametrize("slow", [2, 3])
async def test_write_waits_until_a_slow_node_no_longer_serves_the_old_version(
    cluster: MemoryCluster, method: bytes, slow: int
) -> None:
    await cluster[slow].upload(b"old")
    cluster[slow].log.is_lagging = True
    asyncio.get_running_loop().call_later(WAIT_S / 2, cluster[slow].log.reconnect)
    async with asyncio.timeout(WAIT_S / 2 + MOMENT_S):
        response = await cluster[1].request(method, body=b"new")
    assert (response.status, response.pending) == (204, [])
    assert b"old" not in cluster.list_hits().values()


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
@pytest.mark.parametrize("fault", ["lagging", "blocked", "stopped", "starting"])
async def test_node_that_does_not_confirm_a_write_is_listed_as_pending(
    cluster: MemoryCluster, method: bytes, fault: str
) -> None:
    await cluster[1].upload(b"old")
    match fault:
        case "lagging":
            cluster[3].log.is_lagging = True
        case "blocked":
            cluster[3].is_blocked = True
        case "stopped":
            await cluster.stop(3)
        case "starting":
            await cluster.restart(3, is_connected=False)
    response = await cluster[1].request(method, body=b"new")
    assert (response.status, response.pending) == (204, [3])


async def test_node_that_has_begun_to_stop_confirms_no_write(cluster: MemoryCluster) -> None:
    """At a restart, the feature exits while requests are still in flight."""
    cluster[3].before_request[CONFIRM_UPLOAD.name] = cluster[3].services.aclose
    response = await cluster[1].put(b"body")
    assert (response.status, response.pending) == (201, [3])


async def test_delete_removes_all_copies_before_its_response(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"body")
    assert (await cluster[3].delete()).status == 204
    assert cluster.list_bodies() == {}
    await cluster.stop(2)
    repeated = await cluster[3].delete()
    assert (repeated.status, repeated.pending) == (404, [2])


async def test_failed_node_hides_no_confirmation_of_another(start_cluster: StartCluster) -> None:
    cluster = await start_cluster(5)
    assert (await cluster[3].delete()).pending == []
    assert sorted(cluster.list_receivers(CONFIRM_UPLOAD.name)) == [1, 2, 4, 5]
    cluster[4].log.is_lagging = True
    cluster[2].is_blocked = True
    assert (await cluster[3].delete()).pending == [2, 4]


async def test_concurrent_writes_share_their_confirmations(cluster: MemoryCluster) -> None:
    deletions = (cluster[1].delete(path=b"/cache/%d" % number) for number in range(20))
    assert all(each.pending == [] for each in await asyncio.gather(*deletions))
    assert cluster.list_receivers(CONFIRM_UPLOAD.name).count(2) <= 2


async def test_position_in_another_log_is_no_confirmation(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"old")
    cluster[3].log.is_lagging = True
    cluster.log.rewind(0)
    await asyncio.sleep(MOMENT_S)
    assert 3 in (await cluster[1].put(b"new")).pending


# ----------------------------------------------------------------- the log


@pytest.mark.parametrize("method", [b"PUT", b"DELETE"])
async def test_write_without_a_quorum_changes_nothing(
    cluster: MemoryCluster, method: bytes
) -> None:
    await cluster[1].upload(b"old")
    cluster[1].log.disconnect()
    assert_nothing_changed(await cluster[1].request(method, body=b"new"))
    assert cluster[1].list_bodies() == [b"old"]
    await asyncio.sleep(STAGED_S_MAX / 4)
    cluster[1].log.reconnect()
    await asyncio.sleep(2 * CANCELLATION_S)
    assert cluster.list_bodies() == {1: [b"old"], 2: [b"old"]}


async def put_with_unknown_outcome(node: Node, body: bytes) -> bytes:
    """Send a PUT whose command is delayed, and return that command."""
    delayed: list[bytes] = []
    node.log.delayed = delayed
    response = await node.put(body)
    node.log.delayed = None
    assert response.status == 503
    assert response.body.startswith(b"The write may or may not have taken effect")
    return delayed[0]


@pytest.mark.parametrize("restarts", [False, True])
async def test_write_that_commits_late_finds_its_copies(
    cluster: MemoryCluster, restarts: bool
) -> None:
    await cluster[1].upload(b"old")
    command = await put_with_unknown_outcome(cluster[1], b"new")
    if restarts:
        await cluster.restart(1)
        await cluster.restart(2)
    await asyncio.sleep(STAGED_S_MAX / 2)
    assert cluster.list_hits() == {1: b"old", 2: b"old"}
    assert cluster.list_bodies() == {1: [b"new", b"old"], 2: [b"new", b"old"]}
    cluster.log.commit(command)
    await asyncio.sleep(MOMENT_S)
    assert cluster.list_hits() == {1: b"new", 2: b"new"}
    assert cluster.list_bodies() == {1: [b"new"], 2: [b"new"]}


async def test_staged_copies_are_freed_only_after_their_write_is_canceled(
    start_cluster: StartCluster,
) -> None:
    cluster = await start_cluster(2)
    await cluster[1].upload(b"old")
    command = await put_with_unknown_outcome(cluster[1], b"new")
    cluster[1].log.has_quorum = cluster[2].log.has_quorum = False
    await asyncio.sleep(STAGED_S_MAX + 5)
    assert cluster.list_bodies() == {1: [b"new", b"old"], 2: [b"new", b"old"]}
    cluster[2].log.reconnect()
    await asyncio.sleep(2 * CANCELLATION_S)
    assert cluster.list_bodies() == {1: [b"old"], 2: [b"old"]}
    cluster.log.commit(command)
    assert (await cluster[1].get()).body == b"old"


async def test_write_that_a_holder_has_canceled_is_not_acknowledged(cluster: MemoryCluster) -> None:
    cluster[1].log.before_commit = partial(asyncio.sleep, STAGED_S_MAX + CANCELLATION_S)
    response = await cluster[1].put(b"body")
    assert_nothing_changed(response)
    assert b"took too long" in response.body
    assert cluster.list_bodies() == {}


async def test_put_to_a_full_table_is_rejected_and_leaves_no_copy(
    cluster: MemoryCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "OBJECT_COUNT_MAX", 0)
    assert (await cluster[1].put(b"body")).status == 507
    assert cluster.list_bodies() == {}


# ----------------------------------------------------------------- preconditions


async def test_one_of_concurrent_creations_succeeds(cluster: MemoryCluster) -> None:
    bodies = {node: b"%d" % node for node in cluster.nodes}
    puts = [cluster[node].put(body, b"If-None-Match: *") for node, body in bodies.items()]
    statuses = [response.status for response in await asyncio.gather(*puts)]
    assert sorted(statuses) == [201, 412, 412]
    await asyncio.sleep(MOMENT_S)
    winner = bodies[statuses.index(201) + 1]
    assert list(cluster.list_bodies().values()) == [[winner], [winner]]
    assert len(cluster.list_receivers(CONFIRM_UPLOAD.name)) == 2  # Only the winner waits.


async def test_failed_precondition_neither_reads_the_body_nor_waits_for_peers(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"old")
    cluster.requests.clear()
    response = await cluster[3].put(b"new", b"If-None-Match: *")
    assert (response.status, response.has_requested_body) == (412, False)
    assert (await cluster[3].delete(b'If-Match: "other"')).status == 412
    assert cluster.requests == []
    assert cluster.list_hits() == {1: b"old", 2: b"old"}


async def test_lagging_node_decides_a_precondition_by_the_newest_version(
    cluster: MemoryCluster,
) -> None:
    cluster[3].log.is_lagging = True
    etag = (await cluster[1].upload(b"old")).headers.get_all(b"etag")[0]
    assert (await cluster[3].put(b"new", b"If-Match: " + etag)).status == 204


async def test_node_without_a_quorum_does_not_report_a_failed_precondition(
    cluster: MemoryCluster,
) -> None:
    cluster[3].log.disconnect()
    await cluster[1].upload(b"old")
    assert_nothing_changed(await cluster[3].put(b"new", b"If-Match: *"))


async def test_put_whose_precondition_holds_commits_one_command(cluster: MemoryCluster) -> None:
    await cluster[1].upload(b"old", b"Cache-Control: max-age=60")
    cluster.clock.advance_ms(60_000)
    command_count = len(cluster.log.commands)
    assert (await cluster[1].put(b"new", b"If-None-Match: *")).status == 201
    assert len(cluster.log.commands) == command_count + 1
