"""Five nodes in network namespaces with injected network failures, as seen by clients.

This is the short form of `make soak NAME=sharing`.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.soak.stress.runner import run_workload
from tests.soak.stress.workloads.sharing import Sharing, Versions, make_body
from tests.support.edge import Reply
from tests.support.networks import NotPermitted


@pytest.mark.slow
@pytest.mark.needs("ip", "nft")
def test_network_failures_cause_no_client_errors(tmp_path: Path) -> None:
    workload = Sharing(rounds=3, faults="partition,one-way,node-loss", fault_s=3)
    run = run_workload(workload, 1, tmp_path)
    is_required = os.environ.get("NEUROCACHE_REQUIRE_ALL") == "1"
    if run.failures and NotPermitted.__name__ in run.failures[0] and not is_required:
        pytest.skip(f"network namespaces are not available: {run.failures[0].splitlines()[-1]}")
    assert run.failures == []
    assert run.counts["rounds"] == 3
    assert run.counts["purges"] > 5
    assert min(run.counts[source] for source in ("hit", "peer", "origin")) > 20


@pytest.mark.parametrize(
    ("status", "path", "version", "cut", "told"),
    [
        (200, "/page/1", 2, 0, ""),
        (200, "/page/1", 3, 0, ""),
        (200, "/page/1", 1, 0, "the oldest allowed"),
        (200, "/page/1", 4, 0, "the oldest allowed"),
        (200, "/page/2", 2, 0, "wrong bytes"),
        (200, "/page/1", 2, 1, "wrong bytes"),
        (502, "/page/1", 2, 0, "status 502"),
    ],
)
def test_response_checker_detects_wrong_responses(
    status: int, path: str, version: int, cut: int, told: str
) -> None:
    versions = Versions()
    versions.current["/page/1"] = 3
    versions.purges = [(7, "/page/1", 2), (9, "/page/1", 3)]
    versions.positions[4] = 8
    body = make_body(path, version)
    reply = Reply(status, [], body[: len(body) - cut])
    found = versions.find_fault("/page/1", reply, versions.find_oldest_allowed(4, "/page/1"))
    assert told in found
    assert bool(told) == bool(found)
