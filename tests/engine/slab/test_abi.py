"""Tests of the C ABI from a C program: static layout asserts and a round trip through the library."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

import zig_build
from bench.compiler import find_c_compiler
from tests.support.repository import ROOT


@pytest.mark.slow
def test_c_program_agrees_with_the_library(tmp_path: Path) -> None:
    program = tmp_path / "abi_check"
    subprocess.run(
        [
            *find_c_compiler(),
            *("-std=c11", "-Wall", "-Wextra", "-Werror", "-Izig/include"),
            *("zig/test/abi_check.c", str(zig_build.build_engine())),
            *zig_build.build_libraries(),
            "-lm",
            *("-o", str(program)),
        ],
        cwd=ROOT,
        env=zig_build.zig_environment(),
        check=True,
    )
    result = subprocess.run([str(program)], capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, result.stderr) == (0, "")
