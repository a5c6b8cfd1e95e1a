"""Purges and unsafe requests as steady traffic on three real nodes, with Raft and with etcd."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection

import pytest

from neuro.cluster.coordination.node_registration import ControlPlaneSettings
from tests.support.cluster import Cluster
from tests.support.node_process import request, wait_until
from tests.support.purge_client import TOKEN
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, start_tagging_origin
from tests.support.sharing import (
    NODES,
    get_body,
    read_shared,
    run_sharing_cluster,
)
from tests.support.waiting import DEADLINE_S

HOST = {"Host": "example.org"}


@pytest.fixture(scope="module")
def origin() -> Iterator[RecordingOrigin]:
    with start_tagging_origin() as running:
        yield running


@pytest.fixture(
    scope="module", params=["raft", pytest.param("etcd", marks=pytest.mark.needs("etcd"))]
)
def cluster(
    request: pytest.FixtureRequest,
    origin: RecordingOrigin,
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[Cluster]:
    origin.request_counts.clear()
    with run_sharing_cluster(tmp_path_factory.mktemp(request.param), origin, request.param) as made:
        yield made


def purge_url(cluster: Cluster, number: int) -> int:
    headers = HOST | {"Authorization": f"Bearer {TOKEN}"}
    edge = cluster.nodes[NODES[number % 3]].edge
    return request(edge, "PURGE", f"/unrelated/{number}", headers=headers)[0]


@pytest.mark.slow
def test_burst_of_purges_has_no_failure(cluster: Cluster) -> None:
    def is_served(number: int) -> bool:
        started_s = time.monotonic()
        # Only a host that stalls for the whole retry period may make a purge fail.
        while purge_url(cluster, number) != 200:
            if time.monotonic() - started_s < ControlPlaneSettings().purge_timeout_s:
                return False
            started_s = time.monotonic()
        return True

    before = read_shared(cluster, 1)["purge_last"]
    with ThreadPoolExecutor(100) as threads:
        assert all(threads.map(is_served, range(1_200)))
    wait_until(lambda: read_shared(cluster, 1)["purge_position"] >= before + 1_200, "all purges")


@pytest.mark.slow
def test_unrelated_purges_do_not_disable_sharing(cluster: Cluster, origin: RecordingOrigin) -> None:
    done, paths = threading.Event(), [f"/shared/{number}" for number in range(60)]

    def keep_purging(number: int) -> None:
        while not done.is_set():
            purge_url(cluster, number)

    with ThreadPoolExecutor(3) as threads:
        try:
            threads.map(keep_purging, range(3))
            for path in paths:
                for node in NODES:
                    get_body(cluster, node, path)
        finally:
            done.set()
    # A node that stalls for half a second is skipped. Without the wait, 9 of 10 URLs would be.
    assert sum(origin.request_counts[path] > 1 for path in paths) < len(paths) / 2


def test_edit_at_one_node_is_seen_at_all(cluster: Cluster, origin: RecordingOrigin) -> None:
    def redirect(received: RecordedRequest) -> None:
        received.respond(b"", b"Location: /vary/article", status=b"303 See Other")

    origin.responses[b"/edit"] = redirect
    for writer in NODES:
        old = {get_body(cluster, node, "/vary/article") for node in NODES * 3}
        assert request(cluster.nodes[writer].edge, "POST", "/edit", b"x", HOST)[0] == 303
        wait_until(
            lambda old=old: not old & {get_body(cluster, node, "/vary/article") for node in NODES},  # type: ignore[misc]
            "the new version everywhere",
        )


@pytest.mark.parametrize("cluster", ["raft"], indirect=True)  # The limit precedes the log.
@pytest.mark.slow
def test_flood_of_posts_neither_floods_the_log_nor_hides_an_edit(cluster: Cluster) -> None:
    edge, before = cluster.nodes[1].edge, read_shared(cluster, 1)["purge_last"]
    started_s = time.monotonic()
    old = {get_body(cluster, node, "/page") for node in NODES * 3}
    with closing(HTTPConnection(edge.host, edge.port, DEADLINE_S, ("127.0.0.9", 0))) as flooder:
        for number in range(1_500):
            flooder.request("POST", f"/form?{number}", b"x", HOST)
            flooder.getresponse().read()
    assert request(edge, "POST", "/page", b"x", HOST)[0] == 200
    wait_until(lambda: not old & {get_body(cluster, node, "/page") for node in NODES}, "the edit")
    assert read_shared(cluster, 1)["purge_last"] - before < 10 + 2 * (time.monotonic() - started_s)
    event = "invalidations may be lost, revalidating the site"
    wait_until(lambda: cluster.nodes[1].find(event), "the warning")
