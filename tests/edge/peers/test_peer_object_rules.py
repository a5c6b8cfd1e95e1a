"""The rules for a peer's object, as curl sees them on three real nodes with the real sizes."""

from __future__ import annotations

import itertools
import random
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from neuro.engine.cache.rendezvous_hash import rank_nodes
from tests.support.cluster import Cluster
from tests.support.node_process import request, wait_until
from tests.support.ports import reserve_port
from tests.support.recording_origin import RecordingOrigin, build_response
from tests.support.sharing import NODES

pytestmark = [pytest.mark.slow, pytest.mark.needs("curl")]
MIB = 1 << 20
HOST = "downloads.test"
COLD_OBJECT_COUNT = 4
"""Even a full cache admits an object that fits the space that eviction has just freed."""


class Result(NamedTuple):
    status: int
    size_bytes: int
    location: str
    cache_status: str


def curl(*args: str) -> Result:
    fields = "%{http_code}|%{size_download}|%{redirect_url}|%header{cache-status}"
    command = ["curl", "-sS", "--noproxy", "*", "-o", "/dev/null", "-w", fields, *args]
    output = subprocess.run(command, capture_output=True, text=True, check=True, timeout=120)
    status, size_bytes, location, cache_status = output.stdout.split("|")
    return Result(int(status), int(size_bytes), location, cache_status)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    directory, ports = tmp_path_factory.mktemp("rules"), {node: reserve_port() for node in NODES}

    def list_args(node: int) -> list[str]:
        address = f"127.0.0.1:{ports[node]}"
        return ["--edge", address, "--set", f"sharing.public_url=http://{address}"]

    with RecordingOrigin() as origin:
        (config := directory / "site.toml").write_text(
            f'[[site]]\nhosts = ["{HOST}"]\norigins = ["{origin.url}"]\nredirect_downloads = true\n'
        )
        args = ("--config", str(config), "--memory", "1GiB", "--local-writes")
        with Cluster(directory, *args, node_args=list_args, origin=origin) as made:
            made.start()
            made.wait_until_joined()
            yield made


Place = Callable[[Cluster, str, int], tuple[str, ...]]
"""Stores an object of some size, and returns curl's arguments for a node that does not have it."""


def rank_holders(name: str) -> list[int]:
    """Return the nodes in their order for a download, starting with its owner."""
    return list(rank_nodes(f"http://{HOST}/{name}".encode(), NODES))


def place_download(cluster: Cluster, name: str, size_bytes: int) -> tuple[str, ...]:
    response = build_response(bytes(size_bytes), b"Cache-Control: max-age=600")
    cluster.origin.responses[f"/{name}".encode()] = response
    owner, other, _ = rank_holders(name)
    header = ("-H", f"Host: {HOST}")
    assert curl(*header, f"http://{cluster.nodes[owner].edge}/{name}").size_bytes == size_bytes
    return (*header, f"http://{cluster.nodes[other].edge}/{name}")


def place_upload(cluster: Cluster, name: str, size_bytes: int) -> tuple[str, ...]:
    urls = [f"http://{node.edge}/cache/{name}" for node in cluster.nodes.values()]
    edge, body = cluster.nodes[1].edge, bytes(size_bytes)
    wait_until(lambda: request(edge, "PUT", f"/cache/{name}", body)[0] != 503, "an upload")
    return (next(url for url in urls if "peer" in curl("-I", url).cache_status),)


def wait_until_cached(args: tuple[str, ...]) -> None:
    """Wait for a hit. A HEAD does not count toward the popularity of an uploaded object."""
    wait_until(lambda: "; hit" in curl("-I", *args).cache_status, "a local copy")


@pytest.mark.parametrize("place", [place_download, place_upload])
class TestRules:
    def test_small_object_is_cached_at_the_first_request(
        self, cluster: Cluster, place: Place
    ) -> None:
        args = place(cluster, "small", MIB)
        first = curl(*args)
        assert (first.status, first.size_bytes) == (200, MIB)
        assert "detail=peer-" in first.cache_status
        assert "stored" in first.cache_status or place is place_upload
        wait_until_cached(args)

    def test_medium_object_is_proxied(self, cluster: Cluster, place: Place) -> None:
        result = curl(*place(cluster, "medium", 51 * MIB))
        assert (result.status, result.size_bytes) == (200, 51 * MIB)
        assert "detail=peer-" in result.cache_status
        assert "stored" not in result.cache_status

    def test_large_object_is_redirected_until_it_is_popular(
        self, cluster: Cluster, place: Place
    ) -> None:
        args = place(cluster, "large", 101 * MIB)
        first = curl(*args)
        assert first.status == 307
        followed = curl(first.location)
        assert (followed.status, followed.size_bytes) == (200, 101 * MIB)
        assert "; hit" in followed.cache_status

        results = (curl(*args) for _ in range(9))
        popular = next(result for result in results if result.status != 307)
        assert (popular.status, popular.size_bytes) == (200, 101 * MIB)
        assert "stored" in popular.cache_status or place is place_upload
        wait_until_cached(args)


def test_cold_object_is_proxied_by_a_full_cache(tmp_path: Path) -> None:
    with RecordingOrigin() as origin:
        args = ("--origin", origin.url, "--memory", "16MiB", "--set", "prediction.enabled=false")
        goal = (
            "--set",
            "policy.goal=hits",
        )  # The default goal depends on the measured fetch times.
        with Cluster(tmp_path, *args, *goal, origin=origin) as cluster:
            cluster.start()
            cluster.wait_until_joined()
            names = (f"cold-{number}" for number in itertools.count())
            missing_at_first = (name for name in names if rank_holders(name)[1] == 1)
            node = cluster.nodes[1]
            cold_objects = [
                place_download(cluster, name, 2 * MIB)
                for name in itertools.islice(missing_at_first, COLD_OBJECT_COUNT)
            ]
            paths = [f"/small/{number}" for number in range(200)]
            for path in paths:
                response = build_response(bytes(100_000), b"Cache-Control: max-age=600")
                origin.responses[path.encode()] = response
            for path in random.Random(1).choices(paths, k=1_000):
                assert request(node.edge, "GET", path)[0] == 200
            results = [curl(*cold) for cold in cold_objects]
    assert {(result.status, result.size_bytes) for result in results} == {(200, 2 * MIB)}
    assert all("detail=peer-" in result.cache_status for result in results)
    assert any("stored" not in result.cache_status for result in results)


def test_uploaded_object_is_proxied_if_a_redirect_would_loop_or_fail(cluster: Cluster) -> None:
    (url,) = place_upload(cluster, "proxied", 101 * MIB)
    assert curl("-r", "0-9", url)[:2] == (206, 10)
    assert curl(url + "?a=1").location.endswith("/cache/proxied?a=1&neurocache-redirected")
    assert curl(url + "?neurocache-redirected")[:2] == (200, 101 * MIB)
