"""The image worker's sandbox leaves it nothing but threads, memory and its standard descriptors."""

from __future__ import annotations

import subprocess
import sys

PROBE = """
import os, resource, socket, threading
from neuro.util.sandbox import MEMORY_BYTES_MAX, enter_sandbox
inherited, parent = os.open("/dev/zero", os.O_RDONLY), os.getppid()
enter_sandbox()
for name, act in dict(
    read=lambda: open("/etc/passwd"),
    write=lambda: open("/dev/null", "w"),
    inherited=lambda: os.read(inherited, 1),
    tcp=socket.socket,
    unix=lambda: socket.socket(socket.AF_UNIX),
    fork=os.fork,
    execute=lambda: os.execv("/bin/false", ["false"]),
    signal=lambda: os.kill(parent, 0),
    limit=lambda: resource.prlimit(0, resource.RLIMIT_DATA, (-1, -1)),
    memory=lambda: bytes(MEMORY_BYTES_MAX),
    thread=lambda: threading.Thread().start(),
).items():
    try:
        act()
        print(name)
    except (OSError, MemoryError):
        pass
"""


def test_sandbox_allows_only_threads() -> None:
    assert subprocess.check_output([sys.executable, "-c", PROBE], text=True).split() == ["thread"]


def test_worker_takes_no_job_without_the_sandbox() -> None:
    code = "from neuro.images import worker; from neuro.util import sandbox; sandbox._SECCOMP_MODE_FILTER = 0; exit(worker.main())"
    ended = subprocess.run(
        [sys.executable, "-c", code], input=b"", capture_output=True, check=False
    )
    assert ended.returncode == 1
    assert b"prctl failed" in ended.stdout
