"""Crash-safe file replacement and a check for free disk space."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

_BLOCK_BYTES = 512  # The unit of st_blocks on every file system.


def replace_file(path: Path, content: bytes) -> None:
    """Replace a file's content atomically and durably.

    Raises:
        OSError: The file cannot be written.
    """
    with replacing_file(path) as file:
        file.write(content)


@contextlib.contextmanager
def replacing_file(path: Path) -> Iterator[BinaryIO]:
    """Like `replace_file`, for content that is written in parts."""
    temporary = path.with_name(path.name + ".new")
    with temporary.open("wb") as file:
        yield file
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    sync_directory(path.parent)


def sync_directory(directory: Path) -> None:
    """Fsync a directory, so that created, renamed and removed entries are durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def check_free_space(path: Path, size_bytes: int) -> None:
    """Check that the disk has space for the file at `path` to grow to `size_bytes`.

    Testing this by allocating would temporarily fill the disk for other programs.

    Raises:
        OSError: ENOSPC if there is not enough space, or the directory cannot be read.
    """
    disk = os.statvfs(path.parent)
    taken_bytes = path.stat().st_blocks * _BLOCK_BYTES if path.exists() else 0
    if disk.f_bavail * disk.f_frsize + taken_bytes < size_bytes:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))
