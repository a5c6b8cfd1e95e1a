"""The runner behind `make test`, driven with a small Makefile and a real pytest."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

import run_tests
from run_tests import Step
from tests.support.repository import ROOT

MAKEFILE = f"""\
broken:
\t@exit 1
working:
\t@true
sample:
\t@{sys.executable} -m pytest -q --junit-xml $(TEST_REPORT)
"""
SAMPLE_TESTS = """\
import pytest
def test_good(): pass
def test_bad(): assert False
def test_namespace(): pytest.skip("needs root")
"""


@pytest.mark.slow
def test_run_continues_after_a_failure_and_names_failed_and_skipped_tests(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = --disable-plugin-autoload\n")
    (tmp_path / "test_sample.py").write_text(SAMPLE_TESTS)
    (tmp_path / "test_torch.py").write_text(
        "import pytest\npytest.importorskip('x_', reason='no torch')"
    )
    steps = [Step(name.title(), (name,)) for name in ("broken", "sample", "working")]

    results = run_tests.run_steps(steps, tmp_path)

    assert "[2/3] Sample" in capfd.readouterr().out
    assert [result.has_passed for result in results] == [False, False, True]
    assert results[1].counts == {"passed": 1, "failed": 1, "skipped": 2}
    summary = run_tests.format_summary(results, run_tests.LEFT_OUT["quick"]).splitlines()
    assert "Skipped 1: needs root (test_sample)" in summary
    assert "Skipped 1: no torch (test_torch)" in summary
    assert "Failed: test_sample::test_bad" in summary
    assert "`make test-extended`" in summary[-2]
    assert results[1].cpu_s > 0
    assert summary[-1].startswith("FAILED in ")


def test_gate_runs_every_step_of_test_all_and_no_test_twice() -> None:
    targets = re.findall(r"^run_make (test\S*) ", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    suite_of = dict(
        re.findall(
            r"^(\S+):.*\n\t@\$\(RUN_TESTS\) (\w+)", (ROOT / "Makefile").read_text(), re.MULTILINE
        )
    )

    def tests_of(target: str) -> list[Step]:
        return list(run_tests.SUITES[suite_of[target]])

    assert [step for target in targets for step in tests_of(target)] == tests_of("test-all")


def test_default_suite_installs_no_system_packages() -> None:
    targets = [target for step in run_tests.QUICK for target in step.targets]
    command = ["make", "--dry-run", "--always-make", *targets]
    recipes = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert "pytest" in recipes
    assert "test_programs.sh" not in recipes and "apt-get" not in recipes


def test_workflow_installs_the_programs_that_debian_lacks() -> None:
    script = (ROOT / "packaging/test_programs.sh").read_text()
    (rows,) = re.findall(r"^conda_programs=\(([^)]*)\)", script, re.MULTILINE)
    programs = re.findall(r'"(\w+)\|\w+\|[\w-]+=([\d.]+)', rows)
    workflow = (ROOT / ".github/workflows/ci.yml").read_text()
    assert programs
    for program, version in programs:
        assert re.search(rf"setup-{program}@.*\n +with:\n +version: v{version}\n", workflow)
