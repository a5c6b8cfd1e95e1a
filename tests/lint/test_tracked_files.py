"""Content that tracked files must not contain, and port allocation for tests."""

from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from neuro.testbed import port_reservation as ports
from neuro.testbed.port_reservation import PORT_MIN, choose_port_range, reserve_port, reserve_ports
from tests.support.repository import ROOT, name_of, tracked_files

MACHINE = re.compile(
    rb"(?<![\w.])/(?:work|root|home/\w+)/|/opt/pypi|\.pyenv/|pypi\.org/simple"
    rb"|files\.pythonhosted|registry\.npmjs|index-url"
)
THIS_FILE = "tests/lint/test_tracked_files.py"
BINARY_SUFFIXES = {".so", ".o", ".a", ".pyc", ".whl"}
CHILD = (
    "from neuro.testbed.port_reservation import reserve_ports; print(*reserve_ports(200)); input()"
)


@pytest.mark.slow
def test_no_file_names_a_machine_or_a_registry() -> None:
    found = {
        f"{name_of(file)}: {match[0].decode(errors='replace')}"
        for file in tracked_files()
        if name_of(file) != THIS_FILE
        for match in MACHINE.finditer(file.read_bytes())
    }
    assert not found


def test_no_build_output_is_tracked() -> None:
    found = [
        name_of(file)
        for file in tracked_files()
        if file.suffix in BINARY_SUFFIXES or file.is_relative_to(ROOT / "build" / "out")
    ]
    assert not found


def test_build_directory_is_no_package() -> None:
    assert not (ROOT / "build" / "__init__.py").exists(), "it would hide PyPA's `build`"


def test_scripts_start_with_an_interpreter_and_may_run() -> None:
    scripts = [*ROOT.glob("packaging/*.sh"), ROOT / ".ci" / "run"]
    for script in scripts:
        assert script.read_bytes().startswith(b"#!/usr/bin/env bash\n"), name_of(script)
        assert script.stat().st_mode & 0o111, name_of(script)


# -- Test server ports lie outside the ephemeral range and are never assigned twice.


def test_ports_lie_outside_the_range_that_the_kernel_gives_away() -> None:
    assert choose_port_range(32_768, 60_999) == range(PORT_MIN, 32_768)
    assert choose_port_range(1_024, 60_999) == range(61_000, 65_536)
    assert choose_port_range(9_000, 9_999) == range(PORT_MIN, 65_536)
    assert choose_port_range(1_024, 65_535) == range(PORT_MIN, 65_536)
    first, last = Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()
    assert reserve_port() in choose_port_range(int(first), int(last))


def test_processes_that_choose_at_the_same_time_choose_different_ports() -> None:
    pipe = subprocess.PIPE
    children = [
        subprocess.Popen([sys.executable, "-c", CHILD], cwd=ROOT, stdin=pipe, stdout=pipe)
        for _ in range(2)
    ]
    try:
        chosen = reserve_ports(200)
        for child in children:
            assert child.stdout is not None
            chosen += map(int, child.stdout.readline().split())
        assert len(set(chosen)) == len(chosen) == 600
    finally:
        for child in children:
            child.communicate(b"\n")


def test_a_port_in_use_is_never_chosen() -> None:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        port = reserve_port()
        os.close(ports._held.pop(port))
        with socket.socket(type=kind) as holder:
            holder.bind(("127.0.0.1", port))
            if kind is socket.SOCK_STREAM:
                holder.listen()
            assert not ports._try_reserve(port)
        assert ports._try_reserve(port)
