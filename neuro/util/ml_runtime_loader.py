"""Lazy loading of numpy, onnxruntime and torch in the single binary.

The binary carries these packages in a separate archive, which is unpacked on first use and added to
the import system. In an installation by pip, this module does nothing.
"""

from __future__ import annotations

import fcntl
import functools
import os
import subprocess
import sys
from importlib.machinery import PathFinder
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Sequence
    from importlib.machinery import ModuleSpec

UNPACK_COMMAND: Final = "unpack-learning"
"""The launcher's subcommand that unpacks the archive; see zig/launcher/main.zig."""
DIRECTORY_NAME: Final = "learning"
"""Directory next to the executable, if the program is installed unpacked."""
SEARCH_PATHS: Final = ("packages", "library", "library/lib-dynload")
"""Subdirectories that packaging/ml_bundle.py creates: packages, and the standard library they need.
"""


def find_ml_directory() -> Path | None:
    """Return the directory with the packages, or None if the program was built without them.

    The first call on a host takes seconds: it unpacks 500 MB.
    """
    if not getattr(sys, "frozen", False):
        return None
    directory = Path(sys.executable).parent / DIRECTORY_NAME
    if directory.is_dir():
        return directory
    launcher = os.environ.get("NEUROCACHE_PROGRAM", "")
    if not launcher:
        return None
    result = subprocess.run([launcher, UNPACK_COMMAND], stdout=subprocess.PIPE, check=False)  # noqa: S603
    if result.returncode or not result.stdout:
        return None
    directory = Path(os.fsdecode(result.stdout))
    # Hold a shared lock until exit, so that a newer build does not delete the directory.
    fcntl.flock(os.open(directory, os.O_RDONLY | os.O_DIRECTORY), fcntl.LOCK_SH)
    return directory


@functools.cache
def enable_ml_packages() -> bool:
    """Make the bundled ML packages importable; return False if this build does not include them."""
    if (directory := find_ml_directory()) is None:
        return False
    sys.dont_write_bytecode = False  # Speeds up later imports of torch's many modules.
    sys.meta_path.append(_BundleFinder(directory))
    return True


class _BundleFinder:
    """Import hook that finds modules missing from the frozen program in the unpacked ML bundle."""

    def __init__(self, directory: Path) -> None:
        self._paths = [str(directory / subpath) for subpath in SEARCH_PATHS]

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> ModuleSpec | None:
        """Look up module `name` in the bundle, as `importlib.abc.MetaPathFinder` specifies."""
        del path, target
        package = name.rpartition(".")[0].replace(".", "/")
        return PathFinder.find_spec(name, [f"{subpath}/{package}" for subpath in self._paths])
