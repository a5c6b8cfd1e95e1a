"""What a node reports about its uploads and its peers, and how it leaves at its shutdown."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from neuro.cluster.coordination.responsiveness import LASTING_S
from neuro.cluster.metadata.object_table import pack_leaving
from neuro.features.objects import object_repair
from neuro.features.objects.feature import LEAVE_WAIT_S
from tests.features.objects.memory_nodes import (
    MOMENT_S,
    PATH,
    PROBE_PATH,
    PROBE_S,
    MemoryCluster,
    Node,
    StartCluster,
    make_unreachable,
)

pytestmark = pytest.mark.virtual_time

COMPARED_S = object_repair.POLL_S + MOMENT_S


def list_problems(node: Node) -> list[str]:
    return [problem.code for problem in node.feature.find_problems()]


def set_role(node: Node, role: str) -> None:
    node.control.status = SimpleNamespace(list_roles=lambda: {node.log.node: role})


@pytest.mark.parametrize("part", ["has_cluster", "has_peer_port"])
async def test_node_without_a_control_plane_or_a_peer_port_reports_nothing(
    start_cluster: StartCluster, part: str
) -> None:
    node = (await start_cluster(1, leaves_on_shutdown=True, **{part: False}))[1]
    await node.feature.leave()
    assert (node.engine.is_standalone, node.engine.objects_end) == (True, None)
    assert (node.read_metrics(), node.feature.find_warnings(), list_problems(node)) == ({}, [], [])


async def test_health_check_fails_until_the_copies_are_counted_and_complete(
    cluster: MemoryCluster,
) -> None:
    node = cluster[1]
    assert list_problems(node) == []
    await node.upload(b"body")
    await asyncio.sleep(COMPARED_S)
    assert list_problems(node) == []
    await cluster.stop(2)
    assert list_problems(node) == ["uploads_uncounted"]
    await asyncio.sleep(COMPARED_S)
    assert [each.text for each in node.feature.find_problems()] == [
        "uploads with too few copies: 1"
    ]


async def test_only_a_leaving_node_warns_of_its_mark(cluster: MemoryCluster) -> None:
    cluster.log.commit(pack_leaving(2, is_leaving=True))
    warnings = [node.feature.find_warnings() for node in cluster.nodes.values()]
    assert warnings == [[], ["uploads_moved"], []]


# ----------------------------------------------------------------- unreachable peers


async def test_unreachable_peer_is_reported_once_and_until_it_responds(
    cluster: MemoryCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await make_unreachable(cluster, 2)
    await asyncio.sleep(PROBE_S)
    assert cluster[1].read_metrics()["unreachable"] == 1
    assert caplog.messages == ["peer unresponsive"] * 2  # One for each port.
    cluster[2].is_blocked = False
    await asyncio.sleep(PROBE_S)
    assert cluster[1].read_metrics()["unreachable"] == 0
    cluster.requests.clear()
    await asyncio.sleep(2 * PROBE_S)
    assert cluster.requests == []


async def test_peer_that_fails_a_request_is_unreachable_only_after_failed_probes(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"body")
    cluster[1].is_blocked = True
    await cluster[3].get()
    await asyncio.sleep(LASTING_S)
    assert cluster[3].read_metrics()["unreachable"] == 0
    await asyncio.sleep(2 * (PROBE_S))
    assert cluster[3].read_metrics()["unreachable"] == 1


async def test_peer_that_responds_during_its_last_probe_stays_reachable(
    cluster: MemoryCluster,
) -> None:
    await cluster[1].upload(b"body")
    await asyncio.sleep(COMPARED_S)
    cluster[1].is_blocked = True
    await cluster[3].get()
    await asyncio.sleep(PROBE_S)

    async def respond_once() -> None:
        cluster[1].is_blocked = False
        response = await cluster[3].peers.request(1, "object", PATH)
        assert response is not None
        response.close()
        cluster[1].is_blocked = True

    cluster[1].before_request[PROBE_PATH] = respond_once
    await asyncio.sleep(2 * (PROBE_S))
    assert cluster[3].read_metrics()["unreachable"] == 0


async def test_peer_that_has_lost_its_lease_starts_as_reachable_again(
    cluster: MemoryCluster,
) -> None:
    await make_unreachable(cluster, 2)
    await cluster.stop(2)
    assert cluster[1].read_metrics()["unreachable"] == 0
    await asyncio.sleep(PROBE_S)
    await cluster.start(2)
    assert (await cluster[1].delete()).pending == []


# ----------------------------------------------------------------- shutdown


@pytest.mark.parametrize("role", ["learner", None])
async def test_node_that_leaves_at_its_shutdown_first_moves_its_uploads(
    start_cluster: StartCluster, role: str | None
) -> None:
    cluster = await start_cluster(2, copies=1, leaves_on_shutdown=True)
    if role is not None:
        set_role(cluster[1], role)
    await cluster[1].upload(b"body")
    await cluster[1].feature.leave()
    assert cluster[2].read_hit() == b"body"


async def test_shutdown_does_not_wait_forever_for_the_uploads(
    start_cluster: StartCluster, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await start_cluster(2, copies=1, leaves_on_shutdown=True)
    await cluster[1].upload(b"body")
    cluster[2].log.disconnect()
    loop = asyncio.get_running_loop()
    started_s = loop.time()
    await cluster[1].feature.leave()
    assert LEAVE_WAIT_S <= loop.time() - started_s < LEAVE_WAIT_S + 1
    assert caplog.messages == ["leaving before all uploads are moved"]


@pytest.mark.parametrize("reason", ["stays a member", "voter", "fault", "no uploads", "no peer"])
async def test_node_keeps_its_uploads_at_other_shutdowns(
    start_cluster: StartCluster, reason: str
) -> None:
    cluster = await start_cluster(2, leaves_on_shutdown=reason != "stays a member")
    await cluster[1].upload(b"body")
    match reason:
        case "voter":
            set_role(cluster[1], "voter")
        case "fault":
            cluster[1].faults.append("no_quorum")
        case "no uploads":
            await cluster[1].delete()
        case "no peer":
            await cluster.stop(2)
    await cluster[1].feature.leave()
    assert cluster.log.table.leaving == set()


# ----------------------------------------------------------------- client certificates


async def test_client_certificates_are_enforced_by_redirecting_reads_to_https(
    cluster: MemoryCluster,
) -> None:
    for node in cluster.nodes.values():
        node.settings.requires_client_certificates = True
    await cluster[1].upload(b"body")
    for method in b"GET", b"HEAD":
        response = await cluster[1].request(method)
        assert response.status == 308
        assert response.headers.get(b"location") == b"https://localhost" + PATH
    assert (await cluster[3].request(b"GET", scheme=b"https")).body == b"body"
