"""Three real nodes share the object directory, purges and the active model."""

from __future__ import annotations

import contextlib
import functools
import json
from http import HTTPStatus
from typing import TYPE_CHECKING, Any

import pytest

from neuro.features.learning.gpt.model_file import ModelInvalid, hash_model
from neuro.features.learning.gpt.model_store import ModelStore
from tests.support.cluster import Cluster
from tests.support.models import make_model
from tests.support.node_process import ServedNode, request, wait_until
from tests.support.purge_client import TOKEN, purge
from tests.support.recording_origin import RecordingOrigin, start_tagging_origin
from tests.support.sharing import (
    NODES,
    get_body,
    purge_everywhere,
    read_shared,
    run_sharing_cluster,
    wait_until_listed,
)

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path


@pytest.fixture
def origin() -> Iterator[RecordingOrigin]:
    running = start_tagging_origin()
    yield running
    running.close()


@pytest.fixture
def group(origin: RecordingOrigin, tmp_path: Path) -> Iterator[Cluster]:
    with run_sharing_cluster(tmp_path, origin) as made:
        yield made


def post_model(node: ServedNode, path: str, body: bytes) -> dict[str, Any]:
    """Send a POST under /api/v1/models, for which the purge token is not sufficient."""
    own = (node.log_file.parent / "data" / "token").read_text().strip()
    headers = {"Authorization": f"Bearer {own}"}
    status, _, response = request(node.admin, "POST", f"/api/v1/models{path}", body, headers)
    assert status == HTTPStatus.OK, response
    found: dict[str, Any] = json.loads(response)
    return found


def wait_for_model(cluster: Cluster, name: str, *nodes: int) -> None:
    """Wait until these nodes have the complete model and use it. An empty name means no model."""

    def uses(node: int) -> bool:
        folder = ModelStore(cluster.directory / str(node) / "data" / "models")
        with contextlib.suppress(ModelInvalid):
            return folder.find_active() == name and (not name or bool(folder.read(name)))
        return False

    for node in nodes:
        wait_until(functools.partial(uses, node), f"node {node} uses the model `{name[:12]}`")


@pytest.mark.real_deadlines
@pytest.mark.slow
def test_nodes_share_the_directory_and_catch_up_after_downtime(
    group: Cluster, origin: RecordingOrigin
) -> None:
    wait_until(lambda: all(len(read_shared(group, n)["nodes"]) == 3 for n in NODES), "all nodes")
    for node, path in ((1, "/a"), (2, "/a"), (3, "/b"), (2, "/c")):
        get_body(group, node, path)
    get_body(group, 1, "/once")
    wait_until_listed(group, 3, (1, "/a"), (2, "/a"), (3, "/b"), (2, "/c"))
    group.kill(2)
    # Purge through a node that lacks the object. The log applies it on every live node.
    pending, down = purge_everywhere(group.nodes[3], [1, 3], tags=["page-a"])
    assert pending + down == [2]
    before = origin.request_counts["/a"]
    assert get_body(group, 1, "/a") == f"/a {before + 1}"
    model = make_model("/a")
    name = hash_model(model)
    post_model(group.nodes[1], "?activate=1", model)
    wait_for_model(group, name, 1, 3)
    folder = group.directory / "2" / "data" / "models"
    folder.mkdir(exist_ok=True)
    (folder / f"{name}.model").write_bytes(model[:-1])  # Truncated, as by a full disk.
    back = group.spawn(2)
    back.wait_until_ready()
    # The newest version, not the one it had stored.
    assert get_body(group, 2, "/a") == f"/a {before + 1}"
    requested = origin.request_counts["/c"]
    get_body(group, 2, "/c")
    assert origin.request_counts["/c"] == requested  # Objects that were not purged are restored.
    wait_until(lambda: all(len(read_shared(group, n)["nodes"]) == 3 for n in NODES), "all nodes")
    wait_for_model(group, name, 2)
    wait_until_listed(group, 3, (1, "/a"), (3, "/b"), (2, "/c"))
    assert not back.get_json("/api/v1/models")[1]["error"]
    post_model(group.nodes[3], "/activate", b'{"model": ""}')
    wait_for_model(group, "", *NODES)
    assert purge_everywhere(group.nodes[1], [1, 2, 3], all=True) == ([], [])
    wait_until(lambda: all(read_shared(group, n)["entries"] == 0 for n in NODES), "pages withdrawn")

    group.kill(1, 2)
    upload = functools.partial(request, group.nodes[3].edge, headers={"Host": "localhost"})
    assert upload("PUT", "/cache/thing", b"without a quorum")[0] == 503
    assert upload("GET", "/cache/thing")[0] == 404


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_without_a_quorum_hits_continue_and_purges_are_rejected(
    group: Cluster, origin: RecordingOrigin
) -> None:
    body = get_body(group, 1, "/a")
    group.kill(2)
    group.kill(3)
    status, response = purge(group.nodes[1], tags=["page-a"])
    assert (status, response["code"]) in {(503, "purge_no_quorum"), (503, "purge_uncertain")}
    assert get_body(group, 1, "/a") == body
    headers = {"Authorization": f"Bearer {TOKEN}", "Host": "example.org"}
    status, _, text = request(group.nodes[1].edge, "PURGE", "/a", headers=headers)
    assert status == 503, text
    assert get_body(group, 1, "/b") == "/b 1"
    assert json.dumps(read_shared(group, 1))


def test_objects_and_pages_of_one_node_are_had_from_any(
    group: Cluster, origin: RecordingOrigin
) -> None:
    wait_until(lambda: all(len(read_shared(group, n)["nodes"]) == 3 for n in NODES), "all nodes")
    assert {get_body(group, node, "/page") for node in NODES for _ in range(2)} == {"/page 1"}
    assert origin.request_counts["/page"] == 1

    def send_request(node: int, method: str, body: bytes = b"") -> tuple[int, bytes]:
        headers = {"Host": "localhost"}
        edge = group.nodes[node].edge
        status, _, response = request(edge, method, "/cache/thing", body=body, headers=headers)
        return status, response

    def reads(node: int, body: bytes) -> bool:
        return send_request(node, "GET") == (200, body)

    assert send_request(1, "PUT", b"first")[0] == 201
    for node in NODES:
        wait_until(functools.partial(reads, node, b"first"), f"the object from node {node}")
    assert send_request(2, "PUT", b"second")[0] == 204
    assert send_request(1, "GET") != (200, b"first"), "an older object is gone everywhere"
    for node in NODES:
        wait_until(functools.partial(reads, node, b"second"), f"it from node {node}")
    read = functools.partial(request, group.nodes[3].edge, path="/cache/thing")
    _, headers, _ = read("HEAD", headers={"Host": "localhost"})
    assert headers["content-length"] == "6"
    other = request(group.nodes[1].edge, "HEAD", "/cache/thing", headers={"Host": "localhost"})[1]
    assert headers["neurocache-version"] == other["neurocache-version"]
    assert read("GET", headers={"Host": "localhost", "Range": "bytes=1-3"})[::2] == (206, b"eco")
    assert read("GET", headers={"Host": "localhost", "If-None-Match": headers["etag"]})[0] == 304
    assert read("GET", headers={"Host": "localhost", "If-Match": '"other"'})[0] == 412
    assert send_request(3, "DELETE")[0] == 204
    assert [send_request(node, "GET")[0] for node in NODES] == [404, 404, 404]
