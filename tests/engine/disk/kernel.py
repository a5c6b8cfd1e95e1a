"""Queries the kernel about page cache residency and page faults, independently of the slab.

It can also reclaim pages to simulate memory pressure.
"""

from __future__ import annotations

import ctypes
import mmap
import os
from pathlib import Path

_LIBC = ctypes.CDLL(None, use_errno=True)
_MAJOR_FAULTS_FIELD = 9  # Counted after the process name; see proc_pid_stat(5).


def cached_bytes(path: str) -> int:
    """Return how many bytes of the file are in the page cache."""
    with Path(path).open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        states = ctypes.create_string_buffer(len(mapped) // mmap.PAGESIZE)
        address = ctypes.addressof(ctypes.c_char.from_buffer(mapped))
        assert _LIBC.mincore(ctypes.c_void_p(address), ctypes.c_size_t(len(mapped)), states) == 0
    return sum(state & 1 for state in states.raw) * mmap.PAGESIZE


def reclaim(path: str) -> None:
    """Evict the file from the page cache, including pages that this process has mapped."""
    for line in Path("/proc/self/maps").read_text().splitlines():
        if line.endswith(path):
            start, end = (int(part, 16) for part in line.split()[0].split("-"))
            _LIBC.madvise(ctypes.c_void_p(start), ctypes.c_size_t(end - start), mmap.MADV_DONTNEED)
    with Path(path).open("r+b") as file:
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def count_major_faults(pid: int, name: str | None) -> int:
    """Return the major page faults of the threads named `name`, or of the main thread for None."""
    counts = []
    for task in Path(f"/proc/{pid}/task").iterdir():
        try:
            own, _, rest = (task / "stat").read_text().partition("(")[2].rpartition(")")
        except OSError:  # The thread has exited.
            continue
        if own == name or (name is None and task.name == str(pid)):
            counts.append(int(rest.split()[_MAJOR_FAULTS_FIELD]))
    assert counts, f"no thread is called {name}"
    return sum(counts)
