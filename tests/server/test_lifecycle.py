"""Tests of starting and stopping a real process: order, signals and error hints."""

from __future__ import annotations

import http.client
import os
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.support.node_process import (
    DEADLINE_S,
    ServedNode,
    clean_environment,
    running_origin,
    served,
    wait_until,
)
from tests.support.programs import environment_program


@pytest.mark.executes_nodes
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.slow
def test_a_stopping_node_finishes_the_request_in_flight(
    tmp_path: Path, number: signal.Signals
) -> None:
    with running_origin() as origin, served(tmp_path, "--origin", origin.url) as node:
        connection = http.client.HTTPConnection(node.edge.host, node.edge.port, timeout=DEADLINE_S)
        connection.request("GET", "/slow")
        assert origin.held.wait(DEADLINE_S)
        node.signal(number)
        wait_until(lambda: node.find("stopping"), "the first signal is noticed")
        assert node.get_json("/readyz") == (503, {"ready": False, "reasons": ["draining"]})
        assert node.get("/healthz", admin=True)[0] == 200
        wait_until(lambda: not accepts_connections(node), "new connections are refused")
        origin.gate.set()
        assert connection.getresponse().read() == b"first halfother half"
        connection.close()
        assert node.wait() == 0
    stopped = node.find("stopped")
    assert stopped is not None
    assert stopped["requests"] >= 1


def accepts_connections(node: ServedNode) -> bool:
    try:
        socket.create_connection(node.edge, timeout=5).close()
    except OSError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_the_second_signal_ends_at_once(tmp_path: Path, number: signal.Signals, code: int) -> None:
    with running_origin() as origin, served(tmp_path, "--origin", origin.url) as node:
        connection = http.client.HTTPConnection(node.edge.host, node.edge.port, timeout=DEADLINE_S)
        connection.request("GET", "/slow")
        assert origin.held.wait(DEADLINE_S)
        node.signal(signal.SIGTERM)
        wait_until(lambda: node.find("stopping"), "the first signal is noticed")
        assert node.process.poll() is None
        node.signal(number)
        assert node.wait() == code
        connection.close()
    assert f"second signal ({number.name})" in node.log_file.read_text(encoding="utf-8")


@pytest.mark.slow
def test_shutdown_timeout_aborts_unfinished_requests(tmp_path: Path) -> None:
    with (
        running_origin() as origin,
        served(tmp_path, "--origin", origin.url, "--set", "node.shutdown_timeout=200ms") as node,
    ):
        connection = http.client.HTTPConnection(node.edge.host, node.edge.port, timeout=DEADLINE_S)
        connection.request("GET", "/slow")
        assert origin.held.wait(DEADLINE_S)
        node.signal(signal.SIGTERM)
        assert node.wait() == 0
        with pytest.raises((http.client.IncompleteRead, OSError)):
            connection.getresponse().read()
        connection.close()
    assert node.find("stopped, in-flight requests aborted at the deadline")


@pytest.mark.slow
def test_an_idle_node_stops_without_waiting(tmp_path: Path) -> None:
    with served(tmp_path, "--set", "node.shutdown_timeout=1h") as node:
        idle = socket.create_connection(node.edge, timeout=DEADLINE_S)
        wait_until(lambda: node.read_metric("connections_open"), "the connection is accepted")
        node.signal(signal.SIGTERM)
        assert node.wait() == 0
        assert idle.recv(1) == b""
        idle.close()


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--edge", "--admin"])
def test_a_port_in_use_is_named_with_the_fix(tmp_path: Path, flag: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        node = ServedNode(tmp_path, flag, f"127.0.0.1:{port}")
        assert node.wait() == 1
    lines = node.log_file.read_text(encoding="utf-8").splitlines()
    name = Path("/proc/self/comm").read_text(encoding="ascii").strip()
    assert lines[0] == f"error: port {port} on `127.0.0.1` is in use by pid {os.getpid()} ({name})"
    assert f"`{flag} 127.0.0.1:" in lines[1]
    assert node.output_file.read_bytes() == b""


@pytest.mark.slow
@pytest.mark.real_deadlines
def test_a_second_node_cannot_use_the_directory_or_port_of_the_first(tmp_path: Path) -> None:
    """The port counts as taken although the listeners of a node share it."""
    (second := tmp_path / "second").mkdir()
    with served(tmp_path) as node:
        for flag, value, error in (
            ("--data", tmp_path / "data", f"already running in `{tmp_path / 'data'}`"),
            ("--edge", node.edge, f"port {node.edge.port}"),
        ):
            other = ServedNode(second, flag, str(value))
            assert other.wait() == 1
            assert error in other.log_file.read_text(encoding="utf-8")
        assert node.process.poll() is None


@pytest.mark.slow
def test_a_failed_start_leaves_nothing_behind(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("short", encoding="ascii")
    (tmp_path / "token").chmod(0o600)
    failed = ServedNode(tmp_path, "--token-file", str(tmp_path / "token"))
    assert failed.wait() == 2
    assert "must contain 16 to" in failed.log_file.read_text(encoding="utf-8")
    with served(tmp_path) as node:
        node.signal(signal.SIGTERM)
        assert node.wait() == 0
    with served(tmp_path) as node:
        assert node.get("/healthz", admin=True)[0] == 200


# -- `neurocache serve` as a process: what it makes of its configuration before it starts anything.


def run_program(directory: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Runs the installed program to its end."""
    return subprocess.run(
        [environment_program("neurocache"), *words],
        cwd=directory,
        env={**clean_environment(), "HOME": str(directory)},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


@pytest.mark.slow
def test_a_bad_configuration_never_starts_a_node(tmp_path: Path) -> None:
    (tmp_path / "neurocache.toml").write_text(
        "[edge]\nbnd = '127.0.0.1:1'\nthreads = 'two'\n", encoding="utf-8"
    )
    for words in (("serve",), ("config", "validate")):
        result = run_program(tmp_path, *words)
        assert (result.returncode, result.stdout) == (2, "")
        assert result.stderr.splitlines() == [
            "error: the configuration has 2 errors",
            "  neurocache.toml:2: unknown key `edge.bnd`; did you mean `edge.bind`?",
            "  neurocache.toml:3: edge.threads: expected an integer, found a string",
        ]
    assert [path.name for path in tmp_path.iterdir()] == ["neurocache.toml"]


def test_public_listener_requires_the_insecure_flag(tmp_path: Path) -> None:
    result = run_program(tmp_path, "serve", "--edge", "0.0.0.0:0")
    assert result.returncode == 2
    assert "`--insecure`" in result.stderr


# -- A node under systemd: what it says, by a socket like the supervisor's.


@pytest.mark.executes_nodes
@pytest.mark.slow
def test_systemd_is_notified_of_start_liveness_reload_and_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "neurocache.toml"
    config.write_text("")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(str(tmp_path / "notify"))
        supervisor.settimeout(DEADLINE_S)

        def hear(wanted: str) -> list[str]:
            """Everything up to a message, the signs of life left out."""
            heard: list[str] = []
            while not heard or not heard[-1].startswith(wanted):
                said = supervisor.recv(4_096).decode()
                if said != "WATCHDOG=1" or wanted == said:
                    heard.append(said)
            return heard

        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        monkeypatch.setenv("WATCHDOG_USEC", "400000")
        with served(tmp_path, "--config", str(config)) as node:
            assert hear("READY=1") == ["READY=1\nSTATUS=serving"]
            assert hear("WATCHDOG=1") == ["WATCHDOG=1"]
            assert hear("WATCHDOG=1") == ["WATCHDOG=1"]
            node.signal(signal.SIGHUP)
            reloading, ready = hear("READY=1")
            assert reloading.startswith("RELOADING=1\nMONOTONIC_USEC=")
            assert ready == "READY=1\nSTATUS=serving"
            config.write_text("nonsense")
            node.signal(signal.SIGHUP)
            assert "serving with the previous configuration" in hear("READY=1")[-1]
            node.signal(signal.SIGTERM)
            assert hear("STOPPING=1") == ["STOPPING=1"]
            assert node.wait() == 0
