"""File system interface for Raft storage, which lets tests inject a fault at any operation.

A file name is durable only after `sync_directory`, and its contents only after `sync`. A crash
before that may or may not lose them. All calls block, so the driver makes them off its event loop.
"""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path
from typing import Final, Protocol

from neuro.errors import NeuroCacheError, StartError

SYNC_CHUNK_BYTES: Final = 1 << 20
"""Background writers sync after this many bytes. The disk handles writes in order, so a larger
backlog would delay the WAL's next fsync.
"""
LOCK_NAME: Final = "lock"


class DiskFull(NeuroCacheError):
    """The disk has no space for `requested_bytes`. Nothing was written."""

    code = "disk_full"
    requested_bytes: int = 0


class DiskFile(Protocol):
    """Interface to an open file, with I/O at absolute offsets."""

    @property
    def size_bytes(self) -> int:
        """Current length of the file."""

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Read `size_bytes` at `offset`, or fewer at the end of the file."""

    def write(self, offset: int, data: bytes | bytearray | memoryview) -> None:
        """Write all of `data` at `offset`, extending the file if needed.

        Raises:
            OSError: The write failed, possibly after writing part of the data.
        """

    def allocate(self, size_bytes: int) -> None:
        """Extend the file to `size_bytes` by writing and syncing zeros.

        Raises:
            DiskFull: There is no space. The file may then only be truncated or removed.
        """

    def truncate(self, size_bytes: int) -> None:
        """Truncate the file to `size_bytes`."""

    def sync(self) -> None:
        """Flush the file's contents to stable storage.

        Raises:
            OSError: Writes since the last sync may be lost. The sync must not be retried.
        """

    def descriptor(self) -> int | None:
        """Return the file descriptor, so native code can write and sync preallocated space.

        Return None if `write` and `sync` do more than the system calls and must not be bypassed.
        """

    def close(self) -> None:
        """Close the file. Safe to call more than once."""


class Disk(Protocol):
    """Interface to a directory of files, without subdirectories."""

    def names(self) -> list[str]:
        """Return the sorted file names in the directory."""

    def open(self, name: str) -> DiskFile:
        """Open an existing file for reading and writing.

        Raises:
            FileNotFoundError: The file does not exist.
        """

    def create(self, name: str) -> DiskFile:
        """Create an empty file, truncating any existing file of that name."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file atomically, replacing any file named `new`."""

    def remove(self, name: str) -> None:
        """Delete a file if it exists."""

    def sync_directory(self) -> None:
        """Make file creations, renames and deletions durable."""

    def free_bytes(self) -> int:
        """Return the disk space available to this user."""

    def close(self) -> None:
        """Close the directory and release its lock."""


class RealFile:
    """`DiskFile` backed by an operating system file descriptor."""

    __slots__ = ("_fd",)

    def __init__(self, fd: int) -> None:
        self._fd = fd

    @property
    def size_bytes(self) -> int:
        return os.fstat(self._fd).st_size

    def read(self, offset: int, size_bytes: int) -> bytes:
        parts = []
        while size_bytes:
            part = os.pread(self._fd, size_bytes, offset)
            if not part:
                break
            parts.append(part)
            offset += len(part)
            size_bytes -= len(part)
        return b"".join(parts)

    def write(self, offset: int, data: bytes | bytearray | memoryview) -> None:
        rest = memoryview(data)
        while rest:
            written = os.pwrite(self._fd, rest, offset)
            offset += written
            rest = rest[written:]

    def allocate(self, size_bytes: int) -> None:
        start = self.size_bytes
        if start >= size_bytes:
            return
        try:
            os.posix_fallocate(self._fd, start, size_bytes - start)
            # Unwritten extents would cost a metadata commit in every later sync.
            for offset in range(start, size_bytes, SYNC_CHUNK_BYTES):
                self.write(offset, bytes(min(SYNC_CHUNK_BYTES, size_bytes - offset)))
                os.fdatasync(self._fd)
            os.fsync(self._fd)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise DiskFull("no space left on the disk", requested_bytes=size_bytes) from error
            raise

    def truncate(self, size_bytes: int) -> None:
        os.ftruncate(self._fd, size_bytes)

    def sync(self) -> None:
        os.fdatasync(self._fd)

    def descriptor(self) -> int | None:
        return self._fd

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1


class RealDisk:
    """`Disk` backed by a local directory, locked against other processes."""

    def __init__(self, directory: Path) -> None:
        """Open and lock the directory, creating it if it is missing.

        Raises:
            StartError: Another process holds the lock, or the directory cannot be created.
        """
        self._path = directory
        try:
            if not directory.is_dir():
                directory.mkdir(parents=True, mode=0o700)
                _sync_path(directory.parent)
            self._directory_fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
            self._lock_fd = os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT, 0o600)
        except OSError as error:
            raise StartError(
                f"cannot open the data directory `{directory}`: {error.strerror}",
                hint="choose another directory with `--data DIR`",
            ) from error
        try:
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            self.close()
            raise StartError(
                f"the data directory `{directory}` is in use by another process",
                hint="stop that process, or choose another directory",
            ) from error

    def names(self) -> list[str]:
        return sorted(path.name for path in self._path.iterdir() if path.name != LOCK_NAME)

    def open(self, name: str) -> DiskFile:
        return RealFile(os.open(self._path / name, os.O_RDWR | os.O_CLOEXEC))

    def create(self, name: str) -> DiskFile:
        flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        return RealFile(os.open(self._path / name, flags, 0o600))

    def rename(self, old: str, new: str) -> None:
        (self._path / old).replace(self._path / new)

    def remove(self, name: str) -> None:
        (self._path / name).unlink(missing_ok=True)

    def sync_directory(self) -> None:
        os.fsync(self._directory_fd)

    def free_bytes(self) -> int:
        stat = os.statvfs(self._directory_fd)
        return stat.f_bavail * stat.f_frsize

    def close(self) -> None:
        for fd in (self._directory_fd, self._lock_fd):
            if fd >= 0:
                os.close(fd)
        self._directory_fd = self._lock_fd = -1


def replace_file(disk: Disk, name: str, data: bytes) -> None:
    """Replace a small file atomically and durably, so a crash leaves the old or new version."""
    temporary = f"{name}.tmp"
    file = disk.create(temporary)
    try:
        file.write(0, data)
        file.sync()
    finally:
        file.close()
    disk.rename(temporary, name)
    disk.sync_directory()


def _sync_path(directory: Path) -> None:
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)
