"""A pytest plugin that reports the CPU time of each test file, with that of its child processes.

The suite's duration is bound by CPU time, so the report shows where a change would shorten it. It
includes the collection and the main process. Detached processes, such as the nodes of
`neurocache test start`, are not counted. The report also lists the tests that have become too slow
for the quick suite. They do not fail, because their time depends on the host.

PYTEST_DONT_REWRITE
"""

from __future__ import annotations

import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.support.quick_suite import may_be_slow

PRINTED_FILE_COUNT = 10
"""The JUnit report has the times of all tests, and `--verbose` prints those of all files."""
SLOW_CPU_S = 2.0
SLOW_ELAPSED_S = 10.0
"""A test of the quick suite is listed if it exceeds either limit, with all its parameters. They
allow for a slow host, and for the imports of the first test that needs a module.
"""
_PROPERTY = "cpu_s"
_STAT_TIMES = slice(11, 15)
"""User and system time of a process and of its exited children, after the name in /proc/PID/stat."""


class _Meter:
    """The CPU time of this process and its descendants."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.orphans_s = 0.0
        self._counted_s = 0.0
        self._own_counted_s = 0.0

    def read_own_s(self) -> float:
        """Return the CPU time of this process alone since the last `take_s`."""
        return time.process_time() - self._own_counted_s

    def take_s(self) -> float:
        """Return the CPU time since the previous call."""
        self._own_counted_s = time.process_time()
        before_s, self._counted_s = self._counted_s, read_tree_s(os.getpid()) + self.orphans_s
        return max(0.0, self._counted_s - before_s)


_meter = _Meter()
os.register_at_fork(after_in_child=_meter.reset)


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


def _strip_parameters(node_id: str) -> str:
    return node_id.partition("[")[0]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    """Attach a test's CPU time to the report of its last case, which the main process receives."""
    try:
        return (yield)
    finally:
        if nextitem is None or _strip_parameters(nextitem.nodeid) != _strip_parameters(item.nodeid):
            item.user_properties.append((_PROPERTY, round(_meter.take_s(), 2)))


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(_Report())


class _Report:
    """Adds up the times of each test in the main process, and prints them at the end."""

    def __init__(self) -> None:
        self._collection_s = 0.0
        self._cpu_s: defaultdict[str, float] = defaultdict(float)
        self._elapsed_s: defaultdict[str, float] = defaultdict(float)

    def pytest_collection_finish(self) -> None:
        self._collection_s = _meter.take_s()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        test = _strip_parameters(report.nodeid)
        self._elapsed_s[test] += report.duration
        for name, seconds in report.user_properties:
            if name == _PROPERTY and isinstance(seconds, float):
                self._cpu_s[test] += seconds

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        self._print_files(terminalreporter)
        if terminalreporter.config.option.markexpr == "not extended":
            self._print_slow_tests(terminalreporter)

    def _print_files(self, terminal: pytest.TerminalReporter) -> None:
        by_file: defaultdict[str, float] = defaultdict(float)
        for test, seconds in self._cpu_s.items():
            by_file[test.partition("::")[0]] += seconds
        if len(by_file) < 2:
            return
        files = sorted(by_file.items(), key=lambda row: -row[1])
        count = len(files) if terminal.verbosity > 0 else PRINTED_FILE_COUNT
        rows = [("startup and collection", self._collection_s), *files[:count]]
        if others := files[count:]:
            rows.append((f"{len(others)} other files", sum(seconds for _, seconds in others)))
        rows.append(("reporting", _meter.read_own_s()))
        terminal.section(f"CPU time: {sum(seconds for _, seconds in rows):.0f} s")
        for name, seconds in rows:
            terminal.line(f"{seconds:6.1f} s  {name}")

    def _print_slow_tests(self, terminal: pytest.TerminalReporter) -> None:
        lines = []
        for test, cpu_s in sorted(self._cpu_s.items()):
            elapsed_s = self._elapsed_s[test]
            if (cpu_s > SLOW_CPU_S or elapsed_s > SLOW_ELAPSED_S) and not may_be_slow(test):
                lines.append(f"{cpu_s:6.1f} s CPU {elapsed_s:6.1f} s elapsed  {test}")
        if lines:
            terminal.section("Slow tests (not a failure): consider @pytest.mark.slow")
            terminal.line("\n".join(lines))
