"""Tests of the C ABI from a C program: static layout asserts and a round trip through the library."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from bench.compiler import find_c_compiler
from tests.support.repository import ROOT


@pytest.fixture
def zig_archive(monkeypatch: pytest.MonkeyPatch) -> object:
    monkeypatch.syspath_prepend(str(ROOT / "build"))
    import zig_archive

    yield zig_archive
    for name in ("zig_archive", "protocol_libraries"):
        sys.modules.pop(name, None)


@pytest.mark.slow
def test_c_program_agrees_with_the_library(zig_archive: object, tmp_path: Path) -> None:
    program = tmp_path / "abi_check"
    archive = zig_archive.build_archive()  # type: ignore[attr-defined]
    subprocess.run(
        [
            *find_c_compiler(),
            *("-std=c11", "-Wall", "-Wextra", "-Werror", "-Izig/include"),
            *("zig/test/abi_check.c", str(archive)),
            *zig_archive.build_libraries(),  # type: ignore[attr-defined]
            "-lm",
            *("-o", str(program)),
        ],
        cwd=ROOT,
        env=zig_archive.zig_environment(),  # type: ignore[attr-defined]
        check=True,
    )
    result = subprocess.run([str(program)], capture_output=True, text=True, timeout=60, check=False)
    assert (result.returncode, result.stderr) == (0, "")
