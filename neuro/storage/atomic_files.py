"""Files of the store that must be whole after a crash, and fit on their disk.

Owns the order of writes that makes it so. Never decides what is in a file.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path

_BLOCK_BYTES = 512  # the unit of st_blocks, whatever the file system


def replace_file(path: Path, content: bytes) -> None:
    """The file holds `content`, durably, or what it held before; nothing between.

    Raises:
        OSError: it cannot be written.
    """
    temporary = path.with_name(path.name + ".new")
    with temporary.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    """Names made, changed and removed in it so far are durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def check_room(path: Path, size_bytes: int) -> None:
    """The disk has room for a file of this size at `path`, with what that file takes already.

    To find out by reserving would leave nothing to every other program on the disk meanwhile.

    Raises:
        OSError: ENOSPC where it has not; or its directory cannot be read.
    """
    disk = os.statvfs(path.parent)
    taken_bytes = path.stat().st_blocks * _BLOCK_BYTES if path.exists() else 0
    if disk.f_bavail * disk.f_frsize + taken_bytes < size_bytes:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))
