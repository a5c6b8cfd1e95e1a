"""Compiles the libraries that tests load into other programs with `LD_PRELOAD`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import zig_build


def build_library(source: Path, directory: Path) -> Path:
    """Compile a C file into a shared library in `directory`, and return the library.

    The compiler and its target are those of the extensions, so `make test` needs no other one.
    """
    library = directory / f"{source.stem}.so"
    compiler = [str(zig_build.find_zig()), "cc", "-target", zig_build.zig_target()]
    options = ["-mcpu=baseline", "-O2", "-shared", "-fPIC", "-o", str(library), str(source)]
    subprocess.run([*compiler, *options], env=zig_build.zig_environment(), check=True)
    return library


def make_browser_environment(directory: Path) -> dict[str, str]:
    """Return an environment in which Chromium ignores changes of the host's network."""
    library = build_library(Path(__file__).with_name("no_netlink.c"), directory)
    return {**os.environ, "LD_PRELOAD": str(library)}
