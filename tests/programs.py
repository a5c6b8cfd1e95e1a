"""Locates the external programs that tests run.

Debian installs servers in /usr/sbin, which is not in every user's PATH. Helm is installed in the
build directory by packaging/test_programs.sh.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

_HELM = Path(__file__).resolve().parent.parent / "build/out/programs/helm/bin"
SEARCH_PATH = os.pathsep.join([str(_HELM), os.environ.get("PATH", ""), "/usr/sbin", "/sbin"])


def find_program(name: str) -> str | None:
    """Path of a program, or None."""
    return shutil.which(name, path=SEARCH_PATH)


def environment_program(name: str) -> str:
    """Path of a console script of the running virtual environment."""
    return str(Path(sys.executable).with_name(name))
