"""Real nodes share a video, on Raft and on etcd, while it is purged and while its owner dies."""

from __future__ import annotations

import contextlib
import functools
import http.client
from collections.abc import Iterator
from pathlib import Path

import pytest

from neuro.engine.cache.rendezvous_hash import rank_nodes
from tests.support.cluster import Cluster
from tests.support.node_process import DEADLINE_S, wait_until
from tests.support.ranges import Span, parse_range
from tests.support.recording_origin import RecordedRequest, RecordingOrigin, build_response
from tests.support.sharing import (
    NODES,
    purge_everywhere,
    run_sharing_cluster,
)
from tests.support.video import MIB, make_body

LENGTH = 4 * MIB
BODY = make_body(1, LENGTH)
HELD_AT = 5 * MIB // 2


class VideoOrigin(RecordingOrigin):
    """Serves ranges of a video at every path. While `gate` is closed, a body stops at `HELD_AT`."""

    def __init__(self) -> None:
        super().__init__()
        self.default = self._respond

    def _respond(self, request: RecordedRequest) -> None:
        lines = [b"Cache-Control: max-age=600", b'ETag: "1"', b"Surrogate-Key: video"]
        span = parse_range(request.get(b"range") or b"", LENGTH)
        assert isinstance(span, Span)
        lines.append(b"Content-Range: " + span.content_range(LENGTH))
        response = build_response(BODY[span.offset : span.end], *lines, status=b"206 Partial")
        sent_first = len(response) - max(0, span.end - max(HELD_AT, span.offset))
        request.send(response[:sent_first])
        self.hold()
        request.send(response[sent_first:])


@pytest.fixture
def origin() -> Iterator[VideoOrigin]:
    running = VideoOrigin()
    yield running
    running.close()


@pytest.fixture(params=["raft", pytest.param("etcd", marks=pytest.mark.needs("etcd", "etcdctl"))])
def cluster(
    origin: VideoOrigin, tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[Cluster]:
    with run_sharing_cluster(tmp_path, origin, request.param) as made:
        yield made


@contextlib.contextmanager
def play(cluster: Cluster, node: int, path: str) -> Iterator[http.client.HTTPResponse]:
    """Request a file as a video player does."""
    edge = cluster.nodes[node].edge
    connection = http.client.HTTPConnection(edge.host, edge.port, timeout=DEADLINE_S)
    with contextlib.closing(connection):
        connection.request("GET", path, headers={"Host": "example.org", "Range": "bytes=0-"})
        yield connection.getresponse()


def rank(path: str) -> list[int]:
    return list(rank_nodes(b"http://example.org" + path.encode(), NODES))


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_video_is_shared_and_survives_a_purge_and_the_death_of_its_owner(
    cluster: Cluster, origin: VideoOrigin
) -> None:
    def download(node: int, path: str) -> bytes:
        with play(cluster, node, path) as response:
            return response.read()

    def is_shared(paths: Iterator[str]) -> bool:
        """Use a new file each time, because a node that stalls on a busy host is skipped."""
        path = next(paths)
        assert {download(node, path) for node in NODES} == {BODY}
        return origin.request_counts[path] == 1

    origin.gate.set()
    wait_until(functools.partial(is_shared, (f"/{n}" for n in range(1000))), "one origin request")

    origin.gate.clear()
    other = rank("/purged")[1]
    with play(cluster, other, "/purged") as response:
        begun = response.read(2 * MIB)
        purge_everywhere(cluster.nodes[1], list(NODES), tags=["video"])
        origin.gate.set()
        assert begun + response.read() == BODY
    with play(cluster, other, "/purged") as response:
        assert "fwd=uri-miss" in response.headers["Cache-Status"]
        assert response.read() == BODY
    assert origin.request_counts["/purged"] > 1

    origin.gate.clear()
    owner, other, _ = rank("/killed")
    with play(cluster, other, "/killed") as response:
        begun = response.read(2 * MIB + 1)
        cluster.kill(owner)
        origin.gate.set()
        assert begun + response.read() == BODY
