"""Five nodes in network namespaces with injected network failures, as seen by clients.

This is the short form of `python -m tests.soak.sharing`, with one round of each kind.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.soak.networks import NotPermitted
from tests.soak.sharing import soak
from tests.soak.sharing_workload import Reply, World, make_body

FAULT_S = 3.0
ROUNDS = ["partition", "one-way", "node-loss"]


@pytest.mark.slow
@pytest.mark.needs("ip", "nft")
async def test_network_failures_cause_no_client_errors(tmp_path: Path) -> None:
    try:
        run = await soak(tmp_path, ROUNDS, seed=1, seconds=0, fault_s=FAULT_S)
    except NotPermitted as error:
        if os.environ.get("NEUROCACHE_REQUIRE_ALL") == "1":
            raise
        pytest.skip(f"network namespaces can not be made here: {error}")
    assert run.world.faults == []
    assert len(run.reports) == len(ROUNDS)
    assert run.purged > 5, run.reports
    assert min(run.world.completed[word] for word in ("hit", "peer", "origin")) > 20


@pytest.mark.parametrize(
    ("status", "path", "version", "cut", "told"),
    [
        (200, "/page/1", 2, 0, ""),
        (200, "/page/1", 3, 0, ""),
        (200, "/page/1", 1, 0, "holds since a purge"),
        (200, "/page/1", 4, 0, "holds since a purge"),
        (200, "/page/2", 2, 0, "wrong bytes"),
        (200, "/page/1", 2, 1, "wrong bytes"),
        (502, "/page/1", 2, 0, "status 502"),
    ],
)
def test_response_checker_detects_wrong_responses(
    status: int, path: str, version: int, cut: int, told: str
) -> None:
    world = World(1, {})
    world.versions["/page/1"] = 3
    world.purges = [(7, "/page/1", 2), (9, "/page/1", 3)]
    world.positions[4] = 8
    body = make_body(path, version)
    reply = Reply(status, {}, body[: len(body) - cut])
    found = world.check_response("/page/1", reply, world.oldest_allowed(4, "/page/1"))
    assert told in found
    assert bool(told) == bool(found)
