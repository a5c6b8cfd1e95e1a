"""The files that the single binary has unpacked; see zig/launcher/unpack_dir.zig.

The launcher leaves a locked descriptor of their directory open. The files stay for as long as any
process has that descriptor. In any other installation, an upgrade replaces the files at once.
"""

from __future__ import annotations

import contextlib
import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Mapping


def is_unpacked() -> bool:
    """Whether the launcher of the single binary has started this program."""
    return getattr(sys, "frozen", False) and "NEUROCACHE_PROGRAM" in os.environ


def release_files() -> None:
    """Stop protecting the files from removal. The process must not import anything afterward."""
    directory = Path(sys.executable).parent
    for link in list(Path("/proc/self/fd").iterdir()) if is_unpacked() else ():
        with contextlib.suppress(OSError):
            if link.samefile(directory):
                os.close(int(link.name))


def remove_unused_versions(environment: Mapping[str, str]) -> None:
    """Start a child process that removes the versions that no process uses. The caller reaps it."""
    if is_unpacked():
        program = os.environ["NEUROCACHE_PROGRAM"]
        with contextlib.suppress(OSError):  # The next upgrade removes them.
            os.posix_spawn(program, [program, "remove-unused"], environment)
