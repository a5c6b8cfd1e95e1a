"""The workers, the report of CPU time and the isolation from the host, each with a real pytest."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from neuro.config import load_config
from neuro.testbed.demo_cluster import DASHBOARD_PORT, SITE_PORT
from tests.support.repository import ROOT

RECORDED_TESTS = """\
import os, pytest

def record(event):
    with open("events", "a") as file:
        file.write(f"{event} {__name__}\\n")

record("import")

@pytest.fixture(scope="session", autouse=True)
def server():
    yield
    record("teardown")

def test_good(): record("run")
def test_bad(): assert 1 + 1 == 3
def test_skipped(): pytest.skip("no reason")
"""
BUSY_TESTS = """\
import time
from tests.support import cpu_time

def spend(seconds):
    end_s = time.process_time() + seconds
    while time.process_time() < end_s: pass

cpu_time.SLOW_CPU_S = 0.3
spend(0.4)

def test_busy(): spend(0.4)
"""


def run_pytest(directory: Path, *args: str, **variables: str) -> subprocess.CompletedProcess[str]:
    (directory / "pytest.ini").write_text("[pytest]\naddopts = --disable-plugin-autoload\n")
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.workers", "--workers=2"]
    return subprocess.run(
        [*command, "--basetemp=tmp", *args],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(ROOT)} | variables,
        capture_output=True,
        text=True,
        check=False,
    )


def test_workers_import_run_and_tear_down_each_file_once(tmp_path: Path) -> None:
    names = ("test_a", "test_b", "test_c")
    for name in names:
        (tmp_path / f"{name}.py").write_text(RECORDED_TESTS)
    done = run_pytest(tmp_path)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert "3 failed, 3 passed, 3 skipped" in done.stdout
    assert "assert (1 + 1) == 3" in done.stdout
    assert "[100%]" in done.stdout
    events = sorted((tmp_path / "events").read_text().splitlines())
    assert events == [f"{each} {name}" for each in ("import", "run", "teardown") for name in names]


@pytest.mark.slow
@pytest.mark.parametrize("statement", ["os._exit(0)", "os.kill(os.getpid(), 9)"])
def test_exit_of_a_worker_fails_its_test_and_ends_the_run(tmp_path: Path, statement: str) -> None:
    (tmp_path / "test_a.py").write_text("import signal\ndef test_endless(): signal.pause()")
    (tmp_path / "test_b.py").write_text(f"import os\ndef test_exit(): {statement}")
    done = run_pytest(tmp_path)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED
    assert "FAILED test_b.py::test_exit" in done.stdout


@pytest.mark.slow
def test_report_counts_the_collection_and_lists_a_slow_test_without_failing(tmp_path: Path) -> None:
    (tmp_path / "test_a.py").write_text(BUSY_TESTS)
    (tmp_path / "test_b.py").write_text("def test_idle(): pass")
    done = run_pytest(tmp_path, "-p", "tests.support.cpu_time", "-m", "not extended")
    assert done.returncode == pytest.ExitCode.OK
    seconds = {name: float(text) for text, name in re.findall(r"([\d.]+) s  (.+)", done.stdout)}
    assert seconds["startup and collection"] >= 0.4
    assert seconds["test_a.py"] >= 0.3
    assert "test_a.py::test_busy" in done.stdout.partition("Slow tests")[2]


@pytest.mark.slow
def test_commands_of_a_test_find_no_file_or_directory_of_the_user(tmp_path: Path) -> None:
    home = tmp_path / "home"
    (file := home / "neurocache/config.toml").parent.mkdir(parents=True)
    file.touch()
    command = [sys.executable, "-m", "neuro.cli.main", "config", "show", "--effective"]
    (tmp_path / "test_a.py").write_text(f"import subprocess\nsubprocess.run({command})")
    variables = dict.fromkeys(("XDG_CONFIG_HOME", "XDG_DATA_HOME", "STATE_DIRECTORY"), str(home))
    assert str(home) in run_pytest(tmp_path, "-s", **variables).stdout
    isolated = run_pytest(tmp_path, "-s", "-p", "tests.support.host_isolation", **variables).stdout
    assert "node.data_dir" in isolated
    assert str(home) not in isolated


def test_connection_to_a_port_of_the_readme_fails_the_test() -> None:
    config = load_config({}, {}).config
    binds = config.edge.bind, config.admin.bind, config.cluster.client_bind
    for port in (SITE_PORT, DASHBOARD_PORT, *(bind.port for bind in binds)):
        with socket.socket() as client, pytest.raises(pytest.fail.Exception, match="another node"):
            client.connect(("127.0.0.1", port))
