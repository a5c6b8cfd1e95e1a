"""Process-related system calls that Python lacks, and the lookup of a node's worker process.

A Python that was built for an old glibc, such as conda-forge's, lacks the newer functions of `os`
even if the host has them. `banned-api` in pyproject.toml lists them.
"""

from __future__ import annotations

import contextlib
import ctypes
import enum
import os
import struct
from pathlib import Path
from typing import Final

WORKER_NAME: Final = b"nc-worker"
TEMPLATE_NAME: Final = b"nc-template"
_CAPABILITY_HEADER: Final = struct.pack("Ii", 0x20080522, 0)  # Version 3, this thread.
_MFD_CLOEXEC: Final = 1
_SYS_PIDFD_OPEN: Final = 434
"""The same on x86-64 and AArch64. glibc has no wrapper before 2.36."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
FREE_HEAP_BYTES_MAX: Final = 1 << 20
"""The free memory that stays at the end of each thread's heap."""
HEAP_BLOCK_BYTES_MAX: Final = 4 << 20
"""A larger allocation gets its own mapping. This exceeds the buffers that requests allocate."""
_libc = ctypes.CDLL(None, use_errno=True)


class Prctl(enum.IntEnum):
    """Options of prctl(2)."""

    SET_PDEATHSIG = 1
    SET_DUMPABLE = 4
    SET_KEEPCAPS = 8
    SET_NAME = 15
    SET_SECCOMP = 22
    SET_CHILD_SUBREAPER = 36
    SET_NO_NEW_PRIVS = 38


def call_libc(function: str, *args: int | bytes | None) -> int:
    """Call a function that returns -1 and sets `errno` on failure, and raise that as `OSError`."""
    converted = (ctypes.c_long(a) if isinstance(a, int) else a for a in args)
    result: int = getattr(_libc, function)(*converted)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"{function} failed: {os.strerror(code)}")
    return result


def memfd_create(name: str, flags: int = 0) -> int:
    """Create a file in memory, and return its non-inheritable descriptor or raise `OSError`."""
    return call_libc("memfd_create", name.encode(), flags | _MFD_CLOEXEC)


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process exits, or raise `OSError`."""
    return call_libc("syscall", _SYS_PIDFD_OPEN, pid, 0)


def prctl(option: Prctl, value: int | bytes, pointer: bytes | None = None) -> None:
    """Set an attribute of the calling thread or process, or raise `OSError`."""
    call_libc("prctl", option, value, pointer, None, None)


def set_capabilities(mask: int) -> None:
    """Set the effective and permitted capabilities of the calling thread, or raise `OSError`."""
    call_libc("capset", _CAPABILITY_HEADER, struct.pack("6I", mask, mask, 0, 0, 0, 0))


def limit_free_heap() -> None:
    """Make each thread return the free end of its heap to the system.

    By default, glibc raises the amount that it keeps there whenever a large block is freed, up to
    64 MiB per thread. `trim_heap` releases that part only for the main thread. The thread that
    writes a Raft snapshot would therefore keep all of its buffers until the process exits.

    Source: `M_TRIM_THRESHOLD` in mallopt(3).
    """
    _libc.mallopt(_M_TRIM_THRESHOLD, FREE_HEAP_BYTES_MAX)
    _libc.mallopt(_M_MMAP_THRESHOLD, HEAP_BLOCK_BYTES_MAX)


def trim_heap() -> None:
    """Return the heap's free pages to the system. It may take milliseconds."""
    _libc.malloc_trim(0)


def list_children(pid: int) -> list[int]:
    """Return the children of a process's main thread, oldest first; none if it has exited."""
    try:
        return list(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_bytes().split()))
    except FileNotFoundError, ProcessLookupError:
        return []


def find_worker_pid(supervisor_pid: int) -> int:
    """Return the newest worker of a `neurocache serve` process, or raise `ProcessLookupError`."""
    for child in reversed(list_children(supervisor_pid)):
        with contextlib.suppress(OSError):
            if Path(f"/proc/{child}/comm").read_bytes().strip() == WORKER_NAME:
                return child
    raise ProcessLookupError(f"process {supervisor_pid} has no worker")


def signal_with_children(pid: int, number: int) -> None:
    """Send a signal that a supervisor cannot forward, such as SIGSTOP, to it and its children."""
    for each in (pid, *list_children(pid)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(each, number)
