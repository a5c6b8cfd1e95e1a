"""Dashboard sessions after a restart, on other nodes, and without a quorum."""

from __future__ import annotations

import contextlib
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

import pytest

from neuro.cli.main import main
from tests.support.dashboard_site import HOST, SITE, can_read, connect, create_code, log_in
from tests.support.node_process import served, wait_until
from tests.support.revisions import revision_cluster, start_with_revision

if TYPE_CHECKING:
    from pathlib import Path

    from tests.support.node_process import ServedNode

pytestmark = pytest.mark.slow


def run_ctl_dashboard(node: ServedNode, *args: str) -> int:
    return main(["ctl", "dashboard", *args, f"--admin={node.admin}", "--timeout=60s"])


def test_node_without_a_cluster_keeps_sessions_after_a_crash(tmp_path: Path) -> None:
    args = ("--no-cluster", "--site", f"{HOST}=dashboard")
    with served(tmp_path, *args) as node:
        browser = connect(node)
        assert log_in(browser, create_code(node)).is_success
    with contextlib.closing(browser), served(tmp_path, *args) as node:
        assert can_read(browser, node)
        assert run_ctl_dashboard(node, "--revoke") == 0
        node.replace_worker()
        assert not can_read(browser, node)


def test_cluster_shares_sessions_and_allows_a_login_without_a_quorum(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with revision_cluster(tmp_path, 3) as cluster:
        start_with_revision(cluster, SITE)
        nodes = cluster.nodes
        with connect(nodes[1]) as first, connect(nodes[2]) as second, connect(nodes[3]) as third:
            code = create_code(nodes[1])
            browsers = (first, second, third)
            with ThreadPoolExecutor() as pool:
                responses = list(pool.map(log_in, browsers, [code] * len(browsers)))
            statuses = [response.status_code for response in responses]
            assert sorted(statuses) == [200, 403, 403], "a code works once in the whole cluster"
            browser = browsers[statuses.index(200)]

            def list_accepting() -> list[int]:
                return [number for number in sorted(nodes) if can_read(browser, nodes[number])]

            wait_until(lambda: list_accepting() == [1, 2, 3], "all nodes accept the session")
            cluster.stop(3)
            assert run_ctl_dashboard(nodes[2], "--revoke") == 0
            wait_until(lambda: not list_accepting(), "no node accepts the session")

            # Node 3 has missed the revocation, and cannot learn of it.
            cluster.kill(1, 2)
            cluster.spawn(3).wait_until_listening()
            capsys.readouterr()
            assert run_ctl_dashboard(nodes[3]) == 0
            assert not can_read(browser, nodes[3])
            output = capsys.readouterr()
            assert "only on this node" in output.err
            with connect(nodes[3]) as rescuer:
                assert log_in(rescuer, output.out.strip().partition("#code=")[2]).is_success
                assert can_read(rescuer, nodes[3])


@pytest.mark.real_deadlines
def test_node_that_is_cut_off_ends_stored_sessions_and_their_streams(tmp_path: Path) -> None:
    with revision_cluster(tmp_path, 2) as cluster:
        # The limit for sessions does not depend on the one for purges.
        start_with_revision(cluster, f'cluster.purge_lag_max = "0s"\n{SITE}')
        node = cluster.nodes[1]
        with connect(node) as browser, connect(node) as rescuer:
            assert log_in(browser, create_code(node)).is_success
            with browser.stream("GET", "/api/v1/live") as events:
                assert events.is_success
                cluster.kill(2)
                wait_until(lambda: not can_read(browser, node), "the session is rejected")
                events.read()
            assert log_in(rescuer, create_code(node)).is_success
            assert can_read(rescuer, node)
            cluster.spawn(2)
            wait_until(lambda: can_read(browser, node), "the session is accepted again")
