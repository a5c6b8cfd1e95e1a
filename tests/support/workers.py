"""A pytest plugin for `--workers N`, which runs the test files in N processes.

The main process collects the tests once, and then forks the workers. Each worker takes the next file
from a shared counter, and sends its reports to the main process. pytest-xdist would instead import
and collect the whole suite in every worker.

A test module must therefore not start a thread or a server when it is imported.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import signal
import sys
import time
from collections import defaultdict
from multiprocessing.connection import Connection
from typing import TYPE_CHECKING, Any, cast

import pytest
from _pytest import runner

from neuro.util.linux_process import Prctl, prctl

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence
    from pathlib import Path

_FORK = multiprocessing.get_context("fork")
_POLL_S = 0.02
"""The interval at which the main process reads reports. Waking for each one costs more CPU time."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--workers", type=int, default=0, help="test files to run in parallel")


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> bool | None:
    config = session.config
    if not config.option.workers or config.option.collectonly or session.testsfailed:
        return None
    if terminal := config.pluginmanager.get_plugin("terminalreporter"):
        terminal.showfspath = False  # The results of several files are interleaved.
    files = _FileQueue(session.items)
    workers = [_Worker(session, files) for _ in range(config.option.workers)]
    try:
        while workers:
            time.sleep(_POLL_S)
            workers = [worker for worker in workers if worker.relay_reports()]
            if session.shouldfail:
                raise session.Failed(session.shouldfail)
    finally:
        for worker in workers:
            worker.stop()
    return True


class _FileQueue:
    """The tests by file. All processes share the position."""

    def __init__(self, items: Sequence[pytest.Item]) -> None:
        by_path: defaultdict[Path, list[pytest.Item]] = defaultdict(list)
        for item in items:
            by_path[item.path].append(item)
        self._files = list(by_path.values())
        self._position = _FORK.Value("i", 0)

    def take(self) -> list[pytest.Item]:
        """Return the tests of the next file, or none if all files are taken."""
        with self._position.get_lock():
            position: int = self._position.value
            self._position.value += 1
        return self._files[position] if position < len(self._files) else []


class _Worker:
    """A worker process, as the main process sees it."""

    def __init__(self, session: pytest.Session, files: _FileQueue) -> None:
        self._session = session
        self._running: pytest.Item | None = None
        self._items = {item.nodeid: item for item in session.items}
        self.reports, sender = _FORK.Pipe(duplex=False)
        directory = _get_tmp_path_factory(session).mktemp("worker")
        self._process = _FORK.Process(target=_run_files, args=(session, files, sender, directory))
        self._process.start()
        sender.close()

    def relay_reports(self) -> bool:
        """Pass the received reports to pytest, and return whether the worker is still running."""
        is_running = self._process.is_alive()
        try:
            while self.reports.poll():
                self._relay(self.reports.recv())
        except EOFError:
            is_running = False
        if not is_running:
            self._process.join()
            self.reports.close()
            self._report_crash()
        return is_running

    def stop(self) -> None:
        """Interrupt the worker, and wait until it has torn down its fixtures."""
        if self._process.is_alive():
            assert self._process.pid is not None
            os.kill(self._process.pid, signal.SIGINT)
        with contextlib.suppress(EOFError), self.reports:
            while self._process.is_alive():
                if self.reports.poll(_POLL_S):
                    self.reports.recv()
        self._process.join()

    def _relay(self, message: str | dict[str, Any]) -> None:
        """Handle the ID of a test that starts, or the report of one of its phases."""
        config = self._session.config
        if isinstance(message, str):
            self._running = self._items[message]
            return
        report = config.hook.pytest_report_from_serializable(config=config, data=message)
        config.hook.pytest_runtest_logreport(report=report)
        if report.when == "teardown":
            self._running = None

    def _report_crash(self) -> None:
        """Fail the run if the worker has exited early, and with it the test that was running."""
        reason = f"a worker exited with status {self._process.exitcode}"
        if item := self._running:
            report = pytest.TestReport(item.nodeid, item.location, {}, "failed", reason, "call")
            item.ihook.pytest_runtest_logreport(report=report)
        if item or self._process.exitcode:
            self._session.shouldfail = reason


class _ReportSender:
    """The plugin of a worker, which sends reports instead of printing them."""

    def __init__(self, sender: Connection) -> None:
        self._sender = sender

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item) -> bool:
        self._sender.send(item.nodeid)
        runner.runtestprotocol(item, log=False, nextitem=nextitem)
        return True

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        config = item.config
        self._sender.send(config.hook.pytest_report_to_serializable(config=config, report=report))
        return report


def _run_files(
    session: pytest.Session, files: _FileQueue, sender: Connection, directory: Path
) -> None:
    signal.signal(signal.SIGINT, signal.default_int_handler)  # Background jobs ignore it.
    prctl(Prctl.SET_PDEATHSIG, signal.SIGINT)
    _get_tmp_path_factory(session)._basetemp = directory
    session.config.pluginmanager.register(_ReportSender(sender))
    # With the session as the next item, pytest keeps only the fixtures of that scope.
    end_of_file = cast("pytest.Item", session)
    try:
        while items := files.take():
            for item, following in zip(items, [*items[1:], end_of_file], strict=True):
                item.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
    except KeyboardInterrupt:
        # After Ctrl-C, the main process sends a second interrupt, which must not end the teardown.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        sys.exit(pytest.ExitCode.INTERRUPTED)
    finally:
        runner.pytest_sessionfinish(session)


def _get_tmp_path_factory(session: pytest.Session) -> pytest.TempPathFactory:
    factory: pytest.TempPathFactory = session.config._tmp_path_factory  # type: ignore[attr-defined]
    return factory
