"""A pytest plugin that reports the CPU time of each test file, with that of its child processes.

The suite's duration is bound by CPU time, so the report shows where a change would shorten it.
Detached processes, such as the nodes of `neurocache test start`, are not counted.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import contextlib
import os
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path

import pytest

PRINTED_FILE_COUNT = 10
"""The JUnit report has the figures of all files, and `--verbose` prints them."""
_PROPERTY = "file_cpu_s"
_STAT_TIMES = slice(11, 15)
"""User and system time of a process and of its exited children, after the name in /proc/PID/stat."""


class _Meter:
    """The CPU time of this process and its descendants."""

    def __init__(self) -> None:
        self.orphans_s = 0.0
        self._counted_s = 0.0

    def take_s(self) -> float:
        """Return the CPU time since the previous call."""
        before_s, self._counted_s = self._counted_s, read_tree_s(os.getpid()) + self.orphans_s
        return max(0.0, self._counted_s - before_s)


_meter = _Meter()
_seconds_by_file: defaultdict[str, float] = defaultdict(float)


def read_tree_s(pid: int) -> float:
    """Return the CPU time of a process and of all its running and reaped descendants."""
    with contextlib.suppress(OSError):
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        return sum(map(int, fields[_STAT_TIMES])) / os.sysconf("SC_CLK_TCK") + _read_children_s(pid)
    return 0.0


def _read_children_s(pid: int) -> float:
    total_s = 0.0
    for listing in Path(f"/proc/{pid}/task").glob("*/children"):
        with contextlib.suppress(OSError):
            total_s += sum(read_tree_s(int(child)) for child in listing.read_bytes().split())
    return total_s


def count_orphans(pid: int) -> None:
    """Count the children of a process that is about to be killed, because they become orphans."""
    with contextlib.suppress(OSError):
        _meter.orphans_s += _read_children_s(pid)


def pytest_collection_finish() -> None:
    _meter.take_s()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(
    item: pytest.Item, nextitem: pytest.Item | None
) -> Generator[None, None, None]:
    """Attach a file's CPU time to its last test, whose report xdist sends to the main process."""
    try:
        return (yield)
    finally:
        if nextitem is None or nextitem.path != item.path:
            item.user_properties.append((_PROPERTY, round(_meter.take_s(), 2)))


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    for name, seconds in report.user_properties:
        if name == _PROPERTY and isinstance(seconds, float):
            _seconds_by_file[report.nodeid.partition("::")[0]] += seconds


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if len(_seconds_by_file) > 1:
        count = None if terminalreporter.verbosity > 0 else PRINTED_FILE_COUNT
        terminalreporter.section(f"CPU time: {sum(_seconds_by_file.values()):.0f} s")
        for file, seconds in sorted(_seconds_by_file.items(), key=lambda row: -row[1])[:count]:
            terminalreporter.line(f"{seconds:6.1f} s  {file}")
