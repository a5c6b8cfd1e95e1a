"""Object ages stay correct when the clocks of nodes and origin are an hour apart."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from tests.support.node_process import request, wait_until
from tests.support.sharing import (
    get_body,
    make_sharing_cluster,
    origin,
    purge_everywhere,
)
from tests.support.stepped_clock import clock, step

if TYPE_CHECKING:
    from pathlib import Path

    import pytest

    from tests.support.recording_origin import RecordingOrigin

__all__ = ["clock", "origin"]
HOUR_S = 3_600


@pytest.mark.slow
def test_a_page_is_stored_and_shared_by_nodes_whose_clocks_are_wrong(
    origin: RecordingOrigin, tmp_path: Path, clock: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with make_sharing_cluster(tmp_path, origin) as cluster:
        for node, wall_s in ((1, HOUR_S), (2, -HOUR_S), (3, 0)):
            own = clock.with_name(f"clock-{node}")
            own.write_bytes(clock.read_bytes())
            step(own, wall_s=wall_s)
            monkeypatch.setenv("STEPPED_CLOCK", str(own))
            cluster.spawn(node)
        cluster.wait_until_joined()
        paths = [f"/page-{number}" for number in range(24)]
        for number, path in enumerate(paths):
            for turn in range(6):
                node = (number + turn) % 3 + 1
                headers = {"Host": "example.org"}
                _, response_headers, body = request(
                    cluster.nodes[node].edge, "GET", path, headers=headers
                )
                assert body.decode() == f"{path} 1", (node, turn, response_headers)
                assert 0 <= int(response_headers.get("age", 0)) < 60, (node, turn, response_headers)
        assert set(origin.request_counts.values()) == {1}

        # A soft purge takes effect immediately, not an hour later.
        purge_everywhere(cluster.nodes[1], [1, 2, 3], all=True, soft=True)
        wait_until(
            lambda: get_body(cluster, 3, paths[0]) != f"{paths[0]} 1", "the page is revalidated"
        )

        def is_told() -> bool:
            return any("clock skew detected" in line["event"] for line in cluster.nodes[1].log())

        wait_until(is_told, "node 1 names the difference")
