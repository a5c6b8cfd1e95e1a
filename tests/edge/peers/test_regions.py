"""Real nodes on a simulated wide area network. bench/regions measures their latency."""

from __future__ import annotations

import os
import time
from itertools import count
from pathlib import Path

import pytest

from bench.regions.deployment import BODY, LAN_MS, REGIONS, WAN_MS, Deployment, deploy
from tests.support.programs import find_program

CAN_SIMULATE = (
    os.geteuid() == 0 and Path("/dev/net/tun").exists() and all(map(find_program, ("ip", "nginx")))
)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not CAN_SIMULATE and os.environ.get("NEUROCACHE_REQUIRE_ALL") != "1",
        reason="needs root, a TUN device, `ip` and nginx",
    ),
]
READY_PATH = "/.well-known/neurocache-ready"
DEADLINE_S = 60
_numbers = count()


def wait_until_no_miss_uses(deployment: Deployment, host: int, peer: str) -> None:
    """Request new URLs until 12 in a row have not come from this peer. None may fail."""
    deadline_s, streak = time.monotonic() + DEADLINE_S, 0
    while streak < 12:
        response = deployment.request(host, f"/new/{next(_numbers)}")
        assert response.body == BODY
        assert time.monotonic() < deadline_s, response
        streak = 0 if peer in response.cache_status else streak + 1


def wait_for_readiness(deployment: Deployment, host: int, status: int) -> None:
    deadline_s = time.monotonic() + DEADLINE_S
    while deployment.request(host, READY_PATH).status != status:
        assert time.monotonic() < deadline_s
        time.sleep(0.2)


def test_misses_do_not_detour_through_other_regions(tmp_path: Path) -> None:
    with deploy(tmp_path, WAN_MS) as deployment:
        wait_until_no_miss_uses(deployment, 1, "peer-")
        for number in range(12):
            assert "peer-" not in deployment.request(1, f"/page/{number}").cache_status
            assert "; hit" in deployment.request(1, f"/page/{number}").cache_status


def test_cluster_scope_fetches_once_and_keeps_the_first_copy_from_far_peers(tmp_path: Path) -> None:
    with deploy(tmp_path, dict.fromkeys(WAN_MS, 20), 'peer_scope = "cluster"') as deployment:
        deadline_s, streak = time.monotonic() + DEADLINE_S, 0
        while streak < 6:  # A peer counts as near until its distance has been measured.
            path = f"/page/{next(_numbers)}/"
            assert all(deployment.request(host, path).body == BODY for host in REGIONS)
            second = [deployment.request(host, path).cache_status for host in REGIONS]
            assert deployment.count_origin_requests(path) == 1
            assert time.monotonic() < deadline_s, second
            streak = streak + 1 if all("; hit" in status for status in second) else 0


def test_a_node_without_a_route_to_the_origin_serves_through_its_peers(tmp_path: Path) -> None:
    with deploy(tmp_path, LAN_MS) as deployment:
        deployment.network.set_link(0, 3, None)
        assert deployment.request(3, "/no-store/first", method="DELETE").body == BODY
        deployment.wait_for_states("up", "up", "no_origin")
        wait_until_no_miss_uses(deployment, 1, "peer-3")
        for method, path in (("GET", "/page"), ("GET", "/no-store/a"), ("POST", "/no-store/b")):
            assert deployment.request(3, path, method=method).body == BODY
            assert deployment.count_origin_requests(path) == 1
        assert deployment.request(3, READY_PATH).status == 200

        for peer in (1, 2):
            deployment.network.set_link(peer, 3, None)
        wait_for_readiness(deployment, 3, 503)

        for host in (0, 1, 2):
            deployment.network.set_link(host, 3, 0)
        deployment.wait_for_states("up", "up", "up")
        wait_for_readiness(deployment, 3, 200)


def test_a_node_that_loses_the_origin_and_its_peers_at_once_is_not_ready(tmp_path: Path) -> None:
    with deploy(tmp_path, LAN_MS) as deployment:
        for host in (0, 1, 2):
            deployment.network.set_link(host, 3, None)
        assert deployment.request(3, "/page").status in (502, 504)
        wait_for_readiness(deployment, 3, 503)
        assert [deployment.request(host, READY_PATH).status for host in (1, 2)] == [200, 200]

        deployment.network.set_link(0, 3, 0)
        wait_for_readiness(deployment, 3, 200)
