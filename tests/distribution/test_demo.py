"""Smoke tests of `make serve` and the single binary."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import smoke

import processes
from tests.support.node_process import wait_until
from tests.support.ports import reserve_ports
from tests.support.program import find_single_binary
from tests.support.programs import environment_program
from tests.support.repository import ROOT

pytestmark = pytest.mark.slow


def test_installed_program_passes_the_smoke_test() -> None:
    assert "; hit" in smoke.smoke(environment_program("neurocache"))


def test_single_binary_passes_the_smoke_test() -> None:
    assert "; hit" in smoke.smoke(str(find_single_binary()))


def test_single_binary_contains_the_recipes(tmp_path: Path) -> None:
    args = ("config", "init", "-", "--for", "django", f"--admin=127.0.0.1:{reserve_ports(1)[0]}")
    said = subprocess.check_output([find_single_binary(), *args], cwd=tmp_path, text=True)
    assert said.endswith('recipe = "django"\n')


def read_predicted_pages(edge: int, rules_path: str) -> list[str]:
    rules = json.loads(processes.fetch(edge, rules_path, visitor=9).body)["prefetch"]
    return [url for rule in rules if rule["eagerness"] == "immediate" for url in rule["urls"]]


def test_demo_says_what_to_try_and_one_signal_ends_both_processes(tmp_path: Path) -> None:
    edge, admin = reserve_ports(2)
    demo = subprocess.Popen(
        [
            *(sys.executable, str(ROOT / "packaging" / "demo" / "serve.py")),
            *(f"--edge=127.0.0.1:{edge}", f"--admin=127.0.0.1:{admin}", f"--data={tmp_path}"),
            *("--raft-bind=127.0.0.1:0", "--client-bind=127.0.0.1:0"),
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        text=True,
    )
    assert demo.stdout is not None
    try:
        said = ""
        while "Press Ctrl-C to stop" not in said:
            line = demo.stdout.readline()
            assert line, f"the demo ended early with status {demo.wait()}: {said}"
            said += line
        assert f"http://localhost:{edge}/" in said
        assert b"Harbor Post" in processes.fetch(edge, "/").body
        before = int(processes.fetch(edge, "/api/count").body.split(b":")[1].strip(b" }\n"))
        processes.fetch(edge, "/")
        after = int(processes.fetch(edge, "/api/count").body.split(b":")[1].strip(b" }\n"))
        assert after == before + 1, "the page came from the origin again"
        rules = processes.fetch(edge, "/tour/1.html", visitor=9).headers["Speculation-Rules"]
        wait_until(
            lambda: read_predicted_pages(edge, rules.strip('"'))[:1] == ["/tour/2.html"],
            "the node predicts the tour",
        )
        demo.send_signal(signal.SIGINT)
        assert demo.wait(60) == 0
    finally:
        demo.kill()
        demo.wait()
        demo.stdout.close()
    with pytest.raises(OSError, match="refused"):
        processes.fetch(edge, "/")
