"""numpy, onnxruntime and torch for the frozen program, which carries them as a part of its own.

Owns: having that part unpacked when it is first wanted, and making what lies there importable.
Never imports any of it. An installation by pip has these packages or not, and nothing happens here.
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
"""Of the one file's launcher: zig/launcher/main.zig."""
FOLDER_NAME: Final = "learning"
"""Beside a program that was installed as a folder."""
PLACES: Final = ("packages", "library", "library/lib-dynload")
"""What packaging/ml_bundle.py puts there: packages, and the standard library they load."""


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
    # Held until the process ends: a newer build removes no folder that is in use.
    fcntl.flock(os.open(folder, os.O_RDONLY | os.O_DIRECTORY), fcntl.LOCK_SH)
    return folder


@functools.cache
def open_learning_packages() -> bool:
    """Makes the packages importable; False where the program was built without them."""
    if (folder := find_learning_folder()) is None:
        return False
    sys.dont_write_bytecode = False  # torch has thousands of modules; the second time is quicker
    sys.meta_path.append(_Beside(folder))
    return True


class _Beside:
    """Finds modules that the program was frozen without, also in packages that it has in part."""

    def __init__(self, folder: Path) -> None:
        self._places = [str(folder / place) for place in PLACES]

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: object = None
    ) -> ModuleSpec | None:
        """As `importlib.abc.MetaPathFinder` wants it."""
        del path, target
        package = name.rpartition(".")[0].replace(".", "/")
        return PathFinder.find_spec(name, [f"{place}/{package}" for place in self._places])
