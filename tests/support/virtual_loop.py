"""An event loop whose clock jumps to the next timer whenever no task can run.

A test of timeouts and retries then takes no real time, and does not depend on the host's speed.
The loop does not wait for sockets or subprocesses while a timer is pending, so use it only for
code that has neither. Work in the loop's executor takes no virtual time.

Select it for all tests of a file with `pytestmark = pytest.mark.virtual_time`. The `time` module is
not changed. If the code reads it, replace `time.monotonic` in that module with the loop's `time`.
"""

from __future__ import annotations

import asyncio
import selectors
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable

START_S = 1_000_000.0
"""As on a host that has been running for days. Code may use 0 for "never"."""


class _JumpingSelector(selectors.EpollSelector):
    """A selector that advances `now_s` instead of waiting."""

    def __init__(self) -> None:
        super().__init__()
        self.now_s = START_S
        self.thread_jobs: set[asyncio.Future[Any]] = set()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        events = super().select(0)
        if events or timeout == 0:
            return events
        if timeout is None or self.thread_jobs:
            return super().select(None)
        self.now_s += timeout
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """An asyncio loop whose `time` advances only while all tasks wait for a timer."""

    def __init__(self) -> None:
        self._jumping_selector = _JumpingSelector()
        super().__init__(self._jumping_selector)

    def time(self) -> float:
        return self._jumping_selector.now_s

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        job = super().run_in_executor(executor, func, *args)
        self._stop_clock_during(job)
        return job

    async def shutdown_default_executor(self, *args: Any) -> None:
        # asyncio limits this wait with a timer, which a jump of the clock would fire at once.
        job = self.create_task(super().shutdown_default_executor(*args))
        self._stop_clock_during(job)
        await job

    def _stop_clock_during(self, job: asyncio.Future[Any]) -> None:
        self._jumping_selector.thread_jobs.add(job)
        job.add_done_callback(self._jumping_selector.thread_jobs.discard)
