"""The suite's own safeguards, checked by running pytest on tests that break its rules."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.repository import ROOT

SAMPLE_TESTS = """\
import os, resource, signal, subprocess, sys

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

def run_node(directory, code):
    with open(directory / "stderr", "wb") as log:
        subprocess.run([sys.executable, "-c", f"import os, sys; {code}", "serve"], stderr=log)

def test_crash(tmp_path):
    run_node(tmp_path, "os.write(2, b'assertion failed'.upper()); os.abort()")

def test_replaced_worker(tmp_path):
    from tests.support.node_process import served
    with served(tmp_path, "--no-cluster") as node:
        node.replace_worker(signal.SIGBUS)

def test_exit(tmp_path):
    run_node(tmp_path, "sys.exit('cannot bind'.upper())")
    assert False

def test_kill(tmp_path):
    run_node(tmp_path, "os.kill(os.getpid(), 9)")

def test_program(tmp_path):
    (tmp_path / "varnishd").symlink_to("/bin/true")
    subprocess.run([tmp_path / "varnishd"])

def test_crash_of_the_test_process():
    os.write(2, b"engine panic".upper())
    os.abort()
"""


@pytest.mark.slow
def test_crashes_and_undeclared_programs_fail_with_their_evidence(tmp_path: Path) -> None:
    (tmp_path / "test_sample.py").write_text(SAMPLE_TESTS)
    done = subprocess.run(
        [
            *(sys.executable, "-m", "pytest", "-c", ROOT / "pyproject.toml", "--rootdir", tmp_path),
            *("-p", "tests.support.child_processes", "-p", "tests.support.workers"),
            *("--workers", "1", "--basetemp", "tmp", "."),
        ],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )

    assert "crashed with SIGABRT" in done.stdout and "ASSERTION FAILED" in done.stdout
    assert "has exited with status 1" in done.stdout and "CANNOT BIND" in done.stdout
    assert "killed by SIGBUS" in done.stdout and "in run_node" in done.stdout
    assert "test_kill" not in done.stdout
    assert 'add @pytest.mark.needs("varnishd")' in done.stdout
    assert done.stderr.count("ENGINE PANIC") == 1
