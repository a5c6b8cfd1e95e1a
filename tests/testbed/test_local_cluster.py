"""End-to-end tests of a local cluster through the CLI: start, failover, measurements and stop."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import io
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from http import HTTPStatus
from pathlib import Path
from typing import Any

import pytest

from neuro.cli.main import main
from neuro.testbed.demo.visitors import Cache, simulate_visitors
from neuro.testbed.port_reservation import share_reservations
from tests.support.child_processes import log_directories
from tests.support.node_process import SLOW_POLL_S, clean_environment, wait_until
from tests.support.program import SOURCES
from tests.web.browser import (
    PAGES,
    VIEWS,
    find_accessibility_violations,
    open_browser,
    open_page,
    walk,
)

DEADLINE_S = 120.0


class Shell:
    """`neurocache test ...` as it is typed, with a state directory of its own."""

    def __init__(self, directory: Path) -> None:
        self.environment = {**clean_environment(), "XDG_STATE_HOME": str(directory)}
        self.place = directory / "neurocache" / "clusters"

    def call(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs it to its end."""
        return subprocess.run(
            [sys.executable, "-m", "neuro.cli.main", "test", *words],
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
        )

    def call_in_process(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Like `call`, but without starting an interpreter. For commands that start no process."""
        with (
            pytest.MonkeyPatch.context() as patch,
            contextlib.redirect_stdout(io.StringIO()) as out,
            contextlib.redirect_stderr(io.StringIO()) as errors,
        ):
            patch.setenv("XDG_STATE_HOME", self.environment["XDG_STATE_HOME"])
            code = main(["test", *words])
        return subprocess.CompletedProcess(words, code, out.getvalue(), errors.getvalue())

    def poll_status(self) -> tuple[int, Any]:
        """Return the exit code and the rows of `status`, without starting a process."""
        done = self.call_in_process("status", "-o", "json")
        return done.returncode, json.loads(done.stdout)

    def wait_until_healthy(self) -> None:
        """Wait until no node reports a fault. Nodes are ready before they have a leader."""
        wait_until(lambda: self.poll_status()[0] == 0, "no fault is seen", poll_s=SLOW_POLL_S)

    def run(self, *words: str, code: int = 0, in_process: bool = False) -> str:
        """Its standard output; fails on another exit code."""
        done = self.call_in_process(*words) if in_process else self.call(*words)
        if done.returncode != code:
            pytest.fail(f"{words}: exit code {done.returncode}\n{done.stdout}\n{done.stderr}")
        return done.stdout + (done.stderr if code else "")

    def state(self, name: str = "default") -> Any:
        """What is kept of a cluster."""
        return json.loads((self.place / name / "cluster.json").read_text())


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    found = Shell(tmp_path_factory.mktemp("clusters"))
    log_directories.add(found.place)
    found.environment["XDG_CONFIG_HOME"] = str(home := tmp_path_factory.mktemp("config"))
    (home / "neurocache").mkdir()
    (home / "neurocache/config.toml").write_text('node.cache_size = "48MiB"\n')
    out = found.run("start", "-n", "3", "--auto-ports", "--memory", "16MiB")
    try:
        assert [line.split()[:4] for line in out.splitlines()[:3]] == [
            ["neurocache", "serve", "--id", str(node)] for node in (1, 2, 3)
        ]
        found.wait_until_healthy()
        yield found
    finally:
        pids = [node["process"]["pid"] for node in found.state()["nodes"]]
        found.run("stop", "--all")
        assert not (found.place / "default").exists()
        assert not [pid for pid in pids if Path(f"/proc/{pid}/cwd").exists()]


@pytest.mark.slow
def test_nodes_ignore_the_configuration_of_the_host(shell: Shell) -> None:
    assert [file.stat().st_size for file in shell.place.glob("default/*/arena")] == [16 << 20] * 3


@pytest.mark.slow
def test_status_has_a_row_for_each_node_and_one_leader(shell: Shell) -> None:
    rows = json.loads(shell.run("status", "-o", "json"))
    assert [row["id"] for row in rows] == [1, 2, 3]
    assert sorted(row["role"] for row in rows) == ["follower", "follower", "leader"]
    assert {row["health"] for row in rows} == {"ok"}


@pytest.mark.slow
def test_ports_stay_reserved_after_the_start_command_has_exited(shell: Shell) -> None:
    nodes = shell.state()["nodes"]
    ports = [
        node[name] for node in nodes for name in ("edge", "client", "raft", "admin", "content")
    ]
    assert share_reservations(ports) == []


@pytest.mark.slow
def test_status_follows_a_node_through_a_restart(shell: Shell) -> None:
    node = shell.state()["nodes"][0]
    assert main(["ctl", "restart", "--admin", f"127.0.0.1:{node['admin']}"]) == 0
    shell.wait_until_healthy()
    assert (
        json.loads(shell.run("status", "-o", "json", in_process=True))[0]["pid"]
        == node["process"]["pid"]
    )


@pytest.mark.slow
def test_the_checks_pass_on_a_healthy_cluster(shell: Shell) -> None:
    document = json.loads(shell.run("test", "-o", "json"))
    results = {check["name"]: check["result"] for check in document["checks"]}
    assert document["passed"]
    assert "FAIL" not in results.values()
    assert results["store: watch"] == results["edge: purge by tag"] == "PASS"


@pytest.mark.slow
@pytest.mark.needs("chromium")
async def test_every_admin_page_is_readable_on_a_busy_cluster(shell: Shell) -> None:
    nodes = shell.state()["nodes"]
    cache = Cache([node["edge"] for node in nodes])
    visitors = asyncio.create_task(simulate_visitors([cache], "shop.test", 10))
    root = f"http://127.0.0.1:{nodes[0]['admin']}/"
    try:
        async with open_browser() as browser:
            login = ["ctl", "dashboard", f"--admin=127.0.0.1:{nodes[0]['admin']}", "--timeout=60s"]
            link = await asyncio.to_thread(subprocess.check_output, [*SOURCES, *login], text=True)
            page = await open_page(browser, link.strip())
            assert await page.locator("nav a").count() == len(PAGES)
            async for view in walk(page, root, PAGES, VIEWS[:2]):
                assert not await find_accessibility_violations(page), view
    finally:
        visitors.cancel()
        await asyncio.gather(visitors, return_exceptions=True)


@pytest.mark.slow
def test_nodes_can_be_stopped_and_started_one_at_a_time(shell: Shell) -> None:
    def list_roles() -> list[str | None]:
        return [row["role"] for row in shell.poll_status()[1]]

    assert "already running" in shell.run("start", "--node", "1", code=1, in_process=True)
    assert "only with `--name`" in shell.run(
        "start", "--node", "1", "-n", "5", code=2, in_process=True
    )
    shell.run("stop", "--node", "leader", in_process=True)
    wait_until(lambda: "leader" in list_roles(), "another leader", poll_s=SLOW_POLL_S)
    shell.run("stop", "--node", str(list_roles().index("follower") + 1))
    rows = json.loads(shell.run("status", "-o", "json", code=5, in_process=True))
    stopped = [row["id"] for row in rows if row["health"] == "stopped"]
    assert len(stopped) == 2
    out = shell.run("test", code=1)
    assert "FAIL  one leader" in out
    assert "SKIP  edge: object API (0.0 s): `one leader` failed" in out
    for node in stopped:
        shell.run("start", "--node", str(node))
    shell.wait_until_healthy()


@pytest.mark.slow
def test_measurement_reports_per_node_stats_and_a_result(shell: Shell) -> None:
    words = ("bench", "--duration", "0.5", "--warmup", "0.1", "--connections", "6")
    document = json.loads(shell.run(*words, "-o", "json", "--target", "errors=0"))
    assert document["passed"]
    assert 0 <= document["generator_utilization"] <= 1
    assert [row["node"] for row in document["nodes"]] == [1, 2, 3]
    assert all(row["hit_ratio"] == 1.0 for row in document["nodes"])
    out = shell.run(*words, "--workload", "kv", "--rate", "50", "--target", "p50<1us", code=1)
    assert "MISS" in out
    assert out.splitlines()[-1] == "FAIL"


@pytest.mark.slow
def test_leftovers_of_a_crash_do_not_block_a_new_start(shell: Shell) -> None:
    shell.run("start", "-n", "1", "--name", "crashed", "--auto-ports", "--memory", "16MiB")
    state = shell.state("crashed")
    os.killpg(state["nodes"][0]["process"]["pid"], signal.SIGKILL)
    # The origin goes on, and the file forgets it, as when a command died between two steps.
    origin_pid = state["origin"]["pid"]
    state["origin"] = {"pid": 0, "started_ticks": 0}
    (shell.place / "crashed" / "cluster.json").write_text(json.dumps(state))
    shell.run("start", "-n", "1", "--name", "crashed", "--auto-ports", "--memory", "16MiB")
    assert not Path(f"/proc/{origin_pid}/cwd").exists()
    assert "is already running" in shell.run(
        "start", "--name", "crashed", "--auto-ports", code=1, in_process=True
    )
    (row,) = json.loads(shell.call_in_process("status", "--name", "crashed", "-o", "json").stdout)
    assert Path(row["log"]).read_text().count('"event":"ready"') == 1
    shell.run("stop", "--name", "crashed")
    shell.run("stop", "--name", "crashed", code=3, in_process=True)
    shell.wait_until_healthy()


def _find_status(port: int) -> int:
    """Return the dashboard's HTTP status, or 0 if it is unreachable."""
    connection = http.client.HTTPConnection("localhost", port, timeout=DEADLINE_S)
    try:
        connection.request("GET", "/")
        return connection.getresponse().status
    except OSError:
        return 0
    finally:
        connection.close()


def _count_scraped(port: int) -> int:
    """Return the number of nodes that Prometheus has scraped successfully."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
    try:
        connection.request("GET", "/api/v1/query?query=sum(up)")
        response = connection.getresponse()
        if response.status != HTTPStatus.OK:  # it is still starting
            return 0
        found = json.loads(response.read())["data"]["result"]
        return int(found[0]["value"][1]) if found else 0
    except OSError:
        return 0
    finally:
        connection.close()


@pytest.mark.slow
def test_stopped_monitor_reports_its_samples(shell: Shell) -> None:
    shell.wait_until_healthy()
    said = shell.call("monitor", "start", "--interval", "0.2").stderr
    (port,) = re.findall(r"dashboard: http://localhost:(\d+)", said)
    assert _find_status(int(port)) == 200, "the port accepts requests when the command returns"
    (login,) = re.findall(r"for a login link, run `neurocache (.*)`", said)
    link = subprocess.check_output([*SOURCES, *shlex.split(login)], text=True)
    assert link.startswith(f"http://localhost:{port}/#code=")
    if (found := re.search(r"Prometheus: http://localhost:(\d+)", said)) is not None:
        wait_until(lambda: _count_scraped(int(found[1])) == 3, "Prometheus has scraped all nodes")
    assert "is already being monitored" in shell.run("monitor", "start", code=1, in_process=True)
    shell.run("stop", "--node", "2", in_process=True)
    shell.run("status", code=5, in_process=True)
    file = shell.place / "default" / "monitor.jsonl"
    wait_until(lambda: '"stopped"' in file.read_text(), "the monitor has seen it")
    shell.run("start", "--node", "2")
    document = json.loads(shell.run("monitor", "stop", "-o", "json"))
    looks = [json.loads(line)["nodes"] for line in file.read_text().splitlines()]
    nodes = {node["id"]: node for node in document["nodes"]}
    for number, told in nodes.items():
        # Node 1 says so too while it has no leader: that may have been node 2.
        rows = [row for look in looks[: document["samples"]] for row in look if row["id"] == number]
        assert len(rows) == document["samples"]
        assert told["ok"] == sum(row["health"] == "ok" for row in rows) > 0
        assert told["unreachable"] == sum(row["role"] is None for row in rows)
    assert nodes[2]["unreachable"] > nodes[1]["unreachable"]
    assert nodes[1]["rss_max"] > 0
    assert "is not being monitored" in shell.run("monitor", "stop", code=1, in_process=True)
