"""Purges survive a volume that loses the cache file's unsynced writes without a reboot."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.node_process import wait_until
from tests.support.recording_origin import start_tagging_origin
from tests.support.sharing import get_body, make_sharing_cluster, purge_everywhere, read_shared

if TYPE_CHECKING:
    from pathlib import Path


@pytest.mark.parametrize(
    "count", [1, pytest.param(2, marks=[pytest.mark.slow, pytest.mark.real_deadlines])]
)
def test_an_older_cache_file_does_not_restore_purged_pages(tmp_path: Path, count: int) -> None:
    paths = ("/url", "/tag", "/kept")
    with (
        start_tagging_origin() as origin,
        make_sharing_cluster(tmp_path, origin, count=count) as cluster,
    ):
        cluster.start()
        if count > 1:
            cluster.wait_until_joined()
        before = {get_body(cluster, node, path) for node in cluster.ids * 3 for path in paths}
        copies = {file: file.read_bytes() for file in tmp_path.glob("*/data/arena")}
        assert len(copies) == count
        purge_everywhere(cluster.nodes[1], [*cluster.ids], urls=["http://example.org/url"])
        purge_everywhere(cluster.nodes[1], [*cluster.ids], tags=["page-tag"])
        cluster.kill(*cluster.ids)
        for file, content in copies.items():
            file.write_bytes(content)

        cluster.start()
        nodes = cluster.nodes
        wait_until(lambda: all(each.find("cache restored") for each in nodes.values()), "the scan")
        wait_until(
            lambda: not any(read_shared(cluster, node)["purge_catchup"] for node in nodes),
            "purge catch-up",
        )
        after = {get_body(cluster, node, path) for node in nodes for path in paths}
        assert {body.split()[0] for body in before & after} == {"/kept"}
