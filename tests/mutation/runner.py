"""A pytest plugin that runs the collected tests against each mutant, in forked processes."""

from __future__ import annotations

import contextlib
import itertools
import os
import pickle
import signal
import tempfile
import time
from typing import TYPE_CHECKING, NamedTuple, NoReturn

import pytest

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from tests.mutation.probes import Probes

TESTS_S_MAX = 10.0
"""A mutant runs its quickest tests until their durations add up to this. Slower ones do not count."""
SLOWDOWN_MAX = 10
HANG_S = 10.0
BUSY_LOOP_S = 2.0
"""A test has noticed a mutant if it takes `SLOWDOWN_MAX` times as long as without it, plus `HANG_S`
of real time or `BUSY_LOOP_S` of CPU time.
"""


class _Baseline(NamedTuple):
    """The run of one test without a mutant."""

    duration_s: float
    item_index: int
    reached: frozenset[int]


class MutantRunner:
    """Replaces pytest's loop over the tests. Afterward, `survivors` has the result."""

    def __init__(self, probes: Probes, mutants: Sequence[int], job_count: int) -> None:
        self._probes = probes
        self._mutants = mutants
        self._job_count = job_count
        self.survivors: dict[int, str] = {}
        """Says for each surviving mutant how many tests it has passed."""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("some tests could not be collected")
        _skip_tests_with_nodes()
        baselines = sorted(self._measure_baselines(session))
        running: dict[int, tuple[int, int]] = {}  # The mutant and its number of tests, by PID.
        for mutant in self._mutants:
            tests = _select_tests(baselines, mutant)
            if not tests:
                self.survivors[mutant] = "no test reaches it"
                continue
            if len(running) == self._job_count:
                self._wait_for_mutant(running)
            running[self._start_mutant(session, mutant, tests)] = (mutant, len(tests))
        while running:
            self._wait_for_mutant(running)
        return True

    def _measure_baselines(self, session: pytest.Session) -> list[_Baseline]:
        """Run all tests in a child, so that they leave no state in the process that is forked."""
        with tempfile.TemporaryFile() as file:

            def run_all() -> None:
                baselines = []
                for index, (item, next_item) in enumerate(_pair_with_next(session.items)):
                    self._probes.reached.clear()
                    started_s = time.monotonic()
                    item.ihook.pytest_runtest_protocol(item=item, nextitem=next_item)
                    if session.testsfailed:
                        os.write(2, f"{item.nodeid} fails without a mutant\n".encode())
                        return
                    duration_s = time.monotonic() - started_s
                    baselines.append(_Baseline(duration_s, index, frozenset(self._probes.reached)))
                pickle.dump(baselines, file)
                file.flush()

            _fork_tests(session, run_all, shown_streams=(2,))
            _, has_passed = _wait_for_child()
            if not has_passed:
                raise session.Interrupted("the tests must pass without a mutant")
            file.seek(0)
            return list(pickle.load(file))

    def _start_mutant(self, session: pytest.Session, mutant: int, tests: list[_Baseline]) -> int:
        def run_until_failure() -> None:
            self._probes.active = mutant
            items = [session.items[test.item_index] for test in tests]
            for test, (item, next_item) in zip(tests, _pair_with_next(items), strict=True):
                allowed_s = SLOWDOWN_MAX * test.duration_s
                signal.setitimer(signal.ITIMER_REAL, HANG_S + allowed_s)
                signal.setitimer(signal.ITIMER_PROF, BUSY_LOOP_S + allowed_s)
                item.ihook.pytest_runtest_protocol(item=item, nextitem=next_item)
                if session.testsfailed:
                    return

        session.config.option.tbstyle = "native"  # pytest's own format takes longer than the test.
        return _fork_tests(session, run_until_failure, shown_streams=())

    def _wait_for_mutant(self, running: dict[int, tuple[int, int]]) -> None:
        pid, has_passed = _wait_for_child()
        mutant, test_count = running.pop(pid)
        if has_passed:
            self.survivors[mutant] = f"passes {test_count} tests"


def _skip_tests_with_nodes() -> None:
    """Skip each test when it starts a node, because other processes have no probes."""
    from tests.support.node_process import NodeProcess

    def skip(*args: object) -> NoReturn:
        pytest.skip("starts a node")

    pytest.MonkeyPatch().setattr(NodeProcess, "_execute_child", skip)


def _select_tests(baselines: Sequence[_Baseline], mutant: int) -> list[_Baseline]:
    """Return the quickest tests in which a mutant changes a value. `baselines` is sorted."""
    selected, total_s = [], 0.0
    for baseline in baselines:
        if mutant in baseline.reached and total_s < TESTS_S_MAX:
            selected.append(baseline)
            total_s += baseline.duration_s
    return selected


def _pair_with_next(items: Sequence[pytest.Item]) -> list[tuple[pytest.Item, pytest.Item | None]]:
    return list(itertools.zip_longest(items, items[1:]))


def _fork_tests(
    session: pytest.Session, run_tests: Callable[[], None], shown_streams: Sequence[int]
) -> int:
    """Call `run_tests` in a new process group, whose leader exits with 0 if no test has failed."""
    pid = os.fork()
    if pid:
        return pid
    status = 1
    try:
        os.setpgid(0, 0)
        for stream in {1, 2}.difference(shown_streams):
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
        run_tests()
        status = min(session.testsfailed, 1)
    finally:
        os._exit(status)


def _wait_for_child() -> tuple[int, bool]:
    """Return the PID of the next child that exits and whether it passed, and kill its children."""
    pid, status = os.wait()
    with contextlib.suppress(ProcessLookupError):
        os.killpg(pid, signal.SIGKILL)
    return pid, status == 0
