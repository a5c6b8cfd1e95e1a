"""Tests of finding and stopping the processes of a local cluster."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from neuro.testbed.detached_processes import find_orphans


def test_orphan_that_does_not_lead_its_process_group_is_killed(tmp_path: Path) -> None:
    command = [sys.executable, "-uc", "print(); input()", "serve"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, stdin=pipe, stdout=pipe) as process:
        assert process.stdout is not None
        process.stdout.readline()
        (orphan,) = find_orphans(tmp_path, "serve")
        orphan.kill()
        assert not orphan.is_running()
