"""System calls that not every build of Python provides."""

from __future__ import annotations

import os
import select
import subprocess
import sys

import pytest

from neuro.util.linux_process import FREE_HEAP_BYTES_MAX, memfd_create, pidfd_open

# Prints the bytes that stay in memory after a thread has allocated and freed 12 MiB.
THREAD_PROGRAM = """
import re, sys, threading
from neuro.util.linux_process import limit_free_heap, trim_heap

def read_anonymous_bytes():
    return int(re.findall(r"RssAnon:\\s+(\\d+)", open("/proc/self/status").read())[0]) << 10

if sys.argv[1] == "True":
    limit_free_heap()
len(b"x" * int("16_000_000"))
before = read_anonymous_bytes()
thread = threading.Thread(target=lambda: [b"x" * (n + (256 << 10)) for n in range(48)])
thread.start()
thread.join()
trim_heap()
print(read_anonymous_bytes() - before)
"""


def test_memory_file_is_writable_and_not_inherited() -> None:
    with os.fdopen(memfd_create("test"), "wb", buffering=0) as file:
        assert file.write(b"data") == 4
        assert not os.get_inheritable(file.fileno())


def test_process_descriptor_becomes_readable_at_exit() -> None:
    with (
        subprocess.Popen([sys.executable, "-c", "open(0).read()"], stdin=subprocess.PIPE) as child,
        os.fdopen(pidfd_open(child.pid)) as file,
    ):
        (exited := select.poll()).register(file, select.POLLIN)
        assert not exited.poll(0)
        child.communicate()
        assert exited.poll(0)
    with pytest.raises(ProcessLookupError):
        pidfd_open(child.pid)


@pytest.mark.parametrize("is_limited", [False, True])
def test_thread_returns_its_free_heap_only_with_the_limit(is_limited: bool) -> None:
    kept_bytes = int(
        subprocess.check_output([sys.executable, "-c", THREAD_PROGRAM, f"{is_limited}"])
    )
    assert (kept_bytes < 2 * FREE_HEAP_BYTES_MAX) == is_limited
