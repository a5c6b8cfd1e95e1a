"""Purges on a node without peers, which bypass the replicated log until a second node joins."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from neuro.cli.main import main
from tests.support.purge_client import purge
from tests.support.recording_origin import start_tagging_origin
from tests.support.sharing_cluster import SharingCluster, bootstrap_args, purge_everywhere


@pytest.mark.slow
def test_purge_on_a_single_node_reaches_a_node_that_joins_later(tmp_path: Path) -> None:
    peers = bootstrap_args(1, 2)[1]
    first, second = peers.split(",")
    with contextlib.ExitStack() as stack:
        origin = stack.enter_context(start_tagging_origin())
        cluster = SharingCluster(tmp_path, origin, "--peers", first)
        cluster.spawn(1)
        stack.callback(cluster.kill, 1)
        cluster.spawn(2, "--join", "--peers", peers, "--set", "cluster.purge_lag_max=0s")
        stack.callback(cluster.kill, 2)
        cluster.nodes[1].wait_until_ready()
        cluster.nodes[2].wait_until_listening()
        cluster.get(2, "/first")  # Purge catch-up also hides the first object of an empty cache.
        kept, purged = cluster.get(1, "/kept"), {cluster.get(node, "/page") for node in (1, 2)}

        for _ in range(3):
            assert purge(cluster.nodes[1], urls=["http://example.org/page"])[0] == 200
        assert cluster.shared(1)["purge_last"] == 1
        assert cluster.get(1, "/page") not in purged
        assert cluster.get(2, "/page") in purged

        address, endpoint = second[2:].partition("/")[0], f"127.0.0.1:{first.partition('/')[2]}"
        assert main(["ctl", "members", "add", "2", address, "--endpoints", endpoint]) == 0
        purge_everywhere(cluster.nodes[1], [1, 2], urls=["http://example.org/other"])
        assert cluster.get(2, "/page") not in purged
        assert cluster.get(1, "/kept") == kept
