"""Crash-safe file replacement and a check for free disk space."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

_BLOCK_BYTES = 512  # The unit of st_blocks on every file system.


def replace_file(
    path: Path,
    content: bytes,
    *,
    mode: int | None = None,
    is_durable: bool = True,
    is_shared: bool = False,
) -> None:
    """Create or replace a file atomically. See `replacing_file` for the options and errors."""
    with replacing_file(path, mode=mode, is_durable=is_durable, is_shared=is_shared) as file:
        file.write(content)


@contextlib.contextmanager
def replacing_file(
    path: Path, *, mode: int | None = None, is_durable: bool = True, is_shared: bool = False
) -> Iterator[BinaryIO]:
    """Open a hidden temporary file that atomically replaces `path` if the block succeeds.

    Args:
        mode: The file's permissions, which it never exceeds. By default, the umask decides.
        is_durable: Whether to sync the file and its directory, which waits for the disk.
            Otherwise, a power failure can leave the old file or an empty one.
        is_shared: Whether several writers may replace the file at once. Each then has its own
            temporary file. Otherwise, its name is fixed, so that crashes leave at most one behind.

    Raises:
        OSError: The file cannot be written.
    """
    temporary = path.parent / f".{os.urandom(8).hex() if is_shared else path.name}.new"
    temporary.unlink(missing_ok=True)  # An existing file would keep its owner and permissions.
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    descriptor = os.open(temporary, flags, 0o666 if mode is None else mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            if mode is not None and mode & ~os.fstat(descriptor).st_mode:
                os.fchmod(descriptor, mode)  # The umask has removed some permissions.
            yield file
            if is_durable:
                file.flush()
                os.fsync(descriptor)
        temporary.replace(path)
    except BaseException:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise
    if is_durable:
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
