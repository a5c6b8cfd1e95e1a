"""Locates the program under test: the source tree or the single binary."""

from __future__ import annotations

import os
import shlex
import sys
from pathlib import Path

import pytest

from tests.support.repository import ROOT

SOURCES = (sys.executable, "-m", "neuro.cli.main")
PROGRAM = shlex.split(os.environ.get("TEST_PROGRAM", "")) or SOURCES
"""The source tree, unless `TEST_PROGRAM` has the absolute path of a single binary."""
ONE_FILE = ROOT / "dist" / "neurocache"


def make_previous_program(tree: Path) -> list[str]:
    """Return the command of an earlier build, from the tree that `build_previous.sh` has printed."""
    # `PYTHONPATH` could make that command import this tree.
    return ["env", "--unset=PYTHONPATH", str(tree.resolve() / ".venv/bin/neurocache")]


def find_single_binary() -> Path:
    """Return the single binary, or skip the test. A test file must import this function by name,
    which makes `file_order` wait until the binary is built.
    """
    if not ONE_FILE.exists():
        text = f"there is no `{ONE_FILE}`: run `make`"
        if os.environ.get("NEUROCACHE_REQUIRE_ALL") == "1":
            pytest.fail(text, pytrace=False)
        pytest.skip(text)
    return ONE_FILE
