"""Tests of a local cluster's state file."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from neuro.testbed import cluster_port_assignment
from neuro.testbed.cluster_state import (
    SCHEMA_VERSION,
    ClusterLocation,
    ClusterState,
    NodeState,
    list_clusters,
    select_cluster,
)
from neuro.testbed.detached_processes import ProcessId, find_orphans, spawn
from neuro.testbed.errors import LocalClusterError, NoSuchCluster, PortsTaken
from neuro.testbed.port_reservation import reserve_ports
from tests.support.node_process import wait_until

SLEEPER = (sys.executable, "-c", "import time; time.sleep(600)", "serve")


def start_sleeper(directory: Path) -> ProcessId:
    return spawn(SLEEPER, directory=directory, log=directory / "log", environment=dict(os.environ))


def test_what_is_saved_is_read_again(tmp_path: Path) -> None:
    place = ClusterLocation("mine", tmp_path)
    state = ClusterState(
        "mine", nodes=cluster_port_assignment.plan_default(3), origin=ProcessId(7, 9)
    )
    state.nodes[1].command = ["serve", "--id", "2"]
    with place.locked():
        place.save(state)
    assert place.load() == state
    assert place.directory.stat().st_mode & 0o777 == 0o700
    assert [found.name for found in list_clusters(tmp_path)] == ["mine"]


def test_a_file_of_another_version_is_rejected_by_name(tmp_path: Path) -> None:
    text = ClusterState("x").to_json()
    assert ClusterState.from_json(text).name == "x"
    text = text.replace(f'"schema_version": {SCHEMA_VERSION}', '"schema_version": 999')
    with pytest.raises(LocalClusterError, match="different NeuroCache version"):
        ClusterState.from_json(text)
    for broken in ("", "[]", "{}", '{"schema_version": 1}'):
        with pytest.raises(LocalClusterError):
            ClusterState.from_json(broken)


@pytest.mark.parametrize("name", ["", "../x", "A", "a/b", "x" * 33, "-x"])
def test_path_is_rejected_as_a_name(name: str) -> None:
    with pytest.raises(LocalClusterError):
        ClusterLocation(name)


def test_a_cluster_is_held_by_one_command_at_a_time(tmp_path: Path) -> None:
    place = ClusterLocation("mine", tmp_path)
    with (
        place.locked(),
        pytest.raises(LocalClusterError, match="another command"),
        ClusterLocation("mine", tmp_path).locked(),
    ):
        pass
    with place.locked():
        pass


def test_the_only_cluster_needs_no_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert select_cluster(None).name == "default"
    for name in ("one", "two"):
        place = ClusterLocation(name)
        with place.locked():
            place.save(ClusterState(name))
        if name == "one":
            assert select_cluster(None).name == "one"
    with pytest.raises(NoSuchCluster, match="several clusters"):
        select_cluster(None)


def test_a_process_is_known_by_when_it_started(tmp_path: Path) -> None:
    process = start_sleeper(tmp_path)
    foreign = ProcessId(process.pid, process.started_ticks - 1)
    try:
        assert process.is_running()
        assert not foreign.is_running()
        assert not foreign.signal(signal.SIGKILL)
        foreign.kill()
        assert process.is_running()
    finally:
        process.kill()
    assert not process.is_running()
    assert not ProcessId().is_running()


def test_a_paused_process_is_stopped_as_well(tmp_path: Path) -> None:
    process = start_sleeper(tmp_path)
    assert process.signal(signal.SIGSTOP)
    assert process.is_running()
    assert process.stop()
    assert not process.is_running()


def test_what_a_dead_command_has_started_is_found_by_its_directory(tmp_path: Path) -> None:
    inside, outside = tmp_path / "in", tmp_path / "out"
    inside.mkdir()
    outside.mkdir()
    processes = [
        subprocess.Popen(SLEEPER, cwd=directory, start_new_session=True)
        for directory in (inside, outside)
    ]
    try:
        wait_until(lambda: list(find_orphans(inside, "serve")), "/proc shows the command line")
        assert {stray.pid for stray in find_orphans(inside, "serve")} == {processes[0].pid}
        assert not list(find_orphans(inside, "other"))
    finally:
        for process in processes:
            process.kill()
            process.wait()


def test_child_is_reaped_before_it_counts_as_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    process = start_sleeper(tmp_path)
    os.kill(process.pid, signal.SIGKILL)
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
    with monkeypatch.context() as patch:
        patch.setattr(subprocess.Popen, "poll", lambda _: None)  # Other threads are still exiting.
        assert process.is_running()
    assert not process.is_running()
    assert not Path(f"/proc/{process.pid}").exists()


def test_a_taken_port_is_named_with_who_has_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        client, raft, admin, content = reserve_ports(4)
        nodes = [NodeState(1, port, client, raft, admin, content)]
        with pytest.raises(PortsTaken, match=rf"{port} \(edge of node 1\) by pid {os.getpid()}"):
            cluster_port_assignment.check_free(nodes, origin_port=0)
    cluster_port_assignment.check_free(nodes, origin_port=0)


def test_default_ports_are_those_of_the_nodes() -> None:
    node = cluster_port_assignment.plan_default(3)[2]
    assert (node.edge, node.client, node.raft, node.admin) == (8082, 3003, 7003, 9003)
    found = cluster_port_assignment.plan_free(4)
    numbers = [n for each in found for n in (each.edge, each.client, each.raft, each.admin)]
    assert len(set(numbers)) == 16
