"""The mutation tool creates the expected mutants, and reports exactly those that survive."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.mutation.probes import Probes
from tests.support.repository import ROOT

SOURCE = """
def admit(size, is_member):
    if is_member and size < 10:
        return "yes"
    return "no"
"""
TESTS = """
from admission import admit

def test_small_request_of_a_member_is_admitted():
    assert admit(1, True) == "yes"

def test_large_request_is_rejected():
    assert admit(20, True) == "no"

def test_stranger_gets_a_response():
    assert admit(1, False)
"""


def test_each_mutant_changes_one_decision() -> None:
    probes = Probes()
    module: dict[str, Any] = {}
    probes.execute(probes.compile_module("a.py", SOURCE, "a.py"), module)

    def decide(active: int | None) -> str:
        probes.active = active
        requests = [(1, True), (10, True), (20, True), (1, False)]
        return " ".join(module["admit"](*request) for request in requests)

    assert decide(None) == "yes no no no"
    assert {mutant.name: decide(index) for index, mutant in enumerate(probes.mutants)} == {
        "a.py:3:7-30:true": "yes yes yes yes",
        "a.py:3:7-30:false": "no no no no",
        "a.py:3:7-16:true": "yes no no yes",
        "a.py:3:21-30:true": "yes yes yes no",
        "a.py:3:21-30:boundary": "yes yes no no",
    }


@pytest.mark.slow
def test_command_lists_the_survivors(tmp_path: Path) -> None:
    (tmp_path / "admission.py").write_text(SOURCE)
    (tmp_path / "test_admission.py").write_text(TESTS)
    result = subprocess.run(
        [sys.executable, "-m", "tests.mutation", "admission.py", "--tests", "test_admission.py"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.stdout.splitlines()[-3:] == [
        "admission.py:3:7-16:true  is_member  (passes 1 tests)",
        "admission.py:3:21-30:boundary  size < 10  (no test reaches it)",
        "The tests notice 3 of 5 mutants.",
    ]
    assert result.returncode == 1
