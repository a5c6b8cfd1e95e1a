"""Starts and confines the processes that handle untrusted input: workers and file servers.

The sandbox is a seccomp allow list with resource limits and without capabilities, plus Landlock for
a process that reads files. It needs no privileges and no namespaces, so it also works in a
container and in a hardened systemd unit. Source: seccomp(2), landlock(7).
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import resource
import signal
import socket
import struct
import subprocess
import sys
import termios
from pathlib import Path
from typing import Final

from neuro.util.linux_process import Prctl, call_libc, prctl, set_capabilities

MEMORY_BYTES_MAX: Final = 768 << 20
_INHERITED_VARIABLES: Final = ("LD_LIBRARY_PATH", "PYTHONPATH")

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
    "setitimer": (38, 103),
    "write": (1, 64),
}
_ALLOWED_FOR_FILES: Final = {
    "accept4": (288, 242),
    "epoll_ctl": (233, 21),
    "epoll_pwait": (281, 22),
    "epoll_wait": (232, None),
    "fstat": (5, 80),
    "getpeername": (52, 205),
    "getsockname": (51, 204),
    "getsockopt": (55, 209),
    "lseek": (8, 62),
    "newfstatat": (262, 79),
    "readlink": (89, None),
    "readlinkat": (267, 78),
    "recvfrom": (45, 207),
    "sendmsg": (46, 211),
    "sendto": (44, 206),
    "stat": (4, None),
}
_OPENAT, _IOCTL, _FCNTL = (257, 56), (16, 29), (72, 25)
_WRITE_FLAGS: Final = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
_CLONE: Final = (56, 220)
_CLONE3, _CLONE_THREAD = 435, 0x10000

_LOAD, _IF_EQUAL, _IF_SET, _RETURN = 0x20, 0x15, 0x45, 0x06  # Classic BPF operations.
_NUMBER, _ARCHITECTURE, _FIRST_ARGUMENT = 0, 4, 16  # Offsets in `struct seccomp_data`.
_SECOND_ARGUMENT, _THIRD_ARGUMENT = 24, 32
_ALLOW, _FAIL, _KILL = 0x7FFF0000, 0x50000, 0x80000000
_SECCOMP_MODE_FILTER = 2

_LANDLOCK_CREATE_RULESET, _LANDLOCK_ADD_RULE, _LANDLOCK_RESTRICT_SELF = 444, 445, 446
_LANDLOCK_PATH_BENEATH, _LANDLOCK_READ_FILE = 1, 1 << 2
_LANDLOCK_RIGHTS: Final = (1 << 13) - 1
"""All rights of Landlock's first version. The seccomp filter denies what later versions added."""


def spawn_worker(
    command: str, module: str, stdin: socket.socket, stdout: socket.socket
) -> subprocess.Popen[bytes]:
    """Start a module without the node's descriptors and environment, or raise `OSError`.

    Args:
        command: The argument that selects the module in packaging/launcher.py.
    """
    entry = [command] if getattr(sys, "frozen", False) else ["-P", "-m", module]
    # Popen uses vfork. uvloop's subprocesses would fork, which stalls the engine's threads.
    return subprocess.Popen(  # noqa: S603
        [sys.executable, *entry],
        stdin=stdin.fileno(),
        stdout=stdout.fileno(),
        stderr=subprocess.DEVNULL,
        env={name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ},
    )


def enter_sandbox(memory_bytes_max: int = MEMORY_BYTES_MAX) -> None:
    """Restrict this process for good to computing, and to its three standard descriptors.

    Raises:
        OSError: The sandbox is not available on this host.
    """
    os.closerange(3, 1 + max(int(path.name) for path in Path("/proc/self/fd").iterdir()))
    _limit_process(memory_bytes_max)
    _install_filter(_build_filter(os.uname().machine, serves_files=False))


def enter_file_sandbox(directory: int) -> None:
    """Restrict this process for good to its sockets, and to reading the files below a directory.

    The process can still read the metadata of other files, which Landlock does not restrict.

    Args:
        directory: An open descriptor.

    Raises:
        OSError: The sandbox is not available on this host.
    """
    _limit_process(MEMORY_BYTES_MAX)
    try:
        rights = struct.pack("Q", _LANDLOCK_RIGHTS)
        ruleset = call_libc("syscall", _LANDLOCK_CREATE_RULESET, rights, len(rights), 0)
        rule = struct.pack("=Qi", _LANDLOCK_READ_FILE, directory)
        call_libc("syscall", _LANDLOCK_ADD_RULE, ruleset, _LANDLOCK_PATH_BENEATH, rule, 0)
        call_libc("syscall", _LANDLOCK_RESTRICT_SELF, ruleset, 0)
    except OSError as error:
        raise OSError(
            f"cannot confine the file server with Landlock ({error.strerror}); use Linux 5.13 or "
            "later with Landlock enabled, and allow its system calls in a container"
        ) from error
    os.close(ruleset)
    _install_filter(_build_filter(os.uname().machine, serves_files=True))


def _limit_process(memory_bytes_max: int) -> None:
    # seccomp(2) could cover existing threads, but systemd's `@system-service` allows only prctl(2).
    if len(list(Path("/proc/self/task").iterdir())) != 1:
        raise OSError("a thread was started outside the sandbox")
    with contextlib.suppress(OSError):  # Without memory, the kernel should kill this, not the node.
        Path("/proc/self/oom_score_adj").write_text("1000")
    resource.setrlimit(resource.RLIMIT_DATA, (memory_bytes_max, memory_bytes_max))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    set_capabilities(0)
    prctl(Prctl.SET_PDEATHSIG, signal.SIGKILL)
    prctl(Prctl.SET_NO_NEW_PRIVS, 1)


def _install_filter(instructions: list[bytes]) -> None:
    code = ctypes.create_string_buffer(b"".join(instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    prctl(Prctl.SET_SECCOMP, _SECCOMP_MODE_FILTER, program)


def _build_filter(machine: str, *, serves_files: bool) -> list[bytes]:
    if machine not in _ARCHITECTURES:
        raise OSError(f"no seccomp filter for the {machine} architecture")
    column, architecture = _ARCHITECTURES[machine]
    # Each step: operation, steps to skip if true, steps to skip if false, operand.
    steps = [(_LOAD, 0, 0, _ARCHITECTURE), (_IF_EQUAL, 1, 0, architecture), (_RETURN, 0, 0, _KILL)]
    steps += [(_LOAD, 0, 0, _NUMBER)]
    for numbers in (*_ALLOWED.values(), *(_ALLOWED_FOR_FILES.values() if serves_files else ())):
        if (number := numbers[column]) is not None:
            steps += [(_IF_EQUAL, 0, 1, number), (_RETURN, 0, 0, _ALLOW)]
    if serves_files:
        for call, argument, test in (
            (_OPENAT, _THIRD_ARGUMENT, (_IF_SET, 1, 0, _WRITE_FLAGS)),
            (_IOCTL, _SECOND_ARGUMENT, (_IF_EQUAL, 0, 1, termios.FIONBIO)),
            (_FCNTL, _SECOND_ARGUMENT, (_IF_EQUAL, 0, 1, fcntl.F_GETFD)),
        ):
            steps += [(_IF_EQUAL, 0, 4, call[column]), (_LOAD, 0, 0, argument), test]
            steps += [(_RETURN, 0, 0, _ALLOW), (_RETURN, 0, 0, _FAIL | errno.EPERM)]
    # Allow threads, but not processes. A filter cannot read the flags of clone3, and ENOSYS makes
    # glibc use clone instead.
    steps += [(_IF_EQUAL, 0, 1, _CLONE3), (_RETURN, 0, 0, _FAIL | errno.ENOSYS)]
    steps += [(_IF_EQUAL, 0, 3, _CLONE[column]), (_LOAD, 0, 0, _FIRST_ARGUMENT)]
    steps += [(_IF_SET, 0, 1, _CLONE_THREAD), (_RETURN, 0, 0, _ALLOW)]
    steps += [(_RETURN, 0, 0, _FAIL | errno.EPERM)]
    return [struct.pack("HBBI", *step) for step in steps]
