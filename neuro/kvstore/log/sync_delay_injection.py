"""Fault injection: a `Disk` wrapper that delays each sync by a time read from a file.

It is used only if an environment variable names that file, as `neurocache test start --faults`
does, and it logs a warning. Slowing down a real disk would require root and a dedicated device.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from neuro.cluster.log.filesystem_interface import RealDisk

if TYPE_CHECKING:
    from neuro.cluster.log.filesystem_interface import Disk, DiskFile

VARIABLE: Final = "NEUROCACHE_DISK_DELAY_FILE"
DELAY_US_MAX: Final = 10_000_000
"""Maximum delay. It exceeds any election timeout, so more would only look like a dead disk."""
_log = logging.getLogger("neuro.cluster")


def open_disk(directory: Path) -> Disk:
    """Open a data directory, with delayed syncs if `NEUROCACHE_DISK_DELAY_FILE` is set.

    Raises:
        StartError, OSError: The directory cannot be opened or locked.
    """
    disk = RealDisk(directory)
    name = os.environ.get(VARIABLE)
    if not name:
        return disk
    _log.warning("wal fsync slowed down for testing", extra={"control": name})
    return SlowDisk(disk, Path(name))


class SlowFile:
    """`DiskFile` wrapper that delays each sync."""

    def __init__(self, file: DiskFile, disk: SlowDisk) -> None:
        self._file = file
        self._disk = disk

    @property
    def size_bytes(self) -> int:
        return self._file.size_bytes

    def read(self, offset: int, size_bytes: int) -> bytes:
        return self._file.read(offset, size_bytes)

    def write(self, offset: int, data: bytes | bytearray | memoryview) -> None:
        self._file.write(offset, data)

    def allocate(self, size_bytes: int) -> None:
        self._file.allocate(size_bytes)

    def truncate(self, size_bytes: int) -> None:
        self._file.truncate(size_bytes)

    def sync(self) -> None:
        self._disk.wait()
        self._file.sync()

    def descriptor(self) -> int | None:
        return None

    def close(self) -> None:
        self._file.close()


class SlowDisk:
    """`Disk` wrapper that delays each sync by the microseconds given in the `control` file."""

    def __init__(self, disk: Disk, control: Path) -> None:
        self._disk = disk
        self._control = control

    def wait(self) -> None:
        """Sleep for the delay in the control file, or not at all if it is missing or invalid."""
        delay_us = 0
        with contextlib.suppress(OSError, ValueError):
            delay_us = int(self._control.read_text(encoding="ascii"))
        if delay_us > 0:
            time.sleep(min(delay_us, DELAY_US_MAX) / 1e6)

    def names(self) -> list[str]:
        return self._disk.names()

    def open(self, name: str) -> DiskFile:
        return SlowFile(self._disk.open(name), self)

    def create(self, name: str) -> DiskFile:
        return SlowFile(self._disk.create(name), self)

    def rename(self, old: str, new: str) -> None:
        self._disk.rename(old, new)

    def remove(self, name: str) -> None:
        self._disk.remove(name)

    def sync_directory(self) -> None:
        self.wait()
        self._disk.sync_directory()

    def free_bytes(self) -> int:
        return self._disk.free_bytes()

    def close(self) -> None:
        self._disk.close()
