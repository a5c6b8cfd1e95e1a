"""Compiles the libraries that tests load into other programs with `LD_PRELOAD`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from bench.compiler import find_c_compiler

# Without the last three flags, Zig first compiles its runtime libraries, which takes a minute.
_FLAGS = ("-shared", "-fPIC", "-fno-sanitize=undefined", "-nostdlib", "-lc")


def build_library(source: Path, directory: Path) -> Path:
    """Compile a C file into a shared library in `directory`, and return the library."""
    library = directory / f"{source.stem}.so"
    subprocess.run([*find_c_compiler(), source, *_FLAGS, "-o", library], check=True)
    return library


def make_browser_environment(directory: Path) -> dict[str, str]:
    """Return an environment in which Chromium ignores changes of the host's network."""
    library = build_library(Path(__file__).with_name("no_netlink.c"), directory)
    return {**os.environ, "LD_PRELOAD": str(library)}
