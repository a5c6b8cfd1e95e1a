"""Default and effective sizes of the cache, its memory tier and the connection buffers.

The sizes follow from the configuration, the free disk space and the memory limit of the host or
cgroup. Node startup and `neurocache doctor` share the warnings that are defined here.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from neuro.util.units import format_size_bytes, format_size_rounded

_MIB: Final = 1 << 20

TRAFFIC_BYTES: Final = 96 * _MIB
"""Memory that the cache leaves for connections, queues and the admin API."""

MEMORY_BYTES_MIN: Final = 32 * _MIB
"""Lower bound for the memory available to the cache, however small the host is."""

PROCESS_BYTES: Final = 144 * _MIB
"""Memory of a node's processes with GPT-2, but without cache, tables and clients.

Source: `make bench NAME=footprint`.
"""

LEARNING_TABLE_FACTOR: Final = 2
"""The memory of all learning tables when they are full, relative to `choose_table_bytes`."""

FITTED_TABLE_BYTES_MIN: Final = 24 * _MIB
"""The least result of `fit_table_bytes`, so that a small cache can still predict."""

_SOCKET_BYTES_MIN: Final = 4 << 20
"""The default `tcp_wmem` lets one connection have this much in flight."""
BUFFER_BYTES_MIN: Final = 16 * _MIB
"""The smallest default for the buffer budget."""

ARENA_FILE_NAME: Final = "arena"
SIZE_BYTES_MIN: Final = 8 * _MIB
SIZE_BYTES_MAX: Final = 32 << 40
OBJECT_BYTES_MAX: Final = 64 << 30
"""The largest body of one object: NC_BODY_BYTES_MAX in zig/include/neurocache.h."""
DEFAULT_BYTES_MIN: Final = 64 * _MIB
DEFAULT_BYTES_MAX: Final = 2048 * _MIB
"""Upper bound for the size of a cache that is not configured."""
INSTALLED_BYTES_MAX: Final = 16 << 30
"""Upper bound for `choose_installed_sizes`. It holds a site of 100,000 pages with their images."""

FREE_BYTES_MIN: Final = 256 * _MIB
"""Free disk space below which a warning is raised: 4 times the level at which the KV store rejects
writes.
"""

SIZE_PER_TABLE_BYTE: Final = 4096
"""A cache that is full of large files has 1 byte of tables in memory per this many on disk."""

SIZE_PER_CHECKSUM_BYTE: Final = 2048
"""The checksum file has 8 bytes per granule of 16 KiB: zig/src/disk/granule_checksums.zig."""

_LIMIT_FILES: Final = ("memory.max", "memory.high", "memory.limit_in_bytes")


class CapacityWarning(NamedTuple):
    """A warning about memory or disk capacity: a stable code, a description and a suggested fix."""

    code: str
    text: str
    fix: str


def choose_size_bytes(data_dir: Path, memory_bytes: int | None) -> int:
    """Return the default cache size in bytes, for when `node.cache_size` is not set.

    If `memory_bytes` (`node.memory`) is set, it is also the cache size. Otherwise an existing cache
    keeps its size. A new cache gets 1/8 of the host's memory, but at most 1/4 of the free disk
    space, as a power of two from 64 MiB to 2 GiB.
    """
    if memory_bytes is not None:
        return memory_bytes
    limit_bytes = min(read_memory_limit_bytes() // 8, DEFAULT_BYTES_MAX)
    return read_existing_size_bytes(data_dir) or _fit_to_disk(data_dir, limit_bytes)


def choose_installed_sizes(data_dir: Path) -> tuple[int, int]:
    """Return the size of a new cache for a permanent node, and its part in memory, in bytes.

    The cache gets up to 1/4 of the free disk space. Its memory is bounded too, because the origin
    often runs on the same host. It is twice the default cache size: small objects can use only half
    of the memory of a larger cache, and as many of them must fit as with the default.
    """
    default_bytes = choose_size_bytes(data_dir, None)
    if is_memory_backed(data_dir):
        return default_bytes, default_bytes
    size_bytes = _fit_to_disk(data_dir, INSTALLED_BYTES_MAX)
    return size_bytes, choose_memory_bytes(size_bytes, 2 * default_bytes, read_memory_limit_bytes())


def _fit_to_disk(data_dir: Path, limit_bytes: int) -> int:
    """Return a power of two within `limit_bytes` and 1/4 of the free space, but at least 64 MiB."""
    with contextlib.suppress(OSError):  # Errors are reported when the cache is opened.
        limit_bytes = min(limit_bytes, read_free_bytes(data_dir) // 4)
    return 1 << max(limit_bytes, DEFAULT_BYTES_MIN).bit_length() - 1


def read_existing_size_bytes(data_dir: Path) -> int | None:
    """Return the size of the cache file, or None if there is no usable one."""
    try:
        size_bytes = (data_dir / ARENA_FILE_NAME).stat().st_size
    except OSError:
        return None
    return size_bytes if SIZE_BYTES_MIN <= size_bytes <= SIZE_BYTES_MAX else None


def read_free_bytes(path: Path) -> int:
    """Return the free space of the disk that holds `path`, or that will once it is created."""
    return shutil.disk_usage(_find_nearest_existing(path)).free


def _find_nearest_existing(path: Path) -> Path:
    return next(each for each in (path, *path.absolute().parents) if each.exists())


def estimate_slab_table_bytes(size_bytes: int) -> int:
    """Return the memory, rounded down to MiB, with which a full cache tracks its slab pages."""
    return size_bytes // SIZE_PER_TABLE_BYTE // _MIB * _MIB


def estimate_overhead_bytes(size_bytes: int, host_bytes: int) -> int:
    """Return the memory of a node with full tables, without its cache and its connections."""
    learning_bytes = LEARNING_TABLE_FACTOR * choose_table_bytes(host_bytes)
    return PROCESS_BYTES + learning_bytes + estimate_slab_table_bytes(size_bytes)


def choose_memory_bytes(size_bytes: int, memory_bytes: int | None, host_bytes: int) -> int:
    """Return how many bytes of the cache are kept in memory.

    Args:
        size_bytes: Total cache size.
        memory_bytes: Configured memory size, or None for as much of the cache as fits.
        host_bytes: Memory limit of the host or cgroup.
    """
    reserved = estimate_overhead_bytes(size_bytes, host_bytes) + TRAFFIC_BYTES
    available = host_bytes - max(reserved, host_bytes // 4)
    return min(
        size_bytes, memory_bytes or size_bytes, max(MEMORY_BYTES_MIN, available // _MIB * _MIB)
    )


def choose_buffer_bytes(size_bytes: int, memory_bytes: int | None, host_bytes: int) -> int:
    """Return the default limit, in bytes, on the total memory of connection buffers.

    The limit is half of the host's memory that the cache and the process leave free. The other half
    covers allocator overhead, temporary copies and growth between two measurements. The arguments
    are those of `choose_memory_bytes`.
    """
    cache_bytes = choose_memory_bytes(size_bytes, memory_bytes, host_bytes)
    free_bytes = host_bytes - cache_bytes - estimate_overhead_bytes(size_bytes, host_bytes)
    return max(BUFFER_BYTES_MIN, free_bytes // 2)


def choose_socket_bytes(root: Path = Path("/")) -> int:
    """Return the limit, in bytes, on what a node's TCP sockets hold in the kernel.

    All sockets of the host share `net.ipv4.tcp_mem` (tcp(7)). Its first value is the usage below
    which the kernel restricts none of them. The limit is 2/3 of that, which allows for growth
    between two measurements, and for other programs.
    """
    try:
        page_count = int((root / "proc/sys/net/ipv4/tcp_mem").read_text().split()[0])
    except FileNotFoundError:
        # A network namespace hides the setting. This is the kernel's default.
        page_count = os.sysconf("SC_PHYS_PAGES") * 3 // 64
    return max(_SOCKET_BYTES_MIN, page_count * os.sysconf("SC_PAGE_SIZE") * 2 // 3)


def choose_table_bytes(host_bytes: int) -> int:
    """Return the limit on the sessions and counts of prediction: 1/128 of the host's memory."""
    return min(1 << 30, max(32 << 20, host_bytes // 128))


def fit_table_bytes(table_bytes: int, response_count: int) -> int:
    """Lower that limit for a full cache, which gains little from counts for many more objects."""
    return min(table_bytes, max(FITTED_TABLE_BYTES_MIN, 1_024 * response_count))


def describe_sizes(size_bytes: int, memory_bytes: int) -> str:
    """Return a human-readable summary of the cache's size on disk and in memory."""
    part = "all" if memory_bytes >= size_bytes else f"up to {format_size_rounded(memory_bytes)}"
    return f"{format_size_rounded(size_bytes)} on disk, {part} of it also in memory"


def check_memory_size(
    data_dir: Path, size_bytes: int, requested_bytes: int | None, memory_bytes: int
) -> Iterator[CapacityWarning]:
    """Yield a warning if the cache uses more or less memory than configured.

    Args:
        size_bytes: Total cache size.
        requested_bytes: Value of `--memory`, or None if it is not set.
        memory_bytes: Effective memory size, from `choose_memory_bytes`.
    """
    size, memory = format_size_bytes(size_bytes), format_size_bytes(memory_bytes)
    if size_bytes - memory_bytes < _MIB:  # The slab rounds to whole slab pages.
        return
    if is_memory_backed(data_dir):
        yield CapacityWarning(
            "disk_is_memory",
            "the data directory is on tmpfs, so the cache uses its full "
            f"{format_size_rounded(size_bytes)} of memory instead of "
            f"{format_size_rounded(memory_bytes)}",
            f"move `--data` to a disk, or set `--cache-size {memory}`",
        )
    elif requested_bytes is not None and requested_bytes - memory_bytes >= _MIB:
        yield CapacityWarning(
            "memory_lowered",
            f"`--memory` is {format_size_rounded(requested_bytes)}, but the host or cgroup can "
            f"provide only {format_size_rounded(memory_bytes)}; the rest is read from disk",
            f"set `--cache-size {size}` and remove `--memory`, or give the node more memory",
        )


def check_free_space(free_bytes: int) -> Iterator[CapacityWarning]:
    """Yield a warning if too little disk space is left for the KV store and logs."""
    if free_bytes < FREE_BYTES_MIN:
        yield CapacityWarning(
            "disk_full",
            f"low disk space: only {format_size_rounded(free_bytes)} is left for the KV store and "
            "logs",
            "free up disk space, or reduce `--cache-size`",
        )


def is_memory_backed(path: Path) -> bool:
    """Whether `path` is on a memory-backed file system such as tmpfs.

    A path that does not exist yet is checked by its nearest existing parent.

    Source: proc_pid_mountinfo(5).
    """
    with contextlib.suppress(OSError):
        device = _find_nearest_existing(path).stat().st_dev
        for line in Path("/proc/self/mountinfo").read_bytes().splitlines():
            if line.split()[2] == b"%d:%d" % (os.major(device), os.minor(device)):
                return line.partition(b" - ")[2].startswith((b"tmpfs ", b"ramfs ", b"devtmpfs "))
    return False


def read_memory_limit_bytes(root: Path = Path("/")) -> int:
    """Return the memory limit in bytes: the host's physical memory, or a lower cgroup limit."""
    host_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    return min((host_bytes, *(limit_bytes for _, limit_bytes in _read_limits(root))))


def read_available_memory_bytes(root: Path = Path("/")) -> int:
    """Return the memory that a new process can use on the host and in this process's cgroups.

    Mapped files count as used, although the kernel could reclaim them: they include the cache.
    """
    host = _read_counters(root / "proc/meminfo")
    mapped_kib = max(0, host["Mapped:"] - host["Shmem:"])  # Shared memory is never available.
    available = [1_024 * (host["MemAvailable:"] - mapped_kib)]
    for cgroup, limit_bytes in _read_limits(root):
        stat = _read_counters(cgroup / "memory.stat")
        used_v1 = stat["total_rss"] + max(stat["total_mapped_file"], stat["total_shmem"])
        used_v2 = stat["anon"] + stat["sock"] + max(stat["file_mapped"], stat["shmem"])
        available.append(limit_bytes - max(used_v1, used_v2))
    return max(0, min(available))


def _read_counters(file: Path) -> Counter[str]:
    """Parse lines that start with a name and a number. An unreadable file has no counters."""
    try:
        rows = map(str.split, file.read_text("ascii").splitlines())
        return Counter({name: int(value) for name, value, *_ in rows})
    except OSError, ValueError:
        return Counter()


def _read_limits(root: Path) -> Iterator[tuple[Path, int]]:
    """Yield the directory and memory limit of this process's cgroup (v1 or v2) and ancestors."""
    try:
        lines = (root / "proc/self/cgroup").read_text("utf-8").splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, name = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        own = Path(name.lstrip("/"))
        for cgroup in (own, *own.parents):
            directory = root / "sys/fs/cgroup" / controllers / cgroup
            for file in _LIMIT_FILES:
                try:
                    yield directory, int((directory / file).read_bytes())
                except OSError, ValueError:  # The file is missing or contains `max`.
                    continue
