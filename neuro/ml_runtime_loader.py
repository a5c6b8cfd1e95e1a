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

UNPACK_WORD: Final = "unpack-learning"
"""The launcher's subcommand that unpacks the archive; see zig/launcher/main.zig."""
FOLDER_NAME: Final = "learning"
"""Directory next to the executable, if the program is installed unpacked."""
PLACES: Final = ("packages", "library", "library/lib-dynload")
"""Subdirectories that packaging/ml_bundle.py creates: packages, and the standard library they need.
"""


def find_learning_folder() -> Path | None:
    """Return the directory with the packages, or None if the program was built without them.

    The first call on a host takes seconds: it unpacks 500 MB.
    """
    if not getattr(sys, "frozen", False):
        return None
    folder = Path(sys.executable).parent / FOLDER_NAME
    if folder.is_dir():
        return folder
    launcher = os.environ.get("NEUROCACHE_PROGRAM", "")
    if not launcher:
        return None
    asked = subprocess.run([launcher, UNPACK_WORD], stdout=subprocess.PIPE, check=False)  # noqa: S603
    if asked.returncode or not asked.stdout:
        return None
    folder = Path(os.fsdecode(asked.stdout))
    # Hold a shared lock until exit, so that a newer build does not delete the directory.
    fcntl.flock(os.open(folder, os.O_RDONLY | os.O_DIRECTORY), fcntl.LOCK_SH)
    return folder


@functools.cache
def open_learning_packages() -> bool:
    """Make the bundled ML packages importable; return False if this build does not include them."""
    if (folder := find_learning_folder()) is None:
        return False
    sys.dont_write_bytecode = False  # Speeds up later imports of torch's many modules.
    sys.meta_path.append(_Beside(folder))
    return True


class _Beside:
    """Import hook that finds modules missing from the frozen program in the unpacked ML bundle."""

    def __init__(self, folder: Path) -> None:
        self._places = [str(folder / place) for place in PLACES]

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> ModuleSpec | None:
        """Look up module `name` in the bundle, as `importlib.abc.MetaPathFinder` specifies."""
        del path, target
        package = name.rpartition(".")[0].replace(".", "/")
        return PathFinder.find_spec(name, [f"{place}/{package}" for place in self._places])
