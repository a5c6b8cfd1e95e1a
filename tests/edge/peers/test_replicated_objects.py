"""The object API on three real nodes, with Raft and with etcd."""

from __future__ import annotations

import random
import shutil
import signal
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from neuro.features.objects.object_api import KEY_BYTES_MAX
from neuro.util.units import parse_address
from tests.support.cluster import Cluster
from tests.support.node_process import ServedNode, request, served, wait_until
from tests.support.recording_origin import RecordingOrigin
from tests.support.sharing import (
    NODES,
    run_sharing_cluster,
)

pytestmark = [pytest.mark.slow, pytest.mark.real_deadlines]
CONTROL_PLANES = ["raft", pytest.param("etcd", marks=pytest.mark.needs("etcd"))]
Reply = tuple[int, dict[str, str], bytes]


@pytest.fixture(scope="module", params=CONTROL_PLANES)
def cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    directory = tmp_path_factory.mktemp(request.param)
    with RecordingOrigin() as origin, run_sharing_cluster(directory, origin, request.param) as made:
        yield made


def send(
    node: ServedNode, method: str, key: str, body: bytes | None = None, **headers: str
) -> Reply:
    """Send a request, and repeat it while a busy host causes a 503 without any effect."""
    lines = {"Host": "localhost", **{k.replace("_", "-"): value for k, value in headers.items()}}
    replies: list[Reply] = []

    def is_settled() -> bool:
        replies.append(request(node.edge, method, f"/cache/{key}", body, lines))
        return replies[-1][0] != 503

    wait_until(is_settled, f"a response to {method} {key}")
    return replies[-1]


def write_everywhere(node: ServedNode, method: str, key: str, body: bytes | None = None) -> None:
    def is_confirmed() -> bool:
        return "neurocache-pending-nodes" not in send(node, method, key, body)[1]

    wait_until(is_confirmed, f"all nodes confirm {method} {key}")


def list_holders(cluster: Cluster, key: str) -> list[int]:
    replies = {number: send(node, "HEAD", key) for number, node in cluster.nodes.items()}
    return [
        number
        for number, (status, headers, _) in replies.items()
        if status == 200 and "peer" not in headers["cache-status"]
    ]


@pytest.mark.parametrize("size", [0, 100, 1_500_000])
def test_acknowledged_put_has_two_copies_and_is_readable_everywhere(
    cluster: Cluster, size: int
) -> None:
    for writer in NODES:
        key, body = f"caf%C3%A9/{size}+{writer}.js", random.Random(writer).randbytes(size)
        write_everywhere(cluster.nodes[writer], "PUT", key, body)
        assert len(list_holders(cluster, key)) == 2
        replies = [send(node, "GET", key) for node in cluster.nodes.values()]
        assert [reply[::2] for reply in replies] == [(200, body)] * 3
        names = ("etag", "content-type", "last-modified", "neurocache-version")
        assert len({tuple(headers[name] for name in names) for _, headers, _ in replies}) == 1
        write_everywhere(cluster.nodes[writer % 3 + 1], "DELETE", key)
        assert [send(node, "GET", key)[0] for node in cluster.nodes.values()] == [404] * 3


def test_longest_key_is_replicated(cluster: Cluster) -> None:
    key = "+" * KEY_BYTES_MAX  # Each byte takes three in a request to a peer.
    write_everywhere(cluster.nodes[1], "PUT", key, b"x")
    assert len(list_holders(cluster, key)) == 2
    assert send(cluster.nodes[1], "PUT", key + "+", b"x")[0] == 414


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
def test_date_precondition_is_not_ignored(cluster: Cluster, method: str) -> None:
    node, date = cluster.nodes[1], "Mon, 01 Jan 2001 00:00:00 GMT"
    write_everywhere(node, "PUT", "dated", b"first")
    assert send(node, method, "dated", If_Unmodified_Since=date)[0] == 400
    assert send(node, "GET", "dated")[2] == b"first"


def test_popular_object_is_copied_and_replaced_everywhere(cluster: Cluster) -> None:
    write_everywhere(cluster.nodes[1], "PUT", "popular", b"first")
    (reader,) = (cluster.nodes[n] for n in NODES if n not in list_holders(cluster, "popular"))
    status, headers, body = send(reader, "GET", "popular", Range="bytes=1-3")
    assert (status, body, "peer" in headers["cache-status"]) == (206, b"irs", True)
    assert send(reader, "HEAD", "popular", If_None_Match=headers["etag"])[0] == 304
    assert send(reader, "HEAD", "popular", If_Match='"other"')[0] == 412
    wait_until(lambda: "; hit" in send(reader, "GET", "popular")[1]["cache-status"], "a copy")
    write_everywhere(cluster.nodes[1], "PUT", "popular", b"second")
    assert {send(node, "GET", "popular")[2] for node in cluster.nodes.values()} == {b"second"}


def test_only_one_of_concurrent_conditional_writes_succeeds(cluster: Cluster) -> None:
    def race(key: str, **condition: str) -> None:
        def put(number: int) -> int:
            body = f"{condition} {number}".encode()
            lines = {"Host": "localhost"} | {k.replace("_", "-"): v for k, v in condition.items()}
            return request(cluster.nodes[NODES[number % 3]].edge, "PUT", key, body, lines)[0]

        statuses = Counter(threads.map(put, range(6)))
        assert statuses[201] + statuses[204] <= 1, statuses
        assert statuses[412] == 5 or statuses[503], statuses

    with ThreadPoolExecutor(6) as threads:
        for number in range(5):
            race(f"/cache/lock-{number}", If_None_Match="*")
            write_everywhere(cluster.nodes[1], "PUT", f"lock-{number}", b"known")
            etag = send(cluster.nodes[2], "HEAD", f"lock-{number}")[1]["etag"]
            race(f"/cache/lock-{number}", If_Match=etag)


def test_overwrite_never_shows_a_404(cluster: Cluster) -> None:
    def overwrite() -> None:
        for number in range(45):
            send(cluster.nodes[NODES[number % 3]], "PUT", "changing", b"%d" % number)

    write_everywhere(cluster.nodes[1], "PUT", "changing", b"first")
    with ThreadPoolExecutor(1) as threads:
        writing = threads.submit(overwrite)
        while not writing.done():
            assert {send(node, "GET", "changing")[0] for node in cluster.nodes.values()} == {200}
        writing.result()


def test_evicted_object_is_gone_and_can_be_created_again(cluster: Cluster) -> None:
    node, keys = cluster.nodes[1], [f"filler-{number}" for number in range(24)]
    for key in keys:
        assert send(node, "PUT", key, bytes(1_800_000))[0] in (201, 204)
    gone = next(key for key in keys if send(node, "HEAD", key)[0] == 404)
    wait_until(lambda: send(node, "PUT", gone, b"", If_None_Match="*")[0] == 201, "no record")


@pytest.mark.parametrize("control_plane", CONTROL_PLANES)
def test_objects_survive_a_lost_disk_and_do_not_return_with_a_node(
    tmp_path: Path, control_plane: str
) -> None:
    kept = [f"kept-{number}" for number in range(12)]
    with (
        RecordingOrigin() as origin,
        run_sharing_cluster(tmp_path, origin, control_plane) as cluster,
    ):
        first = cluster.nodes[1]
        for key in ("deleted", "replaced", *kept):
            write_everywhere(cluster.nodes[3], "PUT", key, b"old")
        cluster.kill(3)
        assert send(first, "DELETE", "deleted")[1]["neurocache-pending-nodes"].endswith("3")
        send(first, "PUT", "replaced", b"new")
        back = cluster.spawn(3)
        wait_until(lambda: back.find("ready"), "node 3 accepts requests")
        back.edge = parse_address(back.find_all("ready")[0]["edge"])
        assert (send(back, "GET", "deleted")[0], send(back, "GET", "replaced")[2]) == (404, b"new")
        cluster.wait_until_joined()
        assert 3 in list_holders(cluster, kept[0])

        cluster.kill(3)
        shutil.rmtree(tmp_path / "3" / "data")
        cluster.spawn(3)
        cluster.wait_until_joined()
        wait_until(lambda: all(len(list_holders(cluster, key)) >= 2 for key in kept), "repair")
        assert {send(cluster.nodes[3], "GET", key)[2] for key in kept} == {b"old"}

        write_everywhere(first, "PUT", "unreachable", b"x")
        for holder in list_holders(cluster, "unreachable"):
            cluster.kill(holder)
        (last,) = cluster.nodes.values()
        headers = {"Host": "localhost"}
        assert request(last.edge, "GET", "/cache/unreachable", headers=headers)[0] == 503
        status, _, text = request(last.edge, "PUT", "/cache/new", b"x", headers)
        assert (status, text.startswith(b"Nothing was changed")) == (503, True)


@pytest.mark.needs("etcd")
def test_write_that_commits_after_its_holders_restart_loses_nothing(tmp_path: Path) -> None:
    """The paused etcd has received the write, and executes it once all nodes are dead."""
    with RecordingOrigin() as origin, run_sharing_cluster(tmp_path, origin, "etcd") as cluster:
        assert cluster.etcd is not None
        write_everywhere(cluster.nodes[1], "PUT", "key", b"old")
        cluster.etcd.pause()
        headers = {"Host": "localhost"}
        assert request(cluster.nodes[1].edge, "PUT", "/cache/key", b"new", headers)[0] == 503
        for node in NODES:
            cluster.nodes[node].signal(signal.SIGSTOP)
        cluster.etcd.resume()
        for node in NODES:
            cluster.kill(node)
        for node in NODES:
            cluster.spawn(node)
        cluster.wait_until_joined()
        replies = {send(node, "GET", "key")[::2] for node in cluster.nodes.values()}
        assert replies in ({(200, b"new")}, {(200, b"old")})


def test_single_node_brings_its_objects_into_a_cluster(tmp_path: Path) -> None:
    (tmp_path / "1").mkdir()
    with RecordingOrigin() as origin:
        args = ("--origin", origin.url, "--local-writes", "--no-cluster")
        with served(tmp_path / "1", "--id", "1", *args) as alone:
            assert send(alone, "PUT", "early", b"content")[0] == 201
        with run_sharing_cluster(tmp_path, origin, "raft") as cluster:
            # A new node that has not yet seen the other one makes a copy too.
            wait_until(lambda: len(list_holders(cluster, "early")) >= 2, "a second copy")
            assert {send(node, "GET", "early")[2] for node in cluster.nodes.values()} == {
                b"content"
            }
