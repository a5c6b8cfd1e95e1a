"""A pytest plugin that watches the processes that tests start.

If a node crashes, the test fails even if its assertions hold. Every failure report includes the
standard error of the nodes. A test of `make test` also fails if it runs a program that a new host
may lack.

The plugin wraps `subprocess.Popen`, so that it covers every fixture and `neuro.testbed` as well.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any, TextIO

import pytest

from tests.support.failure_report import TAIL_LINE_COUNT, describe_process, read_tail
from tests.support.programs import BASE_PROGRAMS, is_extended

CRASH_SIGNALS = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)

_nodes: dict[subprocess.Popen[Any], TextIO | None] = {}
"""Each node's log file, or None if its standard error is inherited or is a pipe.

The files stay open, because a fixture may delete its directory before the report is made.
"""
_reported_crashes: set[str] = set()
_undeclared_programs: set[str] = set()
log_directories: set[Path] = set()
"""Directories other than `tmp_path` in which `up` or `test start` keeps the logs of its nodes."""


@pytest.fixture(scope="session", autouse=True)
def _watch_child_processes() -> Iterator[None]:
    start = subprocess.Popen.__init__

    def start_and_record(process: Any, args: Any, *rest: Any, **options: Any) -> None:
        start(process, args, *rest, **options)
        command = args if isinstance(args, list | tuple) else os.fsdecode(args).split()
        program = Path(os.fsdecode(command[0]))
        is_own = program.name == "neurocache" or program.is_relative_to(sys.prefix)
        if program.name not in BASE_PROGRAMS and not is_own:
            _undeclared_programs.add(program.name)
        if "serve" in command:
            name = getattr(options.get("stderr"), "name", None)
            _nodes[process] = Path(name).open(errors="replace") if isinstance(name, str) else None  # noqa: SIM115

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", start_and_record)
        yield


@pytest.fixture
def crashes_expected() -> None:
    """Allow the test to crash the workers of its nodes."""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail the test after a crash or an undeclared program, and add the logs to a failure."""
    report = yield
    if report.when == "teardown" and report.passed and (faults := list(_find_faults(item))):
        report.outcome, report.longrepr = "failed", "\n".join(faults)
    if report.failed and (logs := "\n".join(_describe_nodes(item))):
        report.sections.append(("Captured stderr of nodes", logs))
    if report.when == "teardown":
        _undeclared_programs.clear()
        for process in [process for process in _nodes if process.poll() is not None]:
            if log := _nodes.pop(process):
                log.close()
    return report


def _find_faults(item: pytest.Item) -> Iterator[str]:
    for process in _nodes:
        if (number := -(process.poll() or 0)) in CRASH_SIGNALS:
            yield f"the node with PID {process.pid} crashed with {signal.Signals(number).name}"
    # The supervisor replaces a crashed worker, so only the log shows the crash.
    texts = [log.read() for log in _nodes.values() if log]
    texts += [file.read_text(errors="replace") for file in _list_other_logs(item)]
    for line in (line for text in texts for line in text.splitlines() if "worker crashed" in line):
        if line not in _reported_crashes and "crashes_expected" not in getattr(
            item, "fixturenames", ()
        ):
            yield line.replace('","', '",\n  "')
        _reported_crashes.add(line)
    if not any(map(is_extended, item.iter_markers())):
        for program in sorted(_undeclared_programs):
            yield f'the test runs a system program: add @pytest.mark.needs("{program}")'


def _describe_nodes(item: pytest.Item) -> Iterator[str]:
    for process, log in _nodes.items():
        yield f"the node with PID {process.pid} {describe_process(process)}"
        if log:
            log.seek(0)
            yield from log.read().splitlines()[-TAIL_LINE_COUNT:]
    for file in _list_other_logs(item):
        yield str(file)
        yield from read_tail(file)


def _list_other_logs(item: pytest.Item) -> Iterator[Path]:
    """Yield the logs of nodes that another process has started."""
    tmp_path = getattr(item, "funcargs", {}).get("tmp_path")
    for directory in filter(None, (tmp_path, *log_directories)):
        yield from sorted(directory.rglob("node*.log"))
