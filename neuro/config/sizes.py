"""How large the cache is, and how much of it is in memory: what was asked for, and what fits.

Owns that arithmetic, and what the machine and its control groups allow. Never opens the cache.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

_MIB: Final = 1 << 20

OTHER_BYTES: Final = 256 * _MIB
"""What a node needs beside its cache, with the kernel's buffers of its sockets; a quarter of the
machine where that is more."""

MEMORY_BYTES_MIN: Final = 32 * _MIB
"""No machine is taken to be smaller than this."""

ARENA_FILE_NAME: Final = "arena"
SIZE_BYTES_MIN: Final = 8 * _MIB
SIZE_BYTES_MAX: Final = 256 * 1024 * _MIB
DEFAULT_BYTES_MIN: Final = 64 * _MIB
DEFAULT_BYTES_MAX: Final = 2048 * _MIB
"""Nobody has asked for it: a larger part of the disk is a decision."""

_LIMIT_FILES: Final = ("memory.max", "memory.high", "memory.limit_in_bytes")


def choose_size_bytes(data_dir: Path, memory_bytes: int | None) -> int:
    """Of a cache whose size was not given.

    Memory alone is the size too. Else a cache that is there keeps its size, since another would
    empty it, and a new one has an eighth of the machine's memory.
    """
    if memory_bytes is not None:
        return memory_bytes
    size = min(find_machine_bytes() // 8, DEFAULT_BYTES_MAX)
    with contextlib.suppress(OSError):  # whoever opens it says what is wrong
        arena = data_dir.absolute() / ARENA_FILE_NAME
        if arena.exists() and SIZE_BYTES_MIN <= arena.stat().st_size <= SIZE_BYTES_MAX:
            return arena.stat().st_size
        folder = next(folder for folder in arena.parents if folder.exists())
        size = min(size, shutil.disk_usage(folder).free // 4)
    return 1 << max(size, DEFAULT_BYTES_MIN).bit_length() - 1


def choose_memory_bytes(size_bytes: int, memory_bytes: int | None, machine_bytes: int) -> int:
    """How much of a cache is kept in memory: what was asked for, or all, as far as it fits."""
    spare = machine_bytes - max(OTHER_BYTES, machine_bytes // 4)
    return min(size_bytes, memory_bytes or size_bytes, max(MEMORY_BYTES_MIN, spare // _MIB * _MIB))


def find_machine_bytes(root: Path = Path("/")) -> int:
    """The memory that this process may use: the machine's, or a control group's where less."""
    return min((os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *_read_limits(root)))


def _read_limits(root: Path) -> Iterator[int]:
    """Of this process's control group and all above it, in both versions (cgroups(7))."""
    try:
        lines = (root / "proc/self/cgroup").read_text("utf-8").splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, name = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        own = Path(name.lstrip("/"))
        for group in (own, *own.parents):
            for file in _LIMIT_FILES:
                try:
                    yield int((root / "sys/fs/cgroup" / controllers / group / file).read_bytes())
                except (OSError, ValueError):  # not there, or `max`
                    continue
