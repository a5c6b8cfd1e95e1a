"""Locates a compiler for the C programs of the benchmarks and tests."""

from __future__ import annotations

import shutil
import sys


def find_c_compiler() -> list[str]:
    """Return the command of the system's C compiler, or else of Zig's, which the build installs."""
    system = shutil.which("cc")
    return [system] if system else [sys.executable, "-m", "ziglang", "cc"]
