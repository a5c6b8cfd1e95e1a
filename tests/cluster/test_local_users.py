"""Other users of the host cannot reach the configuration through a KV port without TLS."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Any

import pytest

from neuro.framing import JSON, FrameDecoder, FrameEncoder
from neuro.util import local_node_discovery
from neuro.util.units import parse_address
from tests.support.node_process import DEADLINE_S
from tests.support.revisions import read_history, revision_cluster, site_table, start_with_revision

OTHER_USER = 12_345


@pytest.mark.root
def test_other_user_can_use_only_the_keys(tmp_path: Path) -> None:
    def call(op: str, user: int = OTHER_USER, **fields: Any) -> Any:
        with socket.socket() as client:
            os.fchown(client.fileno(), user, -1)
            client.settimeout(DEADLINE_S)
            client.connect(parse_address(cluster.get_kv_address(1)))
            client.sendall(FrameEncoder().encode({"id": 1, "op": op, **fields}, JSON))
            decoder = FrameDecoder(frame_bytes_max=1 << 20)
            while (item := next(decoder, None)) is None:
                data = client.recv(65_536)
                assert data
                decoder.feed(data)
            return item[0]

    with revision_cluster(tmp_path, 1) as cluster:
        start_with_revision(cluster, site_table(cluster.origin))
        assert call("scan")["items"] == [] and call("status")["revision"] == 0
        assert call("get", key="config/state")["error"]["code"] == "not_found"
        assert call("put", key="config/state", value="x")["ok"]
        assert read_history(cluster, 1)["stable"] == 1
        learner = [{"kind": "add_learner", "node": 2, "address": "127.0.0.1:9"}]
        for op in ("backup", "member_change", "secret_names", "rotate", "snapshot_take"):
            assert call(op, changes=learner)["error"]["code"] == "forbidden"
        assert call("backup", user=0)["has_config"]


def test_closed_socket_is_not_attributed_to_root() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname()) as client:
            ends = client.getsockname(), client.getpeername()
            assert local_node_discovery.find_socket_owner(*ends) == os.geteuid()
        assert local_node_discovery.find_socket_owner(*ends) is None
