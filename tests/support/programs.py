"""Locates the external programs that tests run.

Debian installs servers in /usr/sbin, which is not in every user's PATH. Helm and etcd are in the
build directory; see packaging/test_programs.sh and the Makefile.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from tests.support.repository import ROOT

if TYPE_CHECKING:
    import pytest

_FETCHED = ROOT / "build/out/programs"
SEARCH_PATH = (
    f"{_FETCHED}/helm/bin:{os.environ.get('PATH', '')}:/usr/sbin:/sbin:{_FETCHED}/etcd/usr/bin"
    f":{_FETCHED}/auth/bin"
)
BASE_PROGRAMS = frozenset(
    (
        *("prlimit", "setsid", "sh", "uname"),  # Essential packages of Debian.
        *("curl", "git", "make", "nm"),  # The README's prerequisites.
        *("etcd", "etcdctl"),  # Unpacked into the build directory.
        "cc",  # Optional: `find_c_compiler` falls back to Zig.
    )
)
"""The system programs that `make test` may use. Any other moves a test to `make test-all`."""


def is_extended(marker: pytest.Mark) -> bool:
    """Whether a marker moves a test from `make test` to `make test-all`."""
    if marker.name == "needs":
        return not BASE_PROGRAMS.issuperset(marker.args)
    return marker.name in ("slow", "root", "release")


def find_program(name: str) -> str | None:
    """Path of a program, or None."""
    return shutil.which(name, path=SEARCH_PATH)


def environment_program(name: str) -> str:
    """Path of a console script of the running virtual environment."""
    return str(Path(sys.executable).with_name(name))
