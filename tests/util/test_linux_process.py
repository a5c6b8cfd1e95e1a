"""System calls that not every build of Python provides."""

from __future__ import annotations

import os
import select
import subprocess
import sys

import pytest

from neuro.util.linux_process import memfd_create, pidfd_open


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
