"""Confines the image worker, so that a bug in a decoder cannot reach files, network or processes.

The sandbox is a seccomp allow list with resource limits. It needs no privileges and no namespaces,
so it also works in a container and in a hardened systemd unit. Source: seccomp(2).
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import resource
import signal
import struct
from pathlib import Path
from typing import Final

from neuro.util.linux_process import Prctl, prctl

MEMORY_BYTES_MAX: Final = 768 << 20
_NICENESS: Final = 10

_ARCHITECTURES: Final = {"x86_64": (0, 0xC000003E), "aarch64": (1, 0xC00000B7)}
"""The column in the tables of system call numbers, and the value of `AUDIT_ARCH_*`."""
_ALLOWED: Final = {
    "brk": (12, 214),
    "clock_gettime": (228, 113),
    "clock_nanosleep": (230, 115),
    "close": (3, 57),
    "exit": (60, 93),
    "exit_group": (231, 94),
    "futex": (202, 98),
    "getpid": (39, 172),
    "getrandom": (318, 278),
    "gettid": (186, 178),
    "gettimeofday": (96, 169),
    "madvise": (28, 233),
    "mmap": (9, 222),
    "mprotect": (10, 226),
    "mremap": (25, 216),
    "munmap": (11, 215),
    "read": (0, 63),
    "restart_syscall": (219, 128),
    "rseq": (334, 293),
    "rt_sigaction": (13, 134),
    "rt_sigprocmask": (14, 135),
    "rt_sigreturn": (15, 139),
    "sched_getaffinity": (204, 123),
    "sched_yield": (24, 124),
    "set_robust_list": (273, 99),
    "write": (1, 64),
}
_CLONE: Final = (56, 220)
_CLONE3, _CLONE_THREAD = 435, 0x10000

_LOAD, _IF_EQUAL, _IF_SET, _RETURN = 0x20, 0x15, 0x45, 0x06  # Classic BPF operations.
_NUMBER, _ARCHITECTURE, _FIRST_ARGUMENT = 0, 4, 16  # Offsets in `struct seccomp_data`.
_ALLOW, _FAIL, _KILL = 0x7FFF0000, 0x50000, 0x80000000
_SECCOMP_MODE_FILTER = 2


def enter_sandbox() -> None:
    """Restrict this process for good to computing, and to its three standard descriptors.

    Raises:
        OSError: The sandbox is not available on this host.
    """
    instructions = _build_filter(os.uname().machine)
    # seccomp(2) could cover existing threads, but systemd's `@system-service` allows only prctl(2).
    if len(list(Path("/proc/self/task").iterdir())) != 1:
        raise OSError("a thread was started outside the sandbox")
    with contextlib.suppress(OSError):  # Without memory, the kernel should kill this, not the node.
        Path("/proc/self/oom_score_adj").write_text("1000")
    os.closerange(3, 1 + max(int(path.name) for path in Path("/proc/self/fd").iterdir()))
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    os.nice(_NICENESS)
    code = ctypes.create_string_buffer(b"".join(instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl(Prctl.SET_PDEATHSIG, signal.SIGKILL)
    prctl(Prctl.SET_NO_NEW_PRIVS, 1)
    prctl(Prctl.SET_SECCOMP, _SECCOMP_MODE_FILTER, program)


def _build_filter(machine: str) -> list[bytes]:
    if machine not in _ARCHITECTURES:
        raise OSError(f"no seccomp filter for the {machine} architecture")
    column, architecture = _ARCHITECTURES[machine]
    # Each step: operation, steps to skip if true, steps to skip if false, operand.
    steps = [(_LOAD, 0, 0, _ARCHITECTURE), (_IF_EQUAL, 1, 0, architecture), (_RETURN, 0, 0, _KILL)]
    steps += [(_LOAD, 0, 0, _NUMBER)]
    for numbers in _ALLOWED.values():
        steps += [(_IF_EQUAL, 0, 1, numbers[column]), (_RETURN, 0, 0, _ALLOW)]
    # Allow threads, but not processes. A filter cannot read the flags of clone3, and ENOSYS makes
    # glibc use clone instead.
    steps += [(_IF_EQUAL, 0, 1, _CLONE3), (_RETURN, 0, 0, _FAIL | errno.ENOSYS)]
    steps += [(_IF_EQUAL, 0, 3, _CLONE[column]), (_LOAD, 0, 0, _FIRST_ARGUMENT)]
    steps += [(_IF_SET, 0, 1, _CLONE_THREAD), (_RETURN, 0, 0, _ALLOW)]
    steps += [(_RETURN, 0, 0, _FAIL | errno.EPERM)]
    return [struct.pack("HBBI", *step) for step in steps]
