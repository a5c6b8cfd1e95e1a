"""The image worker's sandbox leaves it nothing but threads, memory and its standard descriptors."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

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


@pytest.mark.parametrize("call", ["enter_sandbox()", "enter_file_sandbox(os.open('.', os.O_PATH))"])
@pytest.mark.root
def test_sandbox_has_no_capabilities(call: str) -> None:
    code = f"import os; from neuro.util.sandbox import *; {call}; os.write(1, b'.'); os.read(0, 1)"
    command, pipe = [sys.executable, "-c", code], subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe) as worker:
        assert worker.stdout is not None and worker.stdout.read(1) == b"."
        status = Path(f"/proc/{worker.pid}/status").read_text()
    assert re.findall(r"Cap(?:Inh|Prm|Eff|Amb):\s+(\w+)", status) == ["0" * 16] * 4


def test_worker_takes_no_job_without_the_sandbox() -> None:
    code = "from neuro.features.images import worker; from neuro.util import sandbox; sandbox._SECCOMP_MODE_FILTER = 0; exit(worker.main())"
    ended = subprocess.run(
        [sys.executable, "-c", code], input=b"", capture_output=True, check=False
    )
    assert ended.returncode == 1
    assert b"prctl failed" in ended.stdout
