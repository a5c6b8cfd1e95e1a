"""Tests for a file's presence that do not take a failure for absence.

`Path.exists`, `is_file` and `is_dir` return False for any error. A node that relied on them would
treat an unreadable purge journal as empty, or replace a CA that it could not see.
"""

from __future__ import annotations

import errno
import stat
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pathlib import Path

_ABSENT: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


def exists(path: Path) -> bool:
    """Whether `path` exists, following symbolic links. Raises `OSError` if that is unknown."""
    return _read_mode(path) != 0


def is_file(path: Path) -> bool:
    """Whether `path` is a regular file. Raises `OSError` if that is unknown."""
    return stat.S_ISREG(_read_mode(path))


def is_dir(path: Path) -> bool:
    """Whether `path` is a directory. Raises `OSError` if that is unknown."""
    return stat.S_ISDIR(_read_mode(path))


def _read_mode(path: Path) -> int:
    try:
        return path.stat().st_mode
    except ValueError:  # The name contains a null byte.
        return 0
    except OSError as error:
        if error.errno in _ABSENT:
            return 0
        raise
