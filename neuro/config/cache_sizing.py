"""How large the cache is, and how much of it is in memory: what was asked for, and what fits.

Owns that arithmetic, what the machine and its control groups allow, and the words for it that the
start and `doctor` share. Never opens the cache.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from neuro.units import format_size_bytes, format_size_rounded

_MIB: Final = 1 << 20

OTHER_BYTES: Final = 256 * _MIB
"""What a node needs beside its cache, with the kernel's buffers of its sockets; a quarter of the
machine where that is more."""

MEMORY_BYTES_MIN: Final = 32 * _MIB
"""No machine is taken to be smaller than this."""

PROCESS_BYTES: Final = 128 * _MIB
"""Memory that a node needs without cache and clients: the interpreter, code and tables."""

BUFFER_BYTES_MIN: Final = 16 * _MIB
"""The smallest default for the buffer budget."""

ARENA_FILE_NAME: Final = "arena"
SIZE_BYTES_MIN: Final = 8 * _MIB
SIZE_BYTES_MAX: Final = 256 * 1024 * _MIB
DEFAULT_BYTES_MIN: Final = 64 * _MIB
DEFAULT_BYTES_MAX: Final = 2048 * _MIB
"""Nobody has asked for it: a larger part of the disk is a decision."""

FREE_BYTES_MIN: Final = 256 * _MIB
"""On the disk, beside the cache: four times that at which the store takes no more writes."""

_LIMIT_FILES: Final = ("memory.max", "memory.high", "memory.limit_in_bytes")


class Trouble(NamedTuple):
    """A warning about memory or disk: a stable word, what is so, and what mends it."""

    word: str
    text: str
    fix: str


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


def choose_buffer_bytes(size_bytes: int, memory_bytes: int | None, machine_bytes: int) -> int:
    """Compute the default buffer budget from the arguments of `choose_memory_bytes`.

    The budget is half of the memory that the cache and the process leave. The other half covers
    allocator overhead, temporary copies and growth between two measurements.
    """
    cache_bytes = choose_memory_bytes(size_bytes, memory_bytes, machine_bytes)
    return max(BUFFER_BYTES_MIN, (machine_bytes - cache_bytes - PROCESS_BYTES) // 2)


def describe_sizes(size_bytes: int, memory_bytes: int) -> str:
    """What is disk and what is memory, for people."""
    part = "all" if memory_bytes >= size_bytes else f"up to {format_size_rounded(memory_bytes)}"
    return f"{format_size_rounded(size_bytes)} on disk, {part} of it also in memory"


def judge_sizes(
    data_dir: Path, size_bytes: int, asked_bytes: int | None, memory_bytes: int
) -> Iterator[Trouble]:
    """What is wrong with a cache that has got `memory_bytes`, where `--memory` has asked."""
    size, memory = format_size_bytes(size_bytes), format_size_bytes(memory_bytes)
    if size_bytes - memory_bytes < _MIB:  # the slab counts in whole pages
        return
    if lies_in_memory(data_dir):
        yield Trouble(
            "disk_is_memory",
            "the data directory is on tmpfs, so the cache uses its full "
            f"{format_size_rounded(size_bytes)} of memory instead of "
            f"{format_size_rounded(memory_bytes)}",
            f"move `--data` to a disk, or set `--cache-size {memory}`",
        )
    elif asked_bytes is not None and asked_bytes - memory_bytes >= _MIB:
        yield Trouble(
            "memory_lowered",
            f"`--memory` is {format_size_rounded(asked_bytes)}, but the host or cgroup can "
            f"provide only {format_size_rounded(memory_bytes)}; the rest is read from disk",
            f"set `--cache-size {size}` and remove `--memory`, or give the node more memory",
        )


def judge_room(free_bytes: int) -> Iterator[Trouble]:
    """Whether what the cache leaves of its disk is enough."""
    if free_bytes < FREE_BYTES_MIN:
        yield Trouble(
            "disk_full",
            f"low disk space: only {format_size_rounded(free_bytes)} is left for the KV store and "
            "logs",
            "free up disk space, or reduce `--cache-size` (this empties the cache)",
        )


def lies_in_memory(path: Path) -> bool:
    """Whether a folder is, or would be, on a file system without a disk (proc_pid_mountinfo(5))."""
    path = path.absolute()
    with contextlib.suppress(OSError):
        device = next(one for one in (path, *path.parents) if one.exists()).stat().st_dev
        for line in Path("/proc/self/mountinfo").read_bytes().splitlines():
            if line.split()[2] == b"%d:%d" % (os.major(device), os.minor(device)):
                return line.partition(b" - ")[2].startswith((b"tmpfs ", b"ramfs ", b"devtmpfs "))
    return False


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
