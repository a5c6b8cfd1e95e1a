"""Functions for a `Cluster` whose nodes share their caches and accept purges."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import Cluster
from tests.support.etcd_server import enter_etcd
from tests.support.node_process import ServedNode, request, wait_until
from tests.support.purge_client import TOKEN, purge
from tests.support.recording_origin import RecordingOrigin, start_tagging_origin

NODES = (1, 2, 3)


def make_sharing_cluster(
    directory: Path, origin: RecordingOrigin, *args: str, **options: Any
) -> Cluster:
    """Return a cluster in front of `origin` that is not started yet."""
    (token := directory / "purge.token").write_text(TOKEN)
    args += ("--origin", origin.url, "--set", f"admin.purge_token_file={token}", "--local-writes")
    return Cluster(directory, *args, **options)


@contextlib.contextmanager
def run_sharing_cluster(
    directory: Path, origin: RecordingOrigin, control_plane: str = "raft", **options: Any
) -> Iterator[Cluster]:
    """Run three nodes that know each other, on the control plane `raft` or `etcd`."""
    with contextlib.ExitStack() as stack:
        etcd = enter_etcd(stack, directory, control_plane)
        cluster = stack.enter_context(make_sharing_cluster(directory, origin, etcd=etcd, **options))
        cluster.start()
        cluster.wait_until_joined()
        yield cluster


def get_body(cluster: Cluster, node: int, path: str) -> str:
    """Request a path of example.org from a node, and return the body of its 200 response."""
    status, _, body = request(
        cluster.nodes[node].edge, "GET", path, headers={"Host": "example.org"}
    )
    assert status == HTTPStatus.OK
    return body.decode()


def read_shared(cluster: Cluster, node: int) -> Any:
    """Return a node's view of its peers, the directory and the purge log."""
    return cluster.read_status(node)["shared"]


def wait_until_listed(cluster: Cluster, count: int, *pages: tuple[int, str]) -> None:
    """Make objects popular on these nodes until every directory has `count` entries."""

    def are_listed() -> bool:
        for node, path in pages * 3:  # A miss, then hits.
            get_body(cluster, node, path)
        return all(read_shared(cluster, node)["entries"] == count for node in cluster.nodes)

    wait_until(are_listed, f"{count} entries on all")


def purge_everywhere(
    taker: ServedNode, applied: list[int], **document: Any
) -> tuple[list[int], list[int]]:
    """Purge until these nodes have applied it, and return the pending and the down nodes.

    Retries are needed: a node that stalls for 2 s counts as pending, and the leader may have just
    failed.
    """
    nodes: dict[str, list[int]] = {}

    def is_applied() -> bool:
        status, response = purge(taker, **document)
        nodes.update(response["nodes"] if status == HTTPStatus.OK else {})
        return nodes.get("applied") == applied

    wait_until(is_applied, f"a purge on {applied}")
    return nodes["pending"], nodes["down"]


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    with start_tagging_origin() as running:
        yield running
