"""A node that may be missing purges revalidates each object once per interval.

`make soak NAME=purge-lag` runs the tests of real clusters with faults of 60 s and the default interval.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import signal
import time
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

from neuro.features.purge.lag_monitor import PurgeLagMonitor
from tests.engine.disk.file_system import frozen, mounted
from tests.support.cluster import Cluster
from tests.support.edge import poll_until, run_edge
from tests.support.node_process import wait_until
from tests.support.peer_cluster import run_cluster
from tests.support.recording_origin import Handler, RecordedRequest, RecordingOrigin, build_response
from tests.support.revalidation import ROUND_S, begin_round
from tests.support.sharing import (
    get_body,
    make_sharing_cluster,
    purge_everywhere,
    read_shared,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from tests.support.edge import Edge
    from tests.support.scripted_origin import OriginRequest, ScriptedOrigin

FAULT_S = float(os.environ.get("FAULT_S", "0"))
"""Minimum duration of a fault in a real cluster."""
INTERVAL_S = 15 if FAULT_S else 1


class Resource:
    """The origin's `/a`, which supports conditional requests."""

    def __init__(self, origin: ScriptedOrigin, *headers: bytes) -> None:
        self.version = b"1"
        self.failure = ""
        self.gate = asyncio.Event()
        self.gate.set()
        self._headers = headers or (b"Cache-Control: max-age=600",)
        origin.on(b"/a")(self._respond)

    async def _respond(self, request: OriginRequest) -> None:
        await self.gate.wait()
        etag = b'"%b"' % self.version
        headers = (*self._headers, b"ETag: " + etag)
        if self.failure == "reset":
            request.cut()
        elif self.failure:
            await request.respond(status=b"500 Internal Server Error")
        elif request.get(b"if-none-match") == etag:
            await request.respond(b"", *headers, status=b"304 Not Modified")
        else:
            await request.respond(self.version, *headers)


@pytest.mark.parametrize(
    "headers",
    [
        [b"Cache-Control: max-age=600"],
        [b"Cache-Control: max-age=600", b"Age: 300"],
        [b"Cache-Control: max-age=600", b"Vary: Accept-Language"],
        [b"Cache-Control: max-age=600, stale-while-revalidate=600, immutable"],
    ],
)
async def test_object_is_revalidated_once_per_round(
    origin: ScriptedOrigin, edge: Edge, headers: list[bytes]
) -> None:
    resource = Resource(origin, *headers)
    await edge.get(b"/a")
    for count, (version, status) in enumerate([(b"1", 304), (b"1", 304), (b"2", 200)], 2):
        resource.version = version
        begin_round(edge.slab)
        replies = [await edge.get(b"/a") for _ in range(3)]
        assert b"fwd-status=%d" % status in replies[0].cache_status
        assert {reply.body for reply in replies} == {version}
        assert origin.counts[b"/a"] == count
    begin_round(edge.slab)
    edge.slab.clear_purge_deadline()
    assert b"; hit" in (await edge.get(b"/a")).cache_status


async def test_concurrent_requests_share_one_revalidation(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    resource = Resource(origin)
    await edge.get(b"/a")
    begin_round(edge.slab)
    resource.gate.clear()
    begun = edge.begun_count
    replies = asyncio.gather(*(edge.get(b"/a") for _ in range(8)))
    await poll_until(lambda: edge.begun_count == begun + 8)
    resource.gate.set()
    assert {reply.body for reply in await replies} == {b"1"}
    assert origin.counts[b"/a"] == 2


@pytest.mark.parametrize("failure", ["reset", "500"])
@pytest.mark.parametrize("directives", [b"max-age=600", b"s-maxage=600, must-revalidate"])
async def test_cached_response_is_served_if_the_origin_fails(
    origin: ScriptedOrigin, edge: Edge, failure: str, directives: bytes
) -> None:
    resource = Resource(origin, b"Cache-Control: " + directives)
    await edge.get(b"/a")
    begin_round(edge.slab)
    resource.failure = failure
    reply = await edge.get(b"/a")
    assert (reply.body, b"detail=purge-lag" in reply.cache_status) == (b"1", True)
    count = origin.counts[b"/a"]
    assert (await edge.get(b"/a")).body == b"1"
    assert origin.counts[b"/a"] == count, "a failed attempt counts for the round"


async def test_object_that_the_origin_removed_is_not_served(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    Resource(origin)
    await edge.get(b"/a")
    begin_round(edge.slab)
    origin.gives(b"/a", b"", b"Cache-Control: no-store", status=b"404 Not Found")
    assert [(await edge.get(b"/a")).status for _ in range(2)] == [404, 404]


async def test_sliced_object_is_revalidated_once_per_round(origin: ScriptedOrigin) -> None:
    version, size = b"1", 1 << 16
    last_slice = b"%d-%d" % (99 * size, 100 * size - 1)  # It causes no read-ahead.

    @origin.on(b"/video")
    async def respond(request: OriginRequest) -> None:
        headers = (b"Cache-Control: max-age=600", b'ETag: "%b"' % version)
        if request.get(b"if-none-match") == b'"%b"' % version:
            await request.respond(b"", *headers, status=b"304 Not Modified")
            return
        wanted = (request.get(b"range") or b"").removeprefix(b"bytes=")
        span = b"Content-Range: bytes %b/%d" % (wanted, 100 * size)
        await request.respond(version * size, *headers, span, status=b"206 Partial Content")

    async with run_edge(origin.url, slice_bytes=size) as edge:
        for count, version in enumerate([b"1", b"1", b"2"], 1):
            begin_round(edge.slab)
            for _ in range(3):
                reply = await edge.get(b"/video", b"Range: bytes=" + last_slice)
                assert reply.body == version * size
            assert origin.counts[b"/video"] == count


async def test_object_api_is_exempt(edge: Edge) -> None:
    await edge.request(b"PUT", b"/cache/a", body=b"1")
    begin_round(edge.slab)
    assert (await edge.get(b"/cache/a")).body == b"1"


@pytest.mark.usefixtures("patient_peers")
async def test_a_peers_copy_from_before_the_round_is_not_used(origin: ScriptedOrigin) -> None:
    resource = Resource(origin)
    async with run_cluster(run_edge, origin.url, count=2) as cluster:
        owner, other = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        resource.version = b"2"
        begin_round(other.edge.slab)
        assert (await other.edge.get(b"/a")).body == b"2"


@pytest.mark.usefixtures("patient_peers")
@pytest.mark.parametrize("failure", ["reset", "500"])
async def test_an_origin_failure_does_not_spread_an_old_copy(
    origin: ScriptedOrigin, failure: str
) -> None:
    resource = Resource(origin, b"Cache-Control: max-age=600, stale-if-error=600")
    async with run_cluster(run_edge, origin.url, count=2) as cluster:
        owner, other = cluster.ranked(b"/a")
        await owner.edge.get(b"/a")
        resource.failure = failure
        for member in (owner, other):
            begin_round(member.edge.slab)
        assert (await owner.edge.get(b"/a")).body == b"1"
        assert (await other.edge.get(b"/a")).status >= 500


@pytest.mark.usefixtures("patient_peers")
async def test_responses_from_the_current_round_are_shared(origin: ScriptedOrigin) -> None:
    async def respond(request: OriginRequest) -> None:
        await request.respond(b"1", b"Cache-Control: max-age=600")

    origin.default = respond
    async with run_cluster(run_edge, origin.url, count=2) as cluster:
        for member in cluster.ranked(b"/"):
            begin_round(member.edge.slab)
        for target in (b"/%d" % number for number in range(600)):
            for member in cluster.ranked(target):
                assert (await member.edge.get(target)).body == b"1"
            if origin.counts[target] == 1:
                return
            await asyncio.sleep(0.1)  # The first seconds of a round do not count.
        pytest.fail("no response was shared")


# -- When rounds begin and end.


def read_clock_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


async def test_engine_begins_each_round_without_the_control_plane(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    resource = Resource(origin)
    await edge.get(b"/a")
    interval_s = 0.01
    edge.slab.set_purge_deadline(read_clock_s() + interval_s, interval_s)
    for version in (b"2", b"3"):
        resource.version = version
        due_s = read_clock_s() + interval_s
        await poll_until(lambda due_s=due_s: read_clock_s() > due_s)  # type: ignore[misc]
        assert edge.slab.is_revalidating
        assert (await edge.get(b"/a")).body == version


async def test_only_a_deadline_in_the_future_changes_a_round(
    origin: ScriptedOrigin, edge: Edge
) -> None:
    Resource(origin)
    await edge.get(b"/a")
    for _ in range(2):
        edge.slab.set_purge_deadline(read_clock_s(), ROUND_S)
        await edge.get(b"/a")
    assert origin.counts[b"/a"] == 2
    begin_round(edge.slab)
    edge.slab.set_purge_deadline(read_clock_s() + ROUND_S, ROUND_S)
    assert not edge.slab.is_revalidating
    assert b"; hit" in (await edge.get(b"/a")).cache_status


@dataclass
class FakeNode:
    """The purge log and the slab, as the monitor uses them."""

    position: int = 0
    last_sequence: int = 0
    synced_at_boot_s: float = 0.0
    deadline_s: float = math.inf
    is_revalidating: bool = False

    def set_purge_deadline(self, deadline_s: float, interval_s: float) -> None:
        assert interval_s == 15
        self.deadline_s = deadline_s

    def clear_purge_deadline(self) -> None:
        self.deadline_s = math.inf


def test_deadline_counts_from_the_last_read_of_the_log() -> None:
    node = FakeNode()
    monitor = PurgeLagMonitor(node, node, lambda: True, lag_max_s=15, now_s=0)
    monitor.update_deadline(60)
    assert node.deadline_s == 15
    node.synced_at_boot_s = 61
    monitor.update_deadline(70)
    assert node.deadline_s == 76


@pytest.mark.parametrize("is_applying", [False, True])
def test_received_purges_count_only_once_they_are_applied(is_applying: bool) -> None:
    node = FakeNode()
    monitor = PurgeLagMonitor(node, node, lambda: True, lag_max_s=15, now_s=0)
    for now_s in range(20):
        node.position = node.last_sequence if is_applying else 0
        node.synced_at_boot_s, node.last_sequence = now_s, now_s + 1
        monitor.update_deadline(now_s)
    assert (node.deadline_s > 20) == is_applying


def test_node_has_a_deadline_only_while_it_has_peers() -> None:
    node = FakeNode()
    peers: list[int] = []
    monitor = PurgeLagMonitor(node, node, lambda: bool(peers), lag_max_s=15, now_s=0)
    for now_s, members, deadline_s in ((60, [], math.inf), (62, [2], 75), (64, [], math.inf)):
        peers[:] = members
        monitor.update_deadline(now_s)
        assert node.deadline_s == deadline_s


async def test_limit_of_0_sets_no_deadline() -> None:
    node = FakeNode()
    await PurgeLagMonitor(node, node, lambda: True, lag_max_s=0, now_s=0).run()
    assert node.deadline_s == math.inf


# -- Real clusters.


def serve_version(version: bytes) -> Handler:
    """Return a handler whose body and ETag are `version`."""

    def respond(request: RecordedRequest) -> None:
        headers = (b"Cache-Control: max-age=3600", b'ETag: "%b"' % version)
        if request.get(b"if-none-match") == b'"%b"' % version:
            request.send(build_response(b"", *headers, status=b"304 Not Modified"))
        else:
            request.send(build_response(version, *headers))

    return respond


@contextlib.contextmanager
def run_nodes(directory: Path, count: int) -> Iterator[tuple[Cluster, RecordingOrigin]]:
    """Run a cluster whose node 1 has both URLs in its cache."""
    origin = RecordingOrigin()
    origin.default = serve_version(b"1")
    flags = () if FAULT_S else ("--set", f"cluster.purge_lag_max={INTERVAL_S}s")
    with origin, make_sharing_cluster(directory, origin, *flags, count=count) as cluster:
        cluster.start()
        wait_until(lambda: not read_shared(cluster, 1)["purge_revalidating"], "node 1 is in sync")
        assert {get_body(cluster, 1, path) for path in ("/changed", "/unchanged") * 3} == {"1"}
        yield cluster, origin


def assert_revalidates(cluster: Cluster, origin: RecordingOrigin) -> None:
    node = cluster.nodes[1]
    wait_until(lambda: get_body(cluster, 1, "/changed") == "2", "the new version")
    wait_until(lambda: read_shared(cluster, 1)["purge_revalidating"], "the report")
    status, readiness = node.get_json("/readyz")
    assert (status, "purges_lagging" in readiness["warnings"]) == (200, True)
    assert b"\nneurocache_purge_revalidating 1" in node.get("/metrics", admin=True)[2]
    began_s = time.monotonic()
    origin.take()
    while origin.count(b"/unchanged") < 2 or time.monotonic() < began_s + FAULT_S:
        assert (get_body(cluster, 1, "/unchanged"), get_body(cluster, 1, "/changed")) == ("1", "2")
        assert time.monotonic() < began_s + FAULT_S + 60, "no further round has begun"
        time.sleep(0.02)
    assert origin.count(b"/unchanged") <= 2 + (time.monotonic() - began_s) / INTERVAL_S


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_node_without_a_quorum_revalidates_and_stays_ready(tmp_path: Path) -> None:
    with run_nodes(tmp_path, 2) as (cluster, origin):
        cluster.nodes[2].process.send_signal(signal.SIGSTOP)
        origin.responses[b"/changed"] = serve_version(b"2")
        assert_revalidates(cluster, origin)
        cluster.nodes[2].process.send_signal(signal.SIGCONT)
        wait_until(lambda: not read_shared(cluster, 1)["purge_revalidating"], "node 1 is in sync")


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_node_with_a_frozen_disk_stops_serving_purged_content(tmp_path: Path) -> None:
    (tmp_path / "1").mkdir()
    with mounted(tmp_path / "1") as disk, run_nodes(tmp_path, 3) as (cluster, origin):
        with frozen(disk):
            origin.responses[b"/changed"] = serve_version(b"2")
            purge_everywhere(cluster.nodes[2], [2, 3], urls=["http://example.org/changed"])
            assert_revalidates(cluster, origin)
        wait_until(lambda: not read_shared(cluster, 1)["purge_revalidating"], "node 1 is in sync")
        assert get_body(cluster, 1, "/changed") == "2"
