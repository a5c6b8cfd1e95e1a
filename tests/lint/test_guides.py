"""Run the commands of the README and the quickstart as written, and in plausible wrong orders.

Each test has its own network namespace, because their ports may be in use on this host.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.lint.first_steps import README, read_blocks
from tests.support.repository import ROOT

DEADLINE_S = 280
WRONG_ORDERS = {
    "no node yet": "get dashboard put purge save stop",
    "node before its file": "origin serve init serve browse serve-id put",
    "file before its origin": "init origin init serve browse",
    "node before its origin": "serve-origin test-origin requests save save stop serve requests",
    "quickstart, then README": "test-origin serve-origin save origin init serve browse",
    "README, then quickstart": "origin init serve test-origin serve-origin requests purge save",
    "three IDs, then peers": "grow-cluster",
}


def follow(steps: str, directory: Path) -> str:
    """Take the steps of `tests.lint.first_steps`, and return the commands with their output."""
    (work := directory / "work").mkdir()
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "HOME": str(directory),
        "STATE_DIRECTORY": str(directory / "state"),
        "PYTHONPATH": str(ROOT),
        "NEUROCACHE_CACHE_SIZE": "64MiB",
        "NEUROCACHE_DEADLINE_SCALE": os.environ.get("NEUROCACHE_DEADLINE_SCALE", "1"),
    }
    isolate = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    ran = subprocess.run(
        [*isolate, sys.executable, "-m", "tests.lint.first_steps", *steps.split()],
        cwd=work,
        env=environment,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


def test_readme_builds_with_the_commands_that_the_workflows_run() -> None:
    install, targets, build, *_ = read_blocks(README)
    workflow = (ROOT / ".github/workflows/ci.yml").read_text()
    assert "".join(f"      - run: {line}\n" for line in install.splitlines()) in workflow
    assert re.findall(r"^make (\w+)", targets, re.MULTILINE) == ["serve", "test"]
    assert build == "make && export PATH=$PWD/dist:$PATH"


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip")
def test_readme_works_when_pasted(tmp_path: Path) -> None:
    steps = (
        "origin init serve browse stop serve-id put get dashboard test-start test-test test-stop"
    )
    output = follow(steps, tmp_path)
    assert "\nerror: " not in output
    assert 'recipe = "website"' in (tmp_path / "work" / "neurocache.toml").read_text()
    assert "# prints v\nv\n" in output
    assert "\nhttp://127.0.0.1:9001/#code=" in output


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip", "curl")
def test_quickstart_works_when_pasted(tmp_path: Path) -> None:
    output = follow("test-origin serve-origin requests purge requests save show doctor", tmp_path)
    assert "\nerror: " not in output
    first, second, after_purge, _ = re.findall(r"^Cache-Status: .*", output, re.MULTILINE)
    assert "fwd=uri-miss" in first
    assert "; hit" in second
    assert "fwd=uri-miss" in after_purge
    assert "\nwrote neurocache.toml\n" in output
    assert re.search(r"^ok +node +ready", output, re.MULTILINE)
    assert not re.search(r"^fail", output, re.MULTILINE)


@pytest.mark.slow
@pytest.mark.root
@pytest.mark.needs("ip", "curl")
@pytest.mark.parametrize("order", WRONG_ORDERS)
def test_each_step_in_a_wrong_order_works_or_names_a_command_that_helps(
    tmp_path: Path, order: str
) -> None:
    follow(WRONG_ORDERS[order], tmp_path)
